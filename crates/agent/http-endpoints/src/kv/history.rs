//! The past of keys, undo, and the limits of the history. Writes have paths of their own: an agent
//! of an earlier version would ignore a parameter, and write.

use std::sync::Arc;
use std::time::Duration;

use hyper::{Method, StatusCode};
use tribune_api::duration::GoDuration;
use tribune_api::history::{HistoryLimits, KeyDiff, KeyVersion};
use tribune_api::json::Base64;
use tribune_api::time::GoTime;
use tribune_cluster::ClusterError;
use tribune_cluster::server_call::{CallOutcome, CopyCall, CopyOutcome, ServerCall};
use tribune_http_api::convert::kv::pair;
use tribune_http_api::options::Options;
use tribune_http_api::{Api, Call, HttpError, options};
use tribune_http_server::Reply;
use tribune_http_server::mux::clean;
use tribune_ordering::Order as _;
use tribune_state::history::{
    self, Before, HistoryCommand, KeyOrPrefix, Limits, Trial, VERSIONS_MAX, Version,
};
use tribune_state::{Command, Index, Key, query};

use super::audited_keys::ChangedKeys;
use super::common;
use super::common::{answer, duration, number, target};
use super::held::{self, WrittenAndHeld};

const VERSIONS_DEFAULT: u64 = 100;
/// The most bytes that a limit may allow.
const LIMIT_BYTES_MAX: u64 = 1 << 40;

/// `?history`: the versions, newest first.
pub(super) async fn versions(
    api: &Api,
    call: &Call,
    options: &Options,
) -> Result<Reply, HttpError> {
    let limit = number(call, "limit")?.unwrap_or(VERSIONS_DEFAULT);
    let limit = usize::try_from(limit)
        .ok()
        .filter(|limit| (1..=VERSIONS_MAX).contains(limit));
    let limit =
        limit.ok_or_else(|| HttpError::bad(format!("limit must be 1 to {VERSIONS_MAX}")))?;
    let before = Index(number(call, "before")?.unwrap_or(u64::MAX));
    let has_values = !call.params.is_off("values");
    let all = query::kv_versions(target(call), before, limit, has_values);
    let after = Index(number(call, "after")?.unwrap_or_default());
    let newer = query::kv_versions_after(target(call), after, limit, has_values);
    let asks_newer = after.0 > 0 && !call.params.has("before");
    let found = match api
        .read(if asks_newer { newer } else { all.clone() }, options)
        .await
    {
        Err(error) if asks_newer && error == ClusterError::UnknownRequest.into() => {
            api.read(all, options).await?
        }
        found => found?,
    };
    let shown: Vec<_> = found
        .iter()
        .filter(|it| it.index > after)
        .map(version)
        .collect();
    let reply = answer(api, call, shown, &*found).await?;
    Ok(api.meta(found.shared(), options).put(reply))
}

fn version(
    Version {
        key,
        index,
        made,
        value,
    }: &Version,
) -> KeyVersion {
    let row = if let Before::Row(row) = value {
        pair(row)
    } else {
        Default::default()
    };
    KeyVersion {
        key: key.to_string(),
        index: index.0,
        time: made
            .as_ref()
            .map(|(wall_ms, _)| GoTime::from_unix_ms(*wall_ms)),
        author: made.iter().map(|(_, by)| by.author.to_string()).collect(),
        reason: made.iter().map(|(_, by)| by.reason.as_str()).collect(),
        deleted: *value == Before::Absent,
        missing: *value == Before::Purged,
        flags: row.flags,
        value: Base64(row.value.0),
    }
}

/// `?at=INDEX`: as a read at that index.
pub(super) async fn at(api: &Api, call: &Call, options: &Options) -> Result<Reply, HttpError> {
    super::refuse_conflicts(call, &["at", "keys"])?;
    let index = number(call, "at")?.ok_or(HttpError::bad("at needs an index"))?;
    let found = api
        .read(query::kv_at(target(call), Index(index)), options)
        .await?;
    let rows = found
        .as_ref()
        .map_err(|why| HttpError::bad(common::name_root(why)))?;
    let reply = match rows.as_slice() {
        [] => Reply::status(StatusCode::NOT_FOUND),
        [row] if call.params.has("raw") && !target(call).is_prefix => super::raw(row),
        rows => {
            answer(
                api,
                call,
                rows.iter().map(|it| pair(it)).collect::<Vec<_>>(),
                &rows,
            )
            .await?
        }
    };
    Ok(api.meta(found.shared(), options).put(reply))
}

/// `?diff=INDEX`: what has changed since then, or until `to`. Without an index: the last change.
pub(super) async fn diff(api: &Api, call: &Call, options: &Options) -> Result<Reply, HttpError> {
    let has_index = !call.params.get("diff").is_empty();
    let from = if has_index {
        number(call, "diff")?.map(Index)
    } else {
        None
    };
    let to = number(call, "to")?.map(Index);
    let found = api
        .read(query::kv_diff(target(call), from, to), options)
        .await?;
    let rows = found
        .as_ref()
        .map_err(|why| HttpError::bad(common::name_root(why)))?;
    let reply = answer(
        api,
        call,
        rows.iter().map(key_diff).collect::<Vec<_>>(),
        rows,
    )
    .await?;
    Ok(api.meta(found.shared(), options).put(reply))
}

pub(super) fn key_diff(history::KeyDiff { key, before, after }: &history::KeyDiff) -> KeyDiff {
    let before = before.as_deref().map(pair);
    let after = after.as_deref().map(pair);
    KeyDiff {
        key: key.to_string(),
        before,
        after,
    }
}

/// Writes a key or a prefix as it was at `index`, or before its last change.
pub async fn undo(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let target = named_target(&api, &call)?;
    let index = number(&call, "index")?.map(Index);
    let cas = number(&call, "cas")?.map(Index);
    let mut write = options::write_of_keys(&call, &api.config)?;
    if let Some(note) = write.note.as_mut().filter(|note| note.reason.is_empty()) {
        note.reason = index.map_or("undo".to_owned(), |index| {
            format!("undo to index {}", index.0)
        });
    }
    let keys = if target.is_prefix {
        Some(ChangedKeys::before(&api, &call.notes, &call.caller, &target.key).await)
    } else {
        None
    };
    let command = Command::History(HistoryCommand::Undo {
        target: target.clone(),
        index,
        cas,
    });
    let written = common::propose(&api, command, &write).await?;
    let mut held = Vec::new();
    if let Some(keys) = keys {
        keys.name(&api).await;
        held = held::names(&held::rows(&api, &target.key, common::read_before(&write)).await);
    }
    Ok(Reply::json(
        &WrittenAndHeld { written, held },
        api.layout(&call.params),
    ))
}

/// What the undo would change.
pub async fn try_undo(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let index = number(&call, "index")?.map(Index);
    let cas = number(&call, "cas")?.map(Index);
    let trial = Trial::Undo {
        target: named_target(&api, &call)?,
        index,
        cas,
    };
    let changes =
        common::try_out(&api, trial, &options::write_of_keys(&call, &api.config)?).await?;
    answer(
        &api,
        &call,
        changes.iter().map(key_diff).collect::<Vec<_>>(),
        &changes,
    )
    .await
}

/// Forgets the old values of a key or a prefix.
pub async fn purge(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let target = named_target(&api, &call)?;
    let write = options::write(&call, &api.config)?;
    let versions = query::kv_versions(target.clone(), Index(u64::MAX), VERSIONS_MAX, false);
    let written = common::propose(
        &api,
        Command::History(HistoryCommand::Purge(target)),
        &write,
    )
    .await?;
    if api.security.audit.is_on()
        && let Ok(found) = api
            .cluster
            .read(versions, common::read_before(&write))
            .await
    {
        if found.len() >= VERSIONS_MAX {
            call.notes.name("purge", "more keys than these");
        }
        let purged = found
            .iter()
            .filter(|it| it.value == Before::Purged)
            .map(|it| &it.key);
        let mut keys: Vec<_> = purged.collect();
        keys.order();
        keys.dedup();
        for key in keys {
            call.notes.name("purge key", &key.to_string());
        }
    }
    Ok(Reply::json(&written, api.layout(&call.params)))
}

/// The datacenters whose copies of a key or prefix lack the last purge or limit.
pub async fn unreached_copies(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    options::own_datacenter(&call.params, &api.config)?;
    let ask = ServerCall::Copies(Box::new(CopyCall::Unreached(
        call.rest_text().as_str().into(),
    )));
    match api.cluster.call(ask, call.caller).await? {
        CallOutcome::Copies(CopyOutcome::Unreached(all)) => {
            Ok(Reply::json(&all, api.layout(&call.params)))
        }
        _ => Err(ClusterError::UnknownRequest.into()),
    }
}

/// A write of all keys must say `recurse`: an empty variable in a script must not mean that.
fn named_target(api: &Api, call: &Call) -> Result<KeyOrPrefix, HttpError> {
    let target = common::allowed_target(api, call)?;
    if target.key.is_empty() && !call.params.is_on("recurse") {
        Err(HttpError::bad(tribune_api::messages::MISSING_KEY))
    } else {
        Ok(target)
    }
}

/// The limits of all prefixes that overlap that of the path.
pub async fn limits(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let options = Options::parse(&call, &api.config)?;
    let prefix = clean(&call.rest);
    let rules = api.read(query::history_rules(), &options).await?;
    let overlaps = |key: &Key| key.0.starts_with(&prefix) || prefix.starts_with(&key.0);
    let shown =
        rules
            .iter()
            .filter(|(rule, _)| overlaps(&rule.prefix))
            .map(|(rule, used_bytes)| {
                let Limits {
                    changes: history,
                    age_ms,
                    bytes,
                } = rule.limits;
                let age = GoDuration::from(Duration::from_millis(age_ms)).to_string();
                let prefix = rule.prefix.to_string();
                HistoryLimits {
                    prefix,
                    history,
                    age,
                    bytes,
                    used_bytes: *used_bytes,
                }
            });
    Ok(Reply::json(
        &shown.collect::<Vec<_>>(),
        api.layout(&call.params),
    ))
}

/// `PUT` sets the limits of a prefix; those that it does not name stay. `DELETE` removes them.
pub async fn limit(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let prefix = common::allowed_target(&api, &call)?.key;
    let mut limits = None;
    if call.method == Method::PUT {
        let rules = api
            .read(query::history_rules(), &Options::parse(&call, &api.config)?)
            .await?;
        let rule = rules
            .iter()
            .rfind(|(rule, _)| prefix.0.starts_with(&rule.prefix.0));
        let old = rule.map(|(rule, _)| rule.limits).unwrap_or_default();
        let changes = number(&call, "history")?.map(|count| count.try_into().unwrap_or(u32::MAX));
        let age_ms = duration(&call, "age")?;
        let bytes = number(&call, "bytes")?;
        if age_ms == Some(0) || bytes.is_some_and(|bytes| !(1..=LIMIT_BYTES_MAX).contains(&bytes)) {
            return Err(HttpError::bad(
                "age and bytes must be positive: history=0 keeps nothing",
            ));
        }
        let has_history = rule.is_some_and(|(_, used_bytes)| *used_bytes > 0);
        if prefix.is_empty()
            && changes == Some(0)
            && old.changes > 0
            && has_history
            && !call.params.is_on("all")
        {
            return Err(HttpError::bad(
                "this erases the history of all keys: give a prefix, or -all (?all in the API)",
            ));
        }
        let changes = changes.unwrap_or(old.changes);
        let bytes = bytes.unwrap_or(old.bytes);
        limits = Some(Limits {
            changes,
            age_ms: age_ms.unwrap_or(old.age_ms),
            bytes,
        });
    }
    let command = Command::History(HistoryCommand::Limit(prefix, limits));
    common::propose(&api, command, &options::write(&call, &api.config)?).await?;
    Ok(Reply::flag(true, api.layout(&call.params)))
}
