//! The shared state of requests that are relayed between agents: limits on the outgoing ones, and a
//! notification for incoming ones.

use tokio::sync::{Notify, Semaphore};

/// The most relayed reads, and separately the most relayed writes, that run at a time. The limit is
/// low because each request sends a gossip event to all agents.
const RUNNING_MAX: usize = 4;

#[derive(Debug)]
pub struct Relays {
    /// Notified when a gossip event announces that the leader holds a request for this node.
    pub has_request: Notify,
    pub reads: Semaphore,
    pub writes: Semaphore,
}

impl Default for Relays {
    fn default() -> Relays {
        let reads = Semaphore::new(RUNNING_MAX);
        let writes = Semaphore::new(RUNNING_MAX);
        Relays {
            has_request: Notify::new(),
            reads,
            writes,
        }
    }
}
