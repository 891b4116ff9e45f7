//! Serves `dc=*`: runs the route's usual handler for each datacenter, and merges the responses.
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

/// The form of a route's response, which determines how responses are merged.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shape {
    /// A list whose rows already contain their datacenter.
    Rows,
    /// A list of checks, to each of which a `Datacenter` field must be added.
    Checks,
    /// A map from each service's name to its tags.
    Services,
}

/// A `dc=*` request, which is repeated for each datacenter.
struct Request {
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
    let shape = shape(route).ok_or(HttpError::bad(UNSUPPORTED_ROUTE))?;
    let wait = Options::parse(&call, &api.config)?.read.wait;
    let layout = api.layout(&call.params);
    for name in ["dc", "datacenter", "index", "pretty"] {
        call.params.remove(name);
    }
    let until = Instant::now() + wait.map_or(Duration::ZERO, |wait| wait.max);
    let request = Request {
        home: api.clone(),
        route,
        action,
        call,
    };

    let mut replies = request.ask_all().await;
    while wait.is_some_and(|wait| wait.index.0 == index_sum(&replies)) {
        let changes: Vec<_> = replies
            .iter()
            .map(|(name, reply)| Box::pin(request.wait_for_change(name, index(reply))))
            .collect();
        let any_change = timeout_at(until, select_all(changes));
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
    let has_any_answer = replies.iter().any(|(_, reply)| index(reply).is_some());
    let mut bodies = Vec::new();
    let mut missing = Vec::new();
    for (name, reply) in replies {
        match reply {
            Ok(reply) if reply.status == StatusCode::OK => {
                merge_meta(&mut meta, &reply, request.call.params.has("cached"));
                bodies.push((name, reply.body));
            }
            // If every datacenter has failed, the client gets the first failure.
            reply if !has_any_answer => return reply,
            _ => missing.push(name),
        }
    }

    let bytes = bodies.iter().map(|(_, body)| body.len()).sum();
    let work = async move {
        let merged = merge(shape, &bodies, layout);
        merged.map_err(|error| HttpError::internal(error.to_string()))
    };
    let reply = meta.put(api.make_answer(&request.call.transfer, bytes, work).await?);
    Ok(if missing.is_empty() {
        reply
    } else {
        reply.with_text(
            HeaderName::from_static(UNANSWERED_HEADER),
            &missing.join(","),
        )
    })
}

impl Request {
    /// Asks all datacenters concurrently. The agent's own datacenter comes first in the result.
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
    /// response, or `None` if that was an error, in which case this waits for it to recover.
    async fn wait_for_change(&self, name: &str, known_index: Option<u64>) {
        if known_index.is_some() && self.ask(name, known_index).await.is_ok() {
            return;
        }
        sleep(RETRY_PAUSE).await;
        while known_index.is_none() && self.ask(name, None).await.is_err() {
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
        let Call {
            method,
            rest,
            query,
            params,
            headers,
            caller,
            notes,
            transfer,
            ..
        } = &self.call;
        let mut call = Call {
            method: method.clone(),
            rest: rest.clone(),
            query: query.clone(),
            params: params.clone(),
            headers: headers.clone(),
            caller: caller.clone(),
            body: RequestBody::Whole(Bytes::new()),
            notes: notes.clone(),
            transfer: transfer.clone(),
        };
        if let Some(index) = index {
            call.params.push("index", index.to_string());
        }
        super::run(&api, self.route, self.action, call).await
    }
}

fn shape(route: &Route) -> Option<Shape> {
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
    // As in Consul, a cached response claims that there is no leader, so its header is ignored.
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
        .filter_map(|(_, reply)| index(reply))
        .fold(0, u64::saturating_add)
}

/// Returns the `X-Consul-Index` of a successful reply, or `None` for an error.
fn index(reply: &Result<Reply, HttpError>) -> Option<u64> {
    let reply = reply
        .as_ref()
        .ok()
        .filter(|reply| reply.status == StatusCode::OK)?;
    reply.headers.get(INDEX)?.to_str().ok()?.parse().ok()
}

/// Merges the JSON bodies from several datacenters, each given with its datacenter's name.
fn merge(shape: Shape, bodies: &[(String, Bytes)], layout: Layout) -> serde_json::Result<Reply> {
    if shape == Shape::Services {
        let mut all = BTreeMap::<String, Vec<String>>::new();
        for (_, body) in bodies {
            for (name, tags) in serde_json::from_slice::<BTreeMap<String, Vec<String>>>(body)? {
                all.entry(name).or_default().extend(tags);
            }
        }
        for tags in all.values_mut() {
            tags.order();
            tags.dedup();
        }
        return Ok(Reply::json(&all, layout));
    }

    let mut list = String::from("[");
    for (name, body) in bodies {
        let start = match shape {
            Shape::Checks => format!("{{\"Datacenter\":{},", serde_json::to_string(name)?),
            _ => "{".to_owned(),
        };
        for row in serde_json::from_slice::<Option<Vec<&RawValue>>>(body)?.unwrap_or_default() {
            if list.len() > 1 {
                list.push(',');
            }
            list.push_str(&start);
            list.push_str(row.get().strip_prefix('{').unwrap_or("}"));
        }
    }
    list.push(']');
    Ok(match layout {
        Layout::Compact => Reply::encoded(list.into()),
        Layout::Pretty => Reply::json(
            &serde_json::from_slice::<serde_json::Value>(list.as_bytes())?,
            layout,
        ),
    })
}
