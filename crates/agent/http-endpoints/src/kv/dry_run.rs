//! `/v1/dry-run/kv/`: what a write of `/v1/kv/` would do. It needs the permissions of the write.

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
    let read = common::read_before(&write);
    let found = api
        .cluster
        .read(query::kv_dry_run(command), read.clone())
        .await?;
    let changes = match &*found {
        Ok(changes) => changes,
        Err(why) => {
            return Ok(Reply::json(
                &DryRun {
                    refused: why.clone(),
                    ..DryRun::default()
                },
                layout,
            ));
        }
    };
    // Changes are in the order of their keys.
    let first_from = |name: &[u8]| {
        let first = changes.partition_point(|change| change.key.as_bytes() < name);
        changes.get(first).map(|KeyDiff { key, .. }| key.as_bytes())
    };
    let followers = api
        .cluster
        .read(query::followers(prefix.clone()), read)
        .await?;
    let is_changed = |it: &Key| first_from(&it.0).is_some_and(|key| key.starts_with(&it.0));
    let nodes = followers
        .iter()
        .filter(|follower| follower.prefixes.keys().any(is_changed));
    let reports = applied::reports(&api, &prefix, &write.caller).await?;
    let listeners = reports
        .iter()
        .flat_map(|held| &held.report.listeners)
        .filter(|listener| {
            first_from(listener.key.as_bytes()).is_some_and(|key| listener.follows(key, false))
        });
    let shown = DryRun {
        refused: String::new(),
        changes: changes.iter().map(key_diff).collect(),
        nodes: nodes.map(|follower| follower.node.to_string()).collect(),
        listeners: listeners.cloned().collect(),
    };
    let bytes = tribune_state::codec::encoded_bytes(changes) / 3 * 4;
    api.make_answer(
        &transfer,
        bytes,
        boxed(async move { Ok(Reply::json(&shown, layout)) }),
    )
    .await
}
