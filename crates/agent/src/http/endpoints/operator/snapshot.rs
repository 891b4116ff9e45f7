//! `/v1/snapshot` saves and restores, and `/v1/operator/backup` says how scheduled backups go.

use std::io;
use std::sync::Arc;

use futures_util::TryStreamExt as _;
use hyper::header::HeaderValue;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio_util::io::{StreamReader, SyncIoBridge};
use tribune_api::duration::GoDuration;
use tribune_api::operator::backup::BackupStatus;
use tribune_api::time::GoTime;
use tribune_runtime::clock::wall_ms;
use tribune_state::backup::RestoreScope;
use tribune_state::{Index, Key, query};

use crate::backup::restore::CheckedArchive;
use crate::backup::{archive, resync};
use crate::http::meta::Meta;
use crate::http::options::{self, Options};
use crate::http::{Api, Call, HttpError, Reply};

/// The most archives that an agent unpacks at a time.
const RESTORES_MAX: usize = 2;

/// Source: Consul 2.1 documentation, "Snapshots API"; transcripts/status/paths.txt.
pub async fn save(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let read = Options::parse(&call, &api.config)?.read;
    let consistency = read.consistency;
    let export = api.cluster.export(read).await?;
    let meta = Meta::new(export.head.index, api.cluster.contact(), consistency);
    let parts = archive(export, api.operation.long_work.clone())?;
    let parts = parts.inspect_err(|error| {
        tracing::warn!(%error, "a snapshot for a client is incomplete: save it again");
    });
    Ok(meta.put(Reply::download(HeaderValue::from_static("application/x-gzip"), parts)))
}

/// Source: transcripts/status/basic.txt.
pub async fn restore(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    for name in ["prefix", "only", "dry-run", "dry_run"] {
        if call.params.has(name) {
            return Err(HttpError::bad(format!(
                "{name} is no parameter of this route, which replaces all data: see `tribune \
                 snapshot restore -help`"
            )));
        }
    }
    restore_rows(api, call, RestoreScope::All(Index(0))).await
}

/// It has a path of its own: an agent that ignored a parameter would replace everything.
pub async fn restore_keys(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let prefix = call.params.find("prefix").filter(|text| !text.is_empty()).map(Key::from);
    let prefix = prefix.ok_or(HttpError::bad("the parameter prefix is missing"))?;
    restore_rows(api, call, RestoreScope::Keys(prefix)).await
}

/// Tribune's own route: replaces only the tokens, policies and the like.
pub async fn restore_acl(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    restore_rows(api, call, RestoreScope::Acl(Index(0))).await
}

async fn restore_rows(api: Arc<Api>, call: Call, scope: RestoreScope) -> Result<Reply, HttpError> {
    static RUNNING: Semaphore = Semaphore::const_new(RESTORES_MAX);
    options::own_datacenter(&call.params, &api.config)?;
    let busy = |_| HttpError::busy("other restores are under way: try again later");
    let permit = RUNNING.try_acquire().map_err(busy)?;
    let data_dir = api.config.role.data_dir.clone().filter(|_| !api.config.dev);
    let folder = data_dir.unwrap_or_else(std::env::temp_dir);
    let shown_prefix =
        if let RestoreScope::Keys(prefix) = &scope { Some(prefix.to_string()) } else { None };
    let mut body = SyncIoBridge::new(StreamReader::new(call.body.into_parts()));
    let read = move || (CheckedArchive::read(&mut body, scope, &folder), permit);
    let (checked, _permit) = spawn_blocking(read).await.map_err(io::Error::from)?;
    let report = checked?.restore(&*api.cluster, &call.caller).await;
    let report =
        report.map_err(|why| HttpError::internal(format!("failed to restore snapshot: {why}")))?;
    if shown_prefix.is_none() {
        resync::announce(&api).await;
    }
    let client = call.transfer.client;
    tracing::info!(%client, index = report.index, prefix = shown_prefix, "restored a snapshot");
    for (what, left) in &report.left_out {
        tracing::warn!(count = left.count, "{what} of the snapshot are left out: {}", left.reason);
    }
    let wants_report = call.params.has("report");
    Ok(if wants_report { Reply::json(&report, api.layout(&call.params)) } else { Reply::done() })
}

/// `null` without scheduled backups.
pub async fn schedule(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let found = api.read(query::backup_schedule(), &Options::parse(&call, &api.config)?).await?;
    let status = found.as_deref().map(|schedule| {
        let (node, name) = schedule.last.clone().unwrap_or_default();
        let seconds = schedule.last.as_ref().map(|_| (schedule.since_ms / 1000).cast_signed());
        let interval = std::time::Duration::from_millis(schedule.interval_ms);
        BackupStatus {
            interval: GoDuration::from(interval).to_string(),
            last_success: seconds.map(GoTime::from_unix_secs).unwrap_or_default(),
            node,
            name,
            is_late: schedule.is_late(wall_ms()),
            error: schedule.error.clone(),
        }
    });
    Ok(Reply::json(&status, api.layout(&call.params)))
}
