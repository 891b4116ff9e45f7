//! The RPC methods `Session.*`, with which Consul's agents create, renew, destroy and read
//! sessions. The calling agent has already filled in the defaults of a new session.

use std::sync::Arc;

use bytes::Bytes;
use serde::Deserialize;
use tribune_api::session::{LockDelay, Session, SessionCreate};
use tribune_cluster::Consistency;
use tribune_consul_wire::msgpack::CodecError;
use tribune_consul_wire::reply::list_field;
use tribune_consul_wire::{Reply, RpcError};
use tribune_http_api::audit_lines::notes::AuditNotes;
use tribune_http_api::convert;
use tribune_http_api::meta::Meta;
use tribune_operations::session::{begin, extend, parse_id};
use tribune_state::session::{SessionCommand, SessionQuery, SessionRow};
use tribune_state::{Command, Outcome, query};

use crate::Context;
use crate::audit::Audit;
use crate::table::{Method, method};

pub(super) static METHODS: &[Method] = &[
    method!(Write, "Session.Apply", apply),
    // Renewal is declared as a read so that the agent retries it. A second renewal does no harm,
    // whereas a failed one may cause the loss of a lock.
    method!(Read, "Session.Renew", renew),
    method!(Read, "Session.Get", get),
    method!(Read, "Session.NodeSessions", of_node),
    method!(LongRead, "Session.List", list),
];

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct WriteRequest {
    op: Operation,
    session: Session,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ReadRequest {
    #[serde(rename = "SessionID")]
    id: String,
    node: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Operation {
    Create,
    Destroy,
    #[default]
    #[serde(other)]
    Unknown,
}

/// Creates or destroys a session. The reply to a creation is the id of the new session.
async fn apply(
    context: Context,
    WriteRequest { op, session }: WriteRequest,
) -> Result<Reply, RpcError> {
    let audit = Audit::begin(&context).await?;
    let notes = audit.notes.clone();
    let write = async {
        match op {
            Operation::Create => create(&context, session, &notes).await,
            Operation::Destroy => {
                notes.name("end session", &session.id);
                destroy(&context, &session.id).await
            }
            Operation::Unknown => Err(RpcError::failed("Invalid session operation")),
        }
    };
    audit.run(write).await
}

async fn create(
    context: &Context,
    session: Session,
    notes: &AuditNotes,
) -> Result<Reply, RpcError> {
    let request = SessionCreate {
        node: session.node,
        name: session.name,
        lock_delay: Some(LockDelay(session.lock_delay)),
        checks: Some(session.checks),
        node_checks: session.node_checks,
        service_checks: session.service_checks,
        behavior: session.behavior,
        ttl: session.ttl,
    };
    let id = begin(&context.api, request, context.write())
        .await?
        .to_string();
    notes.name("session", &id);
    Reply::of(&id)
}

/// Destroys a session. A malformed id succeeds, just as an unknown id does.
async fn destroy(context: &Context, id: &str) -> Result<Reply, RpcError> {
    let Some(id) = parse_id(id) else {
        return Reply::of("");
    };
    let command = Command::Session(SessionCommand::Destroy(id));
    match context
        .api
        .cluster
        .propose(command, context.write_of_keys())
        .await?
    {
        Outcome::Refused(refusal) => Err(refusal.into()),
        _ => Reply::of(""),
    }
}

/// Renews a session. If the reply contains no session, the agent gives its client status 404.
async fn renew(context: Context, request: ReadRequest) -> Result<Reply, RpcError> {
    let row = extend(&context.api, &request.id, &context.caller).await?;
    let index = row.as_ref().map_or(0, |row| row.modify_index.0);
    let meta = Meta::new(index, context.api.cluster.contact(), Consistency::Default);
    Reply::with_encoded(meta.into(), &encode_sessions(row.as_slice())?)
}

async fn get(context: Context, request: ReadRequest) -> Result<Reply, RpcError> {
    let selection = parse_id(&request.id).map_or(SessionQuery::None, SessionQuery::Info);
    read(&context, selection).await
}

async fn of_node(context: Context, request: ReadRequest) -> Result<Reply, RpcError> {
    read(&context, SessionQuery::Node(request.node.into())).await
}

async fn list(context: Context, (): ()) -> Result<Reply, RpcError> {
    read(&context, SessionQuery::List).await
}

async fn read(context: &Context, selection: SessionQuery) -> Result<Reply, RpcError> {
    let rows = context.read(query::sessions(selection)).await?;
    context
        .shared_reply(&rows, |rows| encode_sessions(rows))
        .await
}

/// Encodes sessions as the field `Sessions` of a reply.
fn encode_sessions(rows: &[Arc<SessionRow>]) -> Result<Bytes, CodecError> {
    list_field("Sessions", rows.iter().map(|row| convert::session(row)))
}
