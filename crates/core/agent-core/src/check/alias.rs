//! Alias checks of another service of this agent. A sidecar is of no use while its service is down,
//! so an alias borrows the health of that service instead of running a probe. Its status is the
//! worst of that service's checks and the node's, computed again when they change.
//! The service that an alias check mirrors is called its *target*.
//!
//! Source: Consul 2.1 documentation, "Health checks"; transcripts/agent/alias.txt.

use tribune_api::messages;
use tribune_sorted::SortedSet;
use tribune_state::catalog::{CheckRow, CheckStatus};
use tribune_state::ids::{CheckId, ServiceId};

use crate::anti_entropy::Item;
use crate::check::plan::Run;
use crate::check::table::checks_of;
use crate::check::{Check, run};
use crate::state::State;

/// How many times alias checks are recomputed for one input to the agent. An alias of another alias
/// check gets its status in the second round. The limit stops a cycle of aliases from looping
/// forever.
const ROUNDS: usize = 2;

/// Recomputes the status of alias checks. An alias check copies the health of a service, its
/// target, so it has to be recomputed whenever that service changes.
///
/// If an alias check is critical and its target does not exist, recomputing it is postponed until
/// the check has been written to the catalog. This is for compatibility with Consul, where a new
/// alias check first appears in the catalog exactly as it was registered. Recomputing the check
/// earlier would replace its output with a message about the missing target.
///
/// Source: Consul's behaviour, as recorded in transcripts/random/agent1, random/agent8.
pub(crate) fn follow(state: &mut State) {
    let mut postponed = SortedSet::new();
    for _ in 0..ROUNDS {
        // An alias check copies the health of a service, which is called its target. `aliases.due`
        // holds the ids of the services that have changed. `aliases.of` holds a pair of target and
        // check id for every alias check.
        let changed_targets = std::mem::take(&mut state.checks.aliases.due);
        if state.checks.aliases.of.is_empty() || changed_targets.is_empty() {
            break;
        }
        for (target, id) in aliases_of(state, &changed_targets) {
            let is_critical = state
                .checks
                .get(&id)
                .is_some_and(|check| check.row.status == CheckStatus::Critical);
            let lacks_target = !state.services.contains_key(&target);
            if is_critical && lacks_target && state.sync.is_unsynced(&Item::Check(id.clone())) {
                postponed.insert(target);
                continue;
            }
            let (status, output) = alias_result(state, &target);
            // Store the alias check's new status and output. This check may itself belong to a
            // service whose health another alias check copies. So if the status changes, that
            // service is added to `aliases.due`, and the next iteration of the outer loop updates
            // the other check.
            run::follow(state, &id, status, output);
        }
    }
    // `aliases.due` lists the services whose alias checks the next call must recompute. Set it to
    // `postponed`, the services whose alias checks the loop above has skipped. This deliberately
    // discards any services that the loop's final round added to `aliases.due`. Otherwise, alias
    // checks that depend on each other in a cycle could trigger each other forever.
    state.checks.aliases.due = postponed;
}

/// Lists the alias checks that follow the changed services, each with the service that it follows.
/// The empty id stands for the node, whose checks affect every alias.
fn aliases_of(state: &State, changed: &SortedSet<ServiceId>) -> Vec<(ServiceId, CheckId)> {
    let aliases_by_target = &state.checks.aliases.of;
    let has_node_changed = changed.iter().any(ServiceId::is_empty);
    if has_node_changed {
        return aliases_by_target.iter().cloned().collect();
    }
    let mut aliases = Vec::new();
    for target in changed {
        for id in checks_of(aliases_by_target, target) {
            aliases.push((target.clone(), id));
        }
    }
    aliases
}

/// Computes the status and output of an alias check of the service `target`.
fn alias_result(state: &State, target: &ServiceId) -> (CheckStatus, String) {
    if !state.services.contains_key(target) {
        // The second argument is the node's name, which is empty for this agent's own node.
        let text = messages::alias_service_unknown(target.as_str(), "");
        return (CheckStatus::Critical, text);
    }
    // The checks of the node itself are stored under the empty service id.
    let no_service = ServiceId::default();
    let target_check_ids = state.checks.of_service(target).into_iter();
    let node_check_ids = state.checks.of_service(&no_service).into_iter();
    let find_check = |id: CheckId| state.checks.get(&id);
    let target_checks = target_check_ids.filter_map(find_check);
    // Leave out the node's own alias checks. Otherwise a node-level alias check would be an input
    // to its own status, and once critical it would stay critical forever.
    //
    // `Run::Alias` mirrors a service of this agent, and `Run::Follow` reads from the catalog.
    let is_alias = |check: &&Check| matches!(check.plan.run, Run::Alias(_) | Run::Follow(..));
    let node_checks = node_check_ids
        .filter_map(find_check)
        .filter(|check| !is_alias(check));
    worst(
        target_checks
            .chain(node_checks)
            .map(|check| check.row.as_ref()),
    )
}

/// Computes the status and output of an alias check from `checks`, the checks that it mirrors. The
/// first check with the worst status decides.
pub(crate) fn worst<'a>(checks: impl Iterator<Item = &'a CheckRow>) -> (CheckStatus, String) {
    let checks: Vec<&CheckRow> = checks.collect();
    if checks.is_empty() {
        return (CheckStatus::Passing, messages::ALIAS_NO_CHECKS.to_owned());
    }
    let first = |status: CheckStatus| checks.iter().find(|check| check.status == status);
    match first(CheckStatus::Critical).or_else(|| first(CheckStatus::Warning)) {
        Some(check) => (
            check.status.clone(),
            messages::alias_failing(&check.name, &check.output),
        ),
        None => (CheckStatus::Passing, messages::ALIAS_PASSING.to_owned()),
    }
}
