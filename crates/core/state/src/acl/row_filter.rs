//! Leaves out the rows of an answer that the caller may not read.
//!
//! Invariant: rows are removed before a client's filter expression sees them, so that the client
//! cannot use a filter to learn anything about their content.

use std::cell::Cell;

use super::Resource::{Key, Node, Service};
use super::{Access, Need, Permissions, Resource};
use crate::catalog::{CheckRow, ServiceRow};
use crate::history::KeyOrPrefix;
use crate::txn::{TxnOutcome, TxnResult};

/// Decides which rows of one answer the caller may see, and remembers whether any were hidden.
///
/// The methods differ in their side effects:
///
/// - `shows_all` and `shows_whole_catalog` have none.
/// - `allows` and the other `shows` methods mark the answer as filtered when they return false.
/// - The `uses` methods do that too, and record an allowed read as a use of the token's permission.
#[derive(Debug)]
pub struct RowFilter<'a> {
    permissions: &'a Permissions,
    has_hidden: Cell<bool>,
}

impl<'a> RowFilter<'a> {
    pub fn new(permissions: &'a Permissions) -> Self {
        RowFilter {
            permissions,
            has_hidden: Cell::new(false),
        }
    }

    /// True if the caller may read the named resource. Otherwise the answer is marked as filtered.
    pub fn shows(&self, resource: Resource, name: &(impl AsRef<[u8]> + ?Sized)) -> bool {
        self.allows(resource.read(name))
    }

    /// True if the caller may see a row that needs this permission. Otherwise the answer is marked
    /// as filtered.
    pub fn allows(&self, need: Need<'_>) -> bool {
        let is_shown = self.permissions.allows(need);
        if !is_shown {
            self.has_hidden.set(true);
        }
        is_shown
    }

    /// Like `shows`, but an allowed read is also added to the statistics of which permissions the
    /// caller's token has used.
    pub fn uses(&self, resource: Resource, name: &(impl AsRef<[u8]> + ?Sized)) -> bool {
        // `shows` has already checked the permission. `require` is called only for its side effect:
        // it records that the token has used the permission.
        self.shows(resource, name) && self.permissions.require(resource.read(name)).is_ok()
    }

    /// True if the caller may read everything of this resource type, for example all nodes or all
    /// services.
    ///
    /// Unlike `shows`, this has no side effect. A false result does not make `is_filtered` report
    /// that rows were hidden from the caller.
    pub fn shows_all(&self, resource: Resource) -> bool {
        self.permissions.allows(resource.read("").and_below())
    }

    /// True if the caller may read every node, instance and check.
    ///
    /// Only for such a caller may a query skip the rows that its `filter=` expression cannot match.
    /// [`RowFilter::is_filtered`] tells the caller whether ACLs have hidden any row that the query
    /// visited. If the query visited only the node named in the expression, a caller could learn
    /// from that flag whether a hidden node exists.
    pub fn shows_whole_catalog(&self) -> bool {
        self.shows_all(Node) && self.shows_all(Service)
    }

    /// True if the caller may read the target key, or every key under the target prefix. If not,
    /// this also records that rows were hidden from the caller, which `is_filtered` later reports.
    pub fn shows_all_of(&self, target: &KeyOrPrefix) -> bool {
        self.allows(target.need(Access::Read))
    }

    pub fn shows_instance(&self, row: &ServiceRow) -> bool {
        self.shows(Node, &row.node) && self.shows(Service, &row.service)
    }

    /// True if the caller may read a check's node and, for a service's check, also the service.
    /// Transactions and an agent's own list of checks follow the laxer rule of `uses_check`.
    pub fn shows_check(&self, row: &CheckRow) -> bool {
        if !self.shows(Node, &row.node) {
            return false;
        }
        let is_node_check = row.service_id.is_empty();
        is_node_check || self.shows(Service, &row.service_name)
    }

    /// True if the caller may read this check in a transaction's result or in an agent's own list
    /// of checks. A service's check needs read permission for the service, and a node's check needs
    /// it for the node.
    ///
    /// An allowed read is recorded as a use of that permission. The command `acl suggest` derives a
    /// policy for the token from such records.
    pub fn uses_check(&self, row: &CheckRow) -> bool {
        if row.service_id.is_empty() {
            self.uses(Node, &row.node)
        } else {
            self.uses(Service, &row.service_name)
        }
    }

    /// Removes the results of a transaction that the caller may not read.
    pub fn filter_results(&self, outcome: &mut TxnOutcome) {
        outcome.results.retain(|result| match result {
            TxnResult::Kv(row) => self.uses(Key, row.key()),
            TxnResult::NoKv(missing) => self.uses(Key, &missing.key),
            TxnResult::Node(row) => self.uses(Node, &row.node),
            TxnResult::Service(row) => self.uses(Service, &row.service),
            TxnResult::Check(row) => self.uses_check(row),
        });
    }

    /// True if the answer should say that rows were hidden. Anonymous callers are never told.
    pub fn is_filtered(&self) -> bool {
        self.has_hidden.get()
            && self
                .permissions
                .token()
                .is_some_and(|token| !token.caller.is_anonymous())
    }
}
