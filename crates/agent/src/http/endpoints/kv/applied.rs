//! `?applied`: which nodes have the keys of a prefix, and who else follows them.

use std::collections::BTreeMap;

use tribune_api::push::Applied;
use tribune_runtime::cluster::{ClusterError, Read, Signal, SignalOutcome};
use tribune_state::push::{Follower, Goal, HeldReport, progress};
use tribune_state::{Caller, Index, Key, NodeName, query};

use super::own::{number, target};
use crate::http::options::Options;
use crate::http::{Api, Call, HttpError, Reply};

/// A node is current if it has the newest keys, those up to the index of `applied`, or the values
/// of the push in steps with the id `push`.
pub(super) async fn show(api: &Api, call: &Call, options: &Options) -> Result<Reply, HttpError> {
    let (target, has_index) = (target(call), !call.params.get("applied").is_empty());
    let index = if has_index { number(call, "applied")? } else { None };
    let goal = match number(call, "push")? {
        Some(id) => Goal::Rollout(Index(id)),
        None => Goal::Index(Index(index.unwrap_or(u64::MAX))),
    };
    // An old state would take an old report for current.
    let read = Read { datacenter: options.read.datacenter.clone(), ..Read::of(&call.caller) };
    let followers = api.cluster.read(query::followers(target.key.clone()), read).await?;
    let reports = reports(api, &target.key, &call.caller).await?;
    let by_node: BTreeMap<_, _> = reports.iter().map(|it| (it.report.node.folded(), it)).collect();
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
    Ok(api.meta(followers.shared(), options).put(Reply::json(&shown, api.layout(&call.params))))
}

/// The reports that the leader has about a prefix.
pub(super) async fn reports(
    api: &Api,
    prefix: &Key,
    caller: &Caller,
) -> Result<Vec<HeldReport>, ClusterError> {
    let (mut all, mut next) = (Vec::new(), Some(NodeName::default()));
    while let Some(after) = next {
        let signal = Signal::Reports { prefix: prefix.clone(), after };
        let SignalOutcome::Reports(page, more) = api.cluster.signal(signal, caller.clone()).await?
        else {
            return Err(ClusterError::UnknownRequest);
        };
        all.extend(page);
        next = more;
    }
    Ok(all)
}
