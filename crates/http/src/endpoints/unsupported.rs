//! Routes of features that are disabled or do not exist yet. A caller without the right gets
//! what Consul would answer: a refusal, or no rows. Source: recording acl/denied.
//! Invariant: a known route returns 404 only if Consul's does.

use std::sync::Arc;

use hyper::{Method, StatusCode};
use serde::Deserialize;
use tribune_api::decode::{Unknown, decode};
use tribune_api::messages;
use tribune_state::acl::{Need, Resource};
use tribune_state::{Caller, Query};

use crate::options::Options;
use crate::wire::body::{RequestBody, too_large};
use crate::{Api, Call, HttpError, Reply, access};

const BODY_BYTES_MAX: usize = 1 << 20;

/// The fields of bodies that decide which right they need.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Names {
    kind: String,
    name: String,
    target: String,
    destination_name: String,
}

async fn names(body: RequestBody) -> Result<Names, HttpError> {
    Ok(decode(&body.read(BODY_BYTES_MAX, too_large).await?, Unknown::Ignore).unwrap_or_default())
}

async fn refuse(
    api: &Api,
    caller: &Caller,
    need: Need<'_>,
    feature: &str,
) -> Result<Reply, HttpError> {
    access::rights(api, caller).await?.require(need)?;
    Err(HttpError::not_yet(feature))
}

/// A read that leaves out what its caller may not see. Only a management token would see all.
async fn nothing(
    api: &Api,
    call: &Call,
    feature: &str,
    not_found: Option<String>,
) -> Result<Reply, HttpError> {
    if access::rights(api, &call.caller).await?.allows(Resource::Acl.write("")) {
        return Err(HttpError::not_yet(feature));
    }
    let options = Options::parse(call, &api.config)?;
    let meta = api.meta(&*api.ask(Query::System, &options).await?, &options);
    Ok(meta.put(match not_found {
        Some(text) => Reply::text(StatusCode::NOT_FOUND, text),
        None => Reply::json(&[(); 0], api.layout(&call.params)),
    }))
}

const ENTRIES: &str = "config entries";
const INTENTIONS: &str = "intentions";

pub async fn config_entry(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let path = call.rest_text();
    let (kind, name) = path.split_once('/').unwrap_or((&path, ""));
    if call.method == Method::GET {
        if name.is_empty() || ["proxy-defaults", "mesh"].contains(&kind) {
            let not_found = format!("Config entry not found for {kind:?} / {name:?}");
            return nothing(&api, &call, ENTRIES, (!name.is_empty()).then_some(not_found)).await;
        }
        return refuse(&api, &call.caller, Resource::Service.read(name), ENTRIES).await;
    }
    let sent = names(call.body).await?;
    let (kind, name) = if kind.is_empty() { (&*sent.kind, &*sent.name) } else { (kind, name) };
    let resource = match kind {
        "service-intentions" => Resource::Intention,
        _ if kind.starts_with("service-") => Resource::Service,
        _ => Resource::Mesh,
    };
    refuse(&api, &call.caller, resource.write(name), ENTRIES).await
}

pub async fn intentions(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    if call.method == Method::GET {
        return nothing(&api, &call, INTENTIONS, None).await;
    }
    let name = names(call.body).await?.destination_name;
    refuse(&api, &call.caller, Resource::Intention.write(&name), INTENTIONS).await
}

pub async fn intention(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    if call.method == Method::GET {
        return nothing(&api, &call, INTENTIONS, Some("Intention not found".to_owned())).await;
    }
    refuse(
        &api,
        &call.caller,
        Resource::Intention.write(call.params.get("destination")),
        INTENTIONS,
    )
    .await
}

pub async fn match_intentions(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    refuse(&api, &call.caller, Resource::Intention.read(call.params.get("name")), INTENTIONS).await
}

pub async fn check_intention(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    refuse(&api, &call.caller, Resource::Service.read(call.params.get("destination")), INTENTIONS)
        .await
}

pub async fn authorize(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let name = names(call.body).await?.target;
    refuse(&api, &call.caller, Resource::Service.write(&name), "mesh authorisation").await
}

/// Source: transcripts/status/paths.txt.
pub async fn utilization(_api: Arc<Api>, _call: Call) -> Result<Reply, HttpError> {
    Err(HttpError::new(StatusCode::NOT_FOUND, messages::UTILIZATION_ENTERPRISE))
}

/// The rules for crawlers.
pub async fn robots(_api: Arc<Api>, _call: Call) -> Result<Reply, HttpError> {
    Ok(Reply::text(StatusCode::OK, messages::ROBOTS))
}
