//! Decides when a replaced root is no longer trusted.
//!
//! A root is retired once no datacenter has unexpired certificates that depend on it (see the
//! module `holds`). A datacenter that does not answer, or has not learned the active root yet, may
//! need any root.

use std::collections::BTreeSet;

use tribune_ordering::CollectOrdered as _;
use tribune_state::Command;
use tribune_state::connect::{ConnectCommand, LeafKind};

use crate::datacenters::{self, Reports, RootReport, WanDatacenters};
use crate::{CaContext, holds};

/// The result of deciding which replaced roots to retire.
#[derive(Debug)]
pub struct Retirement {
    pub commands: Vec<Command>,
    /// The datacenters that have not answered, and so prevent the retirement of an unused root.
    pub silent: Vec<String>,
}

/// Returns the datacenters that the leader must ask for a report on their roots now. The list is
/// usually empty.
pub fn datacenters_to_ask(context: CaContext<'_>, wan: &WanDatacenters) -> Vec<String> {
    if !context.has_ledger() || !context.owns_mesh_roots() {
        return Vec::new();
    }
    let active = context.view.connect().active().map(|root| root.id.clone());
    let mut known = datacenters::known(context, wan);
    if unused_here(context).is_empty() {
        known.retain(|_, confirmed_root| *confirmed_root != active);
    }
    known.into_keys().collect()
}

/// Returns the datacenters that must answer before an old root can be retired. The list is empty
/// while the primary itself still needs all of its roots.
pub fn awaited_datacenters(context: CaContext<'_>, wan: &WanDatacenters) -> Vec<String> {
    if !context.has_ledger() || !context.owns_mesh_roots() || unused_here(context).is_empty() {
        return Vec::new();
    }
    datacenters::known(context, wan).into_keys().collect()
}

/// Decides to retire the roots that no datacenter needs. `reports` must have just been received.
pub fn decide(context: CaContext<'_>, wan: &WanDatacenters, reports: &Reports) -> Retirement {
    let mut unused = unused_here(context);
    let mut silent = Vec::new();
    if context.owns_mesh_roots() && !unused.is_empty() {
        let own = RootReport::of(context);
        for name in datacenters::known(context, wan).into_keys() {
            match reports.get(&name) {
                Some(report) => unused.retain(|root| !is_needed(root, report, &own)),
                None => silent.push(name),
            }
        }
    }
    if !silent.is_empty() {
        return Retirement {
            commands: Vec::new(),
            silent,
        };
    }
    let retire = |root| Command::Connect(ConnectCommand::Retire(root));
    Retirement {
        commands: unused.into_iter().map(retire).collect(),
        silent,
    }
}

/// Returns the ids of this datacenter's own roots on which none of its certificates depends.
fn unused_here(context: CaContext<'_>) -> BTreeSet<String> {
    let needed_by_agents = holds::needed_roots(context, LeafKind::Agent);
    let roots = context
        .view
        .connect()
        .roots()
        .iter()
        .map(|root| root.id.clone());
    let mut unused = roots
        .filter(|root| !needed_by_agents.contains(root))
        .collect_set();
    if context.owns_mesh_roots() {
        // The primary applies the same rule to its own report as to that of any other datacenter.
        let own_report = RootReport::of(context);
        unused.retain(|root| !is_needed(root, &own_report, &own_report));
    }
    unused
}

/// Returns true if the datacenter that sent `report` may still need `root`.
fn is_needed(root: &str, report: &RootReport, primary: &RootReport) -> bool {
    if !report.shares_mesh_with(primary) {
        return false;
    }
    // After a forced promotion, certificates may come from a root that the new primary has never
    // seen. They are valid only through their cross-signatures, which may lead to any root.
    let needs_unknown_root = !report.needed.is_subset(&primary.trusted);
    report.needed.contains(root) || report.lags_behind(primary) || needs_unknown_root
}
