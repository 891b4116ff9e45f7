//! `/v1/agent/kv/` and `/v1/agent/sync`: routes for programs that apply keys on this node, such as
//! `tribune sync`. They fetch the keys that the node should use, and report what they have applied.
//!
//! A *staged rollout* is a KV write that reaches the nodes in steps. So a node's keys are the
//! stored keys, plus the edits of the rollouts that have reached this node. The type `NodeSteps`
//! holds those rollouts, and the API calls them `steps`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::StatusCode;
use tokio::time::sleep;
use tribune_api::push::{KeysOrigin, NodeKeys, NodeKeysWithOrigin, SyncStatus};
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

/// How long a blocking query pauses if reading the staged rollouts fails. Otherwise it would return
/// at once, and the client would retry in a busy loop.
const ROLLOUTS_ERROR_PAUSE: Duration = Duration::from_secs(2);
/// The index that a response gives for the staged rollouts if they could not be read.
const UNKNOWN_ROLLOUTS_INDEX: Index = Index(0);
/// How long a read waits for this agent's copy of the KV store to get the values of a finished
/// rollout. Without them, the response would take the node back to the old values.
const WRITTEN_KEYS_WAIT_MAX: Duration = Duration::from_secs(2);
/// The size limit of the status that a program such as `tribune sync` reports to its agent. The
/// status holds a name, a key prefix, a hash and an error message.
const STATUS_BYTES_MAX: usize = 4 << 10;
/// The size limit of the JSON in which a program such as `tribune sync` reports which KV values it
/// has applied. `STATUS_BYTES_MAX` limits the same report in its smaller binary encoding.
const STATUS_JSON_BYTES_MAX: usize = 4 * STATUS_BYTES_MAX;

/// Returns the values that this node should use for the KV keys under a prefix. They can differ
/// from the KV store during a staged rollout, which gives new values to some nodes before others.
///
/// For a blocking query, the client sends back two indexes from its last response: `version.index`
/// as `index`, to wait for a change to the stored keys, and `steps_index` as `steps`, to wait for a
/// change to the rollouts. The agent answers from its cache, so this works without a server.
pub async fn keys(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let prefix = common::target(&call).key;
    let requested = Options::parse(&call, &api.config)?.read;
    common::refuse_blocked(&api, &prefix.to_string())?;
    let seen_rollouts_index = parse_rollouts_index(&call)?;

    // With a `Wait`, each of these reads is a blocking query. With `None`, it answers at once.
    let stale_read = |wait| Read {
        wait,
        consistency: Consistency::Stale,
        ..requested.clone()
    };
    let read_keys = |wait| {
        api.cluster
            .read(query::kv_list(prefix.clone()), stale_read(wait))
    };
    let node = api.config.node.name.as_str();
    let read_rollouts = |wait| {
        api.cluster.read(
            query::node_steps(prefix.clone(), node.into()),
            stale_read(wait),
        )
    };

    // A blocking query first waits until its response may have changed. These reads only end the
    // wait, and the data for the response is read afresh below.
    if let Some(wait) = requested.wait {
        let rollouts_changed = async {
            let result = read_rollouts(Some(Wait {
                index: seen_rollouts_index,
                ..wait
            }))
            .await;
            if result.is_err() {
                sleep(ROLLOUTS_ERROR_PAUSE.min(wait.max)).await;
            }
        };
        tokio::select! {
            _ = read_keys(Some(wait)) => {}
            () = rollouts_changed => {}
            () = cluster_may_be_replaced(&api, call.params.get("cluster"), stale_read(None)) => {}
        }
    }

    // Require permission for the whole prefix, because a list silently omits the keys that the
    // token may not read. A program that mirrors keys to files would take those keys for deleted,
    // and remove their files.
    require_read(&api, &call, &prefix).await?;

    let (rollouts_result, origin_result) = tokio::join!(
        read_rollouts(None),
        api.cluster
            .read(query::keys_origin(prefix.clone()), stale_read(None))
    );
    let (rollouts_index, rollouts) = match rollouts_result {
        Ok(found) => (found.shared().answer().index, NodeSteps::clone(&found)),
        // The staged rollouts (writes that reach the nodes in steps) could not be read, so respond
        // with only the values in the KV store. Those are safe for any node, because a rollout
        // writes to the store only once all nodes may use its values.
        Err(ClusterError::NoLeader | ClusterError::UnknownRequest) => {
            (UNKNOWN_ROLLOUTS_INDEX, NodeSteps::default())
        }
        Err(error) => return Err(error.into()),
    };

    let stored_rows = read_keys(Some(wait_for_finished(&rollouts))).await?;
    let stored = stored_rows.shared().answer();
    // The origin identifies the cluster that the keys come from. When a key disappears, the client
    // compares it with the previous origin, to tell a deletion from a rebuilt or restored cluster.
    let origin = match origin_result {
        // A server with an older version of Tribune cannot say which cluster the keys come from.
        Err(ClusterError::UnknownRequest) => None,
        // The query for the cluster's id has failed, so respond with an empty id. The client then
        // does not take a missing key for deleted until a later response has the id.
        Err(_) => Some(KeysOrigin::default()),
        // `found` holds the cluster's id, and also the first key under the prefix. It was read
        // separately from `stored_rows`, and the cluster could have been rebuilt between the two
        // reads. So `found.of` checks that `stored_rows` begins with the same key, created at the
        // same index. If not, it reports the cluster as unknown.
        Ok(found) => Some(found.of(&stored_rows)),
    };
    let last_applied_entry = stored.at;
    if last_applied_entry.0 == 0 {
        return Err(keys_not_here_yet());
    }
    // Put the values of unfinished staged rollouts on top of the keys from the KV store. This fails
    // if `stored_rows` is so stale that it lacks the values that a finished rollout has written,
    // because the node would then go back to the old values.
    let (version, rows) = rollouts
        .apply(stored.index, &stored_rows)
        .ok_or_else(keys_not_here_yet)?;

    let keys = rows.iter().map(|row| pair(row)).collect();
    let node_keys = NodeKeys {
        version,
        steps_index: rollouts_index.0,
        keys,
    };
    answer(
        &api,
        &call,
        NodeKeysWithOrigin {
            keys: node_keys,
            origin,
        },
        &rows,
    )
    .await
}

/// Parses the parameter `steps`: the index of the last change to the rollouts that the client has
/// seen. The result is at least 1, because a blocking query with index 0 would return at once.
fn parse_rollouts_index(call: &Call) -> Result<Index, HttpError> {
    Ok(Index(number(call, "steps")?.unwrap_or_default().max(1)))
}

/// The error for a read that this agent's copy of the KV store is too old to answer.
fn keys_not_here_yet() -> HttpError {
    HttpError::new(
        StatusCode::SERVICE_UNAVAILABLE,
        "this agent does not have the keys yet",
    )
}

/// Makes a read of the KV store wait until it includes the values that finished staged rollouts
/// have written. A rollout gives its values to nodes before it writes them to the store. So this
/// node may already use them, and a stale read must not take it back to the old ones.
fn wait_for_finished(rollouts: &NodeSteps) -> Wait {
    // A `Wait` blocks until its index is exceeded, so subtract 1.
    let last_outdated_index = Index(rollouts.keys_index_min.0.saturating_sub(1));
    Wait {
        index: last_outdated_index,
        max: WRITTEN_KEYS_WAIT_MAX,
    }
}

/// Completes when the agent may be using a cluster other than the one with the id `expected_id`.
/// This ends a blocking query, because indexes from one cluster are meaningless in another. It
/// never completes if `expected_id` is empty.
async fn cluster_may_be_replaced(api: &Api, expected_id: &str, read: Read) {
    // This agent's gossip tags say which cluster it belongs to, so they change when it moves to
    // another cluster. For simplicity, return on any change of the tags, even if the cluster is
    // still the same. Ending a blocking query early is harmless.
    let own_tags = |members: &Members| {
        members
            .get(api.config.node.name.as_str())
            .map(|member| member.tags.clone())
    };
    let mut members = api.membership.lan.watch();
    let initial_tags = own_tags(&members.borrow());
    if !expected_id.is_empty() {
        let system = api.cluster.read(query::system(), read).await;
        if system.is_ok_and(|system| system.cluster_id.to_string() != expected_id) {
            return;
        }
        let have_tags_changed = members
            .wait_for(|current| own_tags(current) != initial_tags)
            .await
            .is_ok();
        if have_tags_changed {
            return;
        }
    }
    // Returning would tell the caller that the agent may have moved to another cluster. We cannot
    // know that here, because the client has sent no cluster id to compare with, or gossip has
    // stopped. So wait forever, and let the caller's blocking query end on a change of its data or
    // on its timeout.
    std::future::pending::<()>().await;
}

/// Fails unless the caller may read every key under `prefix`.
async fn require_read(api: &Api, call: &Call, prefix: &Key) -> Result<(), HttpError> {
    let need = Resource::Key.read(prefix).and_below();
    if !api.config.security.acl_enabled
        || access::permissions(api, &call.caller).await?.allows(need)
    {
        return Ok(());
    }
    // This agent's cached ACL rules may be out of date, so ask a server before refusing.
    Ok(api
        .cluster
        .permissions(call.caller.clone(), Consistency::Default)
        .await?
        .require(need)?)
}

/// Lists the status of everything on this node that syncs KV keys to files or programs, including
/// which version of the keys it has. The entries come from the `sync` blocks in the agent's
/// configuration, and from the `tribune sync` and `tribune run` processes that report to this
/// agent.
pub async fn statuses(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let permissions = access::permissions(&api, &call.caller).await?;
    let mut statuses = api.reports.report(&api.config.node.name).syncs;
    statuses.retain(|status| permissions.allows(Resource::Key.read(&status.prefix).and_below()));
    Ok(Reply::json(&statuses, api.layout(&call.params)))
}

/// Records which version of the KV data a `tribune sync` or `tribune run` process has applied. The
/// agent keeps this status for `ttl`, but at most for 30 s. `ttl=0` removes the status.
pub async fn report(api: Arc<Api>, mut call: Call) -> Result<Reply, HttpError> {
    let ttl_max = 3 * REPORT_INTERVAL;
    let ttl = duration(&call, "ttl")?
        .map_or(ttl_max, Duration::from_millis)
        .min(ttl_max);
    let empty_body = RequestBody::Whole(Bytes::new());
    let body = std::mem::replace(&mut call.body, empty_body);
    let status: SyncStatus = json_body(body, STATUS_JSON_BYTES_MAX).await?;
    if status.name.is_empty() || tribune_state::codec::encoded_bytes(&status) > STATUS_BYTES_MAX {
        let message =
            format!("a status needs a name, and can have at most {STATUS_BYTES_MAX} bytes");
        return Err(HttpError::bad(message));
    }
    require_read(&api, &call, &status.prefix.as_str().into()).await?;
    // A status with an error can abort a staged rollout, just as a failing health check can. So
    // require the same permission as for updating a check.
    let permissions = access::permissions(&api, &call.caller).await?;
    if !permissions.allows_any(Resource::Service, Access::Write) {
        permissions.require(Resource::Node.write(&api.config.node.name))?;
    }
    let is_stored = api.reports.set_program(status, ttl);
    if !is_stored {
        let message = format!("{PROGRAMS_MAX} programs already report to this agent");
        return Err(HttpError::new(StatusCode::TOO_MANY_REQUESTS, message));
    }
    Ok(Reply::done())
}
