//! The shared state of requests that are relayed between agents: limits on the outgoing ones, and a
//! notification for incoming ones.

use tokio::sync::{Notify, Semaphore};

/// An agent can relay a `/v1/node/` request to the agent of another node. This is the maximum
/// number of relayed reads in progress, and also of relayed writes. It is low because each request
/// is announced by a gossip event, which reaches all agents.
const RUNNING_MAX: usize = 4;

#[derive(Debug)]
pub struct Relays {
    /// Wakes the task that handles requests from other agents, such as a request to start
    /// maintenance on this node. The leader stores these requests, and a gossip event tells this
    /// agent to fetch them.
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
