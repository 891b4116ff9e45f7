//! The shared state of requests that are relayed between agents: limits on the outgoing ones, and a
//! notification for incoming ones.

use tokio::sync::{Notify, Semaphore};

/// How many reads this agent relays to the agents of other nodes at a time. Writes have a separate
/// limit of the same size. The limit is low because each relayed request sends a gossip event to
/// all agents.
const RUNNING_MAX: usize = 4;

#[derive(Debug)]
pub struct Relays {
    /// Notified when a gossip event announces that another agent has left a request for this node
    /// with the leader, such as a request to start maintenance.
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
