//! All clients, and the table of their pending requests.

use std::collections::BTreeMap;

use tribune_replica::RequestId;

use crate::server::client::memory::Memory;
use crate::server::client::operator;
use crate::server::client::request::{Action, Call, PendingRequest};
use crate::server::setup::Setup;

/// All clients and their pending requests.
#[derive(Debug)]
pub struct Clients {
    pub list: Vec<Memory>,
    pub ops: BTreeMap<RequestId, PendingRequest>,
    pub next: u64,
    pub retired: bool,
    /// The first client is also the operator, if the world has one.
    pub operator: operator::Operator,
}

impl Clients {
    pub fn new(setup: &Setup) -> Clients {
        let clients = (0..setup.clients).map(|_| Memory::client());
        let watchers = (0..setup.watchers).map(Memory::watcher);
        let list = clients.chain(watchers).collect();
        Clients {
            list,
            ops: BTreeMap::new(),
            next: 0,
            retired: false,
            operator: Default::default(),
        }
    }

    pub fn op(&self, request: RequestId) -> Option<&PendingRequest> {
        self.ops.get(&request)
    }

    /// Adds the work of a server for a client agent.
    pub fn add(&mut self, op: PendingRequest) -> RequestId {
        self.next += 1;
        self.ops.insert(RequestId(self.next), op);
        RequestId(self.next)
    }

    /// Removes the reads of client agents that nobody waits for.
    pub fn end_reads(
        &mut self,
        is_over: impl Fn(&Call) -> bool,
    ) -> Vec<(RequestId, PendingRequest)> {
        let is_read = |op: &PendingRequest| matches!(op.action, Action::Read { .. });
        let ended = |op: &PendingRequest| is_read(op) && op.call.as_ref().is_some_and(&is_over);
        self.ops.extract_if(.., |_, op| ended(op)).collect()
    }
}
