//! Takes over the statuses of checks when this agent replaces a Consul agent on a node.
//!
//! Most statuses are not on disk. Those checks would begin as critical, and take healthy services
//! out of discovery. So `begin` lists them, and `on_catalog` gives each its status from the
//! catalog. The agent's token may not be allowed to read all of them, so the remaining checks are
//! run, and `count_results` waits for their results.
//!
//! Invariant: nothing is written to the catalog until each check has a status, or the wait ends.

use std::time::Duration;

use tribune_sorted::SortedSet;
use tribune_state::ids::CheckId;

use crate::check::history::Inheritance;
use crate::check::plan::{INTERVAL_MIN, Run};
use crate::check::{Check, run};
use crate::input::{CatalogSnapshot, SeenIndexes};
use crate::restart_state::Line;
use crate::state::State;
use crate::timers::timer_queue::Timer;

/// When this agent replaces a Consul agent, it may not find the last status of every check. It then
/// delays its writes to the catalog until those checks have run once, because it would otherwise
/// report them as critical. This is the longest delay. It equals the default timeout of a probe.
const RESULTS_WAIT_MAX: Duration = Duration::from_secs(10);
/// A check with an unknown status does not run until the agent has been up for this long, because
/// it may connect to one of the agent's own ports, which may not be open yet. The agent's clock
/// counts from its start, so this is also a point in time.
const UPTIME_MIN: Duration = INTERVAL_MIN;

/// Called when this agent replaces a Consul agent. Collects the checks whose last status Consul's
/// agent did not save on disk, so that the status can be looked up in the catalog instead.
///
/// There are three kinds of these: checks that the agent runs itself (such as HTTP checks), alias
/// checks of another node, and TTL checks that are not in `saved`. `saved` holds the ids of the
/// checks whose status was found on disk.
pub(crate) fn begin(state: &mut State, saved: &SortedSet<CheckId>) {
    let mut unknown = SortedSet::new();
    for (id, check) in state.checks.by_id() {
        let needs_lookup = match check.plan.run {
            // Consul's agent does not save the status of the checks that it runs itself (`Probe`),
            // or of alias checks of another node (`Follow`). So their status must be looked up in
            // the catalog.
            Run::Probe(_) | Run::Follow(..) => true,
            Run::Ttl(_) => !saved.contains(id),
            Run::Alias(_) | Run::Fixed => false,
        };
        if !needs_lookup {
            continue;
        }
        unknown.insert(id.clone());
        // Do not run this check before the agent has been up for `UPTIME_MIN`. The check may
        // connect to one of the agent's own ports, which may not be open yet.
        let timer = Timer::Run(id.clone());
        if let Some(due) = state.schedule.timers.get(&timer) {
            state.schedule.timers.set(timer, due.max(UPTIME_MIN));
        }
    }
    state.inheritance = Inheritance::AwaitsCatalog(unknown);
}

/// Handles the first read of the catalog after this agent has replaced a Consul agent. Each check
/// without a result yet gets the status that the catalog shows for it.
pub(crate) fn on_catalog(state: &mut State, snapshot: &CatalogSnapshot) {
    let Inheritance::AwaitsCatalog(unknown) = &mut state.inheritance else {
        return;
    };
    let mut without_result = std::mem::take(unknown);
    // Skip the checks that have meanwhile been removed or have produced a result of their own.
    without_result.retain(|id| state.checks.get(id).is_some_and(lacks_result));
    retry_remote_aliases(state, &without_result);

    let not_in_catalog = inherit_statuses(state, snapshot, without_result);
    await_first_results(state, not_in_catalog);
}

/// Gives each check in `ids` the status that the catalog shows for it. Returns the checks that the
/// catalog does not show.
fn inherit_statuses(
    state: &mut State,
    snapshot: &CatalogSnapshot,
    mut ids: SortedSet<CheckId>,
) -> SortedSet<CheckId> {
    for row in &snapshot.checks {
        let is_wanted = ids.remove(&row.id);
        if is_wanted {
            run::inherit(state, &row.id, row.status.clone(), row.output.clone());
        }
    }
    ids
}

/// Runs the checks in `ids` soon, and makes writes to the catalog wait for their results, so that
/// the checks are not wrongly reported as critical.
fn await_first_results(state: &mut State, mut ids: SortedSet<CheckId>) {
    // Catalog writes will be held back until the checks in `ids` have a result. Leave out TTL
    // checks, because the agent cannot run them: only an application can report their status.
    let is_ttl = |check: &Check| matches!(check.plan.run, Run::Ttl(_));
    ids.retain(|id| !state.checks.get(id).is_some_and(is_ttl));
    run_soon(state, &ids);
    state
        .schedule
        .timers
        .set(Timer::FirstResults, state.now + RESULTS_WAIT_MAX);
    state.inheritance = Inheritance::AwaitsResults(ids);
}

/// An alias check can mirror the health of another node, which it reads from the catalog. For each
/// check of that kind in `ids`, this retries the read immediately. The first attempt may have
/// failed only because the agent knew no server yet.
fn retry_remote_aliases(state: &mut State, ids: &SortedSet<CheckId>) {
    let is_remote_alias = |check: &Check| matches!(check.plan.run, Run::Follow(..));
    for id in ids {
        if state.checks.get(id).is_some_and(is_remote_alias) {
            let timer = Timer::Follow(id.clone());
            state.schedule.timers.set(timer, state.now);
        }
    }
}

/// Reschedules the checks in `ids` to run as soon as possible. They do not run before the agent has
/// been up for `UPTIME_MIN`, because a check may connect to a port that the agent has yet to
/// open.
fn run_soon(state: &mut State, ids: &SortedSet<CheckId>) {
    let earliest = state.now.max(UPTIME_MIN);
    for id in ids {
        let timer = Timer::Run(id.clone());
        let is_scheduled = state.schedule.timers.get(&timer).is_some();
        if is_scheduled {
            state.schedule.timers.set(timer, earliest);
        }
    }
}

/// Resumes writes to the catalog once every check with an unknown status has produced a result.
///
/// After replacing a Consul agent, this agent pauses those writes. Otherwise, it would report
/// checks as critical merely because they have not run yet.
pub(crate) fn count_results(state: &mut State) {
    let Inheritance::AwaitsResults(unknown) = &mut state.inheritance else {
        return;
    };
    // `unknown` holds the checks that still need a first result. Remove those that have one from
    // the front of the set. Stop at the first check without a result, because one is enough to keep
    // us waiting.
    while let Some(id) = unknown.first()
        && !state.checks.get(id).is_some_and(lacks_result)
    {
        unknown.pop_first();
    }
    if unknown.is_empty() {
        complete(state);
    }
}

/// Lets writes to the catalog resume after this agent has replaced a Consul agent. They were paused
/// while this agent found out the status of its checks, so that healthy checks would not be
/// reported as critical.
pub(crate) fn complete(state: &mut State) {
    state.inheritance = Inheritance::Complete;
    state.journal.put(&Line::InheritsStatuses(false));
    state.schedule.timers.remove(&Timer::FirstResults);
}

/// True if a check has had no result yet. For an alias check of another node (`Run::Follow`), that
/// means that the node has never been read from the catalog.
fn lacks_result(check: &Check) -> bool {
    match check.plan.run {
        Run::Follow(..) => check.history.seen == SeenIndexes::default(),
        _ => check.history.results == 0,
    }
}
