//! `/v1/node/`: the operations of `/v1/agent/`, for any node. Consul has no such routes.
//!
//! The request is relayed to the node's agent, which carries it out (see the `relay` module of
//! `http-api`). A node without an agent exists only in the catalog, so its rows are changed there.

use std::sync::Arc;

use hyper::StatusCode;
use tribune_agent_core::maintenance_check;
use tribune_api::messages;
use tribune_cluster::Read;
use tribune_cluster::relay::{NodeWork, RelayedAnswer, RelayedRequest};
use tribune_gossip::MemberStatus;
use tribune_http_api::audit_lines::sessions::EndingSessions;
use tribune_http_api::{Api, Call, HttpError, access, options, relay};
use tribune_http_server::Reply;
use tribune_http_server::reply::TYPE_JSON;
use tribune_replica::consul_members::is_consul;
use tribune_state::acl::{Access, Permissions, Resource};
use tribune_state::catalog::{
    CatalogCommand, CheckRow, CheckStatus, Deregister, NodeRow, Register,
};
use tribune_state::ids::ServiceId;
use tribune_state::session::EndCause;
use tribune_state::{Command, NodeName, Outcome, query};

use crate::agent::services_and_checks::enable;

pub async fn maintain(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let enable = enable(&call)?;
    let reason = call.params.public("reason").to_owned();
    run(&api, &call, NodeWork::Maintain { enable, reason }).await
}

pub async fn drain(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let enable = enable(&call)?;
    run(&api, &call, NodeWork::Drain { enable }).await
}

pub async fn deregister(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let node = call.name_or(messages::MISSING_NODE_NAME).ok();
    // Deregistering can end sessions of the node, which can delete the KV keys that they have
    // locked. Track those keys for the audit log.
    let cause = || node.map(|node| EndCause::Nodes(vec![node.into()]));
    let ending_sessions = EndingSessions::before(&api, &call.notes, &call.caller, cause).await;
    let reply = run(&api, &call, NodeWork::Deregister).await;
    ending_sessions.name_keys(&api).await;
    reply
}

/// Returns the recent results of the node's health checks.
pub async fn runs(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    run(&api, &call, NodeWork::Runs).await
}

pub async fn load_balancers(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    run(&api, &call, NodeWork::LoadBalancers).await
}

/// Checks the caller's permissions, and performs `work` on the node that the request names.
async fn run(api: &Api, call: &Call, work: NodeWork) -> Result<Reply, HttpError> {
    let request = authorized_request(api, call, work).await?;
    perform(api, call, request).await
}

/// Builds the request for the node that `call` names, and checks that the caller may send it.
pub(crate) async fn authorized_request(
    api: &Api,
    call: &Call,
    work: NodeWork,
) -> Result<RelayedRequest, HttpError> {
    options::refuse_tenancy(call)?;
    options::own_datacenter(&call.params, &api.config)?;
    let permissions = access::permissions(api, &call.caller).await?;
    let request = build_request(api, call, &permissions, work).await?;
    permissions.require(request.need())?;
    access::refuse_blocked(api, &relay::own_route(&request))?;
    Ok(request)
}

/// Performs a request that has been authorized.
///
/// If the node has a running agent, that agent does the work first, and a successful change is then
/// also written to the catalog. If the node has no agent, the change is written only to the
/// catalog.
pub(crate) async fn perform(
    api: &Api,
    call: &Call,
    request: RelayedRequest,
) -> Result<Reply, HttpError> {
    let node = &request.node;
    let members = api.membership.lan.watch();
    let is_target = |name: &str| name.eq_ignore_ascii_case(node.as_str());
    let member = members
        .borrow()
        .values()
        .find(|member| is_target(&member.name))
        .cloned();
    let is_own_node = is_target(&api.config.node.name);
    let answer = match member.as_ref().map(|member| member.status) {
        _ if is_own_node => relay::carry_out(api, &request).await,
        Some(MemberStatus::Alive) if member.as_ref().is_some_and(is_consul) => {
            let text = format!(
                "the node {:?} runs Consul's agent, which takes no requests from other nodes: use \
                 the API of that agent, or replace it with Tribune's",
                node.as_str()
            );
            return Err(HttpError::new(StatusCode::NOT_IMPLEMENTED, text));
        }
        Some(MemberStatus::Alive) => relay::ask(api, &call.caller, request.clone()).await?,
        // When a failed agent comes back, it overwrites its node's services and checks in the
        // catalog. A change that is made only in the catalog would then be lost. Deregistering is
        // allowed anyway, and removes the instance from the catalog for as long as the agent is
        // away.
        Some(MemberStatus::Failed) if request.work != NodeWork::Deregister => {
            let text = format!(
                "the agent of {:?} has failed: start it first",
                node.as_str()
            );
            return Err(HttpError::new(StatusCode::BAD_GATEWAY, text));
        }
        // No running agent can carry out the request.
        _ => return apply_in_catalog(api, call, request).await,
    };

    let RelayedAnswer { status, body } = answer;
    match StatusCode::from_u16(status) {
        // The target's agent has changed its local state, but cannot copy that to the catalog if
        // its ACL tokens have expired. So also write the change from here, with the caller's token.
        Ok(StatusCode::OK) if request.work.is_write() => apply_in_catalog(api, call, request).await,
        Ok(StatusCode::OK) => Ok(Reply::bytes(StatusCode::OK, TYPE_JSON, body.into())),
        Ok(status) if status.is_client_error() => Err(HttpError::new(status, body)),
        _ => Err(HttpError::internal(body)),
    }
}

/// Looks up the node and the service instance that the call refers to, and builds the request to
/// relay to that node.
async fn build_request(
    api: &Api,
    call: &Call,
    permissions: &Permissions,
    work: NodeWork,
) -> Result<RelayedRequest, HttpError> {
    let name = NodeName::from(call.name_or(messages::MISSING_NODE_NAME)?);
    let id = call.params.find("service-id");
    let needs_id = matches!(work, NodeWork::Drain { .. } | NodeWork::Deregister);
    call.notes.name("node", name.as_str());

    let targets_service = needs_id || id.is_some();
    authorize_lookup(permissions, &work, &name, targets_service)?;
    if needs_id && id.is_none() {
        return Err(HttpError::bad("the parameter service-id is missing"));
    }

    let not_found =
        |what| HttpError::new(StatusCode::NOT_FOUND, format!("the catalog has no {what}"));
    let read = if work.is_write() {
        Read::of(&call.caller)
    } else {
        Read::stale(&call.caller)
    };
    let found = api.cluster.read(query::node(name.clone()), read).await?;
    let (node, services) = found
        .as_ref()
        .ok_or_else(|| not_found(format!("node {:?}", name.as_str())))?;
    let instance = match id {
        Some(id) => {
            let Some(row) = services.iter().find(|row| row.id.as_str() == id) else {
                return Err(not_found(format!(
                    "instance {id:?} there that the token may read"
                )));
            };
            Some((row.service.clone(), row.id.clone()))
        }
        None => None,
    };
    Ok(RelayedRequest {
        id: uuid::Uuid::new_v4(),
        node: node.node.clone(),
        instance,
        work,
    })
}

/// Checks the caller's permissions before a node or instance is looked up. A denial names the
/// missing permission, whereas a row that the token may not read would just appear not to exist.
fn authorize_lookup(
    permissions: &Permissions,
    work: &NodeWork,
    node: &NodeName,
    targets_service: bool,
) -> Result<(), HttpError> {
    let access = if work.is_write() {
        Access::Write
    } else {
        Access::Read
    };
    if targets_service && !permissions.allows_any(Resource::Service, access) {
        return Err(permissions
            .denial(Resource::Service.need(access, ""))
            .into());
    }
    permissions.require(Resource::Node.read(node))?;
    Ok(())
}

/// Applies `request`, such as starting maintenance or deregistering an instance, directly to the
/// catalog with the caller's token. Does nothing if the catalog already reflects the change.
async fn apply_in_catalog(
    api: &Api,
    call: &Call,
    request: RelayedRequest,
) -> Result<Reply, HttpError> {
    let RelayedRequest {
        node,
        instance,
        work,
        ..
    } = request;
    let service_id = instance.map(|(_, id)| id);

    let Some(edit) = CatalogEdit::of(&work, service_id) else {
        let text = format!("the node {:?} has no agent", node.as_str());
        return Err(HttpError::new(StatusCode::NOT_FOUND, text));
    };

    let read = Read::of(&call.caller);
    let infos = api
        .cluster
        .read(query::node_info(node.clone()), read)
        .await?;
    let is_in_catalog = infos.iter().any(|info| match &edit {
        CatalogEdit::AddCheck(row) | CatalogEdit::RemoveCheck(row) => {
            info.checks.iter().any(|check| check.id == row.id)
        }
        CatalogEdit::RemoveInstance(id) => info.services.iter().any(|service| service.id == *id),
    });
    let is_addition = matches!(edit, CatalogEdit::AddCheck(_));
    let is_already_done = if is_addition {
        is_in_catalog
    } else {
        !is_in_catalog
    };
    if is_already_done {
        return Ok(Reply::done());
    }

    let path = if is_addition {
        "/v1/catalog/register"
    } else {
        "/v1/catalog/deregister"
    };
    access::refuse_blocked(api, path)?;
    let command = edit.into_command(node);
    let write = options::write(call, &api.config)?;
    match api
        .cluster
        .propose(Command::Catalog(command), write)
        .await?
    {
        Outcome::Refused(refusal) => Err(refusal.into()),
        _ => Ok(Reply::done()),
    }
}

/// A change to one node's rows in the catalog. Maintenance and draining are each marked by a check.
enum CatalogEdit {
    AddCheck(CheckRow),
    RemoveCheck(CheckRow),
    RemoveInstance(ServiceId),
}

impl CatalogEdit {
    /// Translates a request for a node's agent into the equivalent edit of the catalog. Returns
    /// `None` if only an agent can carry out the request.
    fn of(work: &NodeWork, service_id: Option<ServiceId>) -> Option<CatalogEdit> {
        let (check, enable) = match (work, service_id) {
            (NodeWork::Maintain { enable, reason }, id) => (maintenance_row(id, reason), *enable),
            (NodeWork::Drain { enable }, Some(id)) => (drain_row(id), *enable),
            (NodeWork::Deregister, Some(id)) => return Some(CatalogEdit::RemoveInstance(id)),
            _ => return None,
        };
        if enable {
            Some(CatalogEdit::AddCheck(check))
        } else {
            Some(CatalogEdit::RemoveCheck(check))
        }
    }

    fn into_command(self, node: NodeName) -> CatalogCommand {
        match self {
            CatalogEdit::AddCheck(check) => {
                let register = Register {
                    node: NodeRow {
                        node,
                        ..NodeRow::default()
                    },
                    skip_node_update: true,
                    service: None,
                    checks: vec![check],
                };
                CatalogCommand::Register(register.into())
            }
            CatalogEdit::RemoveCheck(CheckRow { id, .. }) => {
                CatalogCommand::Deregister(Deregister {
                    node,
                    service_id: None,
                    check_id: Some(id),
                })
            }
            CatalogEdit::RemoveInstance(id) => CatalogCommand::Deregister(Deregister {
                node,
                service_id: Some(id),
                check_id: None,
            }),
        }
    }
}

/// Returns the check that puts an instance into maintenance, or the whole node if there is no id.
fn maintenance_row(service_id: Option<ServiceId>, reason: &str) -> CheckRow {
    let maintenance = maintenance_check(service_id.as_ref(), reason.to_owned());
    CheckRow {
        id: maintenance.check_id.into(),
        name: maintenance.name.as_str().into(),
        status: CheckStatus::Critical,
        notes: maintenance.notes.as_str().into(),
        service_id: service_id.unwrap_or_default(),
        ..CheckRow::default()
    }
}

/// Returns the check that marks an instance as draining.
fn drain_row(service_id: ServiceId) -> CheckRow {
    CheckRow {
        id: format!("{}{service_id}", messages::SERVICE_DRAIN_CHECK).into(),
        name: relay::DRAIN_NAME.into(),
        status: CheckStatus::Warning,
        notes: relay::DRAIN_NOTES.into(),
        service_id,
        ..CheckRow::default()
    }
}
