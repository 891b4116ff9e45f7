//! `GET /v1/kv/<key>?applied`: which nodes have applied the keys under a prefix, and which other
//! clients are watching those keys.
//!
//! A *follower* is a node that copies keys to local files or programs. It sends the leader a
//! *report* of the version that it has applied. The replicated state lists the followers, but only
//! the leader's memory holds the reports, so this file reads both and joins them by node name.
//! A report also names the node's *listeners*: the other clients that watch keys through its agent.
//! A follower is *hidden* if its node name is withheld from the caller.

use std::collections::HashMap;

use tribune_api::push::{ApplicationStatus, Applied, NodeProgress, NodeState, Written};
use tribune_cluster::{ClusterError, Read, Signal, SignalOutcome};
use tribune_http_api::options::Options;
use tribune_http_api::{Api, Call, HttpError};
use tribune_http_server::Reply;
use tribune_state::acl::RowFilter;
use tribune_state::push::{Follower, HeldReport, TargetVersion, progress};
use tribune_state::{Caller, Index, Key, NodeName, Permissions, query};

use super::common::{number, target};

/// The index to ask for if a request has no `applied=<index>`. It means that a node counts as up to
/// date only if it has the newest values of the requested KV keys.
const NEWEST_INDEX: u64 = u64::MAX;

#[derive(serde::Serialize)]
#[serde(rename_all = "PascalCase")]
struct AppliedAnswer {
    #[serde(flatten)]
    applied: Applied,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    applications: Vec<ApplicationStatus>,
}

/// Reports, for each node that copies these KV keys to files or programs, whether the node is up to
/// date. The query parameters choose what "up to date" means:
///
/// - By default, the node must have the newest values.
/// - With `applied=<index>`, it must have all changes up to that index.
/// - With `push=<id>`, it must have the values of that staged rollout (a write that reaches the
///   nodes in steps).
///
/// A client that has written keys itself can send `applied=<index>&written=<count>`, where `count`
/// is the number of keys in its write. The handler can then detect that a later write has
/// overwritten some of those keys.
pub(super) async fn show(api: &Api, call: &Call, options: &Options) -> Result<Reply, HttpError> {
    if call.params.is_on("failed") {
        return show_failed(api, call).await;
    }
    let wanted_keys = target(call);
    // A bare `?applied` has an empty value, which is not a number.
    let has_index = !call.params.get("applied").is_empty();
    let wanted_index = if has_index {
        number(call, "applied")?
    } else {
        None
    };
    let mut goal = match number(call, "push")? {
        Some(id) => TargetVersion::Rollout(Index(id)),
        None => TargetVersion::Index(Index(wanted_index.unwrap_or(NEWEST_INDEX))),
    };
    // Never use a stale read here. If it returned an old version of the keys, a node that has
    // applied only that version would appear to be up to date.
    let read = Read {
        datacenter: options.read.datacenter.clone(),
        ..Read::of(&call.caller)
    };
    let followers = api
        .cluster
        .read(query::followers(wanted_keys.key.clone()), read.clone())
        .await?;
    let reports = reports(api, &wanted_keys.key, &call.caller).await?;
    // The client wants to know which nodes have applied the `written_count` keys that it wrote at
    // `index`. Check whether somebody has overwritten any of those keys since.
    //
    // This check must come after reading `reports`, which says which version each node has applied.
    // In the other order, we could miss an overwrite between the two reads. A node that has only
    // applied the other writer's values would then count as having the client's.
    if let Some((index, written_count)) = wanted_index.zip(number(call, "written")?) {
        match api
            .cluster
            .read(
                query::intact_keys(wanted_keys.key.clone(), Index(index)),
                read,
            )
            .await
        {
            // `intact_count` is the number of the client's keys that nobody has overwritten so far.
            // Use it to set `goal`, the version of the keys that a node needs to be up to date. If
            // all of the client's keys are intact, the version at `index` or any later one will do.
            // Otherwise a later version may hold another writer's values, so the node needs exactly
            // the version at `index`.
            Ok(intact_count) => {
                let written = Written {
                    index,
                    keys: written_count,
                };
                goal = TargetVersion::written(written, *intact_count);
            }
            // Older servers do not know this query.
            Err(ClusterError::UnknownRequest) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let reports_by_node: HashMap<_, _> = reports
        .iter()
        .map(|held| (held.report.node.folded(), held))
        .collect();
    let nodes = followers
        .iter()
        .filter(|follower| !follower.is_hidden())
        .map(|follower| {
            let report = reports_by_node.get(&follower.node.folded()).copied();
            progress(follower, report, goal)
        });
    let listeners = reports.iter().flat_map(|held| &held.report.listeners);
    let listeners = listeners
        .filter(|listener| listener.follows(wanted_keys.key.as_bytes(), wanted_keys.is_prefix));
    let mut applications = applications(api, &wanted_keys.key, &call.caller).await?;
    if !wanted_keys.is_prefix {
        applications.retain(|status| status.key.as_bytes() == wanted_keys.key.as_bytes());
    }
    let body = AppliedAnswer {
        applied: Applied {
            nodes: nodes.collect(),
            listeners: listeners.cloned().collect(),
            incomplete: followers.iter().any(Follower::is_hidden),
        },
        applications,
    };
    Ok(api
        .meta(followers.shared(), options)
        .put(Reply::json(&body, api.layout(&call.params))))
}

/// Lists only the nodes that report a sync error. This reads no keys, so the web UI can poll it.
async fn show_failed(api: &Api, call: &Call) -> Result<Reply, HttpError> {
    let mut reports = match api
        .cluster
        .signal(Signal::Failures, call.caller.clone())
        .await
    {
        Ok(SignalOutcome::Reports(reports, _)) => reports,
        Ok(_) | Err(ClusterError::UnknownRequest) => Vec::new(),
        Err(error) => return Err(error.into()),
    };
    // Keep a node's failure only if its prefix contains the requested prefix, or lies within it.
    // `keep` can also filter by ACLs, but the server has already removed what the caller may not
    // read, so it is given all permissions.
    reports.retain_mut(|held| held.keep(&target(call).key, &RowFilter::new(&Permissions::All)));
    let body = Applied {
        nodes: reports.into_iter().map(failed_node).collect(),
        ..Applied::default()
    };
    Ok(Reply::json(&body, api.layout(&call.params)))
}

/// Builds the response entry for a node that has failed to sync KV keys to files or programs.
/// `report.syncs` must list only the failures. The entry's error message is taken from the first
/// one.
fn failed_node(HeldReport { report, age_ms }: HeldReport) -> NodeProgress {
    let error = match report.syncs.first() {
        Some(sync) => format!("{}: {}", sync.name, sync.error),
        None => String::new(),
    };
    NodeProgress {
        node: report.node.to_string(),
        state: NodeState::Failed,
        error,
        age_ms,
        syncs: report.syncs.clone(),
    }
}

/// Asks the leader which applications have the current values of the keys under `prefix`.
async fn applications(
    api: &Api,
    prefix: &Key,
    caller: &Caller,
) -> Result<Vec<ApplicationStatus>, ClusterError> {
    let signal = Signal::Applications(prefix.clone());
    match api.cluster.signal(signal, caller.clone()).await {
        Ok(SignalOutcome::Applications(statuses)) => Ok(statuses),
        // Older servers do not know this request.
        Ok(_) | Err(ClusterError::UnknownRequest) => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// Asks the leader which version of the keys under `prefix` each node says it has applied. The
/// leader answers in pages, and this collects all of them.
pub(super) async fn reports(
    api: &Api,
    prefix: &Key,
    caller: &Caller,
) -> Result<Vec<HeldReport>, ClusterError> {
    let mut collected = Vec::new();
    // A page starts after a node name. The empty name selects the first page.
    let mut cursor = Some(NodeName::default());
    while let Some(after) = cursor {
        let signal = Signal::Reports {
            prefix: prefix.clone(),
            after,
        };
        let SignalOutcome::Reports(page, next_cursor) =
            api.cluster.signal(signal, caller.clone()).await?
        else {
            return Err(ClusterError::UnknownRequest);
        };
        collected.extend(page);
        cursor = next_cursor;
    }
    Ok(collected)
}
