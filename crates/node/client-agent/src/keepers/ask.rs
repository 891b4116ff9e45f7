//! Fetches a service's instances from its keepers, and verifies that a server has signed them.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use tokio::sync::OnceCell;
use tokio::time::timeout;
use tribune_agent_core::cache::KeeperAccess;
use tribune_agent_core::views::keepers::holders;
use tribune_agent_core::views::{SealedRows, VIEW_BYTES_MAX};
use tribune_base::task::join_all;
use tribune_rpc::{agent_message, frame};
use tribune_state::ServiceName;
use tribune_state::cache::Cache;

use super::credentials;
use super::credentials::KeeperCredentials;

/// How long an agent waits for the answer of a keeper.
const ASK_TIME_MAX: Duration = Duration::from_secs(1);
/// Keepers are asked for a service again after this time.
const ASK_INTERVAL: Duration = Duration::from_secs(5);

/// The memory for caching instance lists from keepers: twice the size of the largest possible list.
const LISTS_BYTES_MAX: usize = 32 << 20;
/// The estimated memory of a cached list, in addition to its rows.
const LIST_FIXED_BYTES: usize = 1 << 10;

type Rounds = Cache<ServiceName, Arc<Round>, LISTS_BYTES_MAX>;

/// One round of requests to the keepers of a service. All reads of that service share the result.
struct Round {
    asked_at: Duration,
    /// The result of the previous round, which is kept unless this round brings a newer list.
    earlier: Option<SealedRows>,
    newest: OnceCell<Option<SealedRows>>,
}

/// The keepers of the pool, as this agent knows them.
#[derive(Default)]
pub struct Keepers {
    /// The addresses of the keepers that are alive in the gossip pool, by node name.
    pub(super) living: ArcSwap<BTreeMap<String, SocketAddr>>,
    /// The keepers that were alive when a server was last known. An agent that has left the gossip
    /// pool knows no other keepers.
    pub(super) remembered: ArcSwap<BTreeMap<String, SocketAddr>>,
    pub(super) pass: ArcSwapOption<KeeperCredentials>,
    rounds: Mutex<Rounds>,
}

impl Keepers {
    pub fn access(&self) -> Option<KeeperAccess> {
        let note = &self.pass.load_full()?.note;
        Some(KeeperAccess {
            until_ms: note.until_ms,
            is_checked: note.is_checked,
        })
    }

    /// Returns the newest list of a service's instances that a server has signed.
    pub async fn list(&self, now: Duration, service: &ServiceName) -> Option<SealedRows> {
        let pass = &self.pass.load_full()?;
        let round = self.current_round(now, service);
        let ask_all = async || {
            let mut keepers = self.living.load_full();
            if keepers.is_empty() {
                keepers = self.remembered.load_full();
            }
            let holders = holders(service, keepers.keys().map(String::as_str));
            let addresses = holders.into_iter().filter_map(|name| keepers.get(name));
            let answers = join_all(addresses.map(|address| ask(pass, *address, service))).await;

            let candidates = answers.into_iter().flatten().chain(round.earlier.clone());
            let newest = candidates.max_by_key(SealedRows::recency);
            // Insert the round again, so that the cache counts the size of the new list.
            let bytes = cached_bytes(service, newest.as_ref());
            self.rounds().insert(service.clone(), round.clone(), bytes);
            newest
        };
        round.newest.get_or_init(ask_all).await.clone()
    }

    /// Returns the latest round for a service, or begins a new one if that is too old.
    fn current_round(&self, now: Duration, service: &ServiceName) -> Arc<Round> {
        let mut rounds = self.rounds();
        let earlier = match rounds.find(service, |round| Some(round.clone())) {
            Some(round) if now < round.asked_at + ASK_INTERVAL => return round,
            Some(round) => round.newest.get().unwrap_or(&round.earlier).clone(),
            None => None,
        };
        let bytes = cached_bytes(service, earlier.as_ref());
        let round = Arc::new(Round {
            asked_at: now,
            earlier,
            newest: OnceCell::new(),
        });
        rounds.insert(service.clone(), round.clone(), bytes);
        round
    }

    fn rounds(&self) -> MutexGuard<'_, Rounds> {
        self.rounds.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Estimates the memory of one cache entry.
fn cached_bytes(service: &ServiceName, list: Option<&SealedRows>) -> usize {
    LIST_FIXED_BYTES + service.as_str().len() + list.map_or(0, |list| list.rows.bytes())
}

/// Asks one keeper for a service. Returns `None` unless it sends a list that a server has signed.
async fn ask(
    pass: &KeeperCredentials,
    keeper: SocketAddr,
    service: &ServiceName,
) -> Option<SealedRows> {
    let exchange = async {
        let mut stream = pass.dial(keeper).await?;
        frame::write_frame(&mut stream, &agent_message::encode(service)).await?;
        credentials::read::<Option<SealedRows>>(&mut stream, VIEW_BYTES_MAX).await
    };
    let answer = timeout(ASK_TIME_MAX, exchange)
        .await
        .map_err(io::Error::from)
        .flatten();
    let list = match answer {
        Ok(list) => list?,
        Err(error) => {
            tracing::debug!(%keeper, %error, "a keeper does not answer");
            return None;
        }
    };

    let is_authentic = pass.servers.have_signed(&list.seal, &list.signature)
        && list.seal.covers(service, &Vec::from(list.rows.clone()));
    if !is_authentic {
        tracing::warn!(
            %keeper, %service,
            "a keeper sent instances that no server has signed: check that machine"
        );
        return None;
    }
    Some(list)
}
