//! The agent's data directory: opens it at the start, and notices when somebody removes it.
//!
//! A server that has lost its Raft log refuses writes on its own. This module only reports the
//! loss to the operator.

use std::fmt::Display;
use std::future::pending;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tribune_base::Failure;
use tribune_base::listeners::{ENDING_INTERVAL, ENDING_TIME_MAX};
use tribune_base::task::spawn_blocking;
use tribune_config::RuntimeConfig;
use tribune_disk::LockError;
use tribune_membership::LanPool;
use tribune_server::{
    DataDir, DataDirError, DataDirOptions, DirMonitor, Identity, Server, log_mark,
};
use tribune_takeover::{HandoverFiles, Report, Takeover, TakeoverError, has_taken_over, servers};

/// How often the agent checks that its data directory still exists.
const MONITOR_INTERVAL: Duration = Duration::from_secs(1);

/// The agent's identity and its data directory.
pub struct Data {
    pub identity: Identity,
    /// The open data directory, or `None` if the agent stores nothing on disk.
    pub dir: Option<DataDir>,
    /// The report of the import, if this start has imported the files of a Consul agent.
    pub import: Option<Report>,
    /// The instructions of `tribune migrate`, if this agent replaces a Consul server.
    pub handover: Option<HandoverFiles>,
}

impl Data {
    /// Opens the configured data directory, if there is one. `accepted` lists the files that the
    /// operator has allowed to be missing.
    ///
    /// The directory may belong to a Consul agent that Tribune replaces. In that case, this
    /// imports Consul's files into a `tribune` subdirectory, and points `config` at that
    /// subdirectory. It also empties the default gossip label in `config`, because Consul's agents
    /// use none.
    ///
    /// # Errors
    /// If the directory is in use, or lacks a file that is not listed in `accepted`.
    pub fn open(config: &mut RuntimeConfig, accepted: &[String]) -> Result<Data, Failure> {
        let takeover = Takeover::find(config);
        if let Some(takeover) = &takeover {
            takeover.configure(config);
        }
        let node_id = uuid::Uuid::try_parse(&config.node.id).ok();
        let Some(path) = config.persistent_dir() else {
            return Ok(Data {
                identity: Identity::fresh(node_id),
                dir: None,
                import: None,
                handover: None,
            });
        };
        let options = DataDirOptions {
            node: config.node.name.as_str().into(),
            node_id,
            accepted: accepted.to_vec(),
            is_client: !config.role.server,
        };
        let is_locked =
            |error: &DataDirError| matches!(error, DataDirError::Lock(LockError::Held { .. }));
        let mut dir = retry_while_in_use(|| DataDir::open(path, &options), is_locked)?;
        let consul_runs = |error: &TakeoverError| matches!(error, TakeoverError::Running { .. });
        let import = match takeover {
            Some(takeover) => {
                retry_while_in_use(|| takeover.import(config, &mut dir), consul_runs)?
            }
            None => None,
        };
        Ok(Data {
            identity: dir.identity.clone(),
            dir: Some(dir),
            import,
            handover: None,
        })
    }
}

/// Retries `attempt` for a few seconds while another process uses the data directory, because that
/// process may be about to exit.
#[expect(clippy::print_stdout, reason = "logging is not set up yet")]
fn retry_while_in_use<T, E: Display>(
    mut attempt: impl FnMut() -> Result<T, E>,
    is_in_use: impl Fn(&E) -> bool,
) -> Result<T, E> {
    let until = Instant::now() + ENDING_TIME_MAX;
    let mut is_reported = false;
    loop {
        match attempt() {
            Err(error) if is_in_use(&error) && Instant::now() < until => {
                if !is_reported {
                    is_reported = true;
                    println!("==> {error}: waiting a few seconds for it to exit");
                }
                std::thread::sleep(ENDING_INTERVAL);
            }
            result => return result,
        }
    }
}

/// Returns an error if this client agent has replaced Consul's too early, while the cluster's
/// servers still run Consul. If the agent has used Tribune servers before, the error is only
/// logged.
///
/// The caller runs this in a `select!` and stops the agent as soon as it returns. So if the agent
/// may keep running, the future stays pending forever.
pub async fn refuse_consul_servers(
    config: &RuntimeConfig,
    identity: &Identity,
    pool: &LanPool,
) -> Failure {
    if !config.role.server
        && has_taken_over(config)
        && let Err(error) = servers::verify(pool).await
    {
        let is_data_dir_new = !identity.is_complete;
        if is_data_dir_new {
            return error.into();
        }
        // All live servers run Consul, which this agent cannot use. It keeps running anyway,
        // because it has used Tribune servers before, and they may come back.
        tracing::error!("{error}");
    }
    pending().await
}

/// Reports when a part of the data directory is removed, and when it is back. Runs until the
/// shutdown.
pub async fn watch(mut monitor: DirMonitor, is_server: bool, shutdown: CancellationToken) {
    // The path that was last reported as removed.
    let mut reported = None;
    loop {
        let slept = shutdown.run_until_cancelled(sleep(MONITOR_INTERVAL)).await;
        let is_shutting_down = slept.is_none();
        if is_shutting_down {
            return;
        }
        // Check on a blocking thread, because a disk that hangs must not hold up other tasks.
        let checked = spawn_blocking(move || (monitor.removed(), monitor)).await;
        let Ok((removed, returned_monitor)) = checked else {
            return;
        };
        monitor = returned_monitor;
        if removed != reported {
            report(removed.as_ref(), is_server);
            reported = removed;
        }
    }
}

/// Periodically saves the last applied position of the Raft log to a separate file, and once more
/// when the shutdown begins. At its next start, the server can then notice if its log was replaced
/// by an older copy. This is done only in a cluster with a single server, where no other server
/// would notice the loss.
pub async fn mark_log(server: Server, path: PathBuf, shutdown: CancellationToken) {
    let mut last_mark = None;
    let mut is_shutting_down = false;
    while !is_shutting_down {
        let slept = shutdown.run_until_cancelled(sleep(MONITOR_INTERVAL)).await;
        is_shutting_down = slept.is_none();
        if let Some(mark) = log_mark::of(&server.view())
            && last_mark != Some(mark)
        {
            last_mark = Some(mark);
            let path = path.clone();
            let _ = spawn_blocking(move || log_mark::write(&path, mark)).await;
        }
    }
}

/// Logs that the file or directory `removed` has disappeared from the agent's data directory. If
/// `removed` is `None`, logs that the data directory is complete again.
fn report(removed: Option<&PathBuf>, is_server: bool) {
    match removed.map(|path| path.display()) {
        None => tracing::info!("the data directory is complete again"),
        Some(path) if is_server => tracing::error!(
            %path,
            "a part of the data directory was removed, replaced or truncated: this server refuses \
             writes, because they would be lost at its next start. If it was moved, move it back. \
             Otherwise save the data with `tribune snapshot save -stale FILE` before you restart \
             this server"
        ),
        Some(path) => tracing::error!(
            %path,
            "a part of the data directory was removed or replaced: the next start would not know \
             the services that were registered with this agent. Put it back, or restart the agent \
             and register them again"
        ),
    }
}
