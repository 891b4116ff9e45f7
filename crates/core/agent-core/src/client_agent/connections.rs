//! Chooses the server that a client agent uses, and when it tries another one.
//!
//! One server gets all requests. It is chosen at random, so that the agents of a cluster spread
//! over all servers, and again from time to time, so that a server that comes back gets its part.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{RngCore, SeedableRng};
use tribune_sorted::SortedMap;

use super::ConnectionId;
use crate::schedule::random;

/// A server must accept a connection in this time. Each further round of all servers doubles it, up
/// to the longest: the network may be slow.
const DIAL_FIRST: Duration = Duration::from_secs(1);
/// A server that needs longer to accept a connection is never used.
pub const DIAL_LONGEST: Duration = Duration::from_secs(4);
/// The same for another continent: TLS and the proofs take five round trips.
const DIAL_REMOTE: Duration = Duration::from_secs(3);
/// The wait after all servers have failed. Each further round doubles it.
const RETRY_FIRST: Duration = Duration::from_millis(50);
/// The longest wait after a round.
const RETRY_LONGEST: Duration = Duration::from_secs(1);
/// An agent stays with a server for at least this time, and up to twice as long, at random.
const STAY_MIN: Duration = Duration::from_secs(120);
/// A server without a leader for this time may be cut off from the others: the agent tries another
/// one. An election is shorter. Each further server without a leader gets twice as long.
const LEADERLESS_FIRST: Duration = Duration::from_secs(2);
/// The longest such time.
const LEADERLESS_LONGEST: Duration = Duration::from_secs(60);

/// The connections of a client agent.
#[derive(Debug)]
pub(super) struct Connections {
    servers: BTreeSet<SocketAddr>,
    /// The servers that failed since the last connection was opened.
    failed: BTreeSet<SocketAddr>,
    last: u64,
    /// The connection that gets the requests.
    current: Option<(ConnectionId, SocketAddr)>,
    dialled: Option<(ConnectionId, SocketAddr)>,
    /// When the dialled server is given up, and the time that the next one has.
    dialled_until: Duration,
    dial_time: Duration,
    /// Earlier ones that still have requests.
    replaced: SortedMap<ConnectionId, SocketAddr>,
    dial_at: Duration,
    retry: Duration,
    /// True if another server may do what the current one does not.
    is_doubted: bool,
    /// Since when the current server has had no leader.
    leaderless_since: Option<Duration>,
    leaderless_max: Duration,
    rng: ChaCha8Rng,
    /// True for the servers of another datacenter.
    pub is_remote: bool,
}

/// The purpose of a connection that has ended.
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
            last: 0,
            current: None,
            dialled: None,
            dialled_until: Duration::ZERO,
            dial_time: DIAL_FIRST,
            replaced: SortedMap::new(),
            dial_at: Duration::ZERO,
            retry: RETRY_FIRST,
            is_doubted: false,
            leaderless_since: None,
            leaderless_max: LEADERLESS_FIRST,
            rng: ChaCha8Rng::from_seed(seed),
            is_remote: false,
        }
    }

    /// The connection that gets the requests.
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
        let all = replaced.chain(self.current).chain(self.dialled);
        all.filter(|(_, address)| servers.contains(address))
            .map(|(connection, _)| connection)
            .collect()
    }

    /// True if every server has failed. Until a server is known, one may still be found.
    pub fn is_unreachable(&self) -> bool {
        let is_known = !self.servers.is_empty();
        is_known && self.current.is_none() && self.servers.is_subset(&self.failed)
    }

    /// True if another server may do what the current one does not.
    pub fn is_doubted(&self) -> bool {
        self.is_doubted || self.leaderless_since.is_some()
    }

    /// Tries another server. The current one keeps its requests.
    pub fn doubt(&mut self, now: Duration) {
        self.failed.extend(self.current.map(|(_, address)| address));
        self.is_doubted = true;
        self.dial_at = now;
    }

    /// The current server has said whether it has a leader.
    pub fn set_has_leader(&mut self, now: Duration, has_leader: bool) {
        if has_leader {
            self.leaderless_since = None;
            self.leaderless_max = LEADERLESS_FIRST;
            return;
        }
        let since = *self.leaderless_since.get_or_insert(now);
        if since + self.leaderless_max <= now {
            self.doubt(now);
        }
    }

    /// When the next server may be dialled, or the dialled one is given up.
    pub fn next_deadline(&self) -> Option<Duration> {
        match self.dialled {
            Some(_) => Some(self.dialled_until),
            None => (!self.servers.is_empty()).then_some(self.dial_at),
        }
    }

    /// The dialled server, if it has not accepted the connection in time.
    pub fn late(&self, now: Duration) -> Option<ConnectionId> {
        let dialled = self.dialled.filter(|_| self.dialled_until <= now);
        dialled.map(|(connection, _)| connection)
    }

    pub fn set_servers(&mut self, now: Duration, servers: BTreeSet<SocketAddr>) {
        let has_new = !servers.is_subset(&self.servers);
        self.servers = servers;
        let is_gone = |(_, address): (_, SocketAddr)| !self.servers.contains(&address);
        match self.current.map(is_gone) {
            Some(true) => self.doubt(now),
            None if has_new => self.dial_at = now,
            _ => {}
        }
    }

    /// The server to dial now, if one is due.
    pub fn dial(&mut self, now: Duration) -> Option<(ConnectionId, SocketAddr)> {
        if self.dialled.is_some() || now < self.dial_at {
            return None;
        }
        let untried: Vec<SocketAddr> = self.servers.difference(&self.failed).copied().collect();
        let all = || self.servers.iter().copied().collect();
        let choices: Vec<SocketAddr> = if untried.is_empty() { all() } else { untried };
        let address = self.choose(&choices)?;
        if self.current.is_some_and(|(_, current)| current == address) {
            self.dial_at = self.stay_until(now);
            return None;
        }
        self.last += 1;
        self.dialled = Some((ConnectionId(self.last), address));
        let least = if self.is_remote {
            DIAL_REMOTE
        } else {
            Duration::ZERO
        };
        self.dialled_until = now + self.dial_time.max(least);
        self.dialled
    }

    /// A connection is open: it replaces the current one, which is returned. None if this one is
    /// not expected.
    pub fn connected(
        &mut self,
        now: Duration,
        connection: ConnectionId,
    ) -> Option<Option<ConnectionId>> {
        let dialled = self
            .dialled
            .take_if(|(dialled, _)| *dialled == connection)?;
        let earlier = self.current.replace(dialled);
        self.replaced.extend(earlier);
        self.failed.clear();
        self.retry = RETRY_FIRST;
        self.dial_time = DIAL_FIRST;
        self.is_doubted = false;
        if self.leaderless_since.take().is_some() {
            self.leaderless_max = (self.leaderless_max * 2).min(LEADERLESS_LONGEST);
        }
        self.dial_at = self.stay_until(now);
        Some(earlier.map(|(earlier, _)| earlier))
    }

    pub fn closed(&mut self, now: Duration, connection: ConnectionId) -> ClosedConnection {
        self.replaced.remove(&connection);
        let is_this = |entry: &mut (ConnectionId, SocketAddr)| entry.0 == connection;
        if let Some((_, address)) = self.current.take_if(is_this) {
            // A server in between may have closed it, so a remote one gets another try.
            self.failed.extend((!self.is_remote).then_some(address));
            self.dial_at = now;
            self.is_doubted = false;
            return ClosedConnection::Current;
        }
        if let Some((_, address)) = self.dialled.take_if(is_this) {
            self.failed.insert(address);
            let has_untried = !self.servers.is_subset(&self.failed);
            self.dial_at = if self.current.is_some() && !(self.is_doubted && has_untried) {
                self.failed.clear();
                self.stay_until(now)
            } else if self.is_unreachable() {
                let wait = self.retry;
                self.retry = (wait * 2).min(RETRY_LONGEST);
                self.dial_time = (self.dial_time * 2).min(DIAL_LONGEST);
                now + wait - random(&mut self.rng, wait / 2)
            } else {
                now
            };
        }
        ClosedConnection::Other
    }

    fn choose(&mut self, choices: &[SocketAddr]) -> Option<SocketAddr> {
        let number = usize::try_from(self.rng.next_u32()).unwrap_or(0);
        choices.get(number.checked_rem(choices.len())?).copied()
    }

    fn stay_until(&mut self, now: Duration) -> Duration {
        now + STAY_MIN + random(&mut self.rng, STAY_MIN)
    }
}
