//! The RPC methods `PreparedQuery.*`, with which Consul's agents store, read and execute prepared
//! queries. A prepared query is a stored lookup of a service's instances.

use serde::{Deserialize, Serialize};
use tribune_api::health::CheckServiceNode;
use tribune_api::prepared_query::{PreparedQuery, QueryDns};
use tribune_consul_wire::reply::{field, list_field};
use tribune_consul_wire::{QueryMeta, Reply, RpcError, msgpack};
use tribune_http_api::meta::Meta;
use tribune_operations::prepared_query::{
    DEFINITION_BYTES_MAX, definitions, meta_of, propose, run, store_new,
};
use tribune_state::prepared_query::execute::{Execute, Execution};
use tribune_state::prepared_query::{PreparedCommand, PreparedRead, PreparedRow};

use super::catalog::request::QuerySource;
use super::catalog::rows;
use crate::Context;
use crate::audit::Audit;
use crate::table::{Method, method};

pub(super) static METHODS: &[Method] = &[
    method!(Write, "PreparedQuery.Apply", apply),
    method!(Read, "PreparedQuery.Get", get),
    method!(LongRead, "PreparedQuery.List", list),
    method!(Read, "PreparedQuery.Explain", explain),
    method!(Read, "PreparedQuery.Execute", execute),
];

/// A result with more instances than this is encoded on the threads for long-running work.
const QUICK_INSTANCES_MAX: usize = 64;
/// The index in every reply of `Explain` and `Execute`, which do not support blocking queries.
const FIXED_INDEX: u64 = 1;

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct WriteRequest {
    op: Operation,
    query: PreparedQuery,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct GetRequest {
    #[serde(rename = "QueryID")]
    id: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ExecuteRequest {
    #[serde(rename = "QueryIDOrName")]
    name: String,
    limit: i64,
    connect: bool,
    /// `source.node` is the value of the `near` parameter. `source.ip` is the address of the
    /// program that sent the query to the Consul agent.
    source: QuerySource,
    /// The node and the datacenter of the calling agent.
    agent: QuerySource,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Operation {
    Create,
    Update,
    Delete,
    #[default]
    #[serde(other)]
    Unknown,
}

/// Performs a write, and records it in the audit log.
async fn apply(context: Context, request: WriteRequest) -> Result<Reply, RpcError> {
    let audit = Audit::begin(&context).await?;
    let id_label = if request.op == Operation::Delete {
        "delete query"
    } else {
        "query"
    };
    audit.notes.name(id_label, &request.query.id);
    audit.notes.name("query", &request.query.name);
    audit.run(write(context, request)).await
}

/// Creates, updates or deletes a prepared query, and replies with its id.
async fn write(
    context: Context,
    WriteRequest { op, query }: WriteRequest,
) -> Result<Reply, RpcError> {
    let bytes = msgpack::encode(&query)?.len();
    if bytes > DEFINITION_BYTES_MAX {
        return Err(RpcError::failed(format!(
            "the query has {bytes} bytes, but the limit is {DEFINITION_BYTES_MAX}"
        )));
    }
    let id = query.id.clone();
    let command = match op {
        Operation::Create => {
            return Reply::of(&store_new(&context.api, query, context.write()).await?);
        }
        Operation::Update => PreparedCommand::Update(PreparedRow::from(query).into()),
        Operation::Delete => PreparedCommand::Delete(query.id),
        Operation::Unknown => return Err(RpcError::failed("Unknown prepared query operation")),
    };
    propose(&context.api, command, context.write()).await?;
    Reply::of(&id)
}

async fn get(context: Context, request: GetRequest) -> Result<Reply, RpcError> {
    reply_with_queries(&context, PreparedRead::Get(request.id)).await
}

async fn list(context: Context, (): ()) -> Result<Reply, RpcError> {
    reply_with_queries(&context, PreparedRead::List).await
}

async fn reply_with_queries(context: &Context, selection: PreparedRead) -> Result<Reply, RpcError> {
    let (queries, meta) = definitions(&context.api, selection, &context.read_options()).await?;
    Reply::with_encoded(meta.into(), &list_field("Queries", queries.iter())?)
}

/// Replies with the prepared query that a name resolves to. Like `execute`, this never blocks.
async fn explain(context: Context, request: ExecuteRequest) -> Result<Reply, RpcError> {
    let mut options = context.read_options();
    options.read.wait = None;
    let selection = PreparedRead::Resolve(request.name);
    let (mut queries, meta) = definitions(&context.api, selection, &options).await?;
    let query = queries.pop().unwrap_or_default();
    let meta = Meta {
        index: FIXED_INDEX,
        ..meta
    };
    Reply::with_encoded(meta.into(), &field("Query", &query)?)
}

async fn execute(context: Context, request: ExecuteRequest) -> Result<Reply, RpcError> {
    let request = Execute {
        name: request.name,
        near: request.source.node,
        agent: request.agent.node.into(),
        agent_datacenter: request.agent.datacenter,
        // Return the instances with their LAN addresses. The Consul agent that made this RPC call
        // replaces them with WAN addresses itself, if it is configured to do so.
        uses_wan_addresses: false,
        client: request.source.ip.parse().ok(),
        limit: usize::try_from(request.limit).unwrap_or_default(),
        connect: request.connect,
    };
    let consistency = context.options.consistency();
    let found = run(&context.api, request, consistency, context.caller).await?;
    let meta = meta_of(&found, FIXED_INDEX, consistency).into();
    if found.instances.len() <= QUICK_INSTANCES_MAX {
        return execution_reply(found, meta);
    }
    context
        .api
        .long_work
        .run(async move { execution_reply(found, meta) })
        .await?
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ExecutionReply {
    service: String,
    nodes: Vec<CheckServiceNode>,
    #[serde(rename = "DNS")]
    dns: QueryDns,
    datacenter: String,
    peer_name: String,
    failovers: usize,
}

fn execution_reply(found: Execution, meta: QueryMeta) -> Result<Reply, RpcError> {
    let reply = ExecutionReply {
        service: found.service,
        nodes: found.instances.iter().map(rows::instance).collect(),
        dns: QueryDns { ttl: found.dns_ttl },
        datacenter: found.datacenter,
        peer_name: String::new(),
        failovers: found.failovers,
    };
    Reply::with_meta(meta, &reply)
}
