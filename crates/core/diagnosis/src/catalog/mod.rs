//! The problems that checks show, on nodes, services and proxies.
//!
//! Invariant: nothing on a lost node is a problem of its own, since its checks are not current.

mod aliases;
mod instances;
mod nodes;
mod standing;

use std::sync::Arc;

use tribune_mesh_model::stream::NOTE_START;
use tribune_state::View;
use tribune_state::acl::Resource;
use tribune_state::catalog::{CheckRow, CheckStatus};
use tribune_state::cluster_settings::Mode;

use self::standing::CatalogHealth;
use crate::facts::Facts;
use crate::finding::{Finding, cut_name};
use crate::report::{ProblemKind, Subject};
use crate::viewer::Viewer;
use crate::wording;

/// The type of a check that repeats the status of others.
const ALIAS: &str = "alias";

/// The checks that fail, flap, or end with a note about a proxy. This visits all checks, but a
/// check becomes notable only when the catalog changes.
pub fn notable_checks(view: &View, now_ms: u64) -> Arc<[Arc<CheckRow>]> {
    let notable = view.catalog().all_checks().filter(|check| {
        is_failing(check) || is_flapping(check, now_ms) || proxy_note(check).is_some()
    });
    notable.cloned().collect()
}

pub(crate) fn find(facts: &Facts, viewer: Viewer<'_>) -> Vec<Finding> {
    if viewer.audience.blocks_catalog {
        return Vec::new();
    }
    let mut standing = CatalogHealth::new(facts, viewer);
    let echoes = aliases::take(&mut standing);
    let mut findings = nodes::find(&standing);
    if is_frozen(facts) {
        for lost in findings
            .iter_mut()
            .filter(|node| node.kind == ProblemKind::NodeLost)
        {
            lost.next_step = Some(wording::REMOVE_AFTER_STANDBY);
        }
    }
    findings.extend(instances::find(&standing));
    aliases::add_effects(&mut findings, &echoes, &standing);
    findings.extend(refused_tokens(facts, viewer));
    findings
}

/// True while the cluster applies no write, so that no node returns or is removed.
fn is_frozen(facts: &Facts) -> bool {
    matches!(facts.view.mode(), Some(Mode::Standby | Mode::Withdrawn)) || facts.consul.could_elect
}

fn refused_tokens<'a>(facts: &'a Facts, viewer: Viewer<'a>) -> impl Iterator<Item = Finding> {
    let filter = viewer.filter();
    let refused = facts.agents.iter().filter(|agent| agent.has_refused_token);
    refused
        .filter(move |agent| filter.shows(Resource::Node, &agent.name))
        .map(|agent| {
            let mut finding =
                Finding::critical(ProblemKind::TokenRefused, &agent.name.to_lowercase());
            finding.subject.node.clone_from(&agent.name);
            finding
                .because("a token of its agent, services or checks is refused, so old data stays")
        })
}

fn is_failing(check: &CheckRow) -> bool {
    check.status != CheckStatus::Passing
}

fn is_critical(check: &CheckRow) -> bool {
    check.status == CheckStatus::Critical
}

fn is_flapping(check: &CheckRow, now_ms: u64) -> bool {
    check
        .changes
        .is_flapping(u32::try_from(now_ms / 1000).unwrap_or(u32::MAX))
}

fn since_ms(check: &CheckRow) -> Option<u64> {
    Some(u64::from(check.changes.since_s()) * 1000).filter(|since_ms| *since_ms > 0)
}

/// The last line of the output, if it has the form in which an agent says what a proxy lacks.
fn proxy_note(check: &CheckRow) -> Option<&str> {
    let (_, last_line) = check
        .output
        .ends_with('.')
        .then(|| check.output.rsplit_once('\n'))??;
    last_line.starts_with(NOTE_START).then_some(last_line)
}

/// The status of a check says nothing about these, nor about when they began.
fn is_of_passing_check(kind: ProblemKind) -> bool {
    use ProblemKind::{CheckFlapping, ProxyFailing, ProxyOutdated};
    matches!(kind, CheckFlapping | ProxyFailing | ProxyOutdated)
}

/// A finding with the details of the check that shows it.
pub(crate) fn of_check(kind: ProblemKind, key: &str, check: &CheckRow, now_ms: u64) -> Finding {
    let name = if check.name.is_empty() {
        check.id.as_str()
    } else {
        &check.name
    };
    let output = [&*check.output, &*check.notes]
        .into_iter()
        .find(|text| !text.is_empty());
    let output = output.map_or("no output yet", |output| output.trim());
    let node = cut_name(check.node.as_str());
    let check_name = cut_name(name);
    let output = match kind {
        ProblemKind::ProxyFailing | ProblemKind::ProxyOutdated => {
            proxy_note(check).unwrap_or(output)
        }
        _ => output,
    };
    let place = format!("{} on {node}", cut_name(check.service_id.as_str()));
    let cause = match kind {
        ProblemKind::NodeLost => "its agent does not answer".to_owned(),
        ProblemKind::CheckFlapping => {
            "its status has changed at least four times in ten minutes".to_owned()
        }
        ProblemKind::NodeMaintenance => output.to_owned(),
        ProblemKind::NodeCheckFailing => format!("check {check_name:?}: {output}"),
        ProblemKind::ServiceMaintenance
        | ProblemKind::ServiceDrained
        | ProblemKind::ProxyFailing
        | ProblemKind::ProxyOutdated => format!("{place}: {output}"),
        _ => format!("check {check_name:?} of {place}: {output}"),
    };
    let service_id = check.service_id.to_string();
    let finding = Finding {
        subject: Subject {
            node,
            service_id,
            check: check_name,
            ..Subject::default()
        },
        is_flapping: is_flapping(check, now_ms),
        output: output.to_owned(),
        since_ms: since_ms(check).filter(|_| !is_of_passing_check(kind)),
        ..Finding::warning(kind, key)
    };
    finding.because(&cause)
}
