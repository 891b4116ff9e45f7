//! Serves `dc=*`: runs the route's usual handler for each datacenter, and merges the responses.
//!
//! `read` first asks all datacenters. For a blocking query, it then waits for a change in any of
//! them, and asks again. Finally it merges the headers (`merge_meta`) and the bodies (`merge`).
//!
//! Invariant: every datacenter is either in the response or in the header that lists missing ones.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::select_all;
use hyper::header::HeaderName;
use hyper::{Method, StatusCode};
use serde_json::value::RawValue;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tribune_api::json::Layout;
use tribune_api::operator::datacenter::UNANSWERED_HEADER;
use tribune_base::task::join_all;
use tribune_client_agent::federation::ALL_WAIT_MAX;
use tribune_cluster::ClusterError;
use tribune_http_server::Reply;
use tribune_http_server::body::RequestBody;
use tribune_ordering::Order as _;

use crate::meta::{KNOWN_LEADER, LAST_CONTACT, Meta};
use crate::options::Options;
use crate::route::{Action, Route};
use crate::{Api, Call, FILTERED, HttpError, INDEX};

/// How long a blocking query waits before it retries a datacenter that has not answered.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

const UNSUPPORTED_ROUTE: &str = "dc=* works only for the lists of nodes, services, instances and \
                                 checks in /v1/catalog/ and /v1/health/";

/// The response of `catalog/services`.
type TagsByService = BTreeMap<String, Vec<String>>;

/// The form of a route's response, which determines how responses are merged.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shape {
    /// A list of nodes or service instances. Each item already names its datacenter, so the lists
    /// can simply be concatenated.
    Rows,
    /// A list of health checks. A check does not name its datacenter, so each one gets a
    /// `Datacenter` field when the lists of several datacenters are merged.
    Checks,
    /// A map from each service's name to its tags.
    Services,
}

/// A `dc=*` request, which is repeated for each datacenter.
struct Request {
    /// The API of this agent's own datacenter.
    home: Arc<Api>,
    route: &'static Route,
    action: &'static Action,
    /// The original call, without its `dc`, `datacenter`, `index` and `pretty` parameters.
    call: Call,
}

/// Answers a read from all datacenters. The index of the response is the sum of their indexes, so
/// it changes whenever one of them does.
pub(super) async fn read(
    api: &Arc<Api>,
    route: &'static Route,
    action: &'static Action,
    mut call: Call,
) -> Result<Reply, HttpError> {
    if call.method != Method::GET {
        return Err(HttpError::bad(UNSUPPORTED_ROUTE));
    }
    let shape = shape_of(route).ok_or(HttpError::bad(UNSUPPORTED_ROUTE))?;
    let wait = Options::parse(&call, &api.config)?.read.wait;
    let layout = api.layout(&call.params);
    for name in ["dc", "datacenter", "index", "pretty"] {
        call.params.remove(name);
    }
    let deadline = Instant::now() + wait.map_or(Duration::ZERO, |wait| wait.max);
    let request = Request {
        home: api.clone(),
        route,
        action,
        call,
    };

    let mut replies = request.ask_all().await;
    // A blocking query waits as long as the index is still the one that the client has sent.
    while wait.is_some_and(|wait| wait.index.0 == index_sum(&replies)) {
        let changes: Vec<_> = replies
            .iter()
            .map(|(name, reply)| Box::pin(request.wait_for_change(name, index_of(reply))))
            .collect();
        let any_change = timeout_at(deadline, select_all(changes));
        // The wait also ends at the deadline, or when the agent shuts down.
        let has_changed = matches!(
            api.lifecycle.ending.run_until_cancelled(any_change).await,
            Some(Ok(_))
        );
        if !has_changed {
            break;
        }
        replies = request.ask_all().await;
    }

    let mut meta = Meta {
        index: index_sum(&replies),
        known_leader: true,
        ..Meta::default()
    };
    let is_cached = request.call.params.has("cached");
    let has_any_index = replies.iter().any(|(_, reply)| index_of(reply).is_some());
    let mut bodies = Vec::new();
    let mut missing = Vec::new();
    for (name, reply) in replies {
        match reply {
            Ok(reply) if reply.status == StatusCode::OK => {
                merge_meta(&mut meta, &reply, is_cached);
                bodies.push((name, reply.body));
            }
            // All datacenters have failed, so there is nothing to merge. Return the first
            // datacenter's error to the client.
            reply if !has_any_index => return reply,
            _ => missing.push(name),
        }
    }

    let bytes = bodies.iter().map(|(_, body)| body.len()).sum();
    let work = async move {
        let merged = merge(shape, &bodies, layout);
        merged.map_err(|error| HttpError::internal(error.to_string()))
    };
    let reply = meta.put(api.make_answer(&request.call.transfer, bytes, work).await?);
    if missing.is_empty() {
        return Ok(reply);
    }
    let header = HeaderName::from_static(UNANSWERED_HEADER);
    Ok(reply.with_text(header, &missing.join(",")))
}

impl Request {
    /// Sends the request to all datacenters concurrently. The agent's own datacenter comes first in
    /// the result. For a datacenter that does not answer in time, the result holds a "no leader"
    /// error.
    async fn ask_all(&self) -> Vec<(String, Result<Reply, HttpError>)> {
        let ask = |name: String| async move {
            let reply = timeout(ALL_WAIT_MAX, self.ask(&name, None)).await;
            (
                name,
                reply.unwrap_or_else(|_| Err(ClusterError::NoLeader.into())),
            )
        };
        join_all(self.home.datacenter_names().await.into_iter().map(ask)).await
    }

    /// Waits until a datacenter's response may have changed. `known_index` is the index of its last
    /// response.
    ///
    /// Without an index, this polls until the handler returns a reply instead of an error. The
    /// reply's status is not checked, because the caller then asks all datacenters again.
    async fn wait_for_change(&self, name: &str, known_index: Option<u64>) {
        if known_index.is_some() {
            // Return even if the blocking query fails, because the merged response must then report
            // this datacenter as missing. Pause first, so that repeated failures do not become a
            // busy loop.
            let has_failed = self.ask(name, known_index).await.is_err();
            if has_failed {
                sleep(RETRY_PAUSE).await;
            }
            return;
        }
        sleep(RETRY_PAUSE).await;
        while self.ask(name, None).await.is_err() {
            sleep(2 * RETRY_PAUSE).await;
        }
    }

    /// Runs the route's handler for one datacenter, as a blocking query if there is an `index`.
    async fn ask(&self, name: &str, index: Option<u64>) -> Result<Reply, HttpError> {
        let api = if name == self.home.config.node.datacenter {
            self.home.clone()
        } else {
            self.home
                .in_datacenter(name)
                .await?
                .ok_or(ClusterError::NoPathToDatacenter)?
                .into()
        };
        let mut call = copy_without_body(&self.call);
        if let Some(index) = index {
            call.params.push("index", index.to_string());
        }
        super::run(&api, self.route, self.action, call).await
    }
}

fn copy_without_body(call: &Call) -> Call {
    Call {
        method: call.method.clone(),
        rest: call.rest.clone(),
        query: call.query.clone(),
        params: call.params.clone(),
        headers: call.headers.clone(),
        caller: call.caller.clone(),
        body: RequestBody::Whole(Bytes::new()),
        notes: call.notes.clone(),
        transfer: call.transfer.clone(),
    }
}

/// Returns the form of a route's response, or `None` if the route does not support `dc=*`.
fn shape_of(route: &Route) -> Option<Shape> {
    match route.pattern.strip_prefix("/v1/")? {
        "catalog/nodes" | "catalog/service/" | "catalog/connect/" | "health/service/"
        | "health/connect/" => Some(Shape::Rows),
        "health/node/" | "health/checks/" | "health/state/" => Some(Shape::Checks),
        "catalog/services" => Some(Shape::Services),
        _ => None,
    }
}

/// Adds the metadata headers of one datacenter's reply to those of the merged response.
fn merge_meta(meta: &mut Meta, reply: &Reply, is_cached: bool) {
    let age_ms = reply
        .headers
        .get(LAST_CONTACT)
        .and_then(|value| value.to_str().ok()?.parse().ok());
    meta.last_contact_ms = meta.last_contact_ms.max(age_ms.unwrap_or(0));
    meta.is_filtered |= reply.headers.contains_key(FILTERED);
    // In a response to a `?cached` request for a service's health, `X-Consul-KnownLeader` can be
    // false even if there is a leader, as in Consul. So ignore the header for `?cached` requests.
    if !is_cached {
        meta.known_leader &= reply
            .headers
            .get(KNOWN_LEADER)
            .is_some_and(|value| value == "true");
    }
}

fn index_sum(replies: &[(String, Result<Reply, HttpError>)]) -> u64 {
    replies
        .iter()
        .filter_map(|(_, reply)| index_of(reply))
        .fold(0, u64::saturating_add)
}

/// Returns the `X-Consul-Index` of a datacenter's reply. Returns `None` if there is no index to
/// block on: the request has failed, the status is not 200, or the header is missing.
fn index_of(reply: &Result<Reply, HttpError>) -> Option<u64> {
    let reply = reply
        .as_ref()
        .ok()
        .filter(|reply| reply.status == StatusCode::OK)?;
    reply.headers.get(INDEX)?.to_str().ok()?.parse().ok()
}

/// Merges the JSON bodies from several datacenters, each given with its datacenter's name.
fn merge(shape: Shape, bodies: &[(String, Bytes)], layout: Layout) -> serde_json::Result<Reply> {
    if shape == Shape::Services {
        return Ok(Reply::json(&merge_services(bodies)?, layout));
    }
    let list = join_lists(shape, bodies)?;
    match layout {
        Layout::Compact => Ok(Reply::encoded(list.into())),
        Layout::Pretty => {
            let parsed: serde_json::Value = serde_json::from_slice(list.as_bytes())?;
            Ok(Reply::json(&parsed, layout))
        }
    }
}

/// Merges maps from service names to tags. Each service gets the tags from all datacenters.
fn merge_services(bodies: &[(String, Bytes)]) -> serde_json::Result<TagsByService> {
    let mut merged = TagsByService::new();
    for (_, body) in bodies {
        for (service, tags) in serde_json::from_slice::<TagsByService>(body)? {
            merged.entry(service).or_default().extend(tags);
        }
    }
    for tags in merged.values_mut() {
        tags.order();
        tags.dedup();
    }
    Ok(merged)
}

/// Joins JSON lists of objects into one list. The objects are copied as text, without decoding.
fn join_lists(shape: Shape, bodies: &[(String, Bytes)]) -> serde_json::Result<String> {
    let mut list = String::from("[");
    for (datacenter, body) in bodies {
        // The text to write in place of each object's opening `{`. Health checks do not name their
        // datacenter, so for them this also inserts a `Datacenter` field.
        let object_start = match shape {
            Shape::Checks => format!("{{\"Datacenter\":{},", serde_json::to_string(datacenter)?),
            _ => "{".to_owned(),
        };
        let rows: Option<Vec<&RawValue>> = serde_json::from_slice(body)?;
        for row in rows.unwrap_or_default() {
            let is_first_row = list == "[";
            if !is_first_row {
                list.push(',');
            }
            // Every row is an object. Anything else would be written as an object without fields.
            let after_opening_brace = row.get().strip_prefix('{').unwrap_or("}");
            list.push_str(&object_start);
            list.push_str(after_opening_brace);
        }
    }
    list.push(']');
    Ok(list)
}
