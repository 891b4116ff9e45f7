//! Lists and changes the gossip keys of whole pools, and stores this agent's keys on disk.
//!
//! `carry_out` sends an operator's request to all members, and sums up their answers in a report.
//! On each member, `serve` applies the request to the local keyring, and answers.
//!
//! Invariants: an agent saves a change before it confirms it. A key is made primary or removed only
//! if every live member has just shown that it can do so, because otherwise the pool would split.

use std::collections::{BTreeMap, HashSet};
use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, timeout_at};
use tribune_base::task::{BoxFuture, join_all, spawn_blocking};
pub use tribune_cluster::server_call::{KeyringRequest, PoolReport};
use tribune_disk::private_file;
use tribune_gossip::{
    GossipKey, Input, KEY_QUERY_TIME_MAX, KEYS_MAX, KeyAction, KeyAnswer, KeyError, KeyRequest,
    Keyring, MemberStatus, Members, NodeName, QueryOrigin,
};
use tribune_sorted::SortedMap;
use tribune_state::Secret;

use super::driver::Request;

/// The maximum number of nodes for which a report includes an error message.
const MESSAGES_MAX: usize = 100;
/// A key is cut to this length, so that its request fits into a packet. That is longer than any
/// valid key, so the members still reject an overlong key as invalid.
const SENT_KEY_BYTES_MAX: usize = 33;

/// This agent's keyring for one pool, and the means to query the keyrings of the other members.
#[derive(Clone, Debug)]
pub struct PoolKeys {
    pub(super) requests: mpsc::Sender<Request>,
    pub(super) members: watch::Receiver<Members>,
    /// This agent's keyring. The pool applies every change that is sent to this channel.
    pub keyring: watch::Sender<Keyring>,
}

/// The answers to a key request, by node. `None` stands for a live member that has not answered.
type Answers = SortedMap<NodeName, Option<KeyAnswer>>;

impl PoolKeys {
    /// Sends a key request to the pool, and waits until all live members have answered or the query
    /// times out.
    async fn ask(&self, request: KeyRequest, relay_factor: u8) -> Answers {
        let mut unanswered = self.live_members();
        let mut answers = Answers::new();
        let (sender, mut received) = mpsc::channel(unanswered.len() + 1);
        // If this agent has left the pool, nobody answers.
        let _ = self
            .requests
            .send(Request::AskKeys(request, relay_factor, sender))
            .await;

        let deadline = Instant::now() + KEY_QUERY_TIME_MAX;
        // A request may contain a gossip key, so it is sent to other agents only if all gossip is
        // encrypted. Otherwise only this agent's own answer will come.
        let is_local_only = !self.keyring.borrow().is_strict();
        while !unanswered.is_empty()
            && let Ok(Some((node, answer))) = timeout_at(deadline, received.recv()).await
        {
            let is_awaited = unanswered.remove(&node);
            if is_awaited {
                answers.insert(node, Some(answer));
            }
            if is_local_only {
                // The other members were not asked, so do not wait for them or list them as silent.
                return answers;
            }
        }

        // After the timeout, report the silent members, except those that have failed or left in
        // the meantime.
        for node in unanswered.intersection(&self.live_members()) {
            answers.insert(node.clone(), None);
        }
        answers
    }

    fn live_members(&self) -> HashSet<NodeName> {
        self.members
            .borrow()
            .values()
            .filter(|member| member.status == MemberStatus::Alive)
            .map(|member| member.name.clone())
            .collect()
    }
}

/// Carries out a keyring request in each of `pools`, and returns one report per pool. The flag next
/// to each pool becomes its [`PoolReport::is_wan`].
pub async fn carry_out(pools: &[(bool, &PoolKeys)], request: &KeyringRequest) -> Vec<PoolReport> {
    let action = request.action;
    let key = request.key.expose();
    let key = key.get(..SENT_KEY_BYTES_MAX).unwrap_or(key);

    // Using or removing a key on only some members would split the pool. So list all keyrings
    // first, and stop if any member would fail or does not answer.
    if matches!(action, KeyAction::Use | KeyAction::Remove) {
        let mut lists = ask_all(pools, KeyAction::List, &[], request.relay_factor).await;
        mark_predicted_failures(&mut lists, action, key);
        let predictions = reports(pools, lists);
        let would_split = predictions
            .iter()
            .any(|report| report.failed + report.silent > 0);
        if would_split {
            return predictions;
        }
    }

    let answers = ask_all(pools, action, key, request.relay_factor).await;
    reports(pools, answers)
}

/// Sends the same key request to all pools concurrently.
fn ask_all<'a>(
    pools: &[(bool, &'a PoolKeys)],
    action: KeyAction,
    key: &[u8],
    relay_factor: u8,
) -> BoxFuture<'a, Vec<Answers>> {
    let request = KeyRequest {
        action,
        key: key.to_vec(),
    };
    join_all(
        pools
            .iter()
            .map(move |(_, pool)| pool.ask(request.clone(), relay_factor)),
    )
}

fn reports(pools: &[(bool, &PoolKeys)], answers: Vec<Answers>) -> Vec<PoolReport> {
    pools
        .iter()
        .zip(answers)
        .map(|((is_wan, _), answers)| report(*is_wan, answers))
        .collect()
}

/// Returns the error that a member would report for `action`, judging by its list of keys.
fn predict_failure(action: KeyAction, key: &str, list: &KeyAnswer) -> Option<String> {
    if let Some(message) = &list.failure {
        // A member that cannot list its keys would fail to change them too, so predict the same
        // error. An empty keyring is the exception, because it has different error messages for
        // listing and for changing.
        return match KeyError::decode(message) {
            Some(KeyError::Empty) => Some(KeyError::NothingToModify.to_string()),
            _ => Some(message.clone()),
        };
    }
    let is_installed = list.keys.iter().any(|installed| installed == key);
    let error = match action {
        KeyAction::Use if !is_installed => KeyError::NotInstalled,
        KeyAction::Remove if list.primary_key == key => KeyError::IsPrimary,
        _ => return None,
    };
    Some(error.to_string())
}

/// Marks each member's list of keys as failed if the member could not apply `action` to `key`. A
/// report of these lists then shows the failures that the real request would have.
fn mark_predicted_failures(lists: &mut [Answers], action: KeyAction, key: &[u8]) {
    let encoded_key = STANDARD.encode(key);
    for list in lists.iter_mut().flat_map(Answers::values_mut).flatten() {
        list.failure = predict_failure(action, &encoded_key, list);
    }
}

/// Builds the report for an operator's request to list or change the gossip keys. `answers` holds
/// the reply of each member of one gossip pool.
fn report(is_wan: bool, answers: Answers) -> PoolReport {
    let nodes = answers.len();
    let mut failed = 0;
    let mut silent = 0;
    let mut messages = BTreeMap::new();
    // For each key: how many members have installed it, and how many use it as their primary key.
    let mut keys = BTreeMap::<_, (usize, usize)>::new();
    for (node, answer) in answers {
        let message = match answer {
            None => {
                silent += 1;
                "no answer; it is down, or has an earlier version".to_owned()
            }
            Some(KeyAnswer {
                failure: Some(message),
                ..
            }) => {
                failed += 1;
                message
            }
            Some(KeyAnswer {
                keys: member_keys,
                primary_key,
                ..
            }) => {
                // Cap the keys per member, so that one with a huge list cannot bloat the report.
                // The cap is twice the number of keys that a Tribune agent can hold.
                for key in member_keys.into_iter().take(2 * KEYS_MAX) {
                    let is_primary = key == primary_key;
                    let (installed, used) = keys.entry(key).or_default();
                    *installed += 1;
                    *used += usize::from(is_primary);
                }
                continue;
            }
        };
        if messages.len() < MESSAGES_MAX {
            messages.insert(node.to_string(), message);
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

/// Carries out the key requests that this agent receives, one at a time, and sends the answers.
pub(super) async fn serve(
    pool: PoolKeys,
    file: Option<PathBuf>,
    mut requests: mpsc::Receiver<(QueryOrigin, KeyRequest)>,
) {
    while let Some((asker, request)) = requests.recv().await {
        let result = apply_request(&pool.keyring, file.clone(), request).await;
        let answer = result.unwrap_or_else(|error| KeyAnswer {
            failure: Some(error.to_string()),
            ..KeyAnswer::default()
        });
        // A `Request::Step` needs a channel on which the gossip task confirms that it has handled
        // the step. No confirmation is needed here, so the receiver is dropped.
        let (handled, _) = oneshot::channel();
        let step = Request::Step(Input::AnswerKeys(asker, answer), handled);
        // Sending fails only if the pool has stopped, and then this task is about to end too.
        let _ = pool.requests.send(step).await;
    }
}

/// Why this agent could not carry out a request to list or change its gossip encryption keys.
#[derive(Debug, thiserror::Error)]
enum KeyChangeError {
    #[error(transparent)]
    Refused(#[from] KeyError),
    #[error(transparent)]
    NotSaved(#[from] io::Error),
}

/// Lists or changes this agent's keys. A change is saved to `file` before it takes effect.
async fn apply_request(
    keyring: &watch::Sender<Keyring>,
    file: Option<PathBuf>,
    KeyRequest { action, key }: KeyRequest,
) -> Result<KeyAnswer, KeyChangeError> {
    let before = keyring.borrow().clone();
    let keys = before.keys_after(action, &key)?;
    let encoded_keys: Vec<String> = keys
        .iter()
        .map(|key| STANDARD.encode(key.bytes()))
        .collect();
    if action == KeyAction::List {
        let primary_key = encoded_keys.first().cloned().unwrap_or_default();
        return Ok(KeyAnswer {
            failure: None,
            keys: encoded_keys,
            primary_key,
        });
    }
    if keys != before.keys {
        if let Some(file) = file {
            let save =
                move || private_file::write(&file, &serde_json::to_vec_pretty(&encoded_keys)?);
            spawn_blocking(save).await.map_err(io::Error::from)??;
        }
        tracing::info!(?action, keys = keys.len(), "the gossip keys have changed");
        keyring.send_modify(|keyring| keyring.keys = keys);
    }
    Ok(KeyAnswer::default())
}

/// Reads the keys from a keyring file, with the primary key first. Returns `None` if the file does
/// not exist.
///
/// # Errors
/// Fails if the file cannot be read or is damaged. The error message never contains a key.
pub fn read(file: &Path) -> io::Result<Option<Vec<GossipKey>>> {
    let Some(bytes) = private_file::read(file).map_err(|error| read_error(file, &error))? else {
        return Ok(None);
    };
    let keys = parse_keys(&bytes).ok_or_else(|| read_error(file, &"it is damaged"))?;
    Ok(Some(keys))
}

fn read_error(file: &Path, reason: &dyn Display) -> io::Error {
    io::Error::other(format!(
        "cannot read {file:?}: {reason}. Remove it, and set encrypt to the primary key of the pool"
    ))
}

/// Parses a JSON list of base64 keys, which may start with a byte order mark.
fn parse_keys(bytes: &[u8]) -> Option<Vec<GossipKey>> {
    let json = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
    let encoded_keys: Vec<String> = serde_json::from_slice(json).ok()?;
    if !(1..=KEYS_MAX).contains(&encoded_keys.len()) {
        return None;
    }
    encoded_keys
        .iter()
        .map(|encoded| GossipKey::new(&STANDARD.decode(encoded).ok()?))
        .collect()
}
