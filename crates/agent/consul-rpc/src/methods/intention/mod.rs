//! The RPC methods `Intention.*`, which Consul's client agents call on a server. An intention
//! allows or denies connections from a source service to a destination service.
//!
//! Agents authorise connections with the reply to `Intention.Match`, which is built here from the
//! configuration entries. The other methods pass the call on to this server's HTTP API.
//!
//! Invariant: if an agent ignores a field of an intention that it does not know, that never makes
//! it allow a connection.

mod restriction;
mod rows;

use std::sync::Arc;

use bytes::Bytes;
use hyper::Method as HttpMethod;
use serde::{Deserialize, Serialize};
use tribune_cluster::Consistency;
use tribune_consul_wire::msgpack::{self, CodecError};
use tribune_consul_wire::{Reply, RpcError};
use tribune_http_api::HttpError;
use tribune_mesh_model::intention::ApiIntention;
use tribune_mesh_model::{EntryRow, EntryTables};
use tribune_mesh_rules::intention::Intention;
use tribune_operations::mesh::NAMES_MAX;
use tribune_state::acl::{Resource, is_uuid};
use tribune_state::config_entry::EntryQuery;
use tribune_state::{Permissions, query};

use self::rows::IntentionRow;
use crate::Context;
use crate::route::{RouteRequest, RouteResponse};
use crate::table::{Method, method};

pub(super) static METHODS: &[Method] = &[
    method!(Read, "Intention.Match", matches),
    method!(Read, "Intention.Check", check),
    method!(Read, "Intention.Get", get),
    method!(Read, "Intention.List", list),
    method!(Write, "Intention.Apply", apply),
];

const ROUTE: &str = "/v1/connect/intentions";
const ROUTE_BY_NAMES: &str = "/v1/connect/intentions/exact";
/// The error for a malformed intention id. It must contain the word `UUID`, which makes the agent
/// respond to its client with status 400.
const NOT_AN_ID: &str = "failed intention lookup: index error: UUID must be 36 characters";

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ReadArguments {
    #[serde(rename = "IntentionID")]
    id: String,
    #[serde(rename = "Match")]
    matcher: Matcher,
    /// The source and destination about which `Intention.Check` asks.
    check: IntentionRow,
    /// Selects an intention by its source and destination names, instead of by its id.
    exact: Option<IntentionRow>,
}

/// The services whose intentions `Intention.Match` returns, and on which side they must appear.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Matcher {
    #[serde(rename = "Type")]
    side: Option<Side>,
    entries: Vec<MatchedService>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Side {
    Source,
    Destination,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct MatchedService {
    name: String,
}

/// Answers `Intention.Match`: lists the intentions from or to each of the requested services.
async fn matches(context: Context, arguments: ReadArguments) -> Result<Reply, RpcError> {
    context
        .api
        .mesh()
        .require_enabled()
        .map_err(HttpError::from)?;
    let Matcher { side, entries } = arguments.matcher;
    let side = side.ok_or_else(|| RpcError::failed("Match.Type must be source or destination"))?;
    if entries.len() > NAMES_MAX {
        return Err(RpcError::failed(format!(
            "more than {NAMES_MAX} names in one request"
        )));
    }
    let services: Vec<_> = entries.into_iter().map(|entry| entry.name).collect();
    match side {
        Side::Source => match_sources(&context, services).await,
        Side::Destination => match_destinations(&context, services).await,
    }
}

async fn match_sources(context: &Context, services: Vec<String>) -> Result<Reply, RpcError> {
    let entry_query = EntryQuery::Intentions {
        services: services.clone(),
        by_source: true,
    };
    let rows = context.read(query::entries(entry_query)).await?;
    let encode = move |rows: &Vec<Arc<EntryRow>>| {
        let intentions = without_peers(Intention::all(rows));
        let mut lists = Vec::with_capacity(services.len());
        for name in &services {
            let from_service = intentions
                .iter()
                .filter(|intention| intention.is_from(name));
            lists.push(from_service.cloned().collect());
        }
        encode_matches(&lists)
    };
    context.unshared_reply(&rows, encode).await
}

/// Returns the intentions whose destination is one of `services`. Sidecars and terminating gateways
/// request them, usually for a single service.
async fn match_destinations(context: &Context, services: Vec<String>) -> Result<Reply, RpcError> {
    let entry_query = destination_query(context, &services).await?;
    let rows = context.read(query::entries(entry_query)).await?;
    // Calls that read the same rows for the same services share one encoded reply.
    let cache_key = format!("{services:?}");
    let encode = move |rows: &Vec<Arc<EntryRow>>| {
        let entries = EntryTables::of(rows);
        let mut lists = Vec::with_capacity(services.len());
        for name in &services {
            // The service may have a security setting that Consul's agents cannot enforce. In that
            // case `denial` returns a "deny all" intention, which is sent instead of the stored
            // intentions.
            let intentions = restriction::denial(&entries, name)
                .unwrap_or_else(|| without_peers(Intention::to(&entries, name)));
            lists.push(intentions);
        }
        Ok(encode_matches(&lists)?)
    };
    context.variant_reply(&rows, &cache_key, encode).await
}

/// Builds the query for the intentions that have one of `services` as their destination.
///
/// If the caller's token may read the `service-defaults` entries of these services, the query
/// fetches them too. Such an entry may protect a service with an Envoy extension, which Tribune
/// does not send to Consul's agents. The reply must then deny all connections, so that the service
/// is not left unprotected.
///
/// Any other token gets only the stored intentions. That is safe, because a proxy's token has
/// `service:write`, and so can always read the `service-defaults` of its service.
async fn destination_query(context: &Context, services: &[String]) -> Result<EntryQuery, RpcError> {
    let mut may_read_defaults = context
        .permissions()
        .await
        .is_ok_and(|permissions| may_read_all(&permissions, services));
    if !may_read_defaults {
        // The permissions above may be stale, for example if the token has just been created, so
        // check again with up-to-date ones.
        let newest_permissions = context
            .api
            .cluster
            .permissions(context.caller.clone(), Consistency::Default);
        may_read_defaults = may_read_all(&newest_permissions.await?, services);
    }

    if may_read_defaults {
        // `chains` fetches the entries that decide where traffic for the services goes, which
        // include their `service-defaults`. `destinations` fetches their intentions.
        return Ok(EntryQuery::Related {
            chains: services.to_vec(),
            destinations: services.to_vec(),
        });
    }
    Ok(EntryQuery::Intentions {
        services: services.to_vec(),
        by_source: false,
    })
}

fn may_read_all(permissions: &Permissions, services: &[String]) -> bool {
    services.iter().all(|name| {
        permissions.allows(Resource::Intention.read(name))
            && permissions.allows(Resource::Service.read(name))
    })
}

/// Removes the intentions whose source is in a cluster peer. An agent of Consul 1.8 would apply
/// them to the local services of the same name.
fn without_peers(mut intentions: Vec<Intention>) -> Vec<Intention> {
    intentions.retain(|intention| intention.source.peer.is_empty());
    intentions
}

/// Encodes the reply to `Intention.Match`, which has one list for each requested service.
fn encode_matches(lists: &[Vec<Intention>]) -> Result<Bytes, CodecError> {
    #[derive(Serialize)]
    #[serde(rename_all = "PascalCase")]
    struct Matches {
        matches: Vec<Option<Vec<IntentionRow>>>,
    }
    let matches = lists.iter().map(|list| rows_or_nil(list)).collect();
    msgpack::encode(&Matches { matches })
}

fn rows_or_nil(intentions: &[Intention]) -> Option<Vec<IntentionRow>> {
    if intentions.is_empty() {
        return None;
    }
    Some(intentions.iter().map(IntentionRow::for_proxies).collect())
}

/// Answers `Intention.Check`: tells whether a source may connect to a destination.
async fn check(context: Context, arguments: ReadArguments) -> Result<Reply, RpcError> {
    #[derive(Serialize, Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Verdict {
        allowed: bool,
    }
    let request = RouteRequest::get(&context, "/v1/connect/intentions/check")
        .param("source-type", &arguments.check.source_type);
    let response = with_names(request, &arguments.check).send().await;
    Reply::of(&response.json::<Verdict>()?)
}

async fn get(context: Context, arguments: ReadArguments) -> Result<Reply, RpcError> {
    let request = match &arguments.exact {
        Some(names) => with_names(RouteRequest::get(&context, ROUTE_BY_NAMES), names),
        None => with_id(RouteRequest::get(&context, ROUTE), &arguments.id)?,
    };
    let response = request.send().await;
    list_reply(&response, vec![response.json()?])
}

async fn list(context: Context, (): ()) -> Result<Reply, RpcError> {
    let response = RouteRequest::get(&context, ROUTE).send().await;
    list_reply(&response, response.json()?)
}

fn list_reply(response: &RouteResponse, found: Vec<ApiIntention>) -> Result<Reply, RpcError> {
    #[derive(Serialize)]
    #[serde(rename_all = "PascalCase")]
    struct Intentions {
        intentions: Vec<IntentionRow>,
        /// Always `config`, because Tribune stores intentions as configuration entries.
        data_origin: &'static str,
    }
    let intentions = found.into_iter().map(IntentionRow::from).collect();
    Reply::with_meta(
        response.meta(),
        &Intentions {
            intentions,
            data_origin: "config",
        },
    )
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ApplyArguments {
    op: Option<Operation>,
    intention: IntentionRow,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Operation {
    Create,
    Update,
    Upsert,
    Delete,
}

/// Creates, updates or deletes an intention. The reply is the intention's id, which is empty if the
/// write selects the intention by its source and destination.
async fn apply(context: Context, arguments: ApplyArguments) -> Result<Reply, RpcError> {
    #[derive(Deserialize)]
    struct Created {
        #[serde(rename = "ID")]
        id: String,
    }
    let ApplyArguments { op, intention } = arguments;
    let body = ApiIntention::from(&intention);
    let operation = op.ok_or_else(|| RpcError::failed("the write has no operation"))?;
    let request = match operation {
        Operation::Create => {
            let request = RouteRequest::new(&context, HttpMethod::POST, ROUTE).json(&body)?;
            return Reply::of(&request.send().await.json::<Created>()?.id);
        }
        Operation::Update | Operation::Upsert => {
            write_request(&context, HttpMethod::PUT, &intention)?.json(&body)?
        }
        Operation::Delete => write_request(&context, HttpMethod::DELETE, &intention)?,
    };
    request.send().await.check()?;
    Reply::of(&intention.id)
}

/// Starts a request that selects an intention by its id, or by its names if it has no id.
fn write_request<'a>(
    context: &'a Context,
    method: HttpMethod,
    intention: &IntentionRow,
) -> Result<RouteRequest<'a>, RpcError> {
    if !intention.id.is_empty() {
        return with_id(RouteRequest::new(context, method, ROUTE), &intention.id);
    }
    if intention.destination_name.is_empty() {
        return Err(RpcError::failed(
            "the intention has no ID, so this agent's version cannot change it: send the request \
             to a server, or use `tribune intention`",
        ));
    }
    Ok(with_names(
        RouteRequest::new(context, method, ROUTE_BY_NAMES),
        intention,
    ))
}

fn with_id<'a>(request: RouteRequest<'a>, id: &str) -> Result<RouteRequest<'a>, RpcError> {
    if is_uuid(&id.to_lowercase()) {
        Ok(request.name(id))
    } else {
        Err(RpcError::failed(NOT_AN_ID))
    }
}

/// Adds the source and the destination in `names` to `request`. `default` is the namespace.
fn with_names<'a>(request: RouteRequest<'a>, names: &IntentionRow) -> RouteRequest<'a> {
    let source = match names.source_peer.as_str() {
        "" => format!("default/{}", names.source_name),
        peer => format!("peer:{peer}/default/{}", names.source_name),
    };
    request
        .param("source", source)
        .param("destination", &names.destination_name)
}
