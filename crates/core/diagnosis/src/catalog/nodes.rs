//! The problems of nodes. Each names the services that it affects, so that these need no entry.

use tribune_api::messages::NODE_MAINTENANCE_CHECK;
use tribune_sorted::SortedMap;
use tribune_state::NodeName;
use tribune_state::catalog::{CheckRow, SERVER_SERVICE};

use super::standing::{CatalogHealth, is_loss};
use super::{is_critical, is_failing, is_flapping, of_check};
use crate::finding::Finding;
use crate::report::{ProblemKind, Severity};

pub(super) fn find(standing: &CatalogHealth<'_>) -> Vec<Finding> {
    let mut worst = SortedMap::new();
    for check in standing
        .checks
        .iter()
        .filter(|check| check.service_id.is_empty())
    {
        let Some(kind) = kind_of(check, standing) else {
            continue;
        };
        let kept = worst.entry((check.node.folded(), kind)).or_insert(*check);
        if is_critical(check) && !is_critical(kept) {
            *kept = check;
        }
    }
    let finding = |((node, kind), check): ((NodeName, _), _)| {
        let mut finding = of_check(kind, node.as_str(), check, standing.now_ms);
        if kind != ProblemKind::CheckFlapping {
            add_effects(&mut finding, check, standing);
        }
        finding
    };
    worst.into_iter().map(finding).collect()
}

fn kind_of(check: &CheckRow, standing: &CatalogHealth<'_>) -> Option<ProblemKind> {
    if is_loss(check) {
        Some(ProblemKind::NodeLost)
    } else if !is_failing(check) {
        let is_news = is_flapping(check, standing.now_ms) && !standing.has_failing_node(check);
        is_news.then_some(ProblemKind::CheckFlapping)
    } else if check.id.as_str() == NODE_MAINTENANCE_CHECK {
        Some(ProblemKind::NodeMaintenance)
    } else {
        Some(ProblemKind::NodeCheckFailing)
    }
}

fn add_effects(finding: &mut Finding, check: &CheckRow, standing: &CatalogHealth<'_>) {
    let is_planned = finding.kind == ProblemKind::NodeMaintenance;
    finding.severity = Severity::critical_if(is_critical(check) && !is_planned);
    let effects = &mut finding.effects;
    let instances = standing.instances_on(&check.node);
    for row in instances.filter(|row| row.service.as_str() != SERVER_SERVICE) {
        finding.total += 1;
        let is_unavailable = is_critical(check) && standing.instances(&row.service).count == 0;
        let names = if is_unavailable {
            &mut effects.unavailable
        } else {
            &mut effects.affected
        };
        names.insert(row.service.to_string());
        if is_unavailable || is_critical(check) && !is_planned {
            effects.breaks.insert(row.service.folded());
        }
    }
}
