//! The methods `Intention.*`. Agents decide on connections by the reply to `Match`.
//!
//! Invariant: an agent that overlooks a field of an intention allows no call because of it.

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
use tribune_state::{Rights, query};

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
/// An agent gives status 400 for an error with the word `UUID`.
const NOT_AN_ID: &str = "failed intention lookup: index error: UUID must be 36 characters";

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ReadArguments {
    #[serde(rename = "IntentionID")]
    id: String,
    #[serde(rename = "Match")]
    matcher: Matcher,
    check: IntentionRow,
    /// The names of the intention that is wanted, if there is no id.
    exact: Option<IntentionRow>,
}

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
    let which = EntryQuery::Intentions {
        services: services.clone(),
        by_source: true,
    };
    let rows = context.read(query::entries(which)).await?;
    let encode = move |rows: &Vec<Arc<EntryRow>>| {
        let all = deciding(Intention::all(rows));
        let of_source = |name: &String| -> Vec<Intention> {
            all.iter()
                .filter(|intention| intention.is_from(name))
                .cloned()
                .collect()
        };
        encode_matches(&services.iter().map(of_source).collect::<Vec<_>>())
    };
    context.own_reply(&rows, encode).await
}

/// Sidecars and terminating gateways ask this, usually for one service.
async fn match_destinations(context: &Context, services: Vec<String>) -> Result<Reply, RpcError> {
    let rows = context
        .read(query::entries(destination_query(context, &services).await?))
        .await?;
    // Replies for the same rows are cached under this key.
    let variant = format!("{services:?}");
    let encode = move |rows: &Vec<Arc<EntryRow>>| {
        let entries = EntryTables::of(rows);
        let of_destination = |name: &String| {
            restriction::denial(&entries, name)
                .unwrap_or_else(|| deciding(Intention::to(&entries, name)))
        };
        Ok(encode_matches(
            &services.iter().map(of_destination).collect::<Vec<_>>(),
        )?)
    };
    context.variant_reply(&rows, &variant, encode).await
}

/// Includes the defaults of the destinations, as part of their chains, if the caller may read them.
/// Any other caller gets no denial, but is no proxy either: a proxy has `service:write`.
async fn destination_query(context: &Context, services: &[String]) -> Result<EntryQuery, RpcError> {
    let may_read_all = |rights: Rights| {
        services.iter().all(|name| {
            rights.allows(Resource::Intention.read(name))
                && rights.allows(Resource::Service.read(name))
        })
    };
    let mut may_read_defaults = context.rights().await.is_ok_and(may_read_all);
    if !may_read_defaults {
        // The token or its permissions may be newer than the state of this server.
        let newest = context
            .api
            .cluster
            .rights(context.caller.clone(), Consistency::Default);
        may_read_defaults = may_read_all(newest.await?);
    }
    if may_read_defaults {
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

/// Leaves out the intentions for peers. Version 1.8 would apply them to local services.
fn deciding(mut all: Vec<Intention>) -> Vec<Intention> {
    all.retain(|intention| intention.source.peer.is_empty());
    all
}

fn encode_matches(lists: &[Vec<Intention>]) -> Result<Bytes, CodecError> {
    #[derive(Serialize)]
    #[serde(rename_all = "PascalCase")]
    struct Matches {
        matches: Vec<Option<Vec<IntentionRow>>>,
    }
    let rows = |list: &Vec<Intention>| {
        (!list.is_empty()).then(|| list.iter().map(IntentionRow::for_proxies).collect())
    };
    msgpack::encode(&Matches {
        matches: lists.iter().map(rows).collect(),
    })
}

async fn check(context: Context, arguments: ReadArguments) -> Result<Reply, RpcError> {
    #[derive(Serialize, Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Verdict {
        allowed: bool,
    }
    let request = RouteRequest::get(&context, "/v1/connect/intentions/check")
        .param("source-type", &arguments.check.source_type);
    Reply::of(
        &with_names(request, &arguments.check)
            .send()
            .await
            .json::<Verdict>()?,
    )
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
        /// They are stored as configuration entries.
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

/// Returns the id, which is empty for a write by names.
async fn apply(context: Context, arguments: ApplyArguments) -> Result<Reply, RpcError> {
    #[derive(Deserialize)]
    struct Created {
        #[serde(rename = "ID")]
        id: String,
    }
    let ApplyArguments { op, intention } = arguments;
    let id = intention.id.clone();
    let sent = ApiIntention::from(&intention);
    let target = |method| match (id.is_empty(), intention.destination_name.is_empty()) {
        (false, _) => with_id(RouteRequest::new(&context, method, ROUTE), &id),
        (true, false) => Ok(with_names(
            RouteRequest::new(&context, method, ROUTE_BY_NAMES),
            &intention,
        )),
        (true, true) => Err(RpcError::failed(
            "the intention has no ID, so this agent's version cannot change it: send the request \
             to a server, or use `tribune intention`",
        )),
    };
    let request = match op.ok_or_else(|| RpcError::failed("the write has no operation"))? {
        Operation::Create => {
            let request = RouteRequest::new(&context, HttpMethod::POST, ROUTE).json(&sent)?;
            return Reply::of(&request.send().await.json::<Created>()?.id);
        }
        Operation::Update | Operation::Upsert => target(HttpMethod::PUT)?.json(&sent)?,
        Operation::Delete => target(HttpMethod::DELETE)?,
    };
    request.send().await.check()?;
    Reply::of(&id)
}

fn with_id<'a>(request: RouteRequest<'a>, id: &str) -> Result<RouteRequest<'a>, RpcError> {
    if is_uuid(&id.to_lowercase()) {
        Ok(request.name(id))
    } else {
        Err(RpcError::failed(NOT_AN_ID))
    }
}

fn with_names<'a>(request: RouteRequest<'a>, names: &IntentionRow) -> RouteRequest<'a> {
    let source = match names.source_peer.as_str() {
        "" => format!("default/{}", names.source_name),
        peer => format!("peer:{peer}/default/{}", names.source_name),
    };
    request
        .param("source", source)
        .param("destination", &names.destination_name)
}
