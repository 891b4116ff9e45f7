//! The problems of a move from Consul: a standby, Consul's servers in the pool, and Consul's client
//! agents that are not served. A client agent of Consul is not a problem in itself.
//!
//! Invariant: if the next step is to stop servers, the problem's nodes are only those servers.

use std::collections::BTreeSet;

use tribune_state::cluster_settings::Mode;

use crate::facts::{ConsulFacts, Facts};
use crate::finding::{Finding, first_names};
use crate::report::{ProblemKind, Severity};
use crate::viewer::Viewer;
use crate::wording;

const STREAMS: &str = "its blocking and cached reads of a service's health fail";
const UNCERTIFIED: &str = "a server has refused its certificate, or refused to sign a new one. \
    This is shown until the agent succeeds, or for two minutes after the last refusal";

pub(crate) fn find(facts: &Facts, viewer: Viewer<'_>) -> Vec<Finding> {
    let consul = &facts.consul;
    let mode = facts.view.mode();
    let other = other_cluster(facts).filter(|_| viewer.is_operator());
    let of_servers = match mode {
        _ if other.is_some() && consul.living_servers.is_empty() => None,
        Some(mode @ (Mode::Standby | Mode::Withdrawn)) => Some(standby(facts, mode, viewer)),
        _ if !consul.living_servers.is_empty() => Some(rivals(consul, viewer)),
        _ => unserved(consul, mode).filter(|_| viewer.is_operator()),
    };
    let of_clients = [
        of_clients(ProblemKind::ConsulAgentStreams, &consul.streaming, STREAMS),
        of_clients(
            ProblemKind::ConsulAgentCertificate,
            &consul.uncertified,
            UNCERTIFIED,
        ),
    ];
    let of_clients = of_clients
        .into_iter()
        .flatten()
        .filter(|_| viewer.is_operator());
    of_servers
        .into_iter()
        .chain(other)
        .chain(of_clients)
        .collect()
}

/// It is only a warning while Consul's servers do the work.
fn standby(facts: &Facts, mode: Mode, viewer: Viewer<'_>) -> Finding {
    let consul = &facts.consul;
    let mut finding = if consul.living_servers.is_empty() {
        without_consul(consul, mode)
    } else {
        naming_servers(
            Finding::warning(ProblemKind::Standby, ""),
            consul,
            viewer,
            "",
        )
    };
    if mode != Mode::Withdrawn {
        return finding;
    }
    if consul.could_elect && !consul.awaits_data {
        finding.next_step = Some(wording::STOP_AFTER_WAY_BACK);
        finding.nodes = if viewer.is_operator() {
            own_servers(facts)
        } else {
            BTreeSet::new()
        };
    }
    let cause = format!("the mode is withdrawn: {}", finding.cause);
    finding.because(&cause)
}

fn without_consul(consul: &ConsulFacts, mode: Mode) -> Finding {
    let mut finding = Finding::critical(ProblemKind::Standby, "");
    let situation = if mode == Mode::Standby {
        "this cluster was paused, as it is in the gap of a way back"
    } else if consul.awaits_data {
        finding.next_step = Some(wording::GET_DATA);
        "this cluster has received no data"
    } else if consul.has_failed_servers {
        "Consul's failed servers may have newer data than this cluster: unless a move is under \
         way, start them"
    } else {
        "this cluster has data: if no move is under way, and Consul has not served since that data \
         was current, run `tribune operator mode -set=serving`"
    };
    finding.because(&format!(
        "the gossip pool has no living Consul server, and {situation}"
    ))
}

/// It is only a warning while Consul's servers have the agents.
fn other_cluster(facts: &Facts) -> Option<Finding> {
    let consul = &facts.consul;
    if consul.preferred_servers.is_empty() {
        return None;
    }
    let mut finding = Finding::critical(ProblemKind::ConsulAgentsUnserved, "");
    finding.next_step = Some(wording::REMOVE_STRAY);
    finding.nodes = own_servers(facts);
    let names = first_names(&consul.preferred_servers);
    let own = first_names(&finding.nodes);
    let cause = if consul.living_servers.is_empty() {
        format!(
            "they use another cluster in this gossip pool ({names}), \
             not the cluster that you asked ({own})"
        )
    } else {
        finding.severity = Severity::Warning;
        format!(
            "another cluster in this gossip pool ({names}) would get them after a move, \
             not the cluster that you asked ({own})"
        )
    };
    Some(finding.because(&cause))
}

/// A server that has moved to the other cluster may still be a member of this one.
fn own_servers(facts: &Facts) -> BTreeSet<String> {
    let names = facts
        .view
        .current_servers()
        .map(|server| server.name.to_string());
    names
        .filter(|name| !facts.consul.preferred_servers.contains(name))
        .collect()
}

fn rivals(consul: &ConsulFacts, viewer: Viewer<'_>) -> Finding {
    let effect = if consul.could_elect {
        "; they could elect a leader, so this cluster accepts no writes"
    } else {
        "; the requests of the agents that choose it fail"
    };
    naming_servers(
        Finding::critical(ProblemKind::ConsulServers, ""),
        consul,
        viewer,
        effect,
    )
}

/// Everybody learns why writes fail, but only an operator gets the names.
fn naming_servers(
    mut finding: Finding,
    consul: &ConsulFacts,
    viewer: Viewer<'_>,
    effect: &str,
) -> Finding {
    let mut names = String::new();
    if viewer.is_operator() {
        finding.nodes.clone_from(&consul.living_servers);
        names = format!(": {}", first_names(&finding.nodes));
    }
    finding.because(&format!(
        "the gossip pool has living servers of Consul{names}{effect}"
    ))
}

fn unserved(consul: &ConsulFacts, mode: Option<Mode>) -> Option<Finding> {
    let mut finding = Finding::critical(ProblemKind::ConsulAgentsUnserved, "");
    if !consul.has_clients {
        None
    } else if !consul.not_serving.is_empty() {
        finding.severity = Severity::critical_if(consul.serving.is_empty());
        finding.nodes.clone_from(&consul.not_serving);
        let names = first_names(&finding.nodes);
        Some(finding.because(&format!("serve_consul_agents is not set on {names}")))
    } else {
        let cause = "Consul's servers have failed, and this cluster was not told to replace them";
        (mode.is_none() && consul.has_failed_servers).then(|| finding.because(cause))
    }
}

fn of_clients(kind: ProblemKind, names: &BTreeSet<String>, cause: &str) -> Option<Finding> {
    let mut finding = Finding::critical(kind, "");
    finding.subject.node.clone_from(names.first()?);
    finding.nodes.clone_from(names);
    Some(finding.because(cause))
}
