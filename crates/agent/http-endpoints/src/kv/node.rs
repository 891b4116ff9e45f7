//! The routes of this node for programs that apply keys: the keys that it is to use, and the
//! reports of what they have done.

use std::sync::Arc;
use std::time::Duration;

use hyper::StatusCode;
use tokio::time::sleep;
use tribune_api::push::{NodeKeys, NodeKeysWithOrigin, SyncStatus};
use tribune_cluster::{ClusterError, Consistency, REPORT_INTERVAL, Read, Wait};
use tribune_gossip::Members;
use tribune_http_api::api::reports::PROGRAMS_MAX;
use tribune_http_api::convert::kv::pair;
use tribune_http_api::options::Options;
use tribune_http_api::{Api, Call, HttpError, access, json_body};
use tribune_http_server::Reply;
use tribune_http_server::body::RequestBody;
use tribune_state::acl::{Access, Resource};
use tribune_state::push::NodeSteps;
use tribune_state::{Index, Key, query};

use super::common;
use super::common::{answer, duration, number};

/// The pause of a wait whose read has failed, and the wait for keys that a rollout has written.
const PAUSE: Duration = Duration::from_secs(2);
/// A status has two names, a hash and an error.
const STATUS_BYTES_MAX: usize = 4 << 10;

/// The keys of a prefix with the values of the rollouts that have selected this node. It waits
/// until `index` or `steps` is old. The agent's own copy answers, so it needs no server.
pub async fn keys(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let prefix = common::target(&call).key;
    let asked = Options::parse(&call, &api.config)?.read;
    common::refuse_blocked(&api, &prefix.to_string())?;
    let steps_after = Index(number(&call, "steps")?.unwrap_or_default().max(1));
    let read = |wait| Read {
        wait,
        consistency: Consistency::Stale,
        ..asked.clone()
    };
    let keys = |wait| api.cluster.read(query::kv_list(prefix.clone()), read(wait));
    let node = api.config.node.name.as_str();
    let steps = |wait| {
        api.cluster
            .read(query::node_steps(prefix.clone(), node.into()), read(wait))
    };
    if let Some(wait) = asked.wait {
        let steps = async {
            if steps(Some(Wait {
                index: steps_after,
                ..wait
            }))
            .await
            .is_err()
            {
                sleep(PAUSE.min(wait.max)).await;
            }
        };
        tokio::select! {
            _ = keys(Some(wait)) => {}
            () = steps => {}
            () = cluster_replaced(&api, call.params.get("cluster"), read(None)) => {}
        }
    }
    // A list leaves out what the token may not read, and the node would delete its files.
    require_read(&api, &call, &prefix).await?;
    let (steps, proof) = tokio::join!(
        steps(None),
        api.cluster
            .read(query::keys_origin(prefix.clone()), read(None))
    );
    let (steps_index, steps) = match steps {
        Ok(found) => (found.shared().answer().index, NodeSteps::clone(&found)),
        // The keys alone are never beyond the selection of a rollout.
        Err(ClusterError::NoLeader | ClusterError::UnknownRequest) => Default::default(),
        Err(error) => return Err(error.into()),
    };
    let index = Index(steps.keys_index_min.0.saturating_sub(1));
    let rows = keys(Some(Wait { index, max: PAUSE })).await?;
    let found = rows.shared().answer();
    let origin = match proof {
        Err(ClusterError::UnknownRequest) => None,
        proof => Some(proof.map(|proof| proof.of(&rows)).unwrap_or_default()),
    };
    let (version, rows) = steps
        .apply(found.index, &rows)
        .filter(|_| found.at.0 > 0)
        .ok_or(HttpError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "this agent does not have the keys yet",
        ))?;
    let keys = rows.iter().map(|row| pair(row)).collect();
    let keys = NodeKeys {
        version,
        steps_index: steps_index.0,
        keys,
    };
    answer(&api, &call, NodeKeysWithOrigin { keys, origin }, &rows).await
}

/// Returns if the servers may have a cluster other than `known`, whose indexes mean nothing there.
async fn cluster_replaced(api: &Api, known: &str, read: Read) {
    // The tags of this agent name the cluster that it uses.
    let own_tags = |members: &Members| {
        members
            .get(api.config.node.name.as_str())
            .map(|it| it.tags.clone())
    };
    let mut members = api.membership.lan.watch();
    let before = own_tags(&members.borrow());
    let is_replaced = !known.is_empty()
        && (api
            .cluster
            .read(query::system(), read)
            .await
            .is_ok_and(|it| it.cluster_id.to_string() != known)
            || members
                .wait_for(|now| own_tags(now) != before)
                .await
                .is_ok());
    if !is_replaced {
        std::future::pending::<()>().await;
    }
}

async fn require_read(api: &Api, call: &Call, prefix: &Key) -> Result<(), HttpError> {
    let need = Resource::Key.read(prefix).and_below();
    if !api.config.security.acl_enabled || access::rights(api, &call.caller).await?.allows(need) {
        return Ok(());
    }
    // The right may be newer than what this agent knows.
    Ok(api
        .cluster
        .rights(call.caller.clone(), Consistency::Default)
        .await?
        .require(need)?)
}

/// What the blocks and programs of this node have applied.
pub async fn statuses(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let rights = access::rights(&api, &call.caller).await?;
    let mut all = api.reports.report(&api.config.node.name).syncs;
    all.retain(|status| rights.allows(Resource::Key.read(&status.prefix).and_below()));
    Ok(Reply::json(&all, api.layout(&call.params)))
}

/// Keeps the status of a program for `ttl`, at most 30 s. `ttl=0` removes it.
pub async fn report(api: Arc<Api>, mut call: Call) -> Result<Reply, HttpError> {
    let time_max = 3 * REPORT_INTERVAL;
    let time = duration(&call, "ttl")?
        .map_or(time_max, Duration::from_millis)
        .min(time_max);
    let body = std::mem::replace(&mut call.body, RequestBody::Whole(Default::default()));
    let status: SyncStatus = json_body(body, 4 * STATUS_BYTES_MAX).await?;
    if status.name.is_empty() || tribune_state::codec::encoded_bytes(&status) > STATUS_BYTES_MAX {
        let why = format!("a status needs a name, and can have at most {STATUS_BYTES_MAX} bytes");
        return Err(HttpError::bad(why));
    }
    require_read(&api, &call, &status.prefix.as_str().into()).await?;
    // A report can fail a staged rollout. So can a health check, which needs one of these
    // permissions.
    let rights = access::rights(&api, &call.caller).await?;
    if !rights.allows_any(Resource::Service, Access::Write) {
        rights.require(Resource::Node.write(&api.config.node.name))?;
    }
    if !api.reports.set_program(status, time) {
        let why = format!("{PROGRAMS_MAX} programs already report to this agent");
        return Err(HttpError::new(StatusCode::TOO_MANY_REQUESTS, why));
    }
    Ok(Reply::done())
}
