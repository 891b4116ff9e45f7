//! `/v1/snapshot` saves and restores snapshots, and `/v1/operator/backup` reports the status of
//! scheduled backups.
//!
//! A restore covers all data, only the ACL data, or the keys under a prefix. All three go through
//! `restore_rows`, which reads and checks the archive, replaces the data, and reports the result.
//! `dry_run` reads the archive in the same way, but writes nothing.

use std::io;
use std::sync::Arc;

use futures_util::TryStreamExt as _;
use hyper::StatusCode;
use hyper::header::HeaderValue;
use tokio::sync::OwnedSemaphorePermit;
use tokio_util::io::{StreamReader, SyncIoBridge};
use tribune_api::duration::GoDuration;
use tribune_api::operator::backup::{BackupStatus, RestoreReport, STANDBY_WARNING};
use tribune_api::time::GoTime;
use tribune_backup::restore::{CheckedArchive, RestoreError};
use tribune_backup::{archive, resync};
use tribune_base::clock::wall_ms;
use tribune_base::task::spawn_blocking;
use tribune_cluster::server_call::ServerCall;
use tribune_cluster::{Read, Write};
use tribune_http_api::meta::Meta;
use tribune_http_api::options::Options;
use tribune_http_api::{Api, Call, HttpError, access, options};
use tribune_http_server::Reply;
use tribune_http_server::body::RequestBody;
use tribune_state::backup::RestoreScope;
use tribune_state::history::DryRunRequest;
use tribune_state::{Index, Key, Refusal, query};

use crate::kv::audited_keys::ChangedKeys;
use crate::kv::held;

/// The index in a `RestoreScope` says when the snapshot was saved, which is unknown until the
/// archive has been read. `CheckedArchive::read` replaces this placeholder.
const INDEX_UNKNOWN: Index = Index(0);

/// The HTTP status for a snapshot that is refused during a migration from Consul, if retrying
/// cannot help. Consul returns 500 for every failed restore, but a 500 would make the migration
/// send the same archive again.
const REFUSED_IN_MIGRATION: StatusCode = StatusCode::UNPROCESSABLE_ENTITY;

/// The empty prefix, which matches every key.
const ALL_KEYS: &str = "";

/// Sends a snapshot archive of the cluster's data.
///
/// Source: Consul 2.1 documentation, "Snapshots API"; transcripts/status/paths.txt.
pub async fn save(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let read = Options::parse(&call, &api.config)?.read;
    let consistency = read.consistency;
    let export = api.cluster.export(read).await?;
    let meta = Meta::new(export.head.index, api.cluster.contact(), consistency);
    let parts = archive(export, api.long_work.0.clone())?;
    let parts = parts.inspect_err(|error| {
        tracing::warn!(%error, "a snapshot for a client is incomplete: save it again");
    });
    Ok(meta.put(Reply::download(
        HeaderValue::from_static("application/x-gzip"),
        parts,
    )))
}

/// Replaces the cluster's data with the snapshot archive in the request body.
///
/// Source: Consul's behaviour, as recorded in transcripts/status/basic.txt.
pub async fn restore(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    restore_rows(api, call, RestoreScope::All(INDEX_UNKNOWN)).await
}

/// Restores only the keys under a prefix. This has its own path instead of a parameter, because an
/// agent that ignored the parameter would replace all data.
pub async fn restore_keys(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let prefix = required_prefix(&call)?;
    restore_rows(api, call, RestoreScope::Keys(prefix)).await
}

fn required_prefix(call: &Call) -> Result<Key, HttpError> {
    let prefix = call
        .params
        .find("prefix")
        .filter(|text| !text.is_empty())
        .map(Key::from);
    prefix.ok_or(HttpError::bad("the parameter prefix is missing"))
}

/// Restores only the ACL data, such as tokens and policies. Consul has no such route.
pub async fn restore_acl(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    restore_rows(api, call, RestoreScope::Acl(INDEX_UNKNOWN)).await
}

/// Reports what a restore would do, without performing it. `prefix` or `only=acl` limits its scope.
pub async fn dry_run(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    options::own_datacenter(&call.params, &api.config)?;
    let scope = match (call.params.find("only"), call.params.has("prefix")) {
        (None, false) => RestoreScope::All(INDEX_UNKNOWN),
        (None, true) => RestoreScope::Keys(required_prefix(&call)?),
        (Some("acl"), false) => RestoreScope::Acl(INDEX_UNKNOWN),
        _ => {
            return Err(HttpError::bad(
                "`only` must be acl, and cannot be combined with `prefix`",
            ));
        }
    };
    let archive_or_invalid = read_archive(&api, call.body, scope.clone()).await?;
    let (checked, _permit) =
        archive_or_invalid.map_err(|error| archive_error(error, StatusCode::BAD_REQUEST))?;
    let mut locked_keys = Vec::new();
    if let RestoreScope::Keys(prefix) = scope {
        locked_keys = held::names(&held::rows(&api, &prefix, Read::of(&call.caller)).await);
        // A restore of these keys is refused while a change to them is being rolled out to the
        // nodes, so the dry run must fail then too. A push (a bulk write of keys) follows the same
        // rule, so ask the servers whether they would allow one.
        let push = query::kv_trial(DryRunRequest::Push { prefix, cas: None });
        let trial = api.cluster.read(push, Read::of(&call.caller)).await;
        // The query above simulates a bulk write to these keys, only to learn whether a change to
        // them is being rolled out, which would make the real restore fail. That case yields a
        // conflict. Other refusals and errors are ignored.
        if let Ok(Err(Refusal::Conflict(message))) = trial.as_deref() {
            return Err(HttpError::new(StatusCode::CONFLICT, message.clone()));
        }
    }
    let warning = origin_warning(&api, &checked.report).await;
    let mut report = checked
        .dry_run(&*api.cluster, &api.security.access, &call.caller)
        .await?;
    report.held = locked_keys;
    let reply = Reply::json(&report, api.layout(&call.params));
    Ok(with_optional_warning(reply, warning))
}

fn with_optional_warning(reply: Reply, warning: Option<String>) -> Reply {
    match warning {
        Some(warning) => access::with_warning(reply, &warning),
        None => reply,
    }
}

/// Returns a warning if the snapshot comes from another datacenter that is still running. The
/// operator then probably meant to restore it there.
async fn origin_warning(api: &Api, report: &RestoreReport) -> Option<String> {
    let name = report.other_datacenter.as_ref()?;
    let datacenters = api.membership.datacenters().await;
    let origin = datacenters
        .iter()
        .find(|datacenter| datacenter.is_named(name))?;
    let here = &api.config.node.datacenter;
    if !origin.servers.iter().any(|server| server.is_alive) {
        return None;
    }
    Some(format!(
        "this snapshot is from the datacenter {name:?}, which is running, and not from {here:?}"
    ))
}

/// A valid archive with its restore permit, or the reason why it is unreadable or invalid.
type ArchiveOrInvalid = io::Result<(CheckedArchive, OwnedSemaphorePermit)>;

/// Reads and validates the snapshot archive in a request body. The returned permit limits the
/// number of concurrent restores.
///
/// The inner error means that the archive is unreadable or invalid. It is kept apart because its
/// HTTP status depends on the request. The outer error means that too many restores are in
/// progress, or that the task that reads the archive has panicked.
async fn read_archive(
    api: &Api,
    body: RequestBody,
    scope: RestoreScope,
) -> Result<ArchiveOrInvalid, HttpError> {
    let busy = |_| HttpError::busy("other restores are in progress: try again later");
    let permit = api
        .budgets
        .restores
        .clone()
        .try_acquire_owned()
        .map_err(busy)?;
    let directory = match &api.config.role.data_dir {
        Some(data_dir) if !api.config.dev => data_dir.clone(),
        _ => std::env::temp_dir(),
    };
    let mut body = SyncIoBridge::new(StreamReader::new(body.into_parts()));
    let datacenter = api.config.node.datacenter.clone();
    let read = move || {
        let checked = CheckedArchive::read(&mut body, scope, &directory, &datacenter)?;
        Ok((checked, permit))
    };
    Ok(spawn_blocking(read).await.map_err(io::Error::from)?)
}

/// Replaces the data in `scope` with that of the snapshot archive in the request body.
async fn restore_rows(api: Arc<Api>, call: Call, scope: RestoreScope) -> Result<Reply, HttpError> {
    options::own_datacenter(&call.params, &api.config)?;
    // The write has no client address, so that per-client rate limits cannot interrupt the restore.
    let mut write = Write {
        client: None,
        ..options::write_of_keys(&call, &api.config)?
    };
    let is_keys_only = matches!(scope, RestoreScope::Keys(_));
    let replaced_prefix = replaced_prefix(&scope);
    let logged_prefix = logged_prefix(&scope);
    let above = parse_above(&call)?;
    // Only the `migrate` command sets the parameter `standby`. It makes the restore fail unless the
    // cluster is in standby, the mode in which it accepts no writes other than restores.
    let is_migration = call.params.is_on("standby");
    let refusal_status = refusal_status(&scope, is_migration);

    let archive_or_invalid = read_archive(&api, call.body, scope).await?;
    let (mut checked, _permit) =
        archive_or_invalid.map_err(|error| archive_error(error, refusal_status))?;
    checked
        .continue_above(above)
        .map_err(|error| HttpError::bad(error.to_string()))?;
    checked.needs_standby = is_migration;

    let origin_warning = origin_warning(&api, &checked.report).await;
    if let Some(warning) = &origin_warning {
        tracing::warn!(client = %call.transfer.client, "starting a restore, but {warning}");
    }
    if let Some(note) = write.note.as_mut().filter(|note| note.reason.is_empty()) {
        note.reason = format!("restore of the backup with index {}", checked.report.index);
    }

    let saves_backup_first = !is_keys_only && !call.params.is_off("save");
    let changed_keys = match &replaced_prefix {
        Some(prefix) => Some(ChangedKeys::before(&api, &call.notes, &call.caller, prefix).await),
        None => None,
    };
    let report = checked
        .restore(
            &*api.cluster,
            &api.security.access,
            &write,
            saves_backup_first,
        )
        .await;
    // `name` lists the changed keys in the audit log. Do that before checking whether the restore
    // has succeeded, because even a failed restore may have changed some keys.
    if let Some(changed_keys) = changed_keys {
        changed_keys.name(&api).await;
    }
    let mut report = report.map_err(|error| restore_error(&error, refusal_status))?;

    if is_keys_only && let Some(prefix) = replaced_prefix {
        // Report the keys that were left alone because they are locked.
        report.held = held::names(&held::rows(&api, &prefix, Read::of(&call.caller)).await);
    }

    // After a full or ACL restore, tell the agents to register their services again.
    if !is_keys_only {
        if api.membership.is_remote {
            // The snapshot was restored in another datacenter (`?dc=`), whose agents are not in our
            // gossip pool. So ask a server there to gossip the event that makes them register their
            // services again.
            let announce = ServerCall::SendEvent {
                name: resync::EVENT.into(),
                payload: Vec::new(),
            };
            // A failure can be ignored, because the agents also register their services again at
            // their next full sync.
            let _ = api.cluster.call(announce, call.caller.clone()).await;
        } else {
            resync::announce(&api.membership.lan, api.local.clone()).await;
        }
    }

    let client = call.transfer.client;
    tracing::info!(%client, index = report.index, prefix = logged_prefix, "restored a snapshot");
    log_left_out(&report);
    let warning = if report.is_in_standby {
        tracing::warn!(%client, "a snapshot was restored, but {STANDBY_WARNING}");
        Some(with_standby_warning(origin_warning))
    } else {
        origin_warning
    };
    let wants_report = call.params.is_on("report");
    let reply = if wants_report {
        Reply::json(&report, api.layout(&call.params))
    } else {
        Reply::done()
    };
    Ok(with_optional_warning(reply, warning))
}

/// Adds to `origin_warning` that the restored cluster is in standby, and so rejects writes.
fn with_standby_warning(origin_warning: Option<String>) -> String {
    let start = origin_warning
        .map(|text| format!("{text}; "))
        .unwrap_or_default();
    start + STANDBY_WARNING
}

/// Returns the prefix to name in the agent's log, if a restore is limited to the keys under one.
fn logged_prefix(scope: &RestoreScope) -> Option<String> {
    match scope {
        RestoreScope::Keys(prefix) => Some(prefix.to_string()),
        _ => None,
    }
}

/// Returns the prefix of the keys that a restore replaces, or `None` if it replaces no keys.
fn replaced_prefix(scope: &RestoreScope) -> Option<Key> {
    match scope {
        RestoreScope::Keys(prefix) => Some(prefix.clone()),
        RestoreScope::All(_) => Some(Key::from(ALL_KEYS)),
        RestoreScope::Acl(_) => None,
    }
}

/// Parses the parameter `above`: all writes after a full restore get a higher index than this. A
/// migration from Consul sets it, so that the indexes that applications see do not go backwards.
fn parse_above(call: &Call) -> Result<Index, HttpError> {
    let above = call.params.find("above").map_or(Ok(0), str::parse);
    let above = above.map_err(|_| HttpError::bad("the parameter above must be an index"))?;
    Ok(Index(above))
}

/// Logs a warning for each kind of row in the snapshot that was not restored.
fn log_left_out(report: &RestoreReport) {
    for (what, left_out) in &report.left_out {
        tracing::warn!(
            count = left_out.count,
            "{what} of the snapshot are left out: {}",
            left_out.reason
        );
    }
}

/// Returns the HTTP status for an archive that is at fault, so that sending it again cannot help.
fn refusal_status(scope: &RestoreScope, is_migration: bool) -> StatusCode {
    if is_migration {
        return REFUSED_IN_MIGRATION;
    }
    match scope {
        // A full restore is Consul's endpoint, and keeps Consul's status.
        RestoreScope::All(_) => StatusCode::INTERNAL_SERVER_ERROR,
        RestoreScope::Keys(_) | RestoreScope::Acl(_) => StatusCode::BAD_REQUEST,
    }
}

fn archive_error(error: io::Error, refusal_status: StatusCode) -> HttpError {
    if error.kind() == io::ErrorKind::InvalidData {
        return HttpError::new(refusal_status, error.to_string());
    }
    error.into()
}

fn restore_error(error: &RestoreError, refusal_status: StatusCode) -> HttpError {
    let text = format!("failed to restore snapshot: {error}");
    if matches!(error, RestoreError::Refused(_)) {
        return HttpError::new(refusal_status, text);
    }
    HttpError::internal(text)
}

/// Reports the status of scheduled backups, or `null` if none are scheduled.
pub async fn schedule(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let found = api
        .read(
            query::backup_schedule(),
            &Options::parse(&call, &api.config)?,
        )
        .await?;
    let status = found.as_deref().map(|schedule| {
        let (node, name) = schedule.last.clone().unwrap_or_default();
        let has_succeeded = schedule.last.is_some();
        // `since_ms` is the start of the last successful backup, or else of the first attempt.
        let last_success_s = has_succeeded.then(|| (schedule.since_ms / 1000).cast_signed());
        let interval = std::time::Duration::from_millis(schedule.interval_ms);
        BackupStatus {
            interval: GoDuration::from(interval).to_string(),
            last_success: last_success_s
                .map(GoTime::from_unix_secs)
                .unwrap_or_default(),
            node,
            name,
            is_late: schedule.is_late(wall_ms()),
            error: schedule.error.clone(),
        }
    });
    Ok(Reply::json(&status, api.layout(&call.params)))
}
