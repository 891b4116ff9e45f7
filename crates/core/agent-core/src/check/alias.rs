//! Alias checks of another service of this agent. A sidecar is of no use while its service is down,
//! so an alias borrows the health of that service instead of running a probe. Its status is the
//! worst of that service's checks and the node's, computed again when they change.
//!
//! The service that an alias check mirrors is called its *target*. `aliases.of` pairs each target
//! with its alias checks. `aliases.due` holds the targets that have changed, and the empty service
//! id if a check of the node has. `follow` recomputes their alias checks, and stores each result
//! with `run::follow`.
//!
//! Source: Consul 2.1 documentation, "Health checks"; transcripts/agent/alias.txt.

use tribune_api::messages;
use tribune_sorted::SortedSet;
use tribune_state::catalog::{CheckRow, CheckStatus};
use tribune_state::ids::{CheckId, ServiceId};

use crate::anti_entropy::Item;
use crate::check::plan::Run;
use crate::check::table::{CheckTable, checks_of};
use crate::check::{Check, run};
use crate::state::State;

/// Recomputes the status of alias checks. An alias check copies the health of a service, its
/// target, so it has to be recomputed whenever that service changes.
///
/// In Consul, a new alias check first appears in the catalog exactly as it was registered, even if
/// its target does not exist. Recomputing a critical check without a target would replace its
/// output with a message about the missing service. So that is postponed until the check has been
/// written to the catalog.
///
/// Source: Consul's behaviour, as recorded in transcripts/random/agent1, random/agent8.
pub(crate) fn follow(state: &mut State) {
    let aliases = &mut state.checks.aliases;
    if aliases.of.is_empty() || aliases.due.is_empty() {
        aliases.due.clear();
        return;
    }
    // An empty service id in `aliases.due` means that a node-level check of this agent has changed.
    // Node-level checks count towards the status of the alias checks of local services, so
    // recompute them all.
    let has_node_changed = aliases.due.iter().any(ServiceId::is_empty);
    if has_node_changed {
        let all_targets = aliases.of.iter().map(|(target, _)| target.clone());
        aliases.due.extend(all_targets);
    }

    let mut postponed = SortedSet::new();
    for target in in_dependency_order(&state.checks) {
        if !state.checks.aliases.due.contains(&target) {
            continue;
        }
        for id in checks_of(&state.checks.aliases.of, &target) {
            if must_postpone(state, &target, &id) {
                postponed.insert(target.clone());
                continue;
            }
            let (status, output) = alias_result(state, &target);
            // Storing the result can add the service that owns this check to `aliases.due`, because
            // other alias checks may mirror that service. This loop visits services in dependency
            // order, so it still reaches them, unless the aliases form a cycle.
            run::follow(state, &id, status, output);
        }
    }
    // The services in `postponed` stay due, because one of their alias checks must be written to
    // the catalog before it is recomputed. Drop the services that became due again during the loop,
    // or alias checks that form a cycle could trigger each other forever.
    state.checks.aliases.due = postponed;
}

/// Returns true if the alias check `id` must be written to the catalog before it is recomputed.
/// That applies to a critical check with a pending write, if the service `target` that it mirrors
/// is not registered.
///
/// In Consul, the check first appears in the catalog with the output that it was registered with.
/// Recomputing it would replace that output with a message about the missing service.
fn must_postpone(state: &State, target: &ServiceId, id: &CheckId) -> bool {
    let is_critical = state
        .checks
        .get(id)
        .is_some_and(|check| check.row.status == CheckStatus::Critical);
    let lacks_target = !state.services.contains_key(target);
    is_critical && lacks_target && state.sync.is_unsynced(&Item::Check(id.clone()))
}

/// Lists the services that have changed, and all services whose health depends on them through
/// alias checks. If service A has an alias check that mirrors service B, then B comes before A in
/// the list, unless the alias checks form a cycle. Each service is listed once.
///
/// The function is a topological sort by depth-first search. It uses an explicit stack instead of
/// recursion, because a chain of alias checks can be arbitrarily long.
fn in_dependency_order(checks: &CheckTable) -> Vec<ServiceId> {
    let changed = checks.aliases.due.iter().cloned();
    let mut stack: Vec<Visit> = changed.map(Visit::Enter).collect();
    let mut entered = SortedSet::new();
    let mut finished = Vec::new();
    while let Some(visit) = stack.pop() {
        match visit {
            Visit::Enter(service) => {
                let is_new = entered.insert(service.clone());
                if !is_new {
                    continue;
                }
                let alias_ids = checks_of(&checks.aliases.of, &service);
                stack.push(Visit::Finish(service));
                for alias in alias_ids.iter().filter_map(|id| checks.get(id)) {
                    stack.push(Visit::Enter(alias.persisted.service.clone()));
                }
            }
            Visit::Finish(service) => finished.push(service),
        }
    }
    finished.reverse();
    finished
}

/// A step of the depth-first search in `in_dependency_order`.
enum Visit {
    Enter(ServiceId),
    /// Adds this service to the sorted list. This step comes after the search has entered the
    /// services whose alias checks mirror this one.
    Finish(ServiceId),
}

/// Computes the status and output of an alias check of the service `target`.
fn alias_result(state: &State, target: &ServiceId) -> (CheckStatus, String) {
    if !state.services.contains_key(target) {
        // The message has the form "Service X could not be found on node Y". This alias check is
        // for a service of our own agent, and its definition names no node, so Y is left empty.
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
    // `Run::Alias` is an alias of a service on this agent, and `Run::Follow` one of another node.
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
