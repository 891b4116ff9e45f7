//! `dc=*`: one response from all datacenters. The usual handler reads each, and this merges them.
//!
//! Invariant: a datacenter is either in the response or in the header that names the missing ones.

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

/// A blocking query tries a datacenter that has not answered again after this time.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

const OTHER_ROUTE: &str = "dc=* works only for the lists of nodes, services, instances and checks \
                           in /v1/catalog/ and /v1/health/";

/// The form of a route's response.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shape {
    /// A list whose rows name their datacenter.
    Rows,
    /// A list whose rows do not.
    Checks,
    /// The tags of each service.
    Services,
}

struct Request {
    home: Arc<Api>,
    route: &'static Route,
    action: &'static Action,
    /// Without its datacenter and its index.
    call: Call,
}

/// The index of the response is the sum of all indexes, so it moves with each of them.
pub(super) async fn read(
    api: &Arc<Api>,
    route: &'static Route,
    action: &'static Action,
    mut call: Call,
) -> Result<Reply, HttpError> {
    let shape = shape(route).filter(|_| call.method == Method::GET);
    let shape = shape.ok_or(HttpError::bad(OTHER_ROUTE))?;
    let wait = Options::parse(&call, &api.config)?.read.wait;
    let layout = api.layout(&call.params);
    ["dc", "datacenter", "index", "pretty"]
        .into_iter()
        .for_each(|name| call.params.remove(name));
    let until = Instant::now() + wait.map_or(Duration::ZERO, |wait| wait.max);
    let request = Request {
        home: api.clone(),
        route,
        action,
        call,
    };
    let sum = |all: &[(String, Result<Reply, _>)]| {
        all.iter()
            .filter_map(|(_, reply)| index(reply))
            .fold(0, u64::saturating_add)
    };
    let mut replies = request.ask_all().await;
    while wait.is_some_and(|wait| wait.index.0 == sum(&replies)) {
        let changes = replies
            .iter()
            .map(|(name, reply)| Box::pin(request.change(name, index(reply))));
        let changed = timeout_at(until, select_all(Vec::from_iter(changes)));
        if !matches!(
            api.lifecycle.ending.run_until_cancelled(changed).await,
            Some(Ok(_))
        ) {
            break;
        }
        replies = request.ask_all().await;
    }
    let mut meta = Meta {
        index: sum(&replies),
        known_leader: true,
        ..Meta::default()
    };
    let is_answered = replies.iter().any(|(_, reply)| index(reply).is_some());
    let mut bodies = Vec::new();
    let mut missing = Vec::new();
    for (name, reply) in replies {
        match reply {
            Ok(reply) if reply.status == StatusCode::OK => {
                let age = reply
                    .headers
                    .get(LAST_CONTACT)
                    .and_then(|it| it.to_str().ok()?.parse().ok());
                meta.last_contact_ms = meta.last_contact_ms.max(age.unwrap_or(0));
                meta.is_filtered |= reply.headers.contains_key(FILTERED);
                // Cached responses of Consul always say that there is no leader.
                let is_cached = request.call.params.has("cached");
                meta.known_leader &= is_cached
                    || reply
                        .headers
                        .get(KNOWN_LEADER)
                        .is_some_and(|it| it == "true");
                bodies.push((name, reply.body));
            }
            reply if !is_answered => return reply,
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
    /// The agent's own datacenter is the first.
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

    /// Returns once a datacenter may have another response.
    async fn change(&self, name: &str, known: Option<u64>) {
        if known.is_some() && self.ask(name, known).await.is_ok() {
            return;
        }
        sleep(RETRY_PAUSE).await;
        while known.is_none() && self.ask(name, None).await.is_err() {
            sleep(2 * RETRY_PAUSE).await;
        }
    }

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

/// None for an error.
fn index(reply: &Result<Reply, HttpError>) -> Option<u64> {
    let reply = reply
        .as_ref()
        .ok()
        .filter(|reply| reply.status == StatusCode::OK)?;
    reply.headers.get(INDEX)?.to_str().ok()?.parse().ok()
}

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
            let separator = if list.len() > 1 { "," } else { "" };
            list.extend([
                separator,
                &start,
                row.get().strip_prefix('{').unwrap_or("}"),
            ]);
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
