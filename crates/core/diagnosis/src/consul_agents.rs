//! The problems of a move from Consul: a standby, Consul's servers in the pool, and Consul's client
//! agents that are not served. A client agent of Consul is not a problem in itself.

use std::collections::BTreeSet;

use tribune_state::system::Mode;

use crate::facts::{ConsulFacts, Facts};
use crate::finding::{Finding, first_names};
use crate::report::{ProblemKind, Severity};
use crate::viewer::Viewer;

const STREAMS: &str = "its blocking and cached reads of a service's health fail";
const UNCERTIFIED: &str =
    "in the last two minutes, a server has refused its certificate, or refused to sign a new one";

pub(crate) fn find(facts: &Facts, viewer: Viewer<'_>) -> Vec<Finding> {
    let (consul, mode) = (&facts.consul, facts.view.mode());
    let of_servers = match mode {
        _ if !consul.preferred_servers.is_empty() && viewer.is_operator() => {
            Some(other_cluster(consul))
        }
        Some(Mode::Standby | Mode::Withdrawn) => Some(standby(consul, viewer)),
        _ if !consul.living_servers.is_empty() => Some(rivals(consul, viewer)),
        _ => unserved(consul, mode).filter(|_| viewer.is_operator()),
    };
    let of_clients = [
        of_clients(ProblemKind::ConsulAgentStreams, &consul.streaming, STREAMS),
        of_clients(ProblemKind::ConsulAgentCertificate, &consul.uncertified, UNCERTIFIED),
    ];
    let of_clients = of_clients.into_iter().flatten().filter(|_| viewer.is_operator());
    of_servers.into_iter().chain(of_clients).collect()
}

/// It is only a warning while Consul's servers do the work.
fn standby(consul: &ConsulFacts, viewer: Viewer<'_>) -> Finding {
    if consul.living_servers.is_empty() {
        return Finding::critical(ProblemKind::Standby, "").because(
            "the gossip pool has no living Consul server, so either a move has begun, or the \
             servers have started empty with start_in_standby: in that case, restore a backup and \
             run `tribune operator mode -set=serving`",
        );
    }
    naming_servers(Finding::warning(ProblemKind::Standby, ""), consul, viewer, "")
}

fn other_cluster(consul: &ConsulFacts) -> Finding {
    let mut finding = Finding::critical(ProblemKind::ConsulAgentsUnserved, "");
    finding.nodes.clone_from(&consul.preferred_servers);
    let names = first_names(&finding.nodes);
    finding.because(&format!(
        "they use another cluster in this gossip pool ({names}), so first make the servers of one \
         of the two clusters leave it: stop them, and run `tribune force-leave` for each"
    ))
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

fn of_clients(kind: ProblemKind, names: &BTreeSet<String>, cause: &str) -> Option<Finding> {
    let mut finding = Finding::critical(kind, "");
    finding.subject.node.clone_from(names.first()?);
    finding.nodes.clone_from(names);
    Some(finding.because(cause))
}
