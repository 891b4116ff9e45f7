//! Restores Consul's snapshot into a temporary server, and measures how long that takes.
//!
//! Invariant: that server listens only on the loopback interface, joins nobody, and has a gossip
//! key and a token of its own. It ends, and its data is deleted, when the rehearsal does.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Cursor};
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde_json::json;
use tokio::time::sleep;
use tribune_api::catalog::NodeService;
use tribune_api::operator::backup::RestoreReport;
use tribune_archive::Row;
use tribune_cli_base::Failure;
use tribune_cli_base::signals::Signals;
use tribune_client::{Client, Config, Token, raw};
use tribune_disk::private_file;
use tribune_state::catalog::SERVER_SERVICE;

use crate::directory::Directory;
use crate::servers::POLL_INTERVAL;
use crate::{consul, failed};

/// The rest of a gap: two servers stop, and gossip tells the agents about the new ones.
const SWITCH_TIME: Duration = Duration::from_millis(800);
const START_TIME_MAX: Duration = Duration::from_secs(60);

pub(super) struct Rehearsal {
    pub report: RestoreReport,
    pub usage: Usage,
    pub save_time: Duration,
    pub restore_time: Duration,
}

/// What a restore takes, but a move may harm.
#[derive(Debug, Default)]
pub(super) struct Usage {
    /// With the name of each session.
    pub session_ttls: Vec<(Duration, String)>,
    /// The services that need a feature which Tribune lacks.
    pub unsupported: BTreeMap<&'static str, BTreeSet<String>>,
    /// The services and sessions of each node.
    pub by_node: BTreeMap<String, BTreeSet<String>>,
}

impl Rehearsal {
    pub fn gap(&self) -> Duration {
        self.save_time + self.restore_time + SWITCH_TIME
    }
}

pub(super) async fn rehearse(
    source: &Client,
    directory: &Directory,
    datacenter: &str,
) -> Result<Rehearsal, Failure> {
    let began = Instant::now();
    let archive = consul::snapshot(source, true).await?;
    let save_time = began.elapsed();
    let mut usage = Usage::default();
    let read = tribune_archive::read(&mut &archive[..], &mut |row| {
        usage.add(&row);
        Ok(())
    });
    read.map_err(failed("Tribune cannot read Consul's snapshot"))?;
    let mut signals = Signals::listen()?;
    let (report, restore_time) = tokio::select! {
        restored = restore(archive, directory, datacenter) => restored?,
        _ = signals.next() => return Err(Failure::text("The rehearsal was interrupted")),
    };
    Ok(Rehearsal { report, usage, save_time, restore_time })
}

async fn restore(
    archive: Bytes,
    directory: &Directory,
    datacenter: &str,
) -> Result<(RestoreReport, Duration), Failure> {
    let cannot = "Cannot start a temporary server for the rehearsal";
    let folder = tempfile::Builder::new().prefix("rehearsal").tempdir_in(directory.path(""));
    let folder = folder.map_err(failed(cannot))?;
    let (mut server, client) = start(folder.path(), datacenter).map_err(failed(cannot))?;
    let began = Instant::now();
    while client.get("/v1/acl/token/self").consistent().await.is_err() {
        if !matches!(server.0.try_wait(), Ok(None)) || began.elapsed() > START_TIME_MAX {
            let log = std::fs::read_to_string(folder.path().join("log")).unwrap_or_default();
            return Err(Failure::text(format!("{cannot}: {}", log.lines().last().unwrap_or(""))));
        }
        sleep(POLL_INTERVAL).await;
    }
    let began = Instant::now();
    let report = raw::restore(&client, "/v1/snapshot", &[("save", "false")], Cursor::new(archive));
    let mut report = report.await.map_err(failed("The restore failed in the rehearsal"))?;
    // These are the temporary server's own.
    report.tokens = None;
    Ok((report, began.elapsed()))
}

/// Ends when it is dropped.
struct TemporaryServer(Child);

impl Drop for TemporaryServer {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn start(folder: &Path, datacenter: &str) -> io::Result<(TemporaryServer, Client)> {
    let listen = || TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
    let listeners = [listen()?, listen()?, listen()?];
    let [http, server, gossip] =
        listeners.map(|listener| listener.local_addr().map(|address| address.port()));
    let (http, token) = (http?, uuid::Uuid::new_v4().to_string());
    let config = json!({
        "server": true,
        "bootstrap_expect": 1,
        "datacenter": datacenter,
        "node_name": "tribune-rehearsal",
        "data_dir": folder.join("data"),
        "bind_addr": "127.0.0.1",
        "encrypt": consul::new_gossip_key(),
        "disable_update_check": true,
        "acl": {
            "enabled": true, "default_policy": "deny", "tokens": { "initial_management": token },
        },
        "ports": {
            "http": http, "server": server?, "serf_lan": gossip?,
            "serf_wan": -1, "dns": -1, "grpc_tls": -1,
        },
    });
    let (file, log) = (folder.join("config.json"), File::create(folder.join("log"))?);
    private_file::write(&file, config.to_string().as_bytes())?;
    let client =
        Config { token: Some(Token::new(token)), ..Config::new(format!("127.0.0.1:{http}")) };
    let client = Client::new(client).map_err(io::Error::other)?;
    let mut command = Command::new(tribune_os::process::program::path()?);
    command.args(["agent", "-config-file"]).arg(file).env_remove("NOTIFY_SOCKET");
    let child = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?;
    Ok((TemporaryServer(child), client))
}

impl Usage {
    fn add(&mut self, row: &Row) {
        match row {
            Row::Session(session) => {
                let name = format!("{:?} of {}", session.name, session.node);
                if session.ttl_ms > 0 {
                    self.session_ttls.push((Duration::from_millis(session.ttl_ms), name.clone()));
                }
                let of_node = self.by_node.entry(session.node.to_string()).or_default();
                of_node.insert(format!("session {name}"));
            }
            Row::Service(row) if row.service.as_str() != SERVER_SERVICE => {
                let of_node = self.by_node.entry(row.node.to_string()).or_default();
                of_node.insert(format!("service {}", row.service));
                let feature = match row.kind.as_str() {
                    "mesh-gateway" => "mesh gateways",
                    "api-gateway" => "API gateways",
                    "connect-proxy" if NodeService::from(&**row).proxy.mode == "transparent" => {
                        "transparent proxies"
                    }
                    _ => return,
                };
                self.unsupported.entry(feature).or_default().insert(row.service.to_string());
            }
            Row::Entry(row) if row.kind == "proxy-defaults" || row.kind == "service-defaults" => {
                #[derive(serde::Deserialize)]
                #[serde(rename_all = "PascalCase")]
                struct Defaults {
                    mode: Option<String>,
                }
                let defaults = serde_json::from_str::<Defaults>(row.json.expose());
                if defaults.is_ok_and(|entry| entry.mode.as_deref() == Some("transparent")) {
                    let names = self.unsupported.entry("transparent proxies").or_default();
                    names.insert(format!("{} {}", row.kind, row.name));
                }
            }
            _ => {}
        }
    }
}
