//! `/v1/query`: stores, lists and runs prepared queries. The servers check the definitions.
//!
//! Source: recordings query/basic, random/query*.

mod watch;

use std::net::IpAddr;
use std::sync::Arc;

use hyper::StatusCode;
use hyper::header::HeaderValue;
use serde_json::json;
use tribune_api::flags::parse_bool;
use tribune_api::prepared_query::{
    PreparedQuery, QueryDns, QueryExplanation, QueryMeta, QueryResult,
};
use tribune_base::entropy::random_uuid;
use tribune_cluster::server_call::{CallOutcome, ServerCall};
use tribune_cluster::{ClusterError, Consistency, Contact, Read, Write};
use tribune_http_api::api::answer_memory::AnswerMemory;
use tribune_http_api::api::cached_reads::CACHE;
use tribune_http_api::api::fragments::health;
use tribune_http_api::call::json_body;
use tribune_http_api::meta::Meta;
use tribune_http_api::options::Options;
use tribune_http_api::{Api, Call, HttpError, options};
use tribune_http_server::Reply;
use tribune_state::prepared_query::execute::{Execute, Execution};
use tribune_state::prepared_query::{
    PreparedCommand, PreparedError, PreparedRead, PreparedRow, is_over_limit,
};
use tribune_state::{Caller, Command, Outcome, Refusal, query};

/// The limit of a definition: it has a few names and lists of tags.
pub const DEFINITION_BYTES_MAX: usize = 64 << 10;
/// The approximate size of an instance as JSON.
const INSTANCE_BYTES: usize = 2 << 10;

pub async fn create(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let write = options::write(&call, &api.config)?;
    let query: PreparedQuery = json_body(call.body, DEFINITION_BYTES_MAX).await?;
    call.notes.name("query", &query.name);
    let id = store_new(&api, query, write).await?;
    Ok(Reply::json(&json!({ "ID": id }), api.layout(&call.params)))
}

/// Stores a query, and returns its id.
///
/// # Errors
/// If it has an id already, or the cluster refuses it.
pub async fn store_new(api: &Api, query: PreparedQuery, write: Write) -> Result<String, HttpError> {
    if !query.id.is_empty() {
        return Err(HttpError::internal("ID must be empty when creating a new prepared query"));
    }
    let id = random_uuid().to_string();
    let row = PreparedRow::from(PreparedQuery { id: id.clone(), ..query });
    propose(api, PreparedCommand::Create(row.into()), write).await.map(|()| id)
}

pub async fn update(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let (write, id) = (options::write(&call, &api.config)?, call.rest_text());
    let query: PreparedQuery = json_body(call.body, DEFINITION_BYTES_MAX).await?;
    call.notes.name("query", &query.name);
    let row = PreparedRow::from(PreparedQuery { id, ..query });
    propose(&api, PreparedCommand::Update(row.into()), write).await.map(|()| Reply::done())
}

pub async fn delete(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let write = options::write(&call, &api.config)?;
    propose(&api, PreparedCommand::Delete(call.rest_text()), write).await.map(|()| Reply::done())
}

/// # Errors
/// If the cluster refuses the command.
pub async fn propose(api: &Api, command: PreparedCommand, write: Write) -> Result<(), HttpError> {
    match api.cluster.propose(Command::Prepared(command), write).await {
        Ok(Outcome::Refused(Refusal::Level { .. })) | Err(ClusterError::UnknownRequest) => {
            Err(HttpError::internal("prepared queries need this version on all servers"))
        }
        Ok(Outcome::Refused(Refusal::Invalid(why))) if is_over_limit(&why) => {
            Err(HttpError::bad(why))
        }
        Ok(Outcome::Refused(why)) => Err(HttpError::internal(why.to_string())),
        outcome => Ok(outcome.map(drop)?),
    }
}

pub async fn list(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let options = Options::parse(&call, &api.config)?;
    let rows = api
        .read(query::prepared(PreparedRead::List), &options)
        .await
        .map_err(HttpError::with_meta)?;
    let meta =
        Meta { effective: Some(options.read.consistency), ..api.meta(rows.shared(), &options) };
    let queries = rows.as_ref().map_err(refused)?.iter().map(|row| ((), row.query()));
    Ok(meta.put(AnswerMemory::new(&api, &call).list(queries)?))
}

/// `ID`, `NAME/explain` and `NAME/execute`.
pub async fn read(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let (mut options, path) = (Options::parse(&call, &api.config)?, call.rest_text());
    let layout = api.layout(&call.params);
    if let Some(name) = path.strip_suffix("/execute") {
        return execute(&api, &call, name, &options).await;
    }
    let Some(name) = path.strip_suffix("/explain") else {
        let (queries, meta) = definitions(&api, PreparedRead::Get(path), &options).await?;
        return Ok(meta.put(Reply::json(&queries, layout)));
    };
    limit(&call)?;
    options.read.wait = None;
    let (mut queries, meta) =
        definitions(&api, PreparedRead::Resolve(name.to_owned()), &options).await?;
    let (query, meta) = (queries.pop().unwrap_or_default(), Meta { index: 1, ..meta });
    Ok(meta.put(Reply::json(&QueryExplanation { query, meta: in_body(&meta) }, layout)))
}

/// # Errors
/// If there is no such query, or the caller may not read it.
pub async fn definitions(
    api: &Api,
    read: PreparedRead,
    options: &Options,
) -> Result<(Vec<PreparedQuery>, Meta), HttpError> {
    let rows = api.read(query::prepared(read), options).await.map_err(HttpError::with_meta)?;
    let meta = api.meta(rows.shared(), options);
    let queries = rows.as_ref().map_err(refused)?.iter().map(PreparedRow::query).collect();
    Ok((queries, Meta { effective: Some(options.read.consistency), ..meta }))
}

async fn execute(
    api: &Api,
    call: &Call,
    name: &str,
    options: &Options,
) -> Result<Reply, HttpError> {
    let connect = match call.params.get("connect") {
        "" => false,
        text => parse_bool(text).ok_or_else(|| HttpError::bad("connect must be true or false"))?,
    };
    let (node, federation) = (&api.config.node, api.membership.federation.as_ref());
    let request = Execute {
        name: name.to_owned(),
        near: call.params.get("near").to_owned(),
        agent: node.name.as_str().into(),
        agent_datacenter: federation.map_or(&*node.datacenter, |it| it.home()).to_owned(),
        uses_wan_addresses: node.uses_wan_addresses,
        client: Some(client(call)),
        limit: limit(call)?,
        connect,
    };
    options::own_datacenter(&call.params, &api.config).map_err(HttpError::with_meta)?;
    let consistency = if options.cached { Consistency::Stale } else { options.read.consistency };
    // Consul ignores `index` here, and its clients expect a response at once.
    let (found, index) = if call.params.is_on("watch") {
        watch::next(api, &request, &Read { consistency, ..options.read.clone() }).await?
    } else {
        (run(api, request, consistency, call.caller.clone()).await?, 1)
    };
    let meta = meta_of(&found, index, consistency);
    let (layout, bytes) = (api.layout(&call.params), found.instances.len() * INSTANCE_BYTES);
    let encode = async move {
        let result = QueryResult {
            nodes: found.instances.iter().map(health).collect(),
            service: found.service,
            dns: QueryDns { ttl: found.dns_ttl },
            datacenter: found.datacenter,
            peer_name: String::new(),
            failovers: found.failovers,
            meta: in_body(&meta),
        };
        Ok(meta.put(Reply::json(&result, layout)))
    };
    let reply = api.make_answer(&call.transfer, bytes, encode).await?;
    Ok(if options.cached { reply.with(CACHE, HeaderValue::from_static("MISS")) } else { reply })
}

/// Lets a server run a query.
///
/// # Errors
/// If there is no such query, or the cluster cannot answer.
pub async fn run(
    api: &Api,
    request: Execute,
    consistency: Consistency,
    caller: Caller,
) -> Result<Execution, HttpError> {
    match api.cluster.call(ServerCall::Execute(request.into(), consistency), caller).await? {
        CallOutcome::Executed(found) => found.map_err(|why| refused(&why)),
        _ => Err(ClusterError::UnknownRequest.into()),
    }
}

pub fn meta_of(found: &Execution, index: u64, consistency: Consistency) -> Meta {
    let contact = Contact {
        known_leader: found.last_contact_ms.is_some(),
        last_contact_ms: found.last_contact_ms.unwrap_or_default(),
    };
    let (effective, is_filtered) = (Some(consistency), found.is_filtered);
    Meta { effective, is_filtered, ..Meta::new(index, contact, consistency) }
}

/// The address only decides the order of instances, so any caller may name one.
fn client(call: &Call) -> IpAddr {
    let header = call.headers.get("x-forwarded-for").and_then(|value| value.to_str().ok());
    let first = header.and_then(|list| list.split(',').next()?.trim().parse().ok());
    first.unwrap_or(call.transfer.client).to_canonical()
}

fn limit(call: &Call) -> Result<usize, HttpError> {
    match call.params.get("limit") {
        "" => Ok(0),
        text => {
            text.parse::<i64>().map(|limit| usize::try_from(limit).unwrap_or(0)).map_err(|_| {
                HttpError::internal(format!(
                    "Bad limit: strconv.Atoi: parsing {text:?}: invalid syntax"
                ))
            })
        }
    }
}

fn in_body(meta: &Meta) -> QueryMeta {
    QueryMeta {
        index: meta.index,
        last_contact: meta.last_contact_ms.saturating_mul(1_000_000),
        known_leader: meta.known_leader,
        consistency_level: meta.mode().unwrap_or_default(),
        results_filtered_by_acls: meta.is_filtered,
        ..QueryMeta::default()
    }
}

fn refused(why: &PreparedError) -> HttpError {
    let status = match why {
        PreparedError::NotFound => StatusCode::NOT_FOUND,
        PreparedError::Denied => StatusCode::FORBIDDEN,
        PreparedError::Invalid(_) => StatusCode::INTERNAL_SERVER_ERROR,
    };
    HttpError::new(status, why.to_string()).with_meta()
}
