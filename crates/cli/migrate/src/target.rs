//! Tribune's cluster, as the commands use it: its mode, and restores into it.

use std::io::Cursor;

use bytes::Bytes;
use tribune_api::operator::backup::RestoreReport;
use tribune_api::operator::mode::{Mode, ModeChange, ModeReport, PATH};
use tribune_cli_base::{Console, Failure, Flag, Parsed};
use tribune_client::{Client, raw};

use crate::{consul, failed, listed};

pub(crate) const FLAG: Flag = Flag::text(
    "tribune-addr",
    "Address of one of Tribune's servers, in the form of -http-addr. It gets the same token.",
);

pub(crate) struct Tribune {
    pub client: Client,
}

impl Tribune {
    pub fn open(console: &mut Console, flags: &Parsed) -> Result<Tribune, Failure> {
        let address = flags.given("tribune-addr").ok_or_else(|| {
            Failure::with_usage("-tribune-addr is missing: name one of Tribune's servers")
        })?;
        Ok(Tribune { client: console.client(&flags.with("http-addr", address))? })
    }

    pub async fn report(&self) -> Result<ModeReport, Failure> {
        let address = consul::address(&self.client);
        consul::get(&self.client, PATH).await.map_err(|error| match error.status() {
            Some(404) => Failure::text(format!(
                "{address} is not a Tribune agent that can migrate: check -tribune-addr"
            )),
            _ => Failure::text(format!("Cannot read the mode of Tribune at {address}: {error}")),
        })
    }

    /// `stopped` has the names of Consul's servers that are known to be stopped.
    pub async fn set(&self, mode: Mode, stopped: Vec<String>) -> Result<ModeReport, Failure> {
        let cannot = "Cannot change the mode of Tribune";
        let body = serde_json::to_vec(&ModeChange { mode, stopped }).map_err(failed(cannot))?;
        let answer = self.client.put(PATH, body).await;
        answer.and_then(|body| consul::decode(PATH, &body)).map_err(failed(cannot))
    }

    /// What a restore would do.
    pub async fn try_restore(&self, archive: Bytes) -> Result<RestoreReport, Failure> {
        let report = raw::restore(&self.client, "/v1/dry-run/snapshot", &[], Cursor::new(archive));
        report.await.map_err(failed("Tribune cannot restore Consul's snapshot"))
    }

    /// Restores only while the cluster is in standby. Later indexes are above `last_index`.
    pub async fn restore(&self, archive: Bytes, last_index: u64) -> Result<(), Failure> {
        let index = last_index.to_string();
        let params = [("standby", "true"), ("above", index.as_str()), ("save", "false")];
        let report = raw::restore(&self.client, "/v1/snapshot", &params, Cursor::new(archive));
        report.await.map(drop).map_err(failed("Cannot restore into Tribune"))
    }
}

/// Fails unless Tribune's servers could take over from Consul's now.
pub(crate) fn check_ready(report: &ModeReport) -> Result<(), Failure> {
    if !report.has_leader {
        return Err(Failure::text("Tribune has no leader. Start all of its servers"));
    }
    let alive = report.servers.iter().filter(|server| server.alive);
    let closed = Vec::from_iter(alive.filter(|server| !server.serves_consul_agents));
    if closed.is_empty() {
        return Ok(());
    }
    Err(Failure::text(format!(
        "Set serve_consul_agents = true on these servers of Tribune, and restart them: {}",
        listed(closed.iter().map(|server| &server.name))
    )))
}
