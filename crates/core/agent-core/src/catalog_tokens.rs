//! The agent writes each service and check to the catalog with the token that registered it, so
//! that the servers authorise it again, and nobody borrows the agent's own token.
//!
//! Source: Consul 2.1 documentation, "Anti-entropy".

use std::collections::BTreeMap;
use std::sync::Arc;

use tribune_state::acl::{AgentTokens, Caller, Resource, Rights};
use tribune_state::catalog::ServiceRow;
use tribune_state::ids::ServiceId;

use crate::anti_entropy::Item;
use crate::check::plan::Run;
use crate::state::State;

/// The tokens for writes to the catalog.
#[derive(Debug, Default)]
pub(crate) struct SyncTokens {
    pub of_agent: AgentTokens,
    /// The tokens of removed items, until the catalog has the removal.
    pub of_removed: BTreeMap<Item, Caller>,
    /// The permissions of the request that the next step carries out.
    pub of_request: Rights,
    /// That of the write under way.
    pub of_write: Caller,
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
    let or_files =
        |token: Caller, is_declared| if is_declared { token.or(&tokens.files) } else { token };
    let of_service = |id: &ServiceId| {
        let persisted = &state.services.get(id)?.persisted;
        Some(or_files(persisted.definition.token.as_str().into(), persisted.is_declared))
    };
    let registered = match item {
        Item::Node => None,
        Item::Service(id) => of_service(id),
        Item::Check(id) => state.checks.get(id).map(|check| {
            let token =
                check.persisted.token.or(&of_service(&check.persisted.service).unwrap_or_default());
            // The agent vouches for the node checks in its files, unless they read other nodes.
            let is_own = check.is_declared
                && check.persisted.service.is_empty()
                && !matches!(check.plan.run, Run::Follow(..));
            let of_node = if is_own { &tokens.agent } else { &Caller::Anonymous };
            or_files(token.or(of_node), check.is_declared)
        }),
    };
    let removed =
        || tokens.agent.or(state.tokens.of_removed.get(item).unwrap_or(&Caller::Anonymous));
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
    state.services.keys().map(|id| of(Item::Service(id.clone()), id)).chain(checks).collect()
}

/// To be called before an item is removed. The token that removes it is valid now, and the one that
/// registered it may have ended.
pub(crate) fn keep_token(state: &mut State, item: Item) {
    let SyncTokens { of_agent, of_request, .. } = &state.tokens;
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
    let caller = remover.unwrap_or(&Caller::Anonymous).or(&caller_of(state, &item));
    if caller != of_agent.default {
        state.tokens.of_removed.entry(item).or_insert(caller);
    }
}
