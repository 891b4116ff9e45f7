//! Decides when a CA root that has been replaced is retired, which means no longer trusted.
//!
//! A root is retired once no datacenter has unexpired certificates that depend on it (see the
//! module `holds`). The primary asks each other datacenter for a `RootReport`, which lists the
//! roots that it trusts and needs. A datacenter that does not answer, or has not learned the active
//! root yet, may need any root.
//!
//! `has_ledger` is false until all servers can store the records of which roots are needed.

use std::collections::BTreeSet;

use tribune_ordering::CollectOrdered as _;
use tribune_state::Command;
use tribune_state::mesh_ca::{ConnectCommand, LeafKind};

use crate::datacenters::{self, Reports, RootReport, WanDatacenters};
use crate::{CaContext, holds};

/// The result of deciding which replaced roots to retire.
#[derive(Debug)]
pub struct Retirement {
    pub commands: Vec<Command>,
    /// The datacenters that did not say which roots they still need. They might need any root, so
    /// none is retired unless this list is empty.
    pub silent: Vec<String>,
}

/// Returns the datacenters that the primary's leader must ask which CA roots they still use. If the
/// primary wants to remove an old root, that is all of them. Otherwise, it is only those that may
/// not have received the active root yet, so the list is usually empty.
pub fn datacenters_to_ask(context: CaContext<'_>, wan: &WanDatacenters) -> Vec<String> {
    if !context.has_ledger() || !context.owns_mesh_roots() {
        return Vec::new();
    }
    let active_root = context.view.connect().active().map(|root| root.id.clone());
    let mut to_ask = datacenters::known(context, wan);
    if unused_here(context).is_empty() {
        to_ask.retain(|_, confirmed_root| *confirmed_root != active_root);
    }
    to_ask.into_keys().collect()
}

/// Returns the datacenters that must say which roots they still need before an old root can be
/// retired. The list is empty while the primary itself still needs all of its roots.
pub fn awaited_datacenters(context: CaContext<'_>, wan: &WanDatacenters) -> Vec<String> {
    if !context.has_ledger() || !context.owns_mesh_roots() || unused_here(context).is_empty() {
        return Vec::new();
    }
    datacenters::known(context, wan).into_keys().collect()
}

/// Decides which old CA roots to stop trusting, because no datacenter's certificates depend on
/// them. `reports` says which roots each other datacenter still uses, and must have just been
/// received.
///
/// The Raft state normally records how long each root must stay trusted. During a rolling upgrade
/// from an older version of Tribune, those records do not exist yet. Calling this function is safe
/// even then, because it keeps every root that has no record.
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

/// Returns the ids of the roots in this datacenter's own CA that none of its unexpired certificates
/// needs. The roots that a secondary has received from the primary are not considered, because the
/// primary decides when to retire those.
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
        // The primary also uses its roots for service certificates, so keep the roots that those
        // need. `is_needed` takes the root usage of the datacenter in question and that of the
        // primary. Here, both are this datacenter.
        let own_report = RootReport::of(context);
        unused.retain(|root| !is_needed(root, &own_report, &own_report));
    }
    unused
}

/// Returns true if a datacenter's certificates may still depend on the CA root `root`. `report` is
/// that datacenter's summary of the roots that it uses.
fn is_needed(root: &str, report: &RootReport, primary: &RootReport) -> bool {
    // A datacenter without a mesh, or with a separate one, uses none of the primary's roots.
    if !report.shares_mesh_with(primary) {
        return false;
    }
    // This code runs in the primary. The datacenter that sent `report` may use a root that the
    // primary has never seen, such as one that a former primary created just before it was
    // replaced. Certificates under that root can be verified only through the older root that
    // cross-signed it. The primary cannot tell which of its roots that is, so it treats them all as
    // needed.
    let needs_unknown_root = !report.needed.is_subset(&primary.trusted);
    report.needed.contains(root) || report.lags_behind(primary) || needs_unknown_root
}
