//! What an operator must attend to before it does harm: certificates, backups and releases.

use std::collections::BTreeSet;

use tribune_api::time::GoTime;
use tribune_sorted::SortedMap;
use tribune_state::acl::Resource;
use tribune_state::mesh_ca::BACKDATING_S;

use crate::facts::{Facts, FederationFacts, ProbeOutcome};
use crate::finding::{Finding, first_names};
use crate::report::{ProblemKind, Severity};
use crate::viewer::Viewer;

/// The leader replaces the root of the built-in CA at half of its life. With only one part in so
/// many left, that has failed for long.
const ROOT_LIFE_PARTS: i64 = 4;
/// As for the certificates of agents.
const ROOT_WARNING_S_MAX: i64 = 30 * 24 * 3600;

pub(crate) fn find(facts: &Facts, viewer: Viewer<'_>) -> Vec<Finding> {
    let mut findings = Vec::from_iter(releases(facts, viewer));
    if viewer.is_operator() {
        findings.extend(certificates(facts));
        findings.extend(root(facts));
        findings.extend(early_root(facts));
        findings.extend(kept_roots(&facts.federation));
        findings.extend(backup(facts));
    }
    findings
}

/// Certificates that expire on one day were made together, or are that of a shared CA.
fn certificates(facts: &Facts) -> impl Iterator<Item = Finding> {
    let mut by_day = SortedMap::<&str, BTreeSet<String>>::new();
    for agent in &facts.agents {
        if let Some(day) = &agent.certificate_end {
            by_day.entry(day).or_default().insert(agent.name.clone());
        }
    }
    by_day.into_iter().map(|(day, nodes)| {
        let mut finding = expiring(ProblemKind::CertificateExpiring, day, facts.now_ms);
        finding.subject.node = nodes.first().cloned().unwrap_or_default();
        Finding { nodes, ..finding }.because("it has not been renewed or replaced")
    })
}

fn root(facts: &Facts) -> Option<Finding> {
    let root = facts.view.connect().active()?;
    let made_at_s = root.not_before_s.saturating_add_unsigned(BACKDATING_S);
    let life_s = root.not_after_s.saturating_sub(made_at_s);
    let left_s = root
        .not_after_s
        .saturating_sub_unsigned(facts.now_ms / 1000);
    (left_s < ROOT_WARNING_S_MAX.min(life_s / ROOT_LIFE_PARTS)).then(|| {
        let day = day_of(GoTime::from_unix_secs(root.not_after_s));
        expiring(ProblemKind::CaExpiring, &day, facts.now_ms)
            .because("the leader has not replaced it at half of its life")
    })
}

/// The leader does not replace such a root by itself, because its own clock may be the wrong one.
fn early_root(facts: &Facts) -> Option<Finding> {
    let root = facts.view.connect().active()?;
    if root.not_before_s <= (facts.now_ms / 1000).cast_signed() {
        return None;
    }
    let start = GoTime::from_unix_secs(root.not_before_s);
    let finding = Finding::critical(ProblemKind::CaNotValidYet, "");
    Some(finding.because(&format!(
        "it is valid from {start}, so a clock is or was wrong"
    )))
}

/// Reports each silent datacenter that keeps an old root trusted. This is not folded into the
/// outage, because it outlasts the pool's memory of that datacenter and needs another decision.
fn kept_roots(federation: &FederationFacts) -> impl Iterator<Item = Finding> {
    let silent = federation
        .awaited_by_ca
        .iter()
        .filter(|name| is_silent(federation, name));
    silent.map(|name| {
        let mut finding = Finding::warning(ProblemKind::OldRootKept, name);
        finding.subject.datacenter.clone_from(name);
        finding.because("that datacenter does not answer, and may still use the root")
    })
}

/// True if the datacenter has failed its last probe, or the WAN pool no longer lists it.
fn is_silent(federation: &FederationFacts, name: &str) -> bool {
    match federation.others.iter().find(|other| other.name == name) {
        Some(other) => other
            .probe
            .is_some_and(|probe| probe.outcome != ProbeOutcome::Answered),
        None => true,
    }
}

/// Agents name only the day, so it is critical from the start of that.
pub(crate) fn expiring(kind: ProblemKind, day: &str, now_ms: u64) -> Finding {
    let mut finding = Finding::warning(kind, day);
    finding.severity = Severity::critical_if(*day <= *day_of(GoTime::from_unix_ms(now_ms)));
    day.clone_into(&mut finding.subject.expires);
    finding
}

pub(crate) fn day_of(time: GoTime) -> String {
    time.to_string()
        .split('T')
        .next()
        .unwrap_or_default()
        .to_owned()
}

fn backup(facts: &Facts) -> Option<Finding> {
    let schedule = facts.view.backup_schedule()?;
    let is_late = schedule.is_late(facts.now_ms);
    if !schedule.error.is_empty() {
        return Some(Finding::warning(ProblemKind::BackupFailed, "").because(&schedule.error));
    }
    // Only a leader makes backups.
    (is_late && facts.leader.absence.is_none()).then(|| {
        let last = GoTime::from_unix_ms(schedule.since_ms - schedule.since_ms % 1000);
        let finding = Finding::warning(ProblemKind::BackupLate, "");
        let since_ms = Some(schedule.since_ms + 2 * schedule.interval_ms);
        Finding {
            since_ms,
            ..finding
        }
        .because(&format!("the last one began at {last}"))
    })
}

fn releases(facts: &Facts, viewer: Viewer<'_>) -> Option<Finding> {
    let filter = viewer.filter();
    let agents = facts
        .agents
        .iter()
        .filter(|agent| filter.shows(Resource::Node, &agent.name));
    // Other programs in the gossip pool name no build.
    let agents = agents.filter(|agent| !agent.build.is_empty());
    let first = agents
        .clone()
        .next()
        .filter(|_| !viewer.audience.blocks_catalog)?;
    if agents.clone().all(|agent| agent.build == first.build) {
        return None;
    }
    let mut by_release = SortedMap::<String, BTreeSet<String>>::new();
    for agent in agents {
        by_release
            .entry(release(&agent.build))
            .or_default()
            .insert(agent.name.clone());
    }
    let groups = by_release
        .iter()
        .map(|(release, nodes)| format!("{release}: {}", first_names(nodes)));
    let cause = Vec::from_iter(groups).join("; ");
    let finding = Finding::warning(ProblemKind::ReleasesDiffer, "").because(&cause);
    (by_release.len() > 1).then_some(Finding {
        count: by_release.len(),
        ..finding
    })
}

/// The tag has the version of Consul's API, the commit if it is known, and since 0.5 the release.
fn release(build: &str) -> String {
    let parts: Vec<_> = build.split(':').collect();
    match parts.as_slice() {
        [_, commit, release, "tribune"] => format!("{release} ({commit})"),
        [_, release, "tribune"] if release.starts_with('v') => (*release).to_owned(),
        [_, commit, "tribune"] => format!("before v0.5 ({commit})"),
        [_, "tribune"] => "before v0.5".to_owned(),
        [version, ..] => format!("Consul {version}"),
        [] => String::new(),
    }
}
