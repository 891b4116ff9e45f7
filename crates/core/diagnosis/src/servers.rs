//! The problems of this datacenter's servers: the leader, their health and their disks.
//!
//! Invariant: a server has at most one of these, which replaces the problem of its lost node.

use tribune_state::NodeName;

use crate::facts::{DiskFault, Facts, ServerHealth};
use crate::finding::Finding;
use crate::history::History;
use crate::report::{ProblemKind, Severity};
use crate::viewer::Viewer;

/// After an election or a late answer, a server that runs is unhealthy for a moment.
const UNHEALTHY_MS_MIN: u64 = 4000;

pub(crate) fn add(
    findings: &mut Vec<Finding>,
    facts: &Facts,
    history: &History,
    viewer: Viewer<'_>,
) {
    // A server without a vote starts no election, so it can keep a dead leader in mind.
    let last_contact_ms = facts.leader.last_contact_ms;
    if facts.leader.is_silent() && last_contact_ms >= UNHEALTHY_MS_MIN {
        let mut finding = Finding::critical(ProblemKind::NoLeader, "");
        finding.note_time(Some(facts.now_ms.saturating_sub(last_contact_ms)));
        findings.push(finding.because("the last known leader does not answer"));
    }
    if let Some(cause) = &facts.leader.absence {
        // The cause names the lost servers. Their nodes stay listed if services ran on them.
        let is_server = |key: &str| {
            facts
                .view
                .servers()
                .any(|row| row.name.folded().as_str() == key)
        };
        findings.retain(|node| {
            node.kind != ProblemKind::NodeLost || node.total > 0 || !is_server(&node.key)
        });
        findings.push(Finding::critical(ProblemKind::NoLeader, "").because(cause));
    }
    if !viewer.is_operator() {
        return;
    }
    let servers = facts.leader.servers.as_deref().unwrap_or_default();
    let severity = Severity::critical_if(!tolerates_failure(servers));
    let disks = facts
        .agents
        .iter()
        .filter_map(|agent| Some((agent.name.as_str(), agent.disk?)));
    let is_down = |name: &str| servers.iter().any(|row| row.name == name && !row.is_alive);
    let disks: Vec<_> = disks.filter(|(name, _)| !is_down(name)).collect();
    for server in servers
        .iter()
        .filter(|row| disks.iter().all(|(name, _)| *name != row.name))
    {
        let key = key_of(&server.name);
        let is_its_node = |node: &Finding| node.kind == ProblemKind::NodeLost && node.key == key;
        let lost = findings
            .iter()
            .position(is_its_node)
            .map(|at| findings.remove(at));
        let since_ms = history.unhealthy_since_ms(&server.name);
        let has_lasted = since_ms.is_some_and(|ms| facts.now_ms >= ms + UNHEALTHY_MS_MIN);
        if lost.is_some() || !server.is_alive || has_lasted {
            findings.push(of_server(server, lost, severity, facts));
        }
    }
    findings.extend(too_few(servers, facts, history));
    for (name, fault) in disks {
        let mut finding = Finding::warning(ProblemKind::DiskFailing, &key_of(name));
        finding.severity = severity;
        name.clone_into(&mut finding.subject.node);
        findings.push(finding.because(match fault {
            DiskFault::Full => "it is full, or almost full",
            DiskFault::Stalled => "it does not finish writes",
            DiskFault::Unwritable => "it is read-only, or the data directory was removed",
        }));
    }
}

fn of_server(
    server: &ServerHealth,
    lost: Option<Finding>,
    severity: Severity,
    facts: &Facts,
) -> Finding {
    let answers_gossip =
        lost.is_none() && facts.agents.iter().any(|agent| agent.name == server.name);
    let cause = match server.missing_entries {
        _ if !server.is_alive && answers_gossip => {
            "it does not answer at its server port, but gossip still finds it alive: if that \
             lasts, check TLS and the firewall"
                .to_owned()
        }
        _ if !server.is_alive => "it does not answer".to_owned(),
        _ if lost.is_some() => "it does not answer gossip".to_owned(),
        0 => "it answers late".to_owned(),
        missing => format!("it lacks the last {missing} entries of the log"),
    };
    let mut finding = Finding::warning(ProblemKind::ServerUnhealthy, &key_of(&server.name));
    finding.severity = severity;
    finding.subject.node.clone_from(&server.name);
    if let Some(node) = lost {
        if !node.effects.unavailable.is_empty() {
            finding.severity = Severity::Critical;
        }
        finding.since_ms = node.since_ms;
        finding.effects = node.effects;
    }
    finding.because(&cause)
}

/// A server that was removed is missed only by its number.
fn too_few(servers: &[ServerHealth], facts: &Facts, history: &History) -> Option<Finding> {
    let voters = servers.iter().filter(|server| server.is_voter).count();
    let expected = facts
        .agents
        .iter()
        .filter_map(|agent| agent.expected_servers)
        .min();
    let cause = match (voters, expected) {
        (_, Some(expected)) if voters < expected && history.is_forming(facts) => return None,
        (2, _) => "two servers vote, so writes fail if either of them does".to_owned(),
        (1.., Some(expected)) if voters < expected => {
            format!("bootstrap_expect is {expected}, but the number of voters is {voters}")
        }
        _ => return None,
    };
    Some(Finding::warning(ProblemKind::TooFewServers, "").because(&cause))
}

/// True if one more voter may fail.
fn tolerates_failure(servers: &[ServerHealth]) -> bool {
    let voters = servers.iter().filter(|server| server.is_voter);
    let healthy = voters
        .clone()
        .filter(|server| server.is_healthy && server.is_alive)
        .count();
    healthy > voters.count() / 2 + 1
}

fn key_of(node: &str) -> String {
    NodeName::from(node).folded().to_string()
}
