//! `PUT /v1/catalog/register` and `deregister`: rows that other programs write directly. Agents
//! write their own services with `Local`.

use std::sync::Arc;

use tribune_api::catalog::{CatalogDeregistration, CatalogRegistration};
use tribune_api::json::Layout;
use tribune_api::messages;
use tribune_cluster::Write;
use tribune_http_api::audit_notes::AuditNotes;
use tribune_http_api::audit_sessions::EndingSessions;
use tribune_http_api::{Api, Call, HttpError, json_body, options};
use tribune_http_server::Reply;
use tribune_operations::catalog::{checked_registration, deregistration};
use tribune_state::catalog::{CatalogCommand, CheckStatus};
use tribune_state::session::EndCause;
use tribune_state::{Command, Outcome, Source};

/// The limit of a request body: one node, one service and its checks.
const BODY_BYTES_MAX: usize = 1 << 20;

pub async fn register(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    options::refuse_tenancy(&call)?;
    let layout = api.layout(&call.params);
    let body: CatalogRegistration = json_body(call.body, BODY_BYTES_MAX).await?;
    call.notes.name("node", &body.node);
    if let Some(service) = &body.service {
        call.notes.name("service", &service.service);
    }
    let api = in_datacenter(api, &body.datacenter).await?;
    let command = checked_registration(&api, &call.caller, body).await?;
    let command = CatalogCommand::Register(Box::new(command));
    let write = Write {
        caller: call.caller,
        client: Some(call.transfer.client),
        ..Source::Http.into()
    };
    propose(&api, &call.notes, command, write, layout).await
}

pub async fn deregister(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let write = Write {
        datacenter: None,
        ..options::write_of_keys(&call, &api.config)?
    };
    let layout = api.layout(&call.params);
    let request: CatalogDeregistration = json_body(call.body, BODY_BYTES_MAX).await?;
    let api = in_datacenter(api, &request.datacenter).await?;
    call.notes.name("node", &request.node);
    call.notes.name("service", &request.service_id);
    call.notes.name("check", &request.check_id);
    let command = CatalogCommand::Deregister(deregistration(request)?);
    propose(&api, &call.notes, command, write, layout).await
}

async fn propose(
    api: &Api,
    notes: &AuditNotes,
    command: CatalogCommand,
    write: Write,
    layout: Layout,
) -> Result<Reply, HttpError> {
    let ending = EndingSessions::before(api, notes, &write.caller, || end_cause(&command)).await;
    let outcome = api.cluster.propose(Command::Catalog(command), write).await;
    ending.name_keys(api).await;
    match api.explain(outcome.map_err(HttpError::from)).await? {
        Outcome::Refused(refusal) => Err(HttpError::internal(refusal.to_string())),
        _ => Ok(Reply::flag(true, layout)),
    }
}

/// Returns the nodes whose sessions a catalog command may invalidate. A registration can do so with
/// a critical check, or with a node id, which may rename an existing node.
fn end_cause(command: &CatalogCommand) -> Option<EndCause> {
    let node = match command {
        CatalogCommand::Register(register) => {
            let has_critical_check = register
                .checks
                .iter()
                .any(|check| check.status == CheckStatus::Critical);
            if !has_critical_check && register.node.id.is_empty() {
                return None;
            }
            &register.node.node
        }
        CatalogCommand::Deregister(deregister) => &deregister.node,
        CatalogCommand::Batch(_) => return Some(EndCause::Any),
    };
    Some(EndCause::Nodes(vec![node.clone()]))
}

/// Returns the API of the datacenter given in the request body. As in Consul, these endpoints
/// ignore the `dc` parameter.
async fn in_datacenter(api: Arc<Api>, datacenter: &str) -> Result<Arc<Api>, HttpError> {
    let Some(name) = options::other_datacenter(datacenter, &api.config) else {
        return Ok(api);
    };
    let found = api.in_datacenter(&name).await?.map(Arc::new);
    found.ok_or_else(|| HttpError::internal(messages::NO_PATH_TO_DATACENTER))
}
