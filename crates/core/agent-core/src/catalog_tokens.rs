//! The agent writes each service and check to the catalog with the token that registered it, so
//! that the servers authorise it again, and nobody borrows the agent's own token.
//!
//! An *item* is the node, a service or a check. A write that ACLs deny is retried in two ways:
//! - A *repeat* writes a few denied items every few seconds (`on_retry_due`).
//! - An early *full sync*, which compares all items with the catalog, writes all (`retry_denied`).
//!
//! Invariant: a denied item that is still registered stays denied until a write of it succeeds.
//! Each full sync writes it again, since a matching row does not prove that its token works.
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
use crate::state::State;
use crate::timers::timer_queue::Timer;

/// How soon a full sync with the catalog starts after ACLs first deny a write. Each further denial
/// doubles the wait, up to the usual interval between full syncs.
const EARLY_SYNC_WAIT: Duration = Duration::from_secs(1);
/// The wait before an early full sync doubles at most this many times.
const DOUBLINGS_MAX: u32 = 16;
/// The pause before catalog writes that ACLs have denied are repeated, not counting jitter. The
/// agent has to poll, because nothing notifies it when an ACL policy is fixed.
const REPEAT_PAUSE: Duration = Duration::from_secs(4);
const REPEAT_JITTER: Duration = Duration::from_secs(1);
/// The agent periodically retries catalog writes that ACLs have denied. Each time, it retries at
/// most this many services, checks or nodes, to limit the load on the servers.
const REPEATED_ITEMS_MAX: usize = 16;

/// The tokens for writes to the catalog.
#[derive(Debug, Default)]
pub(crate) struct SyncTokens {
    /// The tokens from the agent's `acl.tokens` settings.
    pub of_agent: AgentTokens,
    /// For each service or check that was removed locally, the token with which to deregister it
    /// from the catalog. An entry is kept until the catalog reflects the removal.
    pub of_removed: SortedMap<Item, Caller>,
    /// The permissions of the API request that is being carried out. `AgentCore::authorize` sets
    /// them, and `AgentCore::step` resets them after the request.
    pub of_request: Permissions,
    /// The ACL token for the catalog write that anti-entropy has most recently begun. The code that
    /// sends the write to a server reads the token from here.
    pub of_write: Caller,
    /// The services, checks or node whose catalog writes the servers deny for lack of ACL
    /// permissions. The catalog keeps its previous version of them.
    pub denied: SortedSet<Item>,
    /// The members of `denied` whose catalog write is being retried right now by the periodic
    /// timer. If the servers deny one of these writes again, the denial is not logged a second
    /// time.
    pub repeated: SortedSet<Item>,
    /// The periodic retry of denied catalog writes covers only part of `denied` each time. This is
    /// the last member that it covered. The next retry continues after it, so that every member
    /// gets a turn.
    pub last_repeated: Option<Item>,
    /// How many full syncs were scheduled early because ACLs denied a write. Each one doubles the
    /// wait before the next. The count is reset only when a successful write empties `denied`, or
    /// when the agent's tokens are replaced.
    pub retries: u32,
}

impl SyncTokens {
    /// Returns the token with which the agent writes its own node.
    pub fn of_node(&self) -> Caller {
        self.of_agent.agent.or(&self.of_agent.default)
    }
}

/// The ACL token with which the node, a service or a check is written to the catalog. The first of
/// these that is set applies:
/// 1. for a registered service or check, the token of its registration;
/// 2. for the node or a removed item, `acl.tokens.agent`, and then the token from `keep_token`;
/// 3. `acl.tokens.default`.
///
/// A token that is not set is `Caller::Anonymous`, and `a.or(b)` means `b` if `a` is not set.
pub(crate) fn caller_of(state: &State, item: &Item) -> Caller {
    let tokens = &state.tokens.of_agent;
    let registered_with = match item {
        Item::Node => None,
        Item::Service(id) => service_token(state, id),
        Item::Check(id) => state.checks.get(id).map(|check| check_token(state, check)),
    };
    let token = registered_with.unwrap_or_else(|| {
        // We are writing the node itself, or deregistering a removed service or check, so there is
        // no registration to take a token from. Use the agent's own token, or else the token that
        // was saved for the deregistration.
        let of_removed = state.tokens.of_removed.get(item);
        tokens.agent.or(of_removed.unwrap_or(&Caller::Anonymous))
    });
    token.or(&tokens.default)
}

/// Returns the ACL token of a service, or `None` if the service is not registered. A service from a
/// configuration file falls back to `acl.tokens.config_file_service_registration`.
fn service_token(state: &State, id: &ServiceId) -> Option<Caller> {
    let persisted = &state.services.get(id)?.persisted;
    let token: Caller = persisted.definition.token.as_str().into();
    if persisted.is_declared {
        Some(token.or(&state.tokens.of_agent.files))
    } else {
        Some(token)
    }
}

/// Returns the ACL token of a check, or else that of its service. If neither is set, a check from a
/// configuration file falls back to a token from the agent's `acl.tokens`.
fn check_token(state: &State, check: &Check) -> Caller {
    let of_service = service_token(state, &check.persisted.service).unwrap_or_default();
    let token = check.persisted.token.or(&of_service);
    if !check.is_declared {
        return token;
    }

    // If a node-level check from a configuration file has no token, it is written to the catalog
    // with `acl.tokens.agent`.
    //
    // An alias check of another node does not get that token. It also uses its token to read the
    // other node's health, and would reveal in its status what only the agent is allowed to read.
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
    /// For a service's registration, that service. For a check's registration, the service that the
    /// check belongs to, or `None` for a node-level check.
    pub service: Option<Arc<ServiceRow>>,
}

/// Lists the agent's services and checks with the ACL tokens that write them to the catalog. A
/// check that uses its service's token is left out, because the service's entry already covers that
/// token.
pub(crate) fn registrations(state: &State) -> Vec<Registration> {
    let registration_of = |item: Item, id: &ServiceId| Registration {
        label: item.to_string(),
        caller: caller_of(state, &item),
        service: state.services.get(id).map(|service| service.row.clone()),
    };

    let mut registrations = Vec::new();
    for id in state.services.keys() {
        registrations.push(registration_of(Item::Service(id.clone()), id));
    }
    for (id, check) in state.checks.by_id() {
        let service = &check.persisted.service;
        let registration = registration_of(Item::Check(id.clone()), service);
        let shares_service_token = !service.is_empty()
            && registration.caller == caller_of(state, &Item::Service(service.clone()));
        if !shares_service_token {
            registrations.push(registration);
        }
    }
    registrations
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
    // If `acl.tokens.agent` is set, the agent uses it for every deregistration from the catalog, so
    // there is no need to remember another token.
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
    // Save the token for the later deregistration from the catalog. The agent's default token need
    // not be saved, because it is used anyway if no other token is found.
    if caller != of_agent.default {
        state.tokens.of_removed.entry(item).or_insert(caller);
    }
}

/// Records that ACLs denied a catalog write that contained only `item` (the node, a service or a
/// check). Brings the next full sync with the catalog forward, and normally also schedules periodic
/// retries of the write.
pub(crate) fn note_denied(state: &mut State, item: &Item) {
    // Repeat a denied write periodically, because an operator may fix the ACL policy. But an agent
    // may deliberately run without a token, and let the servers maintain its node in the catalog.
    // So a write without a token is repeated only for a registered service or check.
    let has_token = !state.tokens.of_write.is_anonymous();
    if has_token || is_registered(state, item) {
        state.tokens.denied.insert(item.clone());
        schedule_repeat(state);
    }
    bring_full_sync_forward(state);
}

/// Schedules an early full sync after a denied write. The wait doubles from one to the next.
fn bring_full_sync_forward(state: &mut State) {
    let doublings = state.tokens.retries.min(DOUBLINGS_MAX);
    let wait = EARLY_SYNC_WAIT * 2_u32.saturating_pow(doublings);
    let is_brought_forward = full_sync_within(state, wait);
    if is_brought_forward {
        state.tokens.retries += 1;
    }
}

/// Starts the timer for the next round of repeats of denied writes, unless it is already running.
fn schedule_repeat(state: &mut State) {
    if state.schedule.timers.get(&Timer::RetryDenied).is_none() {
        let due = state.now + REPEAT_PAUSE + state.schedule.random(REPEAT_JITTER);
        state.schedule.timers.set(Timer::RetryDenied, due);
    }
}

/// Runs one round of repeats: queues some of the denied catalog writes again, in case the
/// permissions have been fixed since.
///
/// A round covers at most `REPEATED_ITEMS_MAX` items. The next one continues after the last of
/// them, so that every denied write gets its turn.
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
    let (had_turn, awaiting_turn): (Vec<_>, Vec<_>) = denied
        .iter()
        .partition(|item| last_repeated.as_ref().is_some_and(|last| *item <= last));
    let mut batch: Vec<_> = awaiting_turn
        .into_iter()
        .chain(had_turn)
        .take(REPEATED_ITEMS_MAX)
        .collect();
    *last_repeated = batch.last().copied().cloned();
    // A service must be written before its checks.
    batch.order();
    for item in batch {
        if !state.sync.is_unsynced(item) {
            repeated.insert(item.clone());
            state.sync.touch(item.clone());
        }
    }
    schedule_repeat(state);
}

/// Records that a catalog write of `item` has succeeded.
pub(crate) fn note_written(state: &mut State, item: &Item) {
    let tokens = &mut state.tokens;
    let was_denied = tokens.denied.remove(item);
    if was_denied && tokens.denied.is_empty() {
        tokens.retries = 0;
    }
    // If a previously denied write has succeeded when repeated, someone has probably fixed an ACL
    // policy. Start a full sync soon, because other denied writes may succeed too.
    let was_repeat = tokens.repeated.remove(item);
    if was_repeat {
        full_sync_within(state, EARLY_SYNC_WAIT);
    }
}

/// Schedules an early full sync with the catalog if ACLs have denied any writes.
///
/// Call this when a service is registered. A check without its own ACL token uses the token of its
/// service, so registering the service again with a better token can fix the check's denied write.
/// Only the service is written at that point, so the full sync has to write the check.
pub(crate) fn retry_denied_soon(state: &mut State) {
    if !state.tokens.denied.is_empty() {
        full_sync_within(state, EARLY_SYNC_WAIT);
    }
}

/// Makes a full sync with the catalog retry the writes that were denied by ACLs. It adds the
/// affected services, checks or node to `differs`, the set that the sync will write. Denied writes
/// that are not needed any more are forgotten.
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

/// True for a service or check that the agent still has. False for the node.
fn is_registered(state: &State, item: &Item) -> bool {
    match item {
        Item::Node => false,
        Item::Service(id) => state.services.contains_key(id),
        Item::Check(id) => state.checks.get(id).is_some(),
    }
}

/// Makes sure that a full anti-entropy sync with the catalog starts within `wait`. Returns false if
/// one was already due by then.
pub(crate) fn full_sync_within(state: &mut State, wait: Duration) -> bool {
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
