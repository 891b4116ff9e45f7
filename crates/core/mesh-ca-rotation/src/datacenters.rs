//! Tracks the other datacenters that the mesh's CA must consider, and which root certificates each
//! of them reports, so that the CA does not retire a root that one of them may still need.
//!
//! The CA's *ledger* is replicated state that records what still depends on each root. It lists the
//! other datacenters, each with the active root that it last *confirmed* having received. The
//! functions here return the commands that keep this list up to date: `Enrollment` adds
//! datacenters, `writes_to_confirm` records their roots in the primary, and `writes_to_copy` copies
//! the primary's list to a secondary.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tribune_ordering::CollectOrdered as _;
use tribune_state::Command;
use tribune_state::mesh_ca::{Confirmations, LeafKind, LedgerChange, Trust};

use crate::{CaContext, change_ledger, holds};

/// The names of the other datacenters in the WAN pool.
#[derive(Clone, Debug, Default)]
pub struct WanDatacenters {
    /// The datacenters with a server that is alive.
    pub alive: BTreeSet<String>,
    /// Every datacenter in the pool, including one whose servers have all failed.
    pub all: BTreeSet<String>,
}

/// The CA roots that each datacenter says it trusts and needs, by the name of the datacenter.
/// Datacenters that did not reply are missing.
pub type Reports = BTreeMap<String, RootReport>;

/// The CA roots that one datacenter trusts, and those that are still required to verify its
/// certificates. Servers exchange this report, so its fields must never change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootReport {
    /// The ids of the roots that the datacenter's proxies trust.
    pub trusted: BTreeSet<String>,
    /// The id of the datacenter's active root, if it has one.
    pub active: Option<String>,
    /// The ids of the roots that may still be required to verify the service certificates that the
    /// datacenter has signed.
    pub needed: BTreeSet<String>,
    /// Which CA root each of the other datacenters is known to have received, according to the
    /// sender of this report. The key is a datacenter's name, and the value is the id of the newest
    /// root that it is known to have.
    pub datacenters: Confirmations,
}

impl RootReport {
    /// Describes which CA roots this datacenter trusts, and which ones its certificates depend on.
    /// The result is empty if the mesh is disabled.
    pub fn of(context: CaContext<'_>) -> RootReport {
        if !context.has_mesh {
            return RootReport::default();
        }
        RootReport {
            needed: holds::needed_roots(context, LeafKind::Service),
            datacenters: context.ledger().datacenters.clone(),
            ..RootReport::of_trust(&context.view.trust())
        }
    }

    /// Builds the `RootReport` for a datacenter that runs an older version of Tribune. That version
    /// cannot say which CA roots its certificates still depend on, so every root that it trusts
    /// counts as needed.
    pub fn of_trust(trust: &Trust) -> RootReport {
        let trusted = trust.roots.iter().map(|root| root.id.clone()).collect_set();
        RootReport {
            needed: trusted.clone(),
            trusted,
            active: trust.active().map(|root| root.id.clone()),
            datacenters: Confirmations::new(),
        }
    }

    /// Returns the datacenters, other than `except`, that have not confirmed the primary's active
    /// root yet. `self` must come from the primary datacenter. This goes by the primary's ledger,
    /// whereas `lags_behind` goes by a datacenter's own report.
    pub fn lagging_except(&self, except: &str) -> Vec<String> {
        let mut lagging = self.datacenters.clone();
        lagging.retain(|name, root| name != except && *root != self.active);
        lagging.into_keys().collect()
    }

    /// Returns true if the datacenter that `self` describes is in the same mesh as the primary, but
    /// has a different active CA root.
    pub(crate) fn lags_behind(&self, primary: &RootReport) -> bool {
        self.shares_mesh_with(primary) && self.active != primary.active
    }

    /// Returns true if the reporting datacenter has a root in common with the primary. That is not
    /// so if the datacenter has the mesh disabled, or runs a separate mesh.
    pub(crate) fn shares_mesh_with(&self, primary: &RootReport) -> bool {
        self.trusted
            .union(&self.needed)
            .any(|root| primary.trusted.contains(root))
    }
}

/// Returns every other datacenter that the CA has on record or that is in the WAN pool. Each comes
/// with the id of the last active root that it is known to have received, if any.
pub fn known(context: CaContext<'_>, wan: &WanDatacenters) -> Confirmations {
    let mut datacenters = context.ledger().datacenters.clone();
    for name in &wan.all {
        datacenters.entry(name.clone()).or_default();
    }
    datacenters
}

/// The state of the leader's task that adds each datacenter of the WAN pool to the CA's ledger, the
/// replicated record of which root each datacenter has received. The task's state lives only in
/// memory, and starts empty after an election.
#[derive(Debug, Default)]
pub struct Enrollment {
    /// The CA keeps a replicated list of the datacenters that may depend on its roots. These are
    /// the ones that this leader has seen in that list. If one of them disappears from the list, an
    /// operator must have removed it, so the leader adds it again only if it is alive.
    seen_in_ledger: BTreeSet<String>,
}

impl Enrollment {
    /// Returns the commands that add the missing datacenters of the WAN pool to the CA's ledger.
    /// The ledger records which root each datacenter has received, so that the CA does not retire a
    /// root that one of them still needs.
    ///
    /// A failed datacenter is added too, because it may come back. But one that an operator has
    /// removed since this leader was elected is added again only if it is alive.
    pub fn step(&mut self, context: CaContext<'_>, wan: &WanDatacenters) -> Vec<Command> {
        if !context.has_ledger() || !context.has_mesh {
            return Vec::new();
        }
        self.seen_in_ledger.retain(|name| wan.all.contains(name));
        let mut commands = Vec::new();
        for name in &wan.all {
            if context.ledger().datacenters.contains_key(name) {
                self.seen_in_ledger.insert(name.clone());
                continue;
            }
            // Respect an operator's removal of a datacenter, unless it is alive and may therefore
            // still depend on our roots.
            let was_removed_by_operator = self.seen_in_ledger.contains(name);
            if wan.alive.contains(name) || !was_removed_by_operator {
                let confirmed_root = None;
                commands.push(put_datacenter(name, confirmed_root));
            }
        }
        commands
    }
}

/// Returns the commands with which the primary records which datacenters have learned its active
/// root.
pub fn writes_to_confirm(context: CaContext<'_>, reports: &Reports) -> Vec<Command> {
    if !context.has_ledger() || !context.owns_mesh_roots() {
        return Vec::new();
    }
    let own_report = RootReport::of(context);
    let mut commands = Vec::new();
    for (name, report) in reports {
        let is_recorded = context.ledger().datacenters.get(name) == Some(&own_report.active);
        // Stop waiting for a datacenter once it has our root, but also if it has the mesh disabled
        // or runs a separate mesh. Such a datacenter never verifies our certificates, and waiting
        // for it would block root rotations forever.
        if !is_recorded && !report.lags_behind(&own_report) {
            commands.push(put_datacenter(name, own_report.active.clone()));
        }
    }
    commands
}

/// The `RootReport` (a summary of the CA roots in use) that a secondary datacenter has received
/// from the primary, along with the names of both datacenters.
#[derive(Clone, Copy, Debug)]
pub struct PrimaryReport<'a> {
    pub primary: &'a str,
    pub secondary: &'a str,
    pub report: &'a RootReport,
}

/// Returns the commands with which a secondary datacenter copies the primary's record of which
/// datacenter has received which CA root. If the secondary is ever promoted to primary, it needs
/// that record to replace roots safely.
pub fn writes_to_copy(
    context: CaContext<'_>,
    wan: &WanDatacenters,
    received: PrimaryReport<'_>,
) -> Vec<Command> {
    if !context.has_ledger() {
        return Vec::new();
    }
    let mut wanted = received.report.datacenters.clone();
    wanted.remove(received.secondary);
    wanted.insert(received.primary.to_owned(), received.report.active.clone());

    let recorded = &context.ledger().datacenters;
    let mut commands = Vec::new();
    for name in recorded.keys() {
        if !wanted.contains_key(name) && !wan.all.contains(name) {
            commands.push(change_ledger(LedgerChange::RemoveDatacenter(name.clone())));
        }
    }
    for (name, confirmed_root) in wanted {
        if recorded.get(&name) != Some(&confirmed_root) {
            commands.push(put_datacenter(&name, confirmed_root));
        }
    }
    commands
}

fn put_datacenter(name: &str, confirmed_root: Option<String>) -> Command {
    change_ledger(LedgerChange::PutDatacenter {
        name: name.to_owned(),
        confirmed_root,
    })
}
