//! Alias checks repeat the status of another service or node. A service that fails only by one is
//! an effect of that problem. `instances` deals with the aliases of sidecars.

use tribune_api::messages::alias_failing;
use tribune_sorted::SortedMap;
use tribune_state::NodeName;
use tribune_state::catalog::CheckRow;
use tribune_state::paged_lists::is_sidecar;

use super::standing::CatalogHealth;
use super::{ALIAS, is_critical, is_failing, is_of_passing_check};
use crate::finding::Finding;
use crate::report::{ProblemKind, Severity};

/// A failing alias check, and the check that it repeats.
pub(super) struct Echo<'a> {
    alias: &'a CheckRow,
    origin: &'a CheckRow,
}

/// The failing checks that share a name. An alias's output identifies its origin only by name, so
/// it cannot tell these checks apart.
struct Origins<'a> {
    first: &'a CheckRow,
    first_by_node: SortedMap<&'a NodeName, &'a CheckRow>,
}

impl<'a> Origins<'a> {
    /// Most aliases follow a check on their own node.
    fn likeliest_for(&self, alias: &CheckRow) -> &'a CheckRow {
        self.first_by_node
            .get(&alias.node)
            .copied()
            .unwrap_or(self.first)
    }
}

/// Takes the aliases whose origin is known out of the checks. Only their output names it.
pub(super) fn take<'a>(standing: &mut CatalogHealth<'a>) -> Vec<Echo<'a>> {
    let failing = || {
        standing
            .checks
            .iter()
            .copied()
            .filter(|check| is_failing(check))
    };
    if !failing().any(|check| check.kind == ALIAS) {
        return Vec::new();
    }
    let mut origins = SortedMap::new();
    for check in failing().filter(|check| check.kind != ALIAS) {
        let same_name = origins
            .entry(alias_failing(&check.name, ""))
            .or_insert_with(|| Origins {
                first: check,
                first_by_node: SortedMap::new(),
            });
        same_name.first_by_node.entry(&check.node).or_insert(check);
    }
    let tables = standing.tables;
    let mut echoes = Vec::new();
    standing.checks.retain(|alias| {
        let row = tables.service(&alias.node, &alias.service_id);
        if alias.kind != ALIAS || !is_failing(alias) || row.is_none_or(|row| is_sidecar(row)) {
            return true;
        }
        let nearest = origins.last_where(|start| start.as_str() <= alias.output.as_str());
        let named = nearest.filter(|(start, _)| alias.output.starts_with(start.as_str()));
        let origin = named.map(|(_, same_name)| same_name.likeliest_for(alias));
        echoes.extend(origin.map(|origin| Echo { alias, origin }));
        origin.is_none()
    });
    echoes
}

pub(super) fn add_effects(
    findings: &mut [Finding],
    echoes: &[Echo<'_>],
    standing: &CatalogHealth<'_>,
) {
    // By whether it is about a node, and its key. Failures come before planned work.
    let mut positions = SortedMap::new();
    for (position, finding) in findings.iter().enumerate() {
        if !is_of_passing_check(finding.kind) {
            let is_of_node = finding.subject.service.is_empty();
            positions
                .entry((is_of_node, finding.key.clone()))
                .or_insert(position);
        }
    }
    for Echo { alias, origin } in echoes {
        let key = match standing.tables.service(&origin.node, &origin.service_id) {
            None => (true, origin.node.folded().to_string()),
            Some(row) if is_sidecar(row) => (false, row.proxy_destination.folded().to_string()),
            Some(row) => (false, row.service.folded().to_string()),
        };
        let Some(cause) = positions.get(&key).and_then(|at| findings.get_mut(*at)) else {
            continue;
        };
        let name = alias.service_name.to_string();
        if name != cause.subject.service && !cause.effects.unavailable.contains(&name) {
            cause.effects.affected.insert(name);
        }
        if is_critical(alias) {
            cause.effects.breaks.insert(alias.service_name.folded());
        }
        let is_failure = matches!(cause.kind, ProblemKind::ServiceFailing);
        if is_failure && standing.instances(&alias.service_name).count == 0 {
            cause.severity = Severity::Critical;
        }
    }
}
