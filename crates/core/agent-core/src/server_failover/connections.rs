//! Chooses the server that a client agent uses, and when it tries another one.
//!
//! One server gets all requests. It is chosen at random, so that the agents of a cluster spread
//! over all servers, and again from time to time, so that a server that comes back gets its share.
//! If it fails or is suspected, a *search* dials one server after another. The search ends when one
//! accepts (`connected`). If all fail (`note_failed_dial`), the agent stays with the current server
//! if it has one, and otherwise backs off and goes on dialling.
//!
//! A connection is first `dialled`, and becomes `current` once the server accepts it. The previous
//! one is then `replaced`, and stays open until its outstanding requests have been answered.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{RngCore, SeedableRng};
use tribune_sorted::SortedMap;

use super::ConnectionId;
use crate::timers::random;

/// How long a server has to accept a connection. The network may be slow, so once all servers have
/// failed, each failed attempt doubles this time, up to `DIAL_LONGEST`.
const DIAL_FIRST: Duration = Duration::from_secs(1);
/// The upper limit of the connect timeout. The agent can never connect to a server that takes
/// longer than this to accept a connection.
pub const DIAL_LONGEST: Duration = Duration::from_secs(4);
/// The minimum connect timeout for a server in another datacenter. That server may be on another
/// continent, and the TLS and authentication handshakes take five round trips.
const DIAL_REMOTE: Duration = Duration::from_secs(3);
/// The wait before dialling again once all servers have failed. Each further failure doubles it.
const RETRY_FIRST: Duration = Duration::from_millis(50);
/// The upper limit of the backoff before the agent dials again, after it has failed to connect to
/// every server.
const RETRY_LONGEST: Duration = Duration::from_secs(1);
/// An agent picks a server again from time to time, so that a server that has restarted gets its
/// share of agents again. It first stays with a working server for a random time, between this
/// value and twice this value.
const STAY_MIN: Duration = Duration::from_secs(120);
/// If its server has had no leader for this long, the agent tries another server. An election takes
/// less time, so the server may be cut off from the rest of the cluster. The wait doubles each time
/// the agent switches to a server that has no leader either.
const LEADERLESS_FIRST: Duration = Duration::from_secs(2);
/// The longest time that an agent stays with a server that has no leader.
const LEADERLESS_LONGEST: Duration = Duration::from_secs(60);

/// The connections of a client agent.
#[derive(Debug)]
pub(super) struct Connections {
    servers: BTreeSet<SocketAddr>,
    /// The servers that have failed since the agent began to look for one to connect to. Other
    /// servers are dialled first. The set is emptied when a connection opens, or when the agent
    /// stops looking.
    failed: BTreeSet<SocketAddr>,
    last_connection_id: u64,
    /// The connection that gets the requests.
    current: Option<(ConnectionId, SocketAddr)>,
    /// The connection that is being opened.
    dialled: Option<(ConnectionId, SocketAddr)>,
    /// When the agent gives up on the connection that is being opened.
    dial_deadline: Duration,
    /// How long the next server has to accept a connection.
    dial_timeout: Duration,
    /// Earlier connections that stay open because requests are still outstanding on them.
    replaced: SortedMap<ConnectionId, SocketAddr>,
    /// When the agent next dials a server. While it is looking for a working server, that is at
    /// once, or after `backoff` if all servers have failed. While it has a working server, it still
    /// picks a server again after a few minutes, so that agents stay spread over all servers.
    next_dial_at: Duration,
    /// The current backoff: how long to wait before dialling again if every server has failed.
    backoff: Duration,
    /// True if the current server seems unhealthy, so that another one is tried as well. It stays
    /// true until the current connection is replaced or closes, even if the search finds no other
    /// server.
    wants_other_server: bool,
    /// Since when the current server has had no leader.
    leaderless_since: Option<Duration>,
    /// How long the current server may have no leader before the agent tries another one.
    leaderless_max: Duration,
    rng: ChaCha8Rng,
    /// True for the servers of another datacenter.
    pub is_remote: bool,
}

/// Whether a closed connection was the one on which the agent was sending new requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClosedConnection {
    Current,
    Other,
}

impl Connections {
    pub fn new(seed: [u8; 32]) -> Connections {
        Connections {
            servers: BTreeSet::new(),
            failed: BTreeSet::new(),
            last_connection_id: 0,
            current: None,
            dialled: None,
            dial_deadline: Duration::ZERO,
            dial_timeout: DIAL_FIRST,
            replaced: SortedMap::new(),
            next_dial_at: Duration::ZERO,
            backoff: RETRY_FIRST,
            wants_other_server: false,
            leaderless_since: None,
            leaderless_max: LEADERLESS_FIRST,
            rng: ChaCha8Rng::from_seed(seed),
            is_remote: false,
        }
    }

    /// The server connection on which the agent sends new requests, if it has one.
    pub fn current(&self) -> Option<ConnectionId> {
        self.current.map(|(connection, _)| connection)
    }

    pub fn current_server(&self) -> Option<SocketAddr> {
        self.current.map(|(_, address)| address)
    }

    pub fn is_replaced(&self, connection: ConnectionId) -> bool {
        self.replaced.contains_key(&connection)
    }

    pub fn forget(&mut self, connection: ConnectionId) {
        self.replaced.remove(&connection);
    }

    /// All connections to these servers.
    pub fn to(&self, servers: &BTreeSet<SocketAddr>) -> Vec<ConnectionId> {
        let replaced = self
            .replaced
            .iter()
            .map(|(connection, address)| (*connection, *address));
        let connections = replaced.chain(self.current).chain(self.dialled);
        connections
            .filter(|(_, address)| servers.contains(address))
            .map(|(connection, _)| connection)
            .collect()
    }

    /// True if every server has failed. False while no server is known, because discovery may still
    /// find one.
    pub fn is_unreachable(&self) -> bool {
        let knows_servers = !self.servers.is_empty();
        knows_servers && self.current.is_none() && self.servers.is_subset(&self.failed)
    }

    /// True if the current server seems unhealthy or has no leader, so another one may do better.
    pub fn is_suspected(&self) -> bool {
        self.wants_other_server || self.leaderless_since.is_some()
    }

    /// Marks the current server as possibly unhealthy, so that the agent dials another one. The
    /// connection to the current server stays open, and its outstanding requests may still be
    /// answered.
    pub fn suspect(&mut self, now: Duration) {
        if let Some((_, address)) = self.current {
            self.failed.insert(address);
        }
        self.wants_other_server = true;
        self.next_dial_at = now;
    }

    /// Records whether the current server has a leader. If that server has had no leader for too
    /// long, the agent tries to connect to another one.
    pub fn set_has_leader(&mut self, now: Duration, has_leader: bool) {
        if has_leader {
            self.leaderless_since = None;
            self.leaderless_max = LEADERLESS_FIRST;
            return;
        }
        let since = *self.leaderless_since.get_or_insert(now);
        if since + self.leaderless_max <= now {
            self.suspect(now);
        }
    }

    /// Returns when the connection attempt under way times out. If there is no attempt, returns
    /// when the next one may start.
    pub fn next_deadline(&self) -> Option<Duration> {
        match self.dialled {
            Some(_) => Some(self.dial_deadline),
            None if self.servers.is_empty() => None,
            None => Some(self.next_dial_at),
        }
    }

    /// The connection that is being opened, if its server has not accepted it in time.
    pub fn late(&self, now: Duration) -> Option<ConnectionId> {
        if now < self.dial_deadline {
            return None;
        }
        self.dialled.map(|(connection, _)| connection)
    }

    pub fn set_servers(&mut self, now: Duration, servers: BTreeSet<SocketAddr>) {
        let has_new_server = !servers.is_subset(&self.servers);
        self.servers = servers;
        match self.current_server() {
            Some(current) if !self.servers.contains(&current) => self.suspect(now),
            None if has_new_server => self.next_dial_at = now,
            _ => {}
        }
    }

    /// The server to dial now, if one is due.
    pub fn dial(&mut self, now: Duration) -> Option<(ConnectionId, SocketAddr)> {
        if self.dialled.is_some() || now < self.next_dial_at {
            return None;
        }
        let candidates = self.candidates();
        let address = self.choose(&candidates)?;
        // If the chosen server is the current one, keep its connection. This is right even if the
        // server seems unhealthy, because it is then chosen only when all others have failed too.
        if self.current_server() == Some(address) {
            self.next_dial_at = self.stay_until(now);
            return None;
        }

        self.last_connection_id += 1;
        self.dialled = Some((ConnectionId(self.last_connection_id), address));
        let dial_timeout_min = if self.is_remote {
            DIAL_REMOTE
        } else {
            Duration::ZERO
        };
        self.dial_deadline = now + self.dial_timeout.max(dial_timeout_min);
        self.dialled
    }

    /// Makes a newly opened connection the current one. The result is:
    /// - `None` if the agent is not dialling this connection, and nothing has changed;
    /// - `Some(None)` if the agent had no current connection;
    /// - `Some(Some(previous))` if the new connection replaces `previous`.
    pub fn connected(
        &mut self,
        now: Duration,
        connection: ConnectionId,
    ) -> Option<Option<ConnectionId>> {
        let dialled = self.dialled.take_if(|(id, _)| *id == connection)?;
        let previous = self.current.replace(dialled);
        if let Some((id, address)) = previous {
            self.replaced.insert(id, address);
        }
        self.reset_search();
        self.next_dial_at = self.stay_until(now);
        Some(previous.map(|(id, _)| id))
    }

    /// Forgets the failures that led to a new connection.
    ///
    /// If the previous server had no leader, this also doubles `leaderless_max`, the time for which
    /// the agent stays with a leaderless server before it tries another one.
    fn reset_search(&mut self) {
        self.failed.clear();
        self.backoff = RETRY_FIRST;
        self.dial_timeout = DIAL_FIRST;
        self.wants_other_server = false;
        if self.leaderless_since.is_some() {
            self.leaderless_since = None;
            self.leaderless_max = (self.leaderless_max * 2).min(LEADERLESS_LONGEST);
        }
    }

    /// Records that a connection has closed or could not be opened, and schedules the next attempt.
    pub fn closed(&mut self, now: Duration, connection: ConnectionId) -> ClosedConnection {
        self.replaced.remove(&connection);
        let is_this = |(id, _): &mut (ConnectionId, SocketAddr)| *id == connection;
        if let Some((_, address)) = self.current.take_if(is_this) {
            self.note_lost_server(now, address);
            return ClosedConnection::Current;
        }
        if let Some((_, address)) = self.dialled.take_if(is_this) {
            self.note_failed_dial(now, address);
        }
        ClosedConnection::Other
    }

    /// Records that the current connection, to `address`, has closed, and makes the agent dial a
    /// server at once.
    fn note_lost_server(&mut self, now: Duration, address: SocketAddr) {
        // Connections to another datacenter are relayed by a local server. The relay may have
        // closed this one, so the remote server is not marked as failed.
        if !self.is_remote {
            self.failed.insert(address);
        }
        self.next_dial_at = now;
        // Leave `leaderless_since` as it is. If it is still set when the next server accepts a
        // connection, `reset_search` doubles the time for which the agent stays with a server that
        // has no leader. The whole cluster may lack a leader, and frequent switching would not help
        // then.
        self.wants_other_server = false;
    }

    /// Records that the server at `address` did not accept a connection, and decides when to dial
    /// again.
    fn note_failed_dial(&mut self, now: Duration, address: SocketAddr) {
        self.failed.insert(address);
        let is_connected = self.current.is_some();
        let has_untried = !self.servers.is_subset(&self.failed);
        let should_try_another = self.wants_other_server && has_untried;
        // Stay with the current server if nothing is wrong with it, or if every other server has
        // failed too. All servers are candidates again in the next search.
        if is_connected && !should_try_another {
            self.failed.clear();
            self.next_dial_at = self.stay_until(now);
        } else if self.is_unreachable() {
            self.back_off(now);
        } else {
            self.next_dial_at = now;
        }
    }

    /// Delays the next attempt because all servers have failed, and gives it more time to connect.
    fn back_off(&mut self, now: Duration) {
        let wait = self.backoff;
        self.backoff = (wait * 2).min(RETRY_LONGEST);
        self.dial_timeout = (self.dial_timeout * 2).min(DIAL_LONGEST);
        let jitter = random(&mut self.rng, wait / 2);
        self.next_dial_at = now + wait - jitter;
    }

    /// Returns the servers that have not failed, or all servers if every one has.
    fn candidates(&self) -> Vec<SocketAddr> {
        let untried: Vec<SocketAddr> = self.servers.difference(&self.failed).copied().collect();
        if untried.is_empty() {
            self.servers.iter().copied().collect()
        } else {
            untried
        }
    }

    /// Picks one of `choices` at random.
    fn choose(&mut self, choices: &[SocketAddr]) -> Option<SocketAddr> {
        let number = usize::try_from(self.rng.next_u32()).unwrap_or(0);
        choices.get(number.checked_rem(choices.len())?).copied()
    }

    /// Returns a random time until which the agent stays with its current server.
    fn stay_until(&mut self, now: Duration) -> Duration {
        now + STAY_MIN + random(&mut self.rng, STAY_MIN)
    }
}
