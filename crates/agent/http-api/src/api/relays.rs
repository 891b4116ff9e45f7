//! The turns of requests for other agents, and the signal of one for this agent.

use tokio::sync::{Notify, Semaphore};

/// Each request sends an event to all agents. So only this many reads, and as many writes, run at a
/// time.
const RUNNING_MAX: usize = 4;

#[derive(Debug)]
pub struct Relays {
    /// Notified by an event for this node.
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
