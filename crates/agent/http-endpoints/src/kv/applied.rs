//! `?applied`: which nodes have the keys of a prefix, and who else follows them.

use std::collections::HashMap;

use tribune_api::push::{Applied, NodeProgress, NodeState, Written};
use tribune_cluster::{ClusterError, Read, Signal, SignalOutcome};
use tribune_http_api::options::Options;
use tribune_http_api::{Api, Call, HttpError};
use tribune_http_server::Reply;
use tribune_state::acl::RowFilter;
use tribune_state::push::{Follower, Goal, HeldReport, progress};
use tribune_state::{Caller, Index, Key, NodeName, Rights, query};

use super::common::{number, target};

/// A node is current if it has the newest keys, those up to the index of `applied`, or the values
/// of the staged rollout with the id `push`. `written` is the number of keys that changed at that
/// index: they must not have been replaced.
pub(super) async fn show(api: &Api, call: &Call, options: &Options) -> Result<Reply, HttpError> {
    if call.params.is_on("failed") {
        return failed(api, call).await;
    }
    let target = target(call);
    let has_index = !call.params.get("applied").is_empty();
    let index = if has_index {
        number(call, "applied")?
    } else {
        None
    };
    let mut goal = match number(call, "push")? {
        Some(id) => Goal::Rollout(Index(id)),
        None => Goal::Index(Index(index.unwrap_or(u64::MAX))),
    };
    // An old state would take an old report for current.
    let read = Read {
        datacenter: options.read.datacenter.clone(),
        ..Read::of(&call.caller)
    };
    let followers = api
        .cluster
        .read(query::followers(target.key.clone()), read.clone())
        .await?;
    let reports = reports(api, &target.key, &call.caller).await?;
    // After the reports, so that none of them is newer than this count.
    if let Some((index, keys)) = index.zip(number(call, "written")?) {
        match api
            .cluster
            .read(query::intact_keys(target.key.clone(), Index(index)), read)
            .await
        {
            Err(ClusterError::UnknownRequest) => {}
            intact => goal = Goal::written(Written { index, keys }, *intact?),
        }
    }
    let by_node: HashMap<_, _> = reports
        .iter()
        .map(|it| (it.report.node.folded(), it))
        .collect();
    let nodes = followers
        .iter()
        .filter(|it| !it.is_hidden())
        .map(|it| progress(it, by_node.get(&it.node.folded()).copied(), goal));
    let listeners = reports.iter().flat_map(|held| &held.report.listeners);
    let listeners = listeners.filter(|it| it.follows(target.key.as_bytes(), target.is_prefix));
    let shown = Applied {
        nodes: nodes.collect(),
        listeners: listeners.cloned().collect(),
        incomplete: followers.iter().any(Follower::is_hidden),
    };
    Ok(api
        .meta(followers.shared(), options)
        .put(Reply::json(&shown, api.layout(&call.params))))
}

/// Only the nodes that report an error. This reads no keys, so a page can ask often.
async fn failed(api: &Api, call: &Call) -> Result<Reply, HttpError> {
    let mut reports = match api
        .cluster
        .signal(Signal::Failures, call.caller.clone())
        .await
    {
        Ok(SignalOutcome::Reports(reports, _)) => reports,
        Ok(_) | Err(ClusterError::UnknownRequest) => Vec::new(),
        Err(error) => return Err(error.into()),
    };
    reports.retain_mut(|held| held.keep(&target(call).key, &RowFilter::new(&Rights::All)));
    let node = |HeldReport { report, age_ms }| NodeProgress {
        node: report.node.to_string(),
        state: NodeState::Failed,
        error: report
            .syncs
            .iter()
            .take(1)
            .map(|it| format!("{}: {}", it.name, it.error))
            .collect(),
        age_ms,
        syncs: report.syncs.clone(),
    };
    let shown = Applied {
        nodes: reports.into_iter().map(node).collect(),
        ..Applied::default()
    };
    Ok(Reply::json(&shown, api.layout(&call.params)))
}

/// The reports that the leader has about a prefix.
pub(super) async fn reports(
    api: &Api,
    prefix: &Key,
    caller: &Caller,
) -> Result<Vec<HeldReport>, ClusterError> {
    let mut all = Vec::new();
    let mut next = Some(NodeName::default());
    while let Some(after) = next {
        let signal = Signal::Reports {
            prefix: prefix.clone(),
            after,
        };
        let SignalOutcome::Reports(page, more) = api.cluster.signal(signal, caller.clone()).await?
        else {
            return Err(ClusterError::UnknownRequest);
        };
        all.extend(page);
        next = more;
    }
    Ok(all)
}
