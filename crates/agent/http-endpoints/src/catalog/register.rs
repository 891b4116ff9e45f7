//! `PUT /v1/catalog/register` and `deregister`, with which other programs write nodes, services and
//! checks directly to the catalog. An agent does not use them for its own services.

use std::sync::Arc;

use tribune_api::catalog::{CatalogDeregistration, CatalogRegistration};
use tribune_api::json::Layout;
use tribune_api::messages;
use tribune_cluster::Write;
use tribune_http_api::audit_lines::notes::AuditNotes;
use tribune_http_api::audit_lines::sessions::EndingSessions;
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
    let registration = checked_registration(&api, &call.caller, body).await?;
    let command = CatalogCommand::Register(Box::new(registration));
    let write = Write {
        caller: call.caller,
        client: Some(call.transfer.client),
        ..Source::Http.into()
    };
    propose(&api, &call.notes, command, write, layout).await
}

pub async fn deregister(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    // Deregistering can end sessions, and so delete the keys that they lock. `write_of_keys` adds
    // the details for the history of those keys, and also refuses namespaces and partitions. The
    // datacenter comes from the request body instead of the URL.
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

/// Writes `command`, and replies with `true`. The command may end sessions and so delete their
/// keys, which are then named in `notes`, the request's notes for the audit log.
async fn propose(
    api: &Api,
    notes: &AuditNotes,
    command: CatalogCommand,
    write: Write,
    layout: Layout,
) -> Result<Reply, HttpError> {
    let ending_sessions =
        EndingSessions::before(api, notes, &write.caller, || end_cause(&command)).await;
    let outcome = api.cluster.propose(Command::Catalog(command), write).await;
    ending_sessions.name_keys(api).await;
    match api.explain(outcome.map_err(HttpError::from)).await? {
        Outcome::Refused(refusal) => Err(refusal.into()),
        _ => Ok(Reply::flag(true, layout)),
    }
}

/// Returns the nodes whose sessions a catalog command may invalidate.
///
/// A registration can invalidate sessions in two ways. It can make a check critical, or it can
/// rename a node by registering the node's id under a new name.
fn end_cause(command: &CatalogCommand) -> Option<EndCause> {
    let node = match command {
        CatalogCommand::Register(register) => {
            let has_critical_check = register
                .checks
                .iter()
                .any(|check| check.status == CheckStatus::Critical);
            let may_rename_node = !register.node.id.is_empty();
            if !has_critical_check && !may_rename_node {
                return None;
            }
            // The audit log uses the returned name to find the sessions that this registration has
            // ended. If the registration renames a node, those sessions belong to the old name. The
            // new name is still the right one to return, because ended sessions are looked up by
            // the node name in the write that ended them.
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
    found.ok_or_else(|| HttpError::rejected(messages::NO_PATH_TO_DATACENTER))
}
