//! `/v1/dry-run/kv/`: reports what a write to `/v1/kv/` would do, without performing it. A dry run
//! needs the same permissions as the write.

use std::sync::Arc;

use hyper::Method;
use tribune_api::history::DryRun;
use tribune_api::messages;
use tribune_base::task::boxed;
use tribune_http_api::{Api, Call, HttpError};
use tribune_http_server::Reply;
use tribune_state::history::KeyDiff;
use tribune_state::kv::KvSet;
use tribune_state::{Key, query};

use super::history::key_diff;
use super::{Put, applied, common};

/// Replies with the changes that a `PUT` or `DELETE` would make. The reply also lists the nodes
/// that sync the affected keys, and the HTTP clients that watch them. If the write would be
/// refused, replies with the reason.
pub async fn run(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let prefix = common::target(&call).key;
    let layout = api.layout(&call.params);
    common::refuse_blocked(&api, &prefix.to_string())?;
    let transfer = call.transfer.clone();
    let (command, write) = if call.method == Method::DELETE {
        super::parse_delete(&api, &call)?
    } else {
        let Put {
            key,
            flags,
            condition,
            write,
            body,
            ..
        } = Put::parse(&api, call)?;
        let bytes_max = api.config.limits.kv_value_bytes_max;
        let value = body.read(bytes_max, messages::kv_value_too_large).await?;
        (condition.command(KvSet { key, value, flags }), write)
    };
    // A dry run is a read, with the datacenter and the ACL token of the write.
    let read = common::read_before(&write);
    let dry_run = api
        .cluster
        .read(query::kv_dry_run(command), read.clone())
        .await?;
    let changes = match &*dry_run {
        Ok(changes) => changes,
        Err(message) => {
            let refusal = DryRun {
                refused: message.clone(),
                ..DryRun::default()
            };
            return Ok(Reply::json(&refusal, layout));
        }
    };

    // Find the nodes that keep local files or programs up to date with any of the changed keys.
    let followers = api
        .cluster
        .read(query::followers(prefix.clone()), read)
        .await?;
    let has_changed_key = |followed: &Key| {
        first_key_from(changes, &followed.0).is_some_and(|key| key.starts_with(&followed.0))
    };
    let nodes = followers
        .iter()
        .filter(|follower| follower.prefixes.keys().any(has_changed_key));

    // Find the HTTP clients that are watching any of the changed keys. Each agent tells the leader
    // about its own clients, so ask the leader.
    let reports = applied::reports(&api, &prefix, &write.caller).await?;
    // Each change is to a single key, not to a prefix.
    let is_prefix = false;
    let listeners = reports
        .iter()
        .flat_map(|node| &node.report.listeners)
        .filter(|listener| {
            first_key_from(changes, listener.key.as_bytes())
                .is_some_and(|key| listener.follows(key, is_prefix))
        });
    let result = DryRun {
        refused: String::new(),
        changes: changes.iter().map(key_diff).collect(),
        nodes: nodes.map(|follower| follower.node.to_string()).collect(),
        listeners: listeners.cloned().collect(),
    };
    // Base64 makes the values a third longer in JSON.
    let reply_bytes = tribune_state::codec::encoded_bytes(changes) / 3 * 4;
    api.make_answer(
        &transfer,
        reply_bytes,
        boxed(async move { Ok(Reply::json(&result, layout)) }),
    )
    .await
}

/// Returns the first changed key that sorts at or after `start`. `changes` must be sorted by key.
///
/// The keys that begin with `start` sort first among those, so this one key shows whether the key
/// or prefix `start` has a change.
fn first_key_from<'a>(changes: &'a [KeyDiff], start: &[u8]) -> Option<&'a [u8]> {
    let first = changes.partition_point(|change| change.key.as_bytes() < start);
    changes.get(first).map(|change| change.key.as_bytes())
}
