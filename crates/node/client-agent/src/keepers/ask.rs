//! Fetches a service's instances from its keepers, and verifies that a server has signed them.
//!
//! A *keeper* is a client agent that stores services for other agents to use while no server is
//! reachable. It holds them as `SealedRows`: a list of instances with a server's signature.
//! The keepers of a service are asked at most once per `ASK_INTERVAL`. Each such attempt is a
//! `Round`: the first read makes the requests, and the other reads wait for its `OnceCell`.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use tokio::sync::OnceCell;
use tokio::time::timeout;
use tribune_agent_core::cache::KeeperAccess;
use tribune_agent_core::streamed_views::keepers::holders;
use tribune_agent_core::streamed_views::{SealedRows, VIEW_BYTES_MAX};
use tribune_base::task::join_all;
use tribune_rpc::{agent_message, frame};
use tribune_state::ServiceName;
use tribune_state::cache::Cache;

use super::credentials;
use super::credentials::KeeperCredentials;

/// How long this agent waits for a reply when it asks another client agent for a service's
/// instances.
const ASK_TIME_MAX: Duration = Duration::from_secs(1);
/// How long a service's fetched instances are reused before its keepers are asked again.
const ASK_INTERVAL: Duration = Duration::from_secs(5);

/// The memory limit for the cached lists of service instances that other client agents have sent.
/// There is room for two lists of the largest possible size.
const LISTS_BYTES_MAX: usize = 32 << 20;
/// The estimated memory of a cached list, in addition to its rows.
const LIST_FIXED_BYTES: usize = 1 << 10;

/// For each service, the latest attempt to fetch its instances from other client agents.
type Rounds = Cache<ServiceName, Arc<Round>, LISTS_BYTES_MAX>;

/// One attempt to fetch a service's instances from the client agents that store them for use during
/// a server outage. All reads of that service share the result.
struct Round {
    asked_at: Duration,
    /// The service's instances as known from the previous attempt to fetch them from other agents.
    /// They stay in use unless this attempt finds a newer list.
    earlier: Option<SealedRows>,
    /// Empty until the other agents have been asked for the service's instances. It then holds the
    /// newest list among their replies and `earlier`, or `None` if there is no list that a server
    /// has signed.
    newest: OnceCell<Option<SealedRows>>,
}

impl Round {
    /// Returns the newest list of the service's instances that other client agents have supplied in
    /// place of an unreachable server. While they are being asked again, returns the previous list.
    fn best_list(&self) -> Option<&SealedRows> {
        match self.newest.get() {
            Some(newest) => newest.as_ref(),
            None => self.earlier.as_ref(),
        }
    }
}

/// What this agent knows about keepers, and what it has fetched from them. A keeper is a client
/// agent that stores services for others to use while no server is reachable.
#[derive(Default)]
pub struct Keepers {
    /// The addresses of the live keepers, by node name. A keeper is a client agent from which other
    /// agents can fetch a service's instances while no server is reachable.
    pub(super) living: ArcSwap<BTreeMap<String, SocketAddr>>,
    /// The last known addresses of the agents that store services for others. They are the fallback
    /// for when gossip shows no such agent, as after this agent has left the pool.
    ///
    /// They are not updated while this agent knows of no server, because an outage that hides the
    /// servers from gossip may hide those agents too.
    pub(super) remembered: ArcSwap<BTreeMap<String, SocketAddr>>,
    /// The credentials with which this agent authenticates to other agents when it fetches or
    /// serves service instances: its certificate, and a `note` in which a server vouches for it.
    /// `None` if no server has issued any, or if they were withdrawn.
    pub(super) pass: ArcSwapOption<KeeperCredentials>,
    rounds: Mutex<Rounds>,
}

impl Keepers {
    /// Describes the credentials that let this agent fetch service instances from other agents:
    /// when they expire, and whether the issuing server checked this agent's ACL token. A server
    /// skips that check if ACLs are disabled. Returns `None` without credentials.
    pub fn access(&self) -> Option<KeeperAccess> {
        let note = &self.pass.load_full()?.note;
        Some(KeeperAccess {
            until_ms: note.until_ms,
            is_checked: note.is_checked,
        })
    }

    /// Fetches a service's instances from the client agents that store them for use during a server
    /// outage. Returns the newest server-signed list among their replies and the previously fetched
    /// list.
    pub async fn list(&self, now: Duration, service: &ServiceName) -> Option<SealedRows> {
        let credentials = &self.pass.load_full()?;
        let round = self.current_round(now, service);
        let ask_all = async || {
            let mut keepers = self.living.load_full();
            if keepers.is_empty() {
                keepers = self.remembered.load_full();
            }
            // Each service's instances are cached by only a few of the keepers (the agents that
            // stand in for the servers during an outage). `holders` computes which ones to ask.
            let assigned_keepers = holders(service, keepers.keys().map(String::as_str));
            let addresses = assigned_keepers
                .into_iter()
                .filter_map(|name| keepers.get(name));
            let answers =
                join_all(addresses.map(|address| ask(credentials, *address, service))).await;

            let candidates = answers.into_iter().flatten().chain(round.earlier.clone());
            let newest = candidates.max_by_key(SealedRows::recency);
            // `round` is the cache entry for this attempt to fetch the service's instances. Insert
            // it again, so that the cache counts the memory of the list in `newest`. This should
            // not overwrite a later attempt, because an attempt ends after `ASK_TIME_MAX`, and the
            // next one starts only after the longer `ASK_INTERVAL`.
            let bytes = cached_bytes(service, newest.as_ref());
            self.rounds().insert(service.clone(), round.clone(), bytes);
            newest
        };
        round.newest.get_or_init(ask_all).await.clone()
    }

    /// Returns the current attempt (`Round`) to fetch the instances of `service` from other client
    /// agents. Creates a new one if there is none, or if the last one is older than `ASK_INTERVAL`.
    fn current_round(&self, now: Duration, service: &ServiceName) -> Arc<Round> {
        let mut rounds = self.rounds();
        let earlier = match rounds.find(service, |round| Some(round.clone())) {
            Some(round) if now < round.asked_at + ASK_INTERVAL => return round,
            Some(expired) => expired.best_list().cloned(),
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

/// Asks one keeper for a service's instances. Returns `None` unless it sends a list that a server
/// has signed, which proves that the list is not forged.
async fn ask(
    credentials: &KeeperCredentials,
    keeper: SocketAddr,
    service: &ServiceName,
) -> Option<SealedRows> {
    let exchange = async {
        let mut stream = credentials.dial(keeper).await?;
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

    let is_authentic = credentials.servers.have_signed(&list.seal, &list.signature)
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
