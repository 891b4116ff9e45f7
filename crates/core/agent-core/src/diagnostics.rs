//! Reports what only the agent knows about the runs of a health check: the time and delay of the
//! last run, the number of status changes, and how long flap damping (which holds back a check
//! whose status keeps changing) still applies.

use std::collections::BTreeMap;
use std::time::Duration;

use tribune_api::why::{WhyLastRun, WhyRuns};
use tribune_ordering::CollectOrdered;
use tribune_state::ids::{CheckId, ServiceId};

use crate::anti_entropy::Item;
use crate::check::Check;
use crate::check::history::RunState;
use crate::check::plan::Run;
use crate::state::State;
use crate::timers::timer_queue::Timer;

/// Describes how each check of `service` and each node-level check is running: for example, when it
/// last ran, when it runs next, and how often its status has changed.
pub(crate) fn of(state: &State, now: Duration, service: &ServiceId) -> BTreeMap<CheckId, WhyRuns> {
    let mut ids = state.checks.of_service(service);
    // The node's own checks are stored under the empty service id.
    ids.extend(state.checks.of_service(&ServiceId::default()));
    let checks = ids.iter().filter_map(|id| state.checks.get(id));
    checks
        .map(|check| (check.row.id.clone(), runs(state, now, check)))
        .collect_map()
}

/// Returns the port that a check probes, if that is not one of its service's ports. For example, it
/// returns 8081 if the service is registered with port 8080, but the check connects to 8081.
fn other_port(state: &State, check: &Check) -> Option<u16> {
    let Run::Probe(probe) = &check.plan.run else {
        return None;
    };
    // A check that is exposed through a proxy connects to a dedicated port on the proxy. So it is
    // normal that its port differs from the service's.
    if check.listener.is_some() {
        return None;
    }
    let probed_port = probe.spec.port()?;
    let service = state.services.get(&check.persisted.service)?;
    let named_ports = service
        .persisted
        .definition
        .ports
        .iter()
        .flatten()
        .map(|named| named.port);
    let mut advertised_ports = std::iter::once(service.row.port)
        .chain(named_ports)
        .filter(|port| *port != 0)
        .peekable();
    let has_ports = advertised_ports.peek().is_some();
    let is_advertised = advertised_ports.any(|port| port == i64::from(probed_port));
    if has_ports && !is_advertised {
        Some(probed_port)
    } else {
        None
    }
}

/// Returns the diagnostics of one check. A duration that does not apply is zero.
pub(crate) fn runs(state: &State, now: Duration, check: &Check) -> WhyRuns {
    let id = &check.row.id;
    let history = &check.history;
    let time_left = |timer: Timer| {
        let due_at = state.schedule.timers.get(&timer);
        due_at
            .map(|due_at| due_at.saturating_sub(now))
            .unwrap_or_default()
            .into()
    };
    let damped_for = match &state.settings.flap {
        Some(damping) if check.flap.is_held => check.flap.reuse_in(now, damping),
        _ => Duration::ZERO,
    };
    WhyRuns {
        results: history.results,
        last: history.last.as_ref().map(|last| WhyLastRun {
            ago: now.saturating_sub(last.began).into(),
            took: last.took.into(),
            late: last.late.into(),
            found: last.found.as_str().to_owned(),
        }),
        running_for: match history.run_state {
            RunState::Running { began, .. } => now.saturating_sub(began).into(),
            RunState::Idle | RunState::Queued { .. } => Duration::ZERO.into(),
        },
        next_due_in: time_left(Timer::Run(id.clone())),
        expires_in: time_left(Timer::Ttl(id.clone())),
        successes_in_a_row: history.successes,
        failures_in_a_row: history.failures,
        transitions: history.transitions,
        damped_for: damped_for.into(),
        removal_in: time_left(Timer::Remove(id.clone())),
        untold: state.sync.is_unsynced(&Item::Check(id.clone())),
        other_port: other_port(state, check).unwrap_or_default(),
    }
}
