//! The way of one datacenter to another: its requests, and the network that carries them.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use tribune_agent_core::server_failover::{ConnectionId, SentRequest, ServerRequests};
use tribune_replica::RequestId;
use tribune_sorted::{SortedMap, SortedSet};

use super::calls::{Call, Reply};
use crate::rng::Rng;

/// The default of `performance.rpc_hold_timeout`.
pub const SERVER_WAIT: Duration = Duration::from_secs(7);

pub enum Packet {
    Dial,
    Accept,
    Request(SentRequest, Rc<Call>),
    Answer(u64, Reply),
    AskStatus(u64),
    Status(u64),
}

impl Packet {
    /// The index of its direction in a link: 0 towards the servers.
    fn direction(&self) -> usize {
        usize::from(matches!(
            self,
            Packet::Accept | Packet::Answer(..) | Packet::Status(_)
        ))
    }
}

/// One direction of the network.
#[derive(Clone, Copy, Debug, Default)]
pub struct Path {
    pub cut_until: Duration,
    pub slow_until: Duration,
}

pub struct Link {
    pub from: usize,
    pub to: usize,
    /// A caller is the number of its call. The other worlds use this type too, and share its code.
    pub requests: ServerRequests<RequestId>,
    pub open: SortedSet<ConnectionId>,
    pub wakes_at: Option<Duration>,
    pub paths: [Path; 2],
    /// The last arrival in each direction of each connection.
    arrivals: SortedMap<(ConnectionId, usize), Duration>,
}

impl Link {
    pub fn new(from: usize, to: usize, rng: &mut Rng) -> Link {
        let mut requests = ServerRequests::new(SERVER_WAIT, rng.seed()).to_remote();
        let servers = [1, 2, 3].map(|host| SocketAddr::from(([10, 0, 0, host], 8300)));
        requests.set_servers(Duration::ZERO, servers.into(), &BTreeSet::new());
        let (open, wakes_at, paths, arrivals) = Default::default();
        Link {
            from,
            to,
            requests,
            open,
            wakes_at,
            paths,
            arrivals,
        }
    }

    /// The end of its last fault.
    pub fn good_since(&self) -> Duration {
        self.paths
            .iter()
            .map(|path| path.cut_until.max(path.slow_until))
            .max()
            .unwrap_or_default()
    }

    pub fn is_cut(&self, now: Duration) -> bool {
        self.paths.iter().any(|path| now < path.cut_until)
    }

    /// As with TCP, a connection keeps its order, and what waits at a cut arrives afterwards, even
    /// if the sender has given up.
    pub fn arrival(
        &mut self,
        now: Duration,
        (connection, packet): (ConnectionId, &Packet),
        rng: &mut Rng,
    ) -> Duration {
        let Path {
            cut_until,
            slow_until,
        } = self.paths[packet.direction()];
        let delay_ms_max = if now < cut_until.max(slow_until) {
            4_000
        } else {
            45
        };
        let delay = rng.between(
            Duration::from_millis(35),
            Duration::from_millis(delay_ms_max),
        );
        let last = self
            .arrivals
            .entry((connection, packet.direction()))
            .or_default();
        *last = (now.max(cut_until) + delay).max(*last);
        *last
    }
}
