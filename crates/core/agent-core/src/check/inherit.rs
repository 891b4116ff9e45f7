//! An agent that replaces Consul's on a node does not find the status of most checks on disk. They
//! would begin as critical, and take healthy services out of discovery. So each one begins with its
//! status in the catalog. A check may be missing there, because the agent's token may not be
//! allowed to read every service. Such checks run before anything is written.
//!
//! Invariant: nothing is written to the catalog until each check has a status, or the wait ends.

use std::time::Duration;

use tribune_sorted::SortedSet;
use tribune_state::ids::CheckId;

use crate::check::history::Inheritance;
use crate::check::plan::{INTERVAL_MIN, Run};
use crate::check::{Check, run};
use crate::input::{CatalogSnapshot, SeenIndexes};
use crate::journal::Line;
use crate::schedule::timer_queue::Timer;
use crate::state::State;

/// After replacing a Consul agent, this agent delays its writes to the catalog until the checks
/// with an unknown status have run once. This is the longest delay. It equals the default timeout
/// of a probe.
const RESULTS_WAIT_MAX: Duration = Duration::from_secs(10);
/// After replacing a Consul agent, this agent runs no probe until this long after its start. A
/// check may target one of the agent's own ports, which may not be open yet.
const FIRST_RUN_AT: Duration = INTERVAL_MIN;

/// Starts to take over check statuses from the Consul agent that this agent replaces, by listing
/// the checks whose status must be looked up in the catalog.
///
/// `saved` holds the checks whose status was found on disk. TTL checks among them need no lookup.
pub(crate) fn begin(state: &mut State, saved: &SortedSet<CheckId>) {
    let mut unknown = SortedSet::new();
    for (id, check) in state.checks.by_id() {
        match check.plan.run {
            Run::Ttl(_) if saved.contains(id) => continue,
            Run::Alias(_) | Run::Fixed => continue,
            Run::Probe(_) | Run::Follow(..) | Run::Ttl(_) => unknown.insert(id.clone()),
        };
        let timer = Timer::Run(id.clone());
        if let Some(due) = state.schedule.timers.get(&timer) {
            state.schedule.timers.set(timer, due.max(FIRST_RUN_AT));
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
    let mut unknown = std::mem::take(unknown);
    unknown.retain(|id| state.checks.get(id).is_some_and(lacks_result));
    for id in &unknown {
        // An alias check of another node retries its read of that node immediately. The first
        // attempt may have failed only because the agent knew no server yet.
        if state
            .checks
            .get(id)
            .is_some_and(|check| matches!(check.plan.run, Run::Follow(..)))
        {
            state
                .schedule
                .timers
                .set(Timer::Follow(id.clone()), state.now);
        }
    }

    for row in &snapshot.checks {
        let was_unknown = unknown.remove(&row.id);
        if was_unknown {
            run::inherit(state, &row.id, row.status.clone(), row.output.clone());
        }
    }

    // Writes to the catalog will wait until the checks in `unknown` have a result. Leave out TTL
    // checks, because the agent cannot run them: only an application can report their status.
    let is_ttl = |check: &Check| matches!(check.plan.run, Run::Ttl(_));
    unknown.retain(|id| !state.checks.get(id).is_some_and(is_ttl));
    for timer in unknown.iter().cloned().map(Timer::Run) {
        if state.schedule.timers.get(&timer).is_some() {
            state
                .schedule
                .timers
                .set(timer, state.now.max(FIRST_RUN_AT));
        }
    }
    state
        .schedule
        .timers
        .set(Timer::FirstResults, state.now + RESULTS_WAIT_MAX);
    state.inheritance = Inheritance::AwaitsResults(unknown);
}

/// Resumes writes to the catalog once every check has a real status. After replacing a Consul
/// agent, this agent pauses its writes, so that it does not report checks as critical merely
/// because they have not run yet.
pub(crate) fn count_results(state: &mut State) {
    let Inheritance::AwaitsResults(unknown) = &mut state.inheritance else {
        return;
    };
    while let Some(id) = unknown.first()
        && !state.checks.get(id).is_some_and(lacks_result)
    {
        unknown.pop_first();
    }
    if unknown.is_empty() {
        complete(state);
    }
}

pub(crate) fn complete(state: &mut State) {
    state.inheritance = Inheritance::Complete;
    state.journal.put(&Line::InheritsStatuses(false));
    state.schedule.timers.remove(&Timer::FirstResults);
}

fn lacks_result(check: &Check) -> bool {
    match check.plan.run {
        Run::Follow(..) => check.history.seen == SeenIndexes::default(),
        _ => check.history.results == 0,
    }
}
