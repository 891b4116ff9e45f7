//! Alias checks of another node. This agent does not run that node's checks, so it watches their
//! results in the catalog: the driver reads them and waits for changes. `on_due` requests such a
//! read with `Effect::Follow`, and `on_followed` handles its result.
//!
//! The status is the worst of the node's checks, or of one service's and the node's own. A failed
//! read makes it critical.
//! Source: Consul 2.1 documentation, "Health checks".

use std::time::Duration;

use tribune_api::messages;
use tribune_state::catalog::CheckStatus;
use tribune_state::ids::{CheckId, NodeName, ServiceId};

use crate::check::alias::worst;
use crate::check::history::RunState;
use crate::check::plan::Run;
use crate::check::run;
use crate::effect::{Effect, Follow};
use crate::input::{FollowResult, FollowedNode, SeenIndexes};
use crate::state::State;
use crate::timers::timer_queue::Timer;

/// The shortest time between two reads of one node. Without it, a node whose checks change often
/// would be read again after every change.
const READ_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// How long an alias check waits before it retries a failed read of the node whose health it
/// mirrors. The value was chosen to equal the maximum age that Consul allows for a cached answer.
const RETRY_PAUSE: Duration = Duration::from_secs(15);

/// Requests a catalog read of the node whose health the alias check `id` mirrors, unless a read is
/// already under way.
pub(crate) fn on_due(state: &mut State, id: &CheckId) {
    let now = state.now;
    let Some(check) = state.checks.get_mut(id) else {
        return;
    };
    let Run::Follow(node, _) = &check.plan.run else {
        return;
    };
    if check.history.run_state != RunState::Idle {
        return;
    }
    check.history.run_state = RunState::Running {
        due: now,
        began: now,
    };
    let follow = Follow {
        check: id.clone(),
        generation: check.generation,
        node: node.clone(),
        after: check.history.seen,
    };
    state.effects.push(Effect::Follow(Box::new(follow)));
}

/// Updates an alias check with the result of reading its node, and schedules the next read.
pub(crate) fn on_followed(state: &mut State, followed: FollowResult) {
    let id = followed.check;
    let now = state.now;
    let Some(check) = state.checks.get_mut(&id) else {
        return;
    };
    let RunState::Running { began, .. } = check.history.run_state else {
        return;
    };
    let is_for_replaced_check = check.generation != followed.generation;
    if is_for_replaced_check {
        return;
    }
    let Run::Follow(node, service) = check.plan.run.clone() else {
        return;
    };
    check.history.run_state = RunState::Idle;
    let (status, output, next_read_at) = match followed.found {
        Ok(found) => {
            check.history.seen = found.at;
            let (status, output) = status_of(&found, &node, &service);
            (status, output, now.max(began + READ_INTERVAL_MIN))
        }
        Err(error) => {
            check.history.seen = SeenIndexes::default();
            (
                CheckStatus::Critical,
                messages::alias_not_read(node.as_str(), &error),
                now + RETRY_PAUSE,
            )
        }
    };
    state
        .schedule
        .timers
        .set(Timer::Follow(id.clone()), next_read_at);
    run::follow(state, &id, status, output);
}

/// Returns the status and the output of an alias check. `service` is empty if the check mirrors the
/// node itself.
fn status_of(found: &FollowedNode, node: &NodeName, service: &ServiceId) -> (CheckStatus, String) {
    if !service.is_empty() && !found.services.contains(service) {
        let text = messages::alias_service_unknown(service.as_str(), node.as_str());
        return (CheckStatus::Critical, text);
    }
    // A check without a service id belongs to the node.
    let is_relevant = |owner: &ServiceId| owner.is_empty() || owner == service;
    let checks = found
        .checks
        .iter()
        .filter(|check| is_relevant(&check.service_id));
    worst(checks.map(AsRef::as_ref))
}
