//! The problems of a move from Consul: a standby, Consul's servers in the pool, and Consul's client
//! agents that are not served. A client agent of Consul is no problem by itself.

use tribune_state::system::Mode;

use crate::facts::{ConsulFacts, Facts};
use crate::finding::{Finding, first_names};
use crate::report::{ProblemKind, Severity};
use crate::viewer::Viewer;

pub(crate) fn find(facts: &Facts, viewer: Viewer<'_>) -> Vec<Finding> {
    let (consul, mode) = (&facts.consul, facts.view.mode());
    let of_servers = match mode {
        Some(Mode::Standby | Mode::Withdrawn) => Some(standby(consul, viewer)),
        _ if !consul.living_servers.is_empty() => Some(rivals(consul, viewer)),
        _ => unserved(consul, mode).filter(|_| viewer.is_operator()),
    };
    of_servers.into_iter().chain(streaming(consul).filter(|_| viewer.is_operator())).collect()
}

/// It is only a warning while Consul's servers do the work.
fn standby(consul: &ConsulFacts, viewer: Viewer<'_>) -> Finding {
    if consul.living_servers.is_empty() {
        return Finding::critical(ProblemKind::Standby, "").because(
            "a move from Consul or back has begun, and none of Consul's servers is alive",
        );
    }
    naming_servers(Finding::warning(ProblemKind::Standby, ""), consul, viewer, "")
}

fn rivals(consul: &ConsulFacts, viewer: Viewer<'_>) -> Finding {
    let effect = match consul.could_elect {
        true => "; they could elect a leader, so this cluster accepts no writes",
        false => "; the requests of the agents that choose it fail",
    };
    naming_servers(Finding::critical(ProblemKind::ConsulServers, ""), consul, viewer, effect)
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
    finding.because(&format!("the gossip pool has living servers of Consul{names}{effect}"))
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

fn streaming(consul: &ConsulFacts) -> Option<Finding> {
    let mut finding = Finding::critical(ProblemKind::ConsulAgentStreams, "");
    finding.subject.node.clone_from(consul.streaming.first()?);
    finding.nodes.clone_from(&consul.streaming);
    Some(finding.because("its blocking and cached reads of a service's health fail"))
}
