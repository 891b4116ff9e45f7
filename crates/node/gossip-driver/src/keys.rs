//! Lists and changes the keys of whole pools, and keeps this agent's keys on disk.
//!
//! Invariants: an agent saves a change before it confirms it. A key is used or removed only if
//! every living member has just said that it can do so: otherwise the pool would fall apart.

use std::collections::{BTreeMap, HashSet};
use std::io;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, timeout_at};
use tribune_base::task::{join_all, spawn_blocking};
pub use tribune_cluster::server_call::{KeyringRequest, PoolReport};
use tribune_disk::private_file;
use tribune_gossip::{
    Asker, GossipKey, Input, KEY_QUERY_TIME_MAX, KEYS_MAX, KeyAction, KeyAnswer, KeyError,
    KeyRequest, Keyring, MemberStatus, Members, NodeName,
};
use tribune_sorted::SortedMap;
use tribune_state::Secret;

use super::driver::Request;

/// The most nodes that a report names.
const NAMED_MAX: usize = 100;

/// The keys of this agent in one pool, and its way to the other members' keys.
#[derive(Clone, Debug)]
pub struct PoolKeys {
    pub(super) requests: mpsc::Sender<Request>,
    pub(super) members: watch::Receiver<Members>,
    /// The pool follows each change.
    pub keyring: watch::Sender<Keyring>,
}

/// By node; none for a living member that has not answered.
type Answers = SortedMap<NodeName, Option<KeyAnswer>>;

impl PoolKeys {
    async fn ask(&self, request: KeyRequest, relay_factor: u8) -> Answers {
        let living = || -> HashSet<NodeName> {
            let members = self.members.borrow();
            let living = members
                .values()
                .filter(|member| member.status == MemberStatus::Alive);
            living.map(|member| member.name.clone()).collect()
        };
        let mut missing = living();
        let mut answers = Answers::new();
        let (sender, mut received) = mpsc::channel(missing.len() + 1);
        // If this agent has left the pool, nobody answers.
        let _ = self
            .requests
            .send(Request::AskKeys(request, relay_factor, sender))
            .await;
        let deadline = Instant::now() + KEY_QUERY_TIME_MAX;
        let is_alone = !self.keyring.borrow().is_strict();
        while !missing.is_empty()
            && let Ok(Some((node, answer))) = timeout_at(deadline, received.recv()).await
        {
            if missing.remove(&node) {
                answers.insert(node, Some(answer));
            }
            if is_alone {
                return answers;
            }
        }
        answers.extend(
            missing
                .intersection(&living())
                .map(|node| (node.clone(), None)),
        );
        answers
    }
}

/// Carries out a request in these pools. Each comes with the value of [`PoolReport::is_wan`].
pub async fn carry_out(
    pools: &[(bool, &PoolKeys)],
    KeyringRequest {
        action,
        key,
        relay_factor,
        ..
    }: &KeyringRequest,
) -> Vec<PoolReport> {
    let ask = |action, key: &[u8]| {
        let request = KeyRequest {
            action,
            key: key.to_vec(),
        };
        join_all(
            pools
                .iter()
                .map(|(_, pool)| pool.ask(request.clone(), *relay_factor)),
        )
    };
    let reports = |answers: Vec<Answers>| -> Vec<PoolReport> {
        pools
            .iter()
            .zip(answers)
            .map(|((is_wan, _), answers)| report(*is_wan, answers))
            .collect()
    };
    // A long key would not fit into a packet. No key has this length.
    let key = key.expose().get(..33).unwrap_or(key.expose());
    if matches!(action, KeyAction::Use | KeyAction::Remove) {
        let mut lists = ask(KeyAction::List, &[]).await;
        let text = STANDARD.encode(key);
        for list in lists.iter_mut().flat_map(Answers::values_mut).flatten() {
            list.failure = foreseen(*action, &text, list);
        }
        let foreseen = reports(lists);
        if foreseen
            .iter()
            .any(|report| report.failed + report.silent > 0)
        {
            return foreseen;
        }
    }
    reports(ask(*action, key).await)
}

/// Why a member with these keys would fail.
fn foreseen(action: KeyAction, key: &str, list: &KeyAnswer) -> Option<String> {
    let error = match (&list.failure, action) {
        (Some(why), _) if *why == KeyError::Empty.to_string() => KeyError::NothingToModify,
        (Some(why), _) => return Some(why.clone()),
        (None, KeyAction::Use) if !list.keys.iter().any(|known| known == key) => {
            KeyError::NotInstalled
        }
        (None, KeyAction::Remove) if list.primary_key == key => KeyError::IsPrimary,
        _ => return None,
    };
    Some(error.to_string())
}

fn report(is_wan: bool, answers: Answers) -> PoolReport {
    let nodes = answers.len();
    let mut failed = 0;
    let mut silent = 0;
    let mut messages = BTreeMap::new();
    let mut keys = BTreeMap::<_, (usize, usize)>::new();
    for (node, answer) in answers {
        let (count, why) = match answer {
            None => (
                &mut silent,
                "no answer; it is down, or has an earlier version".to_owned(),
            ),
            Some(KeyAnswer {
                failure: Some(why), ..
            }) => (&mut failed, why),
            Some(KeyAnswer {
                keys: own_keys,
                primary_key,
                ..
            }) => {
                for key in own_keys.into_iter().take(2 * KEYS_MAX) {
                    let is_primary = key == primary_key;
                    let (installed, used) = keys.entry(key).or_default();
                    *installed += 1;
                    *used += usize::from(is_primary);
                }
                continue;
            }
        };
        *count += 1;
        if messages.len() < NAMED_MAX {
            messages.insert(node.to_string(), why);
        }
    }
    PoolReport {
        is_wan,
        nodes,
        failed,
        silent,
        messages,
        keys: Secret::new(keys),
    }
}

/// Carries out the requests of members for this agent, one after the other.
pub(super) async fn serve(
    pool: PoolKeys,
    file: Option<PathBuf>,
    mut requests: mpsc::Receiver<(Asker, KeyRequest)>,
) {
    while let Some((asker, request)) = requests.recv().await {
        let answer = answer(&pool.keyring, file.clone(), request).await;
        let answer = answer.unwrap_or_else(|why| KeyAnswer {
            failure: Some(why.to_string()),
            ..KeyAnswer::default()
        });
        let step = Request::Step(Input::AnswerKeys(asker, answer), oneshot::channel().0);
        // The pool ends together with this task.
        let _ = pool.requests.send(step).await;
    }
}

/// Why the keys of this agent stay as they are.
#[derive(Debug, thiserror::Error)]
enum KeyChangeError {
    #[error(transparent)]
    Refused(#[from] KeyError),
    #[error(transparent)]
    NotSaved(#[from] io::Error),
}

async fn answer(
    keyring: &watch::Sender<Keyring>,
    file: Option<PathBuf>,
    KeyRequest { action, key }: KeyRequest,
) -> Result<KeyAnswer, KeyChangeError> {
    let before = keyring.borrow().clone();
    let keys = before.keys_after(action, &key)?;
    let texts: Vec<String> = keys
        .iter()
        .map(|key| STANDARD.encode(key.bytes()))
        .collect();
    if action == KeyAction::List {
        let primary_key = texts.first().cloned().unwrap_or_default();
        return Ok(KeyAnswer {
            failure: None,
            keys: texts,
            primary_key,
        });
    }
    if keys != before.keys {
        if let Some(file) = file {
            let save = move || private_file::write(&file, &serde_json::to_vec_pretty(&texts)?);
            spawn_blocking(save).await.map_err(io::Error::from)??;
        }
        tracing::info!(?action, keys = keys.len(), "the gossip keys have changed");
        keyring.send_modify(|keyring| keyring.keys = keys);
    }
    Ok(KeyAnswer::default())
}

/// The keys in a file, the primary one first; none if there is no file.
///
/// # Errors
/// If it cannot be read or is damaged. The text has no key.
pub fn read(file: &Path) -> io::Result<Option<Vec<GossipKey>>> {
    let parse = |bytes: Vec<u8>| {
        let json = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes);
        let texts: Vec<String> = serde_json::from_slice(json).ok()?;
        let keys = texts
            .iter()
            .map(|text| GossipKey::new(&STANDARD.decode(text).ok()?));
        keys.collect::<Option<Vec<_>>>()
            .filter(|keys| (1..=KEYS_MAX).contains(&keys.len()))
    };
    let parsed = |bytes| parse(bytes).ok_or_else(|| io::Error::other("it is damaged"));
    private_file::read(file).and_then(|bytes| bytes.map(parsed).transpose()).map_err(|why| {
        io::Error::other(format!(
            "cannot read {file:?}: {why}. Remove it, and set encrypt to the primary key of the pool"
        ))
    })
}
