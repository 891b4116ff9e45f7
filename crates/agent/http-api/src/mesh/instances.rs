//! Follows the instances that a proxy calls, in this datacenter or another one.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tribune_api::json::{Layout, to_json};
use tribune_base::task::{Task, boxed};
use tribune_client_agent::federation::or_anonymous;
use tribune_cluster::server_call::{CallOutcome, ServerCall};
use tribune_cluster::{ClusterError, Consistency};
use tribune_mesh::kind;
use tribune_mesh::plan::{Instances, Source, SourceKind, Update};
use tribune_state::catalog::{CatalogQuery, Instance, ServiceRead};
use tribune_state::filter::{Filter, INSTANCE};
use tribune_state::prepared_query::execute::Execute;
use tribune_state::query::TypedQuery;
use tribune_state::{Caller, NodeName, Query, query};

use super::change;
use super::follow::Follower;
use crate::api::fragments::health;
use crate::options::{Options, other_datacenter};
use crate::{Api, HttpError, lookup};

/// A prepared query is run again after this time.
const QUERY_INTERVAL: Duration = Duration::from_secs(5);
/// After an update, the task pauses this many times as long as it took, but at most for a second.
const PAUSE_FACTOR: u32 = 20;
/// One node that has left is enough to keep a service alive.
const LOOKUPS_MAX: usize = 16;

struct Found {
    service: String,
    instances: Vec<Instance>,
    left: Vec<String>,
    change: Task,
}

pub(super) async fn follow(follower: Follower, source: Source) {
    let (mut sent, mut nodes, mut last_error) = (None, Vec::new(), String::new());
    loop {
        let Found { service, instances, left, change } = match find(&follower, &source, &nodes)
            .await
        {
            Ok(found) => found,
            Err(error) => {
                let what = format!("the instances of {:?} in {}", source.name, source.datacenter);
                follower.report(&what, &error, &mut last_error).await;
                if sent.is_some() {
                    continue;
                }
                // Callers fail over at once, and do not wait for the first list.
                sent = Some(String::new());
                follower.send(Update::Unavailable(source.clone())).await;
                continue;
            }
        };
        let began = Instant::now();
        let rows = to_json(&Vec::from_iter(instances.iter().map(health)), Layout::Compact);
        let rows = String::from_utf8(rows).unwrap_or_default();
        let pause = (began.elapsed() * PAUSE_FACTOR).min(Duration::from_secs(1));
        nodes = instances.iter().take(LOOKUPS_MAX).map(|it| it.node.node.clone()).collect();
        if sent.replace(rows.clone()) != sent {
            follower
                .send(Update::Instances(Instances { source: source.clone(), service, rows, left }))
                .await;
        }
        last_error.clear();
        sleep(pause).await;
        change.await;
    }
}

async fn find(
    follower: &Follower,
    source: &Source,
    nodes: &[NodeName],
) -> Result<Found, HttpError> {
    let (mut api, mut caller) = (follower.api.clone(), follower.caller.clone());
    if let Some(name) = other_datacenter(&source.datacenter, &api.config) {
        api = Arc::new(api.in_datacenter(&name).await?.ok_or(ClusterError::NoPathToDatacenter)?);
        // A local token means nothing there.
        let cluster = &api.cluster;
        let known = |it: Caller| async move {
            cluster.rights(it.clone(), Consistency::Stale).await.map(|_| it)
        };
        caller = or_anonymous(&caller, known).await?;
    }
    if source.kind == SourceKind::PreparedQuery {
        return execute(&follower.api, &api, caller, source).await;
    }
    let (service, connect) = (source.name.as_str().into(), source.kind == SourceKind::Mesh);
    let typed = query::instances(ServiceRead {
        service,
        tags: Vec::new(),
        passing: source.only_passing,
        connect,
    });
    // A terminating gateway applies the filter itself, to the instances behind it.
    let text = format!("({}) or Service.Kind == {:?}", source.filter, kind::TERMINATING);
    let filter = (!source.filter.is_empty()).then(|| Filter::new(&text, &INSTANCE)).transpose()?;
    let query = Query::Catalog(CatalogQuery { filter, ..typed.query.into() });
    let options = Options { read: tribune_cluster::Read::stale(&caller), ..Options::default() };
    let rows = api.read(TypedQuery { query: query.clone(), rows: typed.rows }, &options).await?;
    let mut left = Vec::new();
    if rows.is_empty() && rows.shared().answer().is_filtered {
        let why = format!("the token may not read {:?}, its sidecars, or their nodes", source.name);
        follower.send(Update::Problem(why)).await;
    } else if rows.iter().all(Instance::is_failing) {
        for node in nodes {
            left.extend(
                lookup::node(&api, &caller, node.clone())
                    .await
                    .is_ok_and(|it| it.is_none())
                    .then(|| node.to_string()),
            );
        }
    }
    let change = change(&api, &caller, query, rows.shared());
    Ok(Found { service: source.name.clone(), instances: rows.to_vec(), left, change })
}

async fn execute(
    home: &Api,
    api: &Api,
    caller: Caller,
    source: &Source,
) -> Result<Found, HttpError> {
    let node = &home.config.node;
    let request = Execute {
        name: source.name.clone(),
        near: String::new(),
        agent: node.name.as_str().into(),
        agent_datacenter: node.datacenter.clone(),
        uses_wan_addresses: node.uses_wan_addresses,
        client: None,
        limit: 0,
        connect: true,
    };
    let call = ServerCall::ExecuteForWatch(request.into(), Consistency::Stale);
    let CallOutcome::ExecutedForWatch(found) = api.cluster.call(call, caller).await? else {
        return Err(ClusterError::UnknownRequest.into());
    };
    let (found, _) = found.map_err(|why| HttpError::internal(why.to_string()))?;
    Ok(Found {
        service: found.service,
        instances: found.instances,
        left: Vec::new(),
        change: boxed(sleep(QUERY_INTERVAL)),
    })
}
