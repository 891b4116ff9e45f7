//! The agent writes each service and check to the catalog with the token that registered it, so
//! that the servers authorise it again, and nobody borrows the agent's own token.
//!
//! Invariant: a denied item that is still registered stays denied until a write of it succeeds.
//! Each full comparison writes it again, since a matching row does not prove that its token works.
//! Source: Consul 2.1 documentation, "Anti-entropy".

use std::sync::Arc;
use std::time::Duration;

use tribune_ordering::Order;
use tribune_sorted::{SortedMap, SortedSet};
use tribune_state::acl::{AgentTokens, Caller, Permissions, Resource};
use tribune_state::catalog::ServiceRow;
use tribune_state::ids::ServiceId;

use crate::anti_entropy::Item;
use crate::check::Check;
use crate::check::plan::Run;
use crate::schedule::timer_queue::Timer;
use crate::state::State;

/// The tokens for writes to the catalog.
#[derive(Debug, Default)]
pub(crate) struct SyncTokens {
    pub of_agent: AgentTokens,
    /// The tokens that deregister removed items. Each is kept until the removal is in the catalog.
    pub of_removed: SortedMap<Item, Caller>,
    /// The permissions of the request that the next step carries out.
    pub of_request: Permissions,
    /// The token of the catalog write that is under way.
    pub of_write: Caller,
    /// The items whose writes the servers deny. The catalog keeps their old rows.
    pub denied: SortedSet<Item>,
    /// The denied items that are in the queue, or under way, only to try their tokens again.
    pub repeated: SortedSet<Item>,
    /// The last denied item that was retried. The next round of retries continues after it.
    pub last_repeated: Option<Item>,
    /// How many comparisons were brought forward because of a denial. Each one doubles the wait
    /// before the next.
    pub retries: u32,
}

impl SyncTokens {
    pub fn of_node(&self) -> Caller {
        self.of_agent.agent.or(&self.of_agent.default)
    }
}

/// The token with which an item is written.
pub(crate) fn caller_of(state: &State, item: &Item) -> Caller {
    let tokens = &state.tokens.of_agent;
    let registered = match item {
        Item::Node => None,
        Item::Service(id) => service_token(state, id),
        Item::Check(id) => state.checks.get(id).map(|check| check_token(state, check)),
    };
    let token = registered.unwrap_or_else(|| {
        let of_removed = state.tokens.of_removed.get(item);
        tokens.agent.or(of_removed.unwrap_or(&Caller::Anonymous))
    });
    token.or(&tokens.default)
}

/// The token of a service. A service from a configuration file falls back to the token for files.
/// Returns `None` if the service is not registered.
fn service_token(state: &State, id: &ServiceId) -> Option<Caller> {
    let persisted = &state.services.get(id)?.persisted;
    let token: Caller = persisted.definition.token.as_str().into();
    if persisted.is_declared {
        Some(token.or(&state.tokens.of_agent.files))
    } else {
        Some(token)
    }
}

/// The token of a check, or else that of its service. A check from a configuration file has further
/// fallbacks.
fn check_token(state: &State, check: &Check) -> Caller {
    let of_service = service_token(state, &check.persisted.service).unwrap_or_default();
    let token = check.persisted.token.or(&of_service);
    if !check.is_declared {
        return token;
    }

    // The agent lends its own token to the node checks in its configuration files, unless they read
    // other nodes.
    let tokens = &state.tokens.of_agent;
    let reads_other_node = matches!(check.plan.run, Run::Follow(..));
    if check.persisted.service.is_empty() && !reads_other_node {
        token.or(&tokens.agent).or(&tokens.files)
    } else {
        token.or(&tokens.files)
    }
}

/// A registered service or check, with the token that writes it to the catalog.
#[derive(Debug)]
pub struct Registration {
    pub label: String,
    pub caller: Caller,
    /// The service itself, or the service of the check. `None` for a check of the node.
    pub service: Option<Arc<ServiceRow>>,
}

/// Lists all services, and every check except those that use the same token as their service.
pub(crate) fn registrations(state: &State) -> Vec<Registration> {
    let registration_of = |item: Item, id: &ServiceId| Registration {
        label: item.to_string(),
        caller: caller_of(state, &item),
        service: state.services.get(id).map(|service| service.row.clone()),
    };

    let mut all = Vec::new();
    for id in state.services.keys() {
        all.push(registration_of(Item::Service(id.clone()), id));
    }
    for (id, check) in state.checks.by_id() {
        let service = &check.persisted.service;
        let registration = registration_of(Item::Check(id.clone()), service);
        let shares_service_token = !service.is_empty()
            && registration.caller == caller_of(state, &Item::Service(service.clone()));
        if !shares_service_token {
            all.push(registration);
        }
    }
    all
}

/// Remembers the token that will deregister an item from the catalog. Call this before removing the
/// item. The token of the removing request is preferred, because it is valid now, while the token
/// that registered the item may have expired.
pub(crate) fn keep_token(state: &mut State, item: Item) {
    let SyncTokens {
        of_agent,
        of_request,
        ..
    } = &state.tokens;
    if !of_agent.agent.is_anonymous() {
        return;
    }
    let service = match &item {
        Item::Service(id) => Some(id),
        Item::Check(id) => state.checks.get(id).map(|check| &check.persisted.service),
        Item::Node => None,
    };
    let permission = match service.and_then(|id| state.services.get(id)) {
        Some(service) => Resource::Service.write(&service.row.service),
        None => Resource::Node.write(&state.settings.node.node),
    };
    let remover = match of_request.caller() {
        Some(caller) if of_request.allows(permission) => caller,
        _ => &Caller::Anonymous,
    };
    let caller = remover.or(&caller_of(state, &item));
    if caller != of_agent.default {
        state.tokens.of_removed.entry(item).or_insert(caller);
    }
}

/// The wait before a comparison after the first denial. Each further denial doubles the wait, up to
/// the usual interval between comparisons.
const RETRY_FIRST: Duration = Duration::from_secs(1);
/// An ACL policy may be fixed at any time, and nothing notifies the agent. So the agent writes some
/// of the denied items again after this pause plus jitter, without a comparison.
const REPEAT_PAUSE: Duration = Duration::from_secs(4);
const REPEAT_JITTER: Duration = Duration::from_secs(1);
/// The maximum number of denied items to retry in one round, since each needs a request of its own.
const REPEATED_ITEMS_MAX: usize = 16;

/// Records that the servers denied a write that contained only this item, and schedules a retry.
pub(crate) fn note_denied(state: &mut State, item: &Item) {
    // An agent is allowed to have no token of its own, and to leave its node's row to the servers.
    // Such a denial is expected and is not recorded.
    let is_expected = state.tokens.of_write.is_anonymous() && !is_registered(state, item);
    if !is_expected {
        state.tokens.denied.insert(item.clone());
        schedule_repeat(state);
    }
    let wait = RETRY_FIRST * 2_u32.saturating_pow(state.tokens.retries.min(16));
    let is_brought_forward = compare_within(state, wait);
    if is_brought_forward {
        state.tokens.retries += 1;
    }
}

fn schedule_repeat(state: &mut State) {
    if state.schedule.timers.get(&Timer::RetryDenied).is_none() {
        let due = state.now + REPEAT_PAUSE + state.schedule.random(REPEAT_JITTER);
        state.schedule.timers.set(Timer::RetryDenied, due);
    }
}

/// Queues the next denied items for a retry, in round-robin order.
pub(crate) fn on_retry_due(state: &mut State) {
    let SyncTokens {
        denied,
        repeated,
        last_repeated,
        ..
    } = &mut state.tokens;
    if denied.is_empty() {
        return;
    }
    let (earlier, later): (Vec<_>, Vec<_>) = denied
        .iter()
        .partition(|item| Some(*item) <= last_repeated.as_ref());
    let mut due: Vec<_> = later
        .into_iter()
        .chain(earlier)
        .take(REPEATED_ITEMS_MAX)
        .collect();
    *last_repeated = due.last().copied().cloned();
    // A service must be written before its checks.
    due.order();
    for item in due {
        if !state.sync.is_unsynced(item) {
            repeated.insert(item.clone());
            state.sync.touch(item.clone());
        }
    }
    schedule_repeat(state);
}

pub(crate) fn note_written(state: &mut State, item: &Item) {
    let tokens = &mut state.tokens;
    let was_denied = tokens.denied.remove(item);
    if was_denied && tokens.denied.is_empty() {
        tokens.retries = 0;
    }
    // If a retry has succeeded, the same fix may also allow the other denied items.
    let was_retry = tokens.repeated.remove(item);
    if was_retry {
        compare_within(state, RETRY_FIRST);
    }
}

/// Schedules an early comparison if any items are denied. A new registration of a service may bring
/// a valid token for an existing check, which that registration does not write itself.
pub(crate) fn retry_denied_soon(state: &mut State) {
    if !state.tokens.denied.is_empty() {
        compare_within(state, RETRY_FIRST);
    }
}

/// Adds the denied items to the differences that a full comparison has found, and forgets denied
/// items that no longer need a write.
pub(crate) fn retry_denied(state: &mut State, differs: &mut SortedSet<Item>) {
    let mut denied = std::mem::take(&mut state.tokens.denied);
    let has_node_token = !state.tokens.of_node().is_anonymous();
    denied.retain(|item| match item {
        Item::Node => has_node_token,
        item => differs.contains(item) || is_registered(state, item),
    });
    differs.extend(denied.iter().cloned());
    state.tokens.denied = denied;
    state.tokens.repeated.clear();
}

fn is_registered(state: &State, item: &Item) -> bool {
    match item {
        Item::Node => false,
        Item::Service(id) => state.services.contains_key(id),
        Item::Check(id) => state.checks.get(id).is_some(),
    }
}

/// Makes sure that a full comparison starts within `wait`. Returns false if one was already due by
/// then.
fn compare_within(state: &mut State, wait: Duration) -> bool {
    let due = state.now + wait;
    let is_earlier = state
        .schedule
        .timers
        .get(&Timer::FullSync)
        .is_none_or(|at| due < at);
    if is_earlier {
        state.schedule.timers.set(Timer::FullSync, due);
    }
    is_earlier
}
