//! Restores Consul's snapshot into a temporary server, and measures how long that takes.
//!
//! Invariant: that server listens only on the loopback interface, joins nobody, and has a gossip
//! key and a token of its own. It is stopped, and its data is deleted, when the rehearsal ends,
//! even if this process is killed.

use std::fs::File;
use std::io::{self, Cursor};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde_json::json;
use tokio::time::sleep;
use tribune_api::operator::backup::RestoreReport;
use tribune_cli_base::Failure;
use tribune_cli_base::gossip_key::new_key;
use tribune_cli_base::ports::PortBlock;
use tribune_cli_base::signals::Signals;
use tribune_client::{Client, Config, Token, raw};
use tribune_disk::private_file;

use super::usage::Usage;
use crate::consul;
use crate::directory::Directory;
use crate::servers::POLL_INTERVAL;
use crate::temporary_server::TemporaryServer;

/// An estimate of how long writes fail during a migration, not counting the time to save and
/// restore the snapshot. It covers stopping Consul's last follower and its leader, and telling the
/// agents about Tribune's servers by gossip.
const SWITCH_TIME: Duration = Duration::from_millis(800);
const START_TIME_MAX: Duration = Duration::from_secs(60);
/// The file for the output of the temporary server.
const LOG: &str = "log";

/// What a trial restore of Consul's snapshot has shown.
pub(crate) struct Rehearsal {
    pub archive: Bytes,
    pub report: RestoreReport,
    pub usage: Usage,
    pub save_time: Duration,
    pub restore_time: Duration,
    /// An estimate of how long writes fail during the migration, in addition to `save_time` and
    /// `restore_time`.
    pub switch_time: Duration,
}

impl Rehearsal {
    /// Predicts for how long writes will fail during the migration from Consul to Tribune.
    pub fn gap(&self) -> Duration {
        self.save_time + self.restore_time + self.switch_time
    }
}

/// Saves a snapshot from the Consul server `source`, and restores it into a temporary server.
pub(crate) async fn rehearse(
    source: &Client,
    directory: &Directory,
    datacenter: &str,
) -> Result<Rehearsal, Failure> {
    let mut began = Instant::now();
    let archive = match consul::own_snapshot(source).await {
        Ok(archive) => archive,
        // Consul refuses to take a snapshot while its last log entry is a Raft membership change.
        // Append a harmless entry and retry. This is done only after a failure, because `migrate
        // plan` should avoid writing to Consul.
        Err(_) => {
            consul::allow_snapshot(source).await;
            began = Instant::now();
            consul::own_snapshot(source).await?
        }
    };
    let save_time = began.elapsed();
    let usage = Usage::read(&archive)?;
    let restored = restore(archive.clone(), directory, datacenter).await;
    let (report, restore_time) = restored.map_err(|error| Failure::text(error.to_string()))?;
    Ok(Rehearsal {
        archive,
        report,
        usage,
        save_time,
        restore_time,
        switch_time: SWITCH_TIME,
    })
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum RehearsalError {
    /// Preparing the temporary server has failed, so the trial restore of Consul's snapshot did not
    /// take place.
    #[error("Cannot prepare the rehearsal: {0}")]
    Setup(#[from] io::Error),
    /// The server has exited or did not answer in time, so the snapshot was not tested.
    #[error("Cannot start a temporary server for the rehearsal: {last_line}")]
    NoServer { last_line: String },
    #[error("The restore failed in the rehearsal: {0}")]
    Restore(#[from] tribune_client::Error),
    #[error("The rehearsal was interrupted")]
    Interrupted,
}

/// Restores `archive` into a temporary server. Returns the report, and how long the restore took.
pub(crate) async fn restore(
    archive: Bytes,
    directory: &Directory,
    datacenter: &str,
) -> Result<(RestoreReport, Duration), RehearsalError> {
    let mut signals =
        Signals::listen().map_err(|failure| io::Error::other(failure.text.unwrap_or_default()))?;
    tokio::select! {
        restored = start_and_restore(archive, directory, datacenter) => restored,
        _ = signals.next() => Err(RehearsalError::Interrupted),
    }
}

async fn start_and_restore(
    archive: Bytes,
    directory: &Directory,
    datacenter: &str,
) -> Result<(RestoreReport, Duration), RehearsalError> {
    let temp_dir = tempfile::Builder::new()
        .prefix("rehearsal")
        .tempdir_in(directory.path(""))?;
    let mut ports = PortBlock::claim()?;
    let (mut server, client) = start_server(temp_dir.path(), datacenter, &mut ports)?;
    await_start(&mut server.process, &client, &temp_dir.path().join(LOG)).await?;
    restore_into(&client, archive).await
}

/// Waits until the temporary server has elected itself, and accepts the ACL token that `api` sends.
/// If the server exits or takes too long, the error quotes the last line of its log.
async fn await_start(server: &mut Child, api: &Client, log: &Path) -> Result<(), RehearsalError> {
    let began = Instant::now();
    while api.get("/v1/acl/token/self").consistent().await.is_err() {
        let is_running = matches!(server.try_wait(), Ok(None));
        if !is_running || began.elapsed() > START_TIME_MAX {
            let bytes = std::fs::read(log)?;
            let text = String::from_utf8_lossy(&bytes);
            let last_line = text.lines().last().unwrap_or("its log is empty").to_owned();
            return Err(RehearsalError::NoServer { last_line });
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn restore_into(
    server: &Client,
    archive: Bytes,
) -> Result<(RestoreReport, Duration), RehearsalError> {
    let began = Instant::now();
    let request = raw::restore(
        server,
        "/v1/snapshot",
        &[("save", "false")],
        Cursor::new(archive),
    );
    let mut report = request.await?;
    // This restore went into a temporary test server. Omit the token changes from its report,
    // because they do not apply to the real Tribune cluster.
    report.tokens = None;
    Ok((report, began.elapsed()))
}

/// Runs this program as a single server with its data in `temp_dir`. Returns the server, and a
/// client that has its management token.
fn start_server(
    temp_dir: &Path,
    datacenter: &str,
    ports: &mut PortBlock,
) -> io::Result<(TemporaryServer, Client)> {
    let http_port = ports.take()?;
    let server_port = ports.take()?;
    let gossip_port = ports.take()?;
    let token = uuid::Uuid::new_v4().to_string();
    let config = json!({
        "server": true,
        "bootstrap_expect": 1,
        "datacenter": datacenter,
        "node_name": "tribune-rehearsal",
        "data_dir": temp_dir.join("data"),
        "bind_addr": "127.0.0.1",
        "encrypt": new_key(),
        "disable_update_check": true,
        "acl": {
            "enabled": true, "default_policy": "deny", "tokens": { "initial_management": token },
        },
        "ports": {
            "http": http_port, "server": server_port, "serf_lan": gossip_port,
            "serf_wan": -1, "dns": -1, "grpc_tls": -1,
        },
    });
    let config_file = temp_dir.join("config.json");
    let log = File::create(temp_dir.join(LOG))?;
    private_file::write(&config_file, config.to_string().as_bytes())?;
    let client_config = Config {
        token: Some(Token::new(token)),
        ..Config::new(format!("127.0.0.1:{http_port}"))
    };
    let client = Client::new(client_config).map_err(io::Error::other)?;
    let mut command = Command::new(tribune_os::process::program::path()?);
    command
        .args(["agent", "-config-file"])
        .arg(config_file)
        .env_remove("NOTIFY_SOCKET");
    let child = command
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .spawn()?;
    Ok((TemporaryServer::watch(child, temp_dir), client))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{agent, client};

    #[tokio::test]
    async fn a_server_that_exits_is_explained_by_its_log_in_any_encoding() {
        let folder = tempfile::tempdir().unwrap();
        let log = folder.path().join(LOG);
        std::fs::write(&log, b"starting\ncannot create /caf\xe9\n").unwrap();
        let mut server = Command::new("false").spawn().unwrap();
        server.wait().unwrap();
        let error = await_start(&mut server, &client(agent(json!({}))), &log)
            .await
            .unwrap_err();
        assert!(
            error.to_string().contains(": cannot create /caf"),
            "{error}"
        );
    }

    #[tokio::test]
    async fn a_refused_snapshot_fails_the_rehearsal() {
        let server = client(agent(json!({ "/v1/snapshot": 400 })));
        let error = restore_into(&server, Bytes::new()).await.unwrap_err();
        assert!(matches!(error, RehearsalError::Restore(_)), "{error}");
    }
}
