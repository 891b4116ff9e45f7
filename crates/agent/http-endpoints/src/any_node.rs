//! `/v1/node/`: what `/v1/agent/` does, for any node. Consul has no such routes. The agent of the
//! node carries a request out: see `relay`. A node without an agent has only its rows in the
//! catalog, so these change instead.

use std::sync::Arc;

use hyper::StatusCode;
use tribune_agent_core::maintenance_check;
use tribune_api::messages;
use tribune_cluster::Read;
use tribune_cluster::relay::{NodeWork, RelayedAnswer, RelayedRequest};
use tribune_gossip::MemberStatus;
use tribune_http_api::audit_sessions::EndingSessions;
use tribune_http_api::{Api, Call, HttpError, access, options, relay};
use tribune_http_server::Reply;
use tribune_http_server::reply::TYPE_JSON;
use tribune_replica::consul_members::is_consul;
use tribune_state::acl::{Access, Resource, Rights};
use tribune_state::catalog::{
    CatalogCommand, CheckRow, CheckStatus, Deregister, NodeRow, Register,
};
use tribune_state::session::EndCause;
use tribune_state::{Command, NodeName, Outcome, query};

use crate::agent::services_and_checks::enable;

pub async fn maintain(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let enable = enable(&call)?;
    let reason = call.params.public("reason").to_owned();
    run(&api, &call, NodeWork::Maintain { enable, reason }).await
}

pub async fn drain(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    run(
        &api,
        &call,
        NodeWork::Drain {
            enable: enable(&call)?,
        },
    )
    .await
}

pub async fn deregister(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let node = call.name_or(messages::MISSING_NODE_NAME).ok();
    let cause = || Some(EndCause::Nodes(vec![node?.into()]));
    let ending = EndingSessions::before(&api, &call.notes, &call.caller, cause).await;
    let reply = run(&api, &call, NodeWork::Deregister).await;
    ending.name_keys(&api).await;
    reply
}

pub async fn runs(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    run(&api, &call, NodeWork::Runs).await
}

pub async fn load_balancers(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    run(&api, &call, NodeWork::LoadBalancers).await
}

async fn run(api: &Api, call: &Call, work: NodeWork) -> Result<Reply, HttpError> {
    options::refuse_tenancy(call)?;
    options::own_datacenter(&call.params, &api.config)?;
    let rights = access::rights(api, &call.caller).await?;
    let request = find(api, call, &rights, work).await?;
    rights.require(request.need())?;
    access::refuse_blocked(api, &relay::own_route(&request))?;
    let node = &request.node;
    let members = api.membership.lan.watch();
    let is_it = |name: &str| name.eq_ignore_ascii_case(node.as_str());
    let member = members
        .borrow()
        .values()
        .find(|member| is_it(&member.name))
        .cloned();
    let answer = match member.as_ref().map(|member| member.status) {
        _ if is_it(&api.config.node.name) => relay::carry_out(api, &request).await,
        Some(MemberStatus::Alive) if member.as_ref().is_some_and(is_consul) => {
            let text = format!(
                "the node {:?} runs Consul's agent, which takes no requests from other nodes: use \
                 the API of that agent, or replace it with Tribune's",
                node.as_str()
            );
            return Err(HttpError::new(StatusCode::NOT_IMPLEMENTED, text));
        }
        Some(MemberStatus::Alive) => relay::ask(api, &call.caller, request.clone()).await?,
        // When it comes back, the agent replaces the rows of its node.
        Some(MemberStatus::Failed) if request.work != NodeWork::Deregister => {
            let text = format!(
                "the agent of {:?} has failed: start it first",
                node.as_str()
            );
            return Err(HttpError::new(StatusCode::BAD_GATEWAY, text));
        }
        _ => return in_catalog(api, call, request).await,
    };
    let RelayedAnswer { status, body } = answer;
    match StatusCode::from_u16(status) {
        // The agent writes with tokens of its own, and these may have ended.
        Ok(StatusCode::OK) if request.work.is_write() => in_catalog(api, call, request).await,
        Ok(StatusCode::OK) => Ok(Reply::bytes(StatusCode::OK, TYPE_JSON, body.into())),
        Ok(status) if status.is_client_error() => Err(HttpError::new(status, body)),
        _ => Err(HttpError::internal(body)),
    }
}

/// The request for the node and the instance that the call names.
async fn find(
    api: &Api,
    call: &Call,
    rights: &Rights,
    work: NodeWork,
) -> Result<RelayedRequest, HttpError> {
    let name = NodeName::from(call.name_or(messages::MISSING_NODE_NAME)?);
    let id = call.params.find("service-id");
    let needs_id = matches!(work, NodeWork::Drain { .. } | NodeWork::Deregister);
    call.notes.name("node", name.as_str());
    // A refusal names its right, while a row that is hidden only seems absent.
    let access = if work.is_write() {
        Access::Write
    } else {
        Access::Read
    };
    if (needs_id || id.is_some()) && !rights.allows_any(Resource::Service, access) {
        return Err(rights.denial(Resource::Service.need(access, "")).into());
    }
    rights.require(Resource::Node.read(&name))?;
    if needs_id && id.is_none() {
        return Err(HttpError::bad("the parameter service-id is missing"));
    }
    let absent = |what| HttpError::new(StatusCode::NOT_FOUND, format!("the catalog has no {what}"));
    let read = if work.is_write() {
        Read::of(&call.caller)
    } else {
        Read::stale(&call.caller)
    };
    let found = api.cluster.read(query::node(name.clone()), read).await?;
    let (node, services) = found
        .as_ref()
        .ok_or_else(|| absent(format!("node {:?}", name.as_str())))?;
    let instance = id.map(|id| {
        let row = services.iter().find(|row| row.id.as_str() == id);
        let row =
            row.ok_or_else(|| absent(format!("instance {id:?} there that the token may read")))?;
        Ok::<_, HttpError>((row.service.clone(), row.id.clone()))
    });
    let id = uuid::Uuid::new_v4();
    let node = node.node.clone();
    let instance = instance.transpose()?;
    Ok(RelayedRequest {
        id,
        node,
        instance,
        work,
    })
}

/// Makes the change in the catalog with the caller's token, unless the catalog has it.
async fn in_catalog(api: &Api, call: &Call, request: RelayedRequest) -> Result<Reply, HttpError> {
    let RelayedRequest {
        node,
        instance,
        work,
        ..
    } = request;
    let service_id = instance.map(|(_, id)| id);
    let check = |id: String, name: &str, status, notes: &str| CheckRow {
        id: id.into(),
        name: name.into(),
        status,
        notes: notes.into(),
        service_id: service_id.clone().unwrap_or_default(),
        ..CheckRow::default()
    };
    let maintenance = |reason: &str| {
        let made = maintenance_check(service_id.as_ref(), reason.to_owned());
        check(
            made.check_id,
            &made.name,
            CheckStatus::Critical,
            &made.notes,
        )
    };
    let (row, enable) = match (&work, &service_id) {
        (NodeWork::Maintain { enable, reason }, _) => (Some(maintenance(reason)), *enable),
        (NodeWork::Drain { enable }, Some(id)) => {
            let id = format!("{}{id}", messages::SERVICE_DRAIN_CHECK);
            (
                Some(check(
                    id,
                    relay::DRAIN_NAME,
                    CheckStatus::Warning,
                    relay::DRAIN_NOTES,
                )),
                *enable,
            )
        }
        (NodeWork::Deregister, Some(_)) => (None, false),
        _ => {
            let text = format!("the node {:?} has no agent", node.as_str());
            return Err(HttpError::new(StatusCode::NOT_FOUND, text));
        }
    };
    let read = Read::of(&call.caller);
    let infos = api
        .cluster
        .read(query::node_info(node.clone()), read)
        .await?;
    let is_there = infos.iter().any(|info| match &row {
        Some(row) => info.checks.iter().any(|it| it.id == row.id),
        None => info
            .services
            .iter()
            .any(|it| Some(&it.id) == service_id.as_ref()),
    });
    if is_there == enable {
        return Ok(Reply::done());
    }
    let path = if enable {
        "/v1/catalog/register"
    } else {
        "/v1/catalog/deregister"
    };
    access::refuse_blocked(api, path)?;
    let command = match row {
        Some(row) if enable => {
            let node = NodeRow {
                node,
                ..NodeRow::default()
            };
            let skip_node_update = true;
            let service = None;
            let checks = vec![row];
            CatalogCommand::Register(
                Register {
                    node,
                    skip_node_update,
                    service,
                    checks,
                }
                .into(),
            )
        }
        Some(CheckRow { id, .. }) => CatalogCommand::Deregister(Deregister {
            node,
            service_id: None,
            check_id: Some(id),
        }),
        None => CatalogCommand::Deregister(Deregister {
            node,
            service_id,
            check_id: None,
        }),
    };
    match api
        .cluster
        .propose(
            Command::Catalog(command),
            options::write(call, &api.config)?,
        )
        .await?
    {
        Outcome::Refused(why) => Err(HttpError::internal(why.to_string())),
        _ => Ok(Reply::done()),
    }
}
