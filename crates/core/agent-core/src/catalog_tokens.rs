//! The agent writes each service and check to the catalog with the token that registered it, so
//! that the servers authorise it again, and nobody borrows the agent's own token.
//!
//! Invariant: an item that the agent still has stays denied until a write of it succeeds. Each
//! comparison writes it again, since a row that happens to be right says nothing of its token.
//! Source: Consul 2.1 documentation, "Anti-entropy".

use std::sync::Arc;
use std::time::Duration;

use tribune_ordering::Order;
use tribune_sorted::{SortedMap, SortedSet};
use tribune_state::acl::{AgentTokens, Caller, Resource, Rights};
use tribune_state::catalog::ServiceRow;
use tribune_state::ids::ServiceId;

use crate::anti_entropy::Item;
use crate::check::plan::Run;
use crate::schedule::timer_queue::Timer;
use crate::state::State;

/// The tokens for writes to the catalog.
#[derive(Debug, Default)]
pub(crate) struct SyncTokens {
    pub of_agent: AgentTokens,
    /// The tokens of removed items, until the catalog has the removal.
    pub of_removed: SortedMap<Item, Caller>,
    /// The permissions of the request that the next step carries out.
    pub of_request: Rights,
    /// That of the write under way.
    pub of_write: Caller,
    /// The items whose writes the servers deny. The catalog keeps their old rows.
    pub denied: SortedSet<Item>,
    /// The denied items that are in the queue, or under way, only to try their tokens again.
    pub repeated: SortedSet<Item>,
    /// The next such try goes on after this item.
    pub last_repeated: Option<Item>,
    /// How often a refusal has caused a comparison.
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
    let or_files = |token: Caller, is_declared| {
        if is_declared {
            token.or(&tokens.files)
        } else {
            token
        }
    };
    let of_service = |id: &ServiceId| {
        let persisted = &state.services.get(id)?.persisted;
        Some(or_files(
            persisted.definition.token.as_str().into(),
            persisted.is_declared,
        ))
    };
    let registered = match item {
        Item::Node => None,
        Item::Service(id) => of_service(id),
        Item::Check(id) => state.checks.get(id).map(|check| {
            let token = check
                .persisted
                .token
                .or(&of_service(&check.persisted.service).unwrap_or_default());
            // The agent vouches for the node checks in its files, unless they read other nodes.
            let is_own = check.is_declared
                && check.persisted.service.is_empty()
                && !matches!(check.plan.run, Run::Follow(..));
            let of_node = if is_own {
                &tokens.agent
            } else {
                &Caller::Anonymous
            };
            or_files(token.or(of_node), check.is_declared)
        }),
    };
    let removed = || {
        tokens.agent.or(state
            .tokens
            .of_removed
            .get(item)
            .unwrap_or(&Caller::Anonymous))
    };
    registered.unwrap_or_else(removed).or(&tokens.default)
}

/// A service or check, with what its writes to the catalog need.
#[derive(Debug)]
pub struct Registration {
    pub label: String,
    pub caller: Caller,
    /// None for a check of the node.
    pub service: Option<Arc<ServiceRow>>,
}

/// All services, and the checks that do not have the token of a service.
pub(crate) fn registrations(state: &State) -> Vec<Registration> {
    let of = |item: Item, id: &ServiceId| Registration {
        label: item.to_string(),
        caller: caller_of(state, &item),
        service: state.services.get(id).map(|service| service.row.clone()),
    };
    let checks = state.checks.by_id().iter().filter_map(|(id, check)| {
        let service = &check.persisted.service;
        Some(of(Item::Check(id.clone()), service)).filter(|check| {
            service.is_empty() || check.caller != caller_of(state, &Item::Service(service.clone()))
        })
    });
    state
        .services
        .keys()
        .map(|id| of(Item::Service(id.clone()), id))
        .chain(checks)
        .collect()
}

/// To be called before an item is removed. The token that removes it is valid now, and the one that
/// registered it may have ended.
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
    let need = match service.and_then(|id| state.services.get(id)) {
        Some(service) => Resource::Service.write(&service.row.service),
        None => Resource::Node.write(&state.settings.node.node),
    };
    let remover = of_request.caller().filter(|_| of_request.allows(need));
    let caller = remover
        .unwrap_or(&Caller::Anonymous)
        .or(&caller_of(state, &item));
    if caller != of_agent.default {
        state.tokens.of_removed.entry(item).or_insert(caller);
    }
}

/// The wait after the first denial. Each further one doubles it, up to the usual interval.
const RETRY_FIRST: Duration = Duration::from_secs(1);
/// A policy may be repaired at any time, and nothing tells the agent. So it writes some of the
/// denied items again after this pause and some jitter, without a comparison.
const REPEAT_PAUSE: Duration = Duration::from_secs(4);
const REPEAT_JITTER: Duration = Duration::from_secs(1);
/// Each denied item takes a request of its own.
const REPEATED_ITEMS_MAX: usize = 16;

/// The write of this item alone was denied.
pub(crate) fn note_denied(state: &mut State, item: &Item) {
    // An agent may go without a token of its own, and leave its node to the servers.
    let is_expected = state.tokens.of_write.is_anonymous() && !is_registered(state, item);
    if !is_expected {
        state.tokens.denied.insert(item.clone());
        schedule_repeat(state);
    }
    let wait = RETRY_FIRST * 2_u32.saturating_pow(state.tokens.retries.min(16));
    if compare_within(state, wait) {
        state.tokens.retries += 1;
    }
}

fn schedule_repeat(state: &mut State) {
    if state.schedule.timers.get(&Timer::RetryDenied).is_none() {
        let due = state.now + REPEAT_PAUSE + state.schedule.random(REPEAT_JITTER);
        state.schedule.timers.set(Timer::RetryDenied, due);
    }
}

/// Queues the denied items whose turn it is.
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
    if tokens.denied.remove(item) && tokens.denied.is_empty() {
        tokens.retries = 0;
    }
    // What has repaired this item may have repaired the others.
    if tokens.repeated.remove(item) {
        compare_within(state, RETRY_FIRST);
    }
}

/// A registration may have brought a valid token for a check that it does not write itself.
pub(crate) fn retry_denied_soon(state: &mut State) {
    if !state.tokens.denied.is_empty() {
        compare_within(state, RETRY_FIRST);
    }
}

/// Adds the denied items to those that a full comparison has found, and forgets the removed ones.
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

/// False if a comparison is due by then anyway.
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
