//! Leaves out the rows of an answer that the caller may not read.
//!
//! Invariant: rows are left out before a client's filter sees them, so that it learns nothing of
//! their content.

use std::cell::Cell;

use super::Resource::{Key, Node, Service};
use super::{Access, Need, Resource, Rights};
use crate::catalog::{CheckRow, ServiceRow};
use crate::history::KeyOrPrefix;
use crate::txn::{TxnOutcome, TxnResult};

/// Decides for the rows of one answer.
#[derive(Debug)]
pub struct RowFilter<'a> {
    rights: &'a Rights,
    has_hidden: Cell<bool>,
}

impl<'a> RowFilter<'a> {
    pub fn new(rights: &'a Rights) -> Self {
        RowFilter {
            rights,
            has_hidden: Cell::new(false),
        }
    }

    pub fn shows(&self, resource: Resource, name: &(impl AsRef<[u8]> + ?Sized)) -> bool {
        self.allows(resource.read(name))
    }

    /// Decides for a row that needs this permission.
    pub fn allows(&self, need: Need<'_>) -> bool {
        let is_shown = self.rights.allows(need);
        self.has_hidden.set(self.has_hidden.get() || !is_shown);
        is_shown
    }

    /// The same, and counts the right as used.
    pub fn uses(&self, resource: Resource, name: &(impl AsRef<[u8]> + ?Sized)) -> bool {
        self.shows(resource, name) && self.rights.require(resource.read(name)).is_ok()
    }

    /// True if no row of this kind can be hidden.
    pub fn shows_all(&self, resource: Resource) -> bool {
        self.rights.allows(resource.read("").and_below())
    }

    /// True if no node, instance or check can be hidden. Only then may a client's filter decide
    /// which rows are visited: otherwise [`RowFilter::is_filtered`] would tell which hidden ones
    /// exist.
    pub fn shows_whole_catalog(&self) -> bool {
        self.shows_all(Node) && self.shows_all(Service)
    }

    /// True if no key of a target is hidden.
    pub fn shows_all_of(&self, target: &KeyOrPrefix) -> bool {
        self.allows(target.need(Access::Read))
    }

    pub fn shows_instance(&self, row: &ServiceRow) -> bool {
        self.shows(Node, &row.node) && self.shows(Service, &row.service)
    }

    pub fn shows_check(&self, row: &CheckRow) -> bool {
        self.shows(Node, &row.node)
            && (row.service_id.is_empty() || self.shows(Service, &row.service_name))
    }

    /// Outside the catalog's lists, the right for a service suffices for its checks.
    pub fn uses_check(&self, row: &CheckRow) -> bool {
        if row.service_id.is_empty() {
            self.uses(Node, &row.node)
        } else {
            self.uses(Service, &row.service_name)
        }
    }

    pub fn filter_results(&self, outcome: &mut TxnOutcome) {
        outcome.results.retain(|result| match result {
            TxnResult::Kv(row) => self.uses(Key, row.key()),
            TxnResult::NoKv(missing) => self.uses(Key, &missing.key),
            TxnResult::Node(row) => self.uses(Node, &row.node),
            TxnResult::Service(row) => self.uses(Service, &row.service),
            TxnResult::Check(row) => self.uses_check(row),
        });
    }

    /// True if rows were left out, and the caller has a token.
    pub fn is_filtered(&self) -> bool {
        self.has_hidden.get()
            && self
                .rights
                .token()
                .is_some_and(|token| !token.caller.is_anonymous())
    }
}
