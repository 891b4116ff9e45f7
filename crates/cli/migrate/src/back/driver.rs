//! Carries out the way back: observes both clusters, asks `decision` for one step, takes it, and
//! observes again.

use std::io::{self, Cursor};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;
use serde_json::json;
use tokio::time::sleep;
use tribune_api::operator::mode::Mode;
use tribune_archive::ConsulVersion;
use tribune_base::clock::wall_ms;
use tribune_cli_base::{Console, Failure, Parsed};
use tribune_client::Client;
use tribune_state::catalog::SERVER_SERVICE;

use super::decision::{self, Facts, Progress, Step};
use super::{EXTRA_FILE, JOURNAL, Journal, fresh};
use crate::consul::{self, AgentInfo};
use crate::directory::Directory;
use crate::servers::POLL_INTERVAL;
use crate::target::Tribune;
use crate::{failed, seconds, since};

/// A joined agent knows the servers at once, and gossip tells the others.
const JOINS_MAX: usize = 32;
const JOIN_TIME_MAX: Duration = Duration::from_secs(1);
/// A second copy repairs what Consul's leader has removed. More would not help.
const COPIES_MAX: u32 = 3;
/// How long Consul may take to list all of its servers as alive after the join.
const HEALTH_TIME_MAX: Duration = Duration::from_secs(15);

struct Driver {
    directory: Directory,
    journal: Journal,
    tribune: Tribune,
    consul: Client,
    version: ConsulVersion,
    time_max: Duration,
    /// The keys of the pool, with the one in use first.
    pool_keys: Vec<String>,
    /// The gossip addresses of the agents to join.
    agents: Vec<SocketAddr>,
    is_rehearsed: bool,
    has_pool_key: bool,
    /// What Tribune had at the last copy.
    copied: Option<Counts>,
    copies: u32,
}

#[derive(Clone, Copy, Debug)]
struct Counts {
    nodes: usize,
    sessions: usize,
}

pub(super) async fn run(
    console: &mut Console,
    flags: &Parsed,
    (directory, mut journal): (Directory, Journal),
    tribune: Tribune,
    consul: Client,
) -> Result<(), Failure> {
    console.line("Checking both clusters");
    let report = tribune.report().await?;
    if report.mode == Mode::Serving {
        super::refuse_tribune_clients(&report)?;
    }
    let time_max = crate::timeout(flags, false)?;
    let info: AgentInfo = consul::read(&tribune.client, "/v1/agent/self").await?;
    fresh::await_ready(&consul, time_max).await?;
    if journal.progress != Progress::Copied && !fresh::is_apart(&consul, &report).await? {
        return Err(Failure::text(format!(
            "{} is not apart from the gossip pool. -http-addr must name one of Consul's new \
             servers. If it does, agents may use them without Tribune's data: stop them at once, \
             with -undo",
            consul::address(&consul)
        )));
    }
    let version = fresh::adopt(&consul, &info, &mut journal).await?;
    directory.store(JOURNAL, &journal)?;
    let mut pool_keys = match journal.temporary_key {
        Some(_) => consul::gossip_keys(&tribune.client).await?,
        None => Vec::new(),
    };
    pool_keys.retain(|key| Some(key) != journal.temporary_key.as_ref());
    let members = consul::members(&tribune.client).await?;
    let alive = members.iter().filter(|member| member.is_alive());
    let mut driver = Driver {
        directory,
        journal,
        tribune,
        consul,
        version,
        time_max,
        pool_keys,
        agents: alive.filter_map(|member| member.gossip_address()).take(JOINS_MAX).collect(),
        is_rehearsed: false,
        has_pool_key: false,
        copied: None,
        copies: 0,
    };
    driver.step_until_done(console).await.map_err(|failure| {
        Failure::text(format!(
            "{}.\nThe way back is not complete. Run this command again to continue it, or add \
             -undo to stay with Tribune",
            failure.text.unwrap_or_default()
        ))
    })
}

impl Driver {
    async fn step_until_done(&mut self, console: &mut Console) -> Result<(), Failure> {
        loop {
            match decision::next(self.observe().await?, self.journal.progress) {
                Step::Rehearse => self.rehearse(console).await?,
                Step::Pause => {
                    console.line("Pausing Tribune, which begins the gap");
                    (self.journal.progress, self.journal.paused_ms) =
                        (Progress::Pausing, wall_ms());
                    self.directory.store(JOURNAL, &self.journal)?;
                    self.tribune.set(Mode::Standby, Vec::new()).await?;
                }
                Step::Copy => self.copy(console).await?,
                Step::Withdraw => {
                    console.line("Withdrawing Tribune's servers");
                    let withdraw = self.tribune.set(Mode::Withdrawn, Vec::new());
                    let in_use = self.pool_keys.get(..1).unwrap_or_default();
                    tokio::try_join!(withdraw, self.change_keys("PUT", in_use))?;
                    self.has_pool_key = true;
                }
                Step::Join => return self.finish(console).await,
                Step::Halt(halt) => return Err(Failure::text(halt.to_string())),
            }
        }
    }

    async fn observe(&self) -> Result<Facts, Failure> {
        let report = self.tribune.report().await?;
        let is_copy_intact = match self.copied {
            Some(wanted) => {
                let found = counts(&self.consul).await?;
                found.nodes >= wanted.nodes && found.sessions >= wanted.sessions
            }
            None => false,
        };
        Ok(Facts {
            mode: report.mode,
            is_apart: fresh::is_apart(&self.consul, &report).await?,
            is_rehearsed: self.is_rehearsed,
            is_copy_intact,
            has_pool_key: self.has_pool_key,
        })
    }

    /// Data that Consul cannot restore then fails before the gap.
    async fn rehearse(&mut self, console: &mut Console) -> Result<(), Failure> {
        let archive = consul::snapshot(&self.tribune.client, false).await?;
        super::show_losses(console, self.version, &archive)?;
        console.line("Rehearsing the restore into Consul");
        self.restore(archive).await?;
        fresh::await_ready(&self.consul, self.time_max).await?;
        self.is_rehearsed = true;
        Ok(())
    }

    async fn copy(&mut self, console: &mut Console) -> Result<(), Failure> {
        self.copies += 1;
        if self.copies > COPIES_MAX {
            return Err(Failure::text("Consul lacks nodes or sessions after each restore"));
        }
        let restore = async {
            console.line("Saving a snapshot of Tribune");
            let archive = consul::snapshot(&self.tribune.client, false).await?;
            console.line("Restoring it into Consul");
            self.restore(archive).await
        };
        // Consul's servers go on sending with their temporary key, so they stay apart.
        let install = self.change_keys("POST", &self.pool_keys);
        let ((), (), copied) = tokio::try_join!(restore, install, counts(&self.tribune.client))?;
        (self.copied, self.journal.progress) = (Some(copied), Progress::Copied);
        self.directory.store(JOURNAL, &self.journal)
    }

    async fn restore(&self, archive: Bytes) -> Result<(), Failure> {
        let version = self.version;
        let converted = tokio::task::spawn_blocking(move || {
            let (meta, mut out) = (tribune_archive::verify(&archive[..])?, Vec::new());
            tribune_archive::convert_for_consul(
                &mut Cursor::new(archive),
                meta,
                version,
                &mut out,
            )?;
            io::Result::Ok(out)
        });
        let converted = converted.await.map_err(io::Error::from).flatten();
        let converted = converted.map_err(failed("Cannot convert Tribune's snapshot"))?;
        let restored = self.consul.snapshot().restore(Cursor::new(converted)).await;
        restored.map(drop).map_err(failed("Cannot restore into Consul"))
    }

    async fn change_keys(&self, method: &'static str, keys: &[String]) -> Result<(), Failure> {
        for key in keys {
            let changed = consul::keyring(&self.consul, method, &json!({ "Key": key })).await;
            changed.map_err(failed("Cannot change the gossip keys of Consul's servers"))?;
        }
        Ok(())
    }

    async fn finish(&mut self, console: &mut Console) -> Result<(), Failure> {
        console.line("Joining Consul's servers to the pool");
        let began = Instant::now();
        let mut joined_ms = None;
        while joined_ms.is_none() {
            let joins = self.agents.iter().map(async |address| {
                let join = self.consul.put(&format!("/v1/agent/join/{address}"), "");
                join.timeout(JOIN_TIME_MAX).await.ok().map(|_| wall_ms())
            });
            joined_ms = join_all(joins).await.into_iter().flatten().max();
            if joined_ms.is_none() && began.elapsed() > self.time_max {
                return Err(Failure::text("Consul's servers cannot join any agent. See their log"));
            }
            sleep(POLL_INTERVAL).await;
        }
        let gap =
            since(self.journal.paused_ms).saturating_sub(since(joined_ms.unwrap_or_default()));
        console.line(&format!("The gap was {}.", seconds(gap)));
        console.line("Cleaning up");
        self.list_servers().await?;
        if self.change_keys("DELETE", self.journal.temporary_key.as_slice()).await.is_err() {
            console.error(&format!(
                "Not all agents have confirmed the removal of the temporary gossip key. If \
                 `consul keyring -list` shows the key in {EXTRA_FILE}, remove it"
            ));
        }
        self.directory.remove(JOURNAL)?;
        if !self.await_servers_alive().await? {
            console.error(&format!(
                "Consul does not list all of its servers as alive. Run `consul join {}` on each \
                 of them, and check `consul members`",
                self.agents.first().map(SocketAddr::to_string).unwrap_or_default()
            ));
        }
        console.line("Consul's servers serve the datacenter. You can stop Tribune's servers.");
        Ok(())
    }

    /// Agents remember that servers of these names have left, and may convince the new ones of it.
    async fn await_servers_alive(&self) -> Result<bool, Failure> {
        let began = Instant::now();
        while began.elapsed() < HEALTH_TIME_MAX {
            let members = consul::members(&self.consul).await?;
            let mut own =
                members.iter().filter(|member| self.journal.servers.contains_key(&member.name));
            if own.all(|server| server.is_alive()) {
                return Ok(true);
            }
            sleep(10 * POLL_INTERVAL).await;
        }
        Ok(false)
    }

    /// The restored catalog has Tribune's servers as the service `consul`. Consul's leader would
    /// add its own only after a minute, and never remove those.
    async fn list_servers(&self) -> Result<(), Failure> {
        let cannot = "Cannot update Consul's catalog";
        for (name, address) in &self.journal.servers {
            let service = json!({ "Service": SERVER_SERVICE, "Port": address.port() });
            let body = json!({
                "Node": name, "Address": address.ip(), "SkipNodeUpdate": true, "Service": service,
            });
            let added = self.consul.put("/v1/catalog/register", body.to_string()).await;
            added.map_err(failed(cannot))?;
        }
        for server in self.tribune.report().await?.servers {
            let body = json!({ "Node": server.name, "ServiceID": SERVER_SERVICE }).to_string();
            self.consul.put("/v1/catalog/deregister", body).await.map_err(failed(cannot))?;
        }
        Ok(())
    }
}

async fn counts(client: &Client) -> Result<Counts, Failure> {
    let (nodes, sessions) = tokio::try_join!(
        consul::count(client, "/v1/catalog/nodes"),
        consul::count(client, "/v1/session/list")
    )?;
    Ok(Counts { nodes, sessions })
}
