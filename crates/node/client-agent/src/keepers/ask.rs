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

/// During a server outage, an agent can ask other client agents for their cached instances of a
/// service. This is how long it waits for each reply.
const ASK_TIME_MAX: Duration = Duration::from_secs(1);
/// During a server outage, an agent can fetch a service's instances from other client agents. It
/// reuses the result for this long before it asks them again.
const ASK_INTERVAL: Duration = Duration::from_secs(5);

/// The memory for caching the lists of service instances that other client agents supply during a
/// server outage. It is twice the size of the largest possible list.
const LISTS_BYTES_MAX: usize = 32 << 20;
/// The estimated memory of a cached list, in addition to its rows.
const LIST_FIXED_BYTES: usize = 1 << 10;

/// For each service, the latest attempt to fetch its instances from other client agents during a
/// server outage.
type Rounds = Cache<ServiceName, Arc<Round>, LISTS_BYTES_MAX>;

/// One attempt to fetch a service's instances from the other client agents that cache them for
/// server outages. All reads of that service share the result.
struct Round {
    asked_at: Duration,
    /// While no server is reachable, this agent fetches a service's instances from other client
    /// agents that cache them. This is the list from the previous attempt. It stays in use unless
    /// the attempt that this `Round` stands for finds a newer one.
    earlier: Option<SealedRows>,
    /// The outcome of this attempt to fetch a service's instances from the client agents that cache
    /// them for server outages. The cell is empty until the attempt has finished. It then holds the
    /// newest known list of instances, or `None` if there is no valid one.
    newest: OnceCell<Option<SealedRows>>,
}

impl Round {
    /// Returns the newest list of the service's instances that this agent has fetched from other
    /// client agents, which cache such lists for server outages. If this attempt to fetch one has
    /// not finished yet, returns the list from the previous attempt.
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
    /// The addresses of the live keepers, by node name. A keeper is a client agent that caches
    /// services for other agents to use during a server outage.
    pub(super) living: ArcSwap<BTreeMap<String, SocketAddr>>,
    /// The last known addresses of the keepers (client agents that cache services for others during
    /// a server outage). They are used when gossip shows no live keeper, as after this agent has
    /// left the gossip pool.
    ///
    /// The list should show the keepers from before an outage, so it is not updated while this
    /// agent knows of no server.
    pub(super) remembered: ArcSwap<BTreeMap<String, SocketAddr>>,
    /// The credentials that this agent needs to exchange cached services with other client agents
    /// during a server outage. They consist of a self-signed certificate, which proves nothing by
    /// itself, and a `Note` in which a server vouches for that certificate. `None` if no server has
    /// issued credentials, or if they were withdrawn.
    pub(super) pass: ArcSwapOption<KeeperCredentials>,
    rounds: Mutex<Rounds>,
}

impl Keepers {
    /// During a server outage, this agent can fetch service instances from other client agents,
    /// with credentials that a server has issued beforehand. This method describes those
    /// credentials, or returns `None` if there are none.
    ///
    /// The result says when the credentials expire, and whether the issuing server checked this
    /// agent's ACL token. That check is skipped if ACLs are disabled.
    pub fn access(&self) -> Option<KeeperAccess> {
        let note = &self.pass.load_full()?.note;
        Some(KeeperAccess {
            until_ms: note.until_ms,
            is_checked: note.is_checked,
        })
    }

    /// Fetches a service's instances while no server is reachable. This agent asks the keepers,
    /// which are other client agents that cache services for such an outage.
    ///
    /// Returns the newest list among their replies and the previously fetched list. A list is
    /// accepted only if a server has signed it, so that a keeper cannot forge one.
    pub async fn list(&self, now: Duration, service: &ServiceName) -> Option<SealedRows> {
        let credentials = &self.pass.load_full()?;
        let round = self.current_round(now, service);
        let ask_all = async || {
            let mut keepers = self.living.load_full();
            if keepers.is_empty() {
                keepers = self.remembered.load_full();
            }
            // `keepers` lists the client agents that cache services for others during a server
            // outage. Each service is cached by only a few of them, and `holders` computes which
            // ones.
            let holder_names = holders(service, keepers.keys().map(String::as_str));
            let addresses = holder_names
                .into_iter()
                .filter_map(|name| keepers.get(name));
            let answers =
                join_all(addresses.map(|address| ask(credentials, *address, service))).await;

            let candidates = answers.into_iter().flatten().chain(round.earlier.clone());
            let newest = candidates.max_by_key(SealedRows::recency);
            // `round` is the cache entry for this fetch. It was inserted before the instances
            // arrived, so the cache has recorded the wrong size for it. Insert it again with the
            // right size.
            let bytes = cached_bytes(service, newest.as_ref());
            self.rounds().insert(service.clone(), round.clone(), bytes);
            newest
        };
        round.newest.get_or_init(ask_all).await.clone()
    }

    /// Returns the current `Round` for a service. A `Round` is one attempt to fetch the service's
    /// instances from other client agents. Concurrent reads of the service share the same `Round`.
    ///
    /// Creates a new `Round` if there is none, or if the last one is older than `ASK_INTERVAL`.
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

/// Fetches a service's instances while no server is reachable. `keeper` is the address of another
/// client agent, which caches services for such an outage. Returns `None` unless that agent sends a
/// list that a server has signed, which proves that the list is not forged.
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
