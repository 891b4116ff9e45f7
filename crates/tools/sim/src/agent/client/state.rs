//! What the clients remember: their pending requests and their last registrations.

use tribune_agent_core::RequestId;
use tribune_sorted::{SortedMap, SortedSet};

use crate::agent::client::choose;
use crate::agent::desired::{Desired, DesiredCheck, DesiredService};
use crate::agent::model::{Expected, Item};
use crate::agent::setup::Setup;

/// All clients and their pending requests.
#[derive(Debug)]
pub struct Clients {
    pub waits: Vec<bool>,
    pub ops: SortedMap<RequestId, PendingRequest>,
    pub next: u64,
    pub versions: u64,
    /// The last registration with each id, which a client may repeat.
    pub services: SortedMap<String, DesiredService>,
    pub checks: SortedMap<String, DesiredCheck>,
    /// The services in the configuration files.
    pub declared: Vec<DesiredService>,
}

impl Clients {
    pub fn new(setup: &Setup, rng: &mut crate::rng::Rng) -> Clients {
        Clients {
            waits: vec![false; setup.clients],
            ops: SortedMap::new(),
            next: 0,
            versions: 0,
            services: SortedMap::new(),
            checks: SortedMap::new(),
            declared: choose::declared(rng),
        }
    }

    pub fn op_mut(&mut self, request: RequestId) -> Option<&mut PendingRequest> {
        self.ops.get_mut(&request)
    }

    /// Records a failed write to the catalog.
    pub fn write_failed(&mut self) {
        self.ops.values_mut().for_each(|op| op.tried = true);
    }

    /// Records a failed save.
    pub fn save_failed(&mut self) {
        self.ops.values_mut().for_each(|op| op.save_failed = true);
    }
}

/// A pending request.
#[derive(Clone, Debug)]
pub struct PendingRequest {
    /// The client; none for the configuration files.
    pub who: Option<usize>,
    pub desired: Desired,
    /// The expected result; none until the request has arrived.
    pub arrived: Option<ExpectedResult>,
    /// True if a write to the catalog has failed since the request arrived.
    pub tried: bool,
    /// True if a save has failed since the request arrived.
    pub save_failed: bool,
    pub given_up: bool,
}

/// The expected result of a request, and the changes that it caused.
#[derive(Clone, Debug)]
pub struct ExpectedResult {
    /// The number of the change in the model.
    pub seq: u64,
    pub expected: Expected,
    /// True if it changed the saved registrations.
    pub wrote: bool,
    /// The changed services and checks.
    pub items: SortedSet<Item>,
}
