//! `migrate back`: the command, its journal, the preparation of Consul's servers, and the undo.
//!
//! Agents use any Consul server in their pool, so the returning servers start empty and apart from
//! it, and join only once they have Tribune's data.

mod decision;
mod driver;
mod fresh;

use std::time::Instant;

use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::sleep;
use tribune_api::operator::mode::{Mode, ModeReport};
use tribune_archive::ConsulVersion;
use tribune_cli_base::console::runtime;
use tribune_cli_base::output::indented;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};
use tribune_client::Client;

use self::decision::{Halt, Progress};
use crate::consul::{self, AgentInfo};
use crate::directory::{self, Directory};
use crate::servers::{self, Liveness, POLL_INTERVAL, Requests, Servers};
use crate::target::{self, Tribune};
use crate::{TIMEOUT_FLAG, failed, listed};

pub const COMMAND: Command = Command {
    name: "migrate back",
    synopsis: "Returns to Consul's servers, with all that was written meanwhile",
    help: "
Moves the datacenter back to Consul's servers. All client agents must be
Consul's. First, -prepare lists what Consul cannot store, and writes a file
with which Consul's servers start empty and apart from the gossip pool. Start
them with it. Then run the command without -prepare, and with one of those
servers as -http-addr. Writes fail during a short gap.

If it is interrupted, run it again to continue, or add -undo.

    $ {program} migrate back -prepare -tribune-addr=10.0.0.11:8500
    $ {program} migrate back -tribune-addr=10.0.0.11:8500 \\
        -http-addr=10.0.0.1:8500
",
    flags: &[
        Flag::text(
            "data-dir",
            "With -prepare: a new data directory for Consul's servers; by default one within \
             their old one.",
        ),
        directory::FLAG,
        Flag::bool("prepare", "Only write the file for Consul's servers."),
        servers::STOP_FLAG,
        servers::STOPPED_FLAG,
        TIMEOUT_FLAG,
        target::FLAG,
        Flag::bool("undo", "Give up an unfinished way back: stop Consul's servers, and serve."),
    ],
    run: Run::Flags(run),
    ..Command::FOR_AGENT
};

const JOURNAL: &str = "back.journal";
/// Consul reads the files of a directory in the order of their names, and the last one wins.
const EXTRA_FILE: &str = "zz-back.json";

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Journal {
    /// Tells this way back from any other that uses the same servers.
    id: String,
    /// None if the pool has no encryption.
    temporary_key: Option<String>,
    /// Consul's servers, once they were found empty.
    servers: Servers,
    /// Their Raft ids.
    server_ids: Vec<String>,
    paused_ms: u64,
    progress: Progress,
}

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    flags.no_words()?;
    if flags.bool("prepare") && flags.bool("undo") {
        return Err(Failure::with_usage("Give only one of -prepare and -undo"));
    }
    let (tribune, consul) = (Tribune::open(console, flags)?, console.client(flags)?);
    let directory = Directory::open(flags)?;
    let journal = directory.load::<Journal>(JOURNAL)?;
    runtime()?.block_on(async {
        let report = tribune.report().await?;
        let has_returned =
            report.mode == Mode::Withdrawn && !servers::alive_in_pool(&report).is_empty();
        match journal {
            _ if flags.bool("prepare") => {
                prepare(console, flags, (&directory, journal), &tribune, &report).await
            }
            Some(journal) if flags.bool("undo") => {
                undo(console, flags, (&directory, journal), &tribune, &consul).await
            }
            Some(journal) => {
                driver::run(console, flags, (directory, journal), tribune, consul).await
            }
            None if has_returned && !flags.bool("undo") => {
                console.line("Consul's servers serve the datacenter. There is nothing to do.");
                Ok(())
            }
            None if report.mode == Mode::Serving && flags.bool("undo") => {
                console.line("Tribune's servers serve the datacenter. There is nothing to undo.");
                Ok(())
            }
            None => Err(Failure::text(
                "No way back is under way in this directory. Begin one with -prepare",
            )),
        }
    })
}

/// Tribune's client agents cannot use Consul's servers.
fn refuse_tribune_clients(report: &ModeReport) -> Result<(), Failure> {
    let is_client = |name: &&String| report.servers.iter().all(|server| server.name != **name);
    let clients = Vec::from_iter(report.tribune_agents.iter().filter(is_client));
    if clients.is_empty() {
        return Ok(());
    }
    Err(Failure::text(format!(
        "These client agents run Tribune, and cannot use Consul's servers: {}. Start Consul on \
         them again first, or remove those that are gone with `tribune force-leave`",
        listed(clients)
    )))
}

fn show_losses(
    console: &mut Console,
    version: ConsulVersion,
    archive: &[u8],
) -> Result<(), Failure> {
    let losses = tribune_archive::losses_for_consul(&mut &archive[..], version);
    let losses = losses.map_err(failed("Cannot read Tribune's snapshot"))?;
    if !losses.is_empty() {
        console.line("Consul cannot store all of Tribune's data:");
    }
    losses.iter().for_each(|loss| console.line(&format!("  - {loss}")));
    Ok(())
}

async fn prepare(
    console: &mut Console,
    flags: &Parsed,
    (directory, earlier): (&Directory, Option<Journal>),
    tribune: &Tribune,
    report: &ModeReport,
) -> Result<(), Failure> {
    if report.mode != Mode::Serving {
        return Err(Failure::text(match earlier {
            Some(_) => "A way back is under way. Continue it without -prepare, or add -undo".into(),
            None => Halt::NotServing.to_string(),
        }));
    }
    refuse_tribune_clients(report)?;
    let alive = servers::alive_in_pool(report);
    if !alive.is_empty() {
        let names = listed(alive.keys());
        return Err(Failure::text(format!("Stop these Consul servers in the pool first: {names}")));
    }
    let id = uuid::Uuid::new_v4().simple().to_string();
    let data_dir = match (flags.given("data-dir"), crate::run::old_data_dir(directory)?) {
        (Some(path), _) => path.to_owned(),
        (None, Some(old)) => format!("{}/back-{id:.8}", old.trim_end_matches('/')),
        (None, None) => return Err(Failure::with_usage("-data-dir is missing")),
    };
    let members = consul::members(&tribune.client).await?;
    let of_consul = members.iter().filter(|member| !report.tribune_agents.contains(&member.name));
    let oldest = of_consul.filter_map(|member| member.version().parse().ok()).min();
    let archive = consul::snapshot(&tribune.client, false).await?;
    show_losses(console, oldest.unwrap_or(ConsulVersion::NEWEST), &archive)?;

    let info: AgentInfo = consul::read(&tribune.client, "/v1/agent/self").await?;
    let temporary_key = info.stats.is_gossip_encrypted().then(consul::new_gossip_key);
    let settings = match &temporary_key {
        Some(key) => json!({ "data_dir": data_dir, "encrypt": key, "disable_keyring_file": false }),
        None => json!({ "data_dir": data_dir }),
    };
    if temporary_key.is_none() {
        // Agents keep trying to reach a failed member, and would draw its successor into the pool.
        let failed_servers = report.consul_servers.iter().map(|server| server.name.clone());
        tribune.set(Mode::Serving, failed_servers.collect()).await?;
        console.print(
            "Gossip is not encrypted, so only you can keep Consul's servers apart: their \
             retry_join must\nname only each other, and no agent may restart until they have \
             joined.\n",
        );
    }
    directory.store(JOURNAL, &Journal { id, temporary_key, ..Journal::default() })?;
    directory.write(EXTRA_FILE, indented(&settings, "  ")?.as_bytes())?;
    console.print(&format!(
        "Wrote {}.\n\
         1. Copy it to the configuration directory of each Consul server, and keep it there.\n\
         2. Remove -data-dir and -encrypt from their command lines, and start them.\n\
         3. Run this command without -prepare, and with one of them as -http-addr.\n",
        directory.path(EXTRA_FILE).display()
    ));
    Ok(())
}

async fn undo(
    console: &mut Console,
    flags: &Parsed,
    (directory, mut journal): (&Directory, Journal),
    tribune: &Tribune,
    consul: &Client,
) -> Result<(), Failure> {
    let report = tribune.report().await?;
    if report.mode != Mode::Serving && journal.progress == Progress::Prepared {
        return Err(Failure::text(Halt::NotServing.to_string()));
    }
    let is_apart = fresh::is_apart(consul, &report).await.unwrap_or(false);
    if report.mode != Mode::Serving && !decision::can_undo(is_apart, journal.progress) {
        return Err(Failure::text(
            "Consul's servers have joined the pool or do not answer, so they may have accepted \
             writes. Finish the way back without -undo. After that you can move again",
        ));
    }
    if journal.progress == Progress::Copied {
        journal.progress = Progress::Pausing;
    }
    journal.servers.extend(servers::alive_in_pool(&report));
    directory.store(JOURNAL, &journal)?;
    console.line("Stopping Consul's servers");
    let mut stops = Requests::new(flags.given("stop-command"), "stop");
    let (began, time_max) = (Instant::now(), crate::timeout(flags, stops.is_by_hand())?);
    loop {
        let mut left = servers::probe(&journal.servers, flags.list("stopped")).await;
        left.retain(|_, liveness| *liveness != Liveness::Stopped);
        if left.is_empty() {
            break;
        }
        if began.elapsed() > time_max {
            let names = listed(left.keys());
            return Err(Failure::text(format!("The undo is not complete: {names} may still run")));
        }
        for (name, address) in journal.servers.iter().filter(|(name, _)| left.contains_key(*name)) {
            stops.ask(console, name, *address)?;
        }
        stops.poll(console);
        sleep(POLL_INTERVAL).await;
    }
    tribune.set(Mode::Serving, journal.servers.keys().cloned().collect()).await?;
    directory.remove(JOURNAL)?;
    directory.remove(EXTRA_FILE)?;
    stops.finish(console).await;
    console.line("Tribune's servers serve the datacenter. Keep all of Consul's servers stopped.");
    Ok(())
}
