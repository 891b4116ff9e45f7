//! `migrate run`: the command, its journal, its checks before the first step, and its undo.

mod decision;
mod driver;
mod leader;
#[cfg(test)]
mod tests;

use std::time::Instant;

use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use tribune_api::operator::mode::{Mode, ModeReport};
use tribune_cli_base::console::runtime;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};

use self::decision::{Halt, Progress};
use self::driver::Driver;
use crate::consul::{self, AgentInfo};
use crate::directory::{self, Directory};
use crate::plan::findings::{self, Severity};
use crate::plan::survey::Survey;
use crate::servers::{self, Liveness, POLL_INTERVAL, Requests, Routes, Servers};
use crate::target::{self, Tribune};
use crate::{TIMEOUT_FLAG, listed};

pub const COMMAND: Command = Command {
    name: "migrate run",
    synopsis: "Replaces Consul's servers with Tribune's",
    help: "
Stops Consul's servers one by one, copies their data to Tribune's servers, and
lets those serve. It verifies each step before the next. Writes fail during a
short gap. -http-addr names any Consul agent; the HTTP API of Consul's leader
must be reachable too. The token must be a management token.

If it is interrupted, run it again to continue, or add -undo.

    $ {program} migrate run -tribune-addr=10.0.0.11:8500 \\
        -stop-command='ssh \"$ADDRESS\" systemctl disable --now consul'
",
    flags: &[
        directory::FLAG,
        Flag::bool("force", "Move although the checks list something to change first."),
        servers::ADDRESS_FLAG,
        Flag::text(
            "start-command",
            "With -undo: shell command that starts the Consul server $NAME at $ADDRESS.",
        ),
        servers::STOP_FLAG,
        servers::STOPPED_FLAG,
        TIMEOUT_FLAG,
        target::FLAG,
        Flag::bool(
            "trust-snapshot",
            "Continue with the saved snapshot: no Consul server has run since the interruption.",
        ),
        Flag::bool("undo", "Give up an unfinished move, and start Consul's servers again."),
    ],
    run: Run::Flags(run),
    ..Command::FOR_AGENT
};

const JOURNAL: &str = "run.journal";
const SNAPSHOT: &str = "consul.snap";

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Journal {
    /// Tribune's last change of mode. After another one, this journal is of an earlier move.
    mode_index: u64,
    /// False until the checks have passed, and again after an undo.
    is_under_way: bool,
    servers: Servers,
    /// The leader's, for the way back.
    data_dir: String,
    /// When Consul was last seen to have a quorum.
    quorum_ms: u64,
    progress: Progress,
}

/// The data directory that Consul's leader had before the last move.
pub(crate) fn old_data_dir(directory: &Directory) -> Result<Option<String>, Failure> {
    let journal = directory.load::<Journal>(JOURNAL)?;
    Ok(journal.map(|journal| journal.data_dir).filter(|path| !path.is_empty()))
}

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    flags.no_words()?;
    let tribune = Tribune::open(console, flags)?;
    let routes = Routes::new(console.client(flags)?, flags);
    let directory = Directory::open(flags)?;
    let mut journal = directory.load::<Journal>(JOURNAL)?.unwrap_or_default();
    runtime()?.block_on(async {
        let report = tribune.report().await?;
        if flags.bool("undo") {
            return undo(console, flags, (&directory, journal), &report, &routes).await;
        }
        if report.mode == Mode::Serving {
            return confirm_done(console, &report).await;
        }
        target::check_ready(&report)?;
        if journal.is_under_way && journal.mode_index == report.index {
            console.line("Continuing the move");
        } else {
            console.line("Checking both clusters");
            journal = check(console, flags, &tribune, &routes).await?;
            directory.store(JOURNAL, &journal)?;
        }
        Driver::new(flags, (directory, journal), tribune, routes)?.run(console).await
    })
}

async fn confirm_done(console: &mut Console, report: &ModeReport) -> Result<(), Failure> {
    let servers = servers::probe(&servers::alive_in_pool(report), &[]).await;
    let alive = servers.into_iter().filter(|(_, liveness)| *liveness != Liveness::Stopped);
    let alive = Vec::from_iter(alive.map(|(name, _)| name));
    if !alive.is_empty() {
        return Err(Failure::text(Halt::BothRun(alive).to_string()));
    }
    if report.restored_backup_index.is_none() {
        return Err(Failure::text(NOT_IN_POOL));
    }
    console.line("The move is complete: Tribune's servers serve the datacenter.");
    Ok(())
}

const NOT_IN_POOL: &str = "Tribune sees no running Consul server in its gossip pool. Start its \
    servers with the files from `migrate plan`, while Consul's servers run";

/// Tries all that can be tried while Consul is whole, and returns the journal of a new move.
async fn check(
    console: &mut Console,
    flags: &Parsed,
    tribune: &Tribune,
    routes: &Routes,
) -> Result<Journal, Failure> {
    let servers = servers::alive_in_pool(&tribune.report().await?);
    if servers.is_empty() {
        return Err(Failure::text(NOT_IN_POOL));
    }
    let survey = Survey::read(routes).await?;
    let leader = survey.leader.as_ref().map_err(|why| Failure::text(why.clone()))?;
    let in_raft = survey.raft.servers.iter().map(|server| &server.node);
    if let Some(name) = in_raft.into_iter().find(|name| !servers.contains_key(*name)) {
        return Err(Failure::text(Halt::UnknownVoter(name.clone()).to_string()));
    }
    // Otherwise a firewall that rejects connections would look like a stopped server.
    let mut probed = servers::probe(&servers, &[]).await;
    probed.retain(|_, liveness| *liveness != Liveness::Running);
    if !probed.is_empty() {
        return Err(Failure::text(format!(
            "Cannot connect to the Raft port of {}. This command needs it to see a server stop",
            listed(probed.keys())
        )));
    }
    let report = tribune.try_restore(consul::snapshot(&leader.client, true).await?).await?;
    let mut found = findings::of_cluster(&survey);
    found.extend(findings::of_restore(&report));
    found.retain(|finding| finding.severity == Severity::Change);
    console.eprint(&findings::text(&found));
    if !found.is_empty() && !flags.bool("force") {
        return Err(Failure::text("Nothing was changed. Fix this first, or add -force"));
    }
    let AgentInfo { debug_config, .. } = &leader.info;
    Ok(Journal {
        mode_index: tribune.set(Mode::Withdrawn, Vec::new()).await?.index,
        is_under_way: true,
        servers,
        data_dir: debug_config.data_dir.clone(),
        ..Journal::default()
    })
}

async fn undo(
    console: &mut Console,
    flags: &Parsed,
    (directory, mut journal): (&Directory, Journal),
    report: &ModeReport,
    routes: &Routes,
) -> Result<(), Failure> {
    if report.mode == Mode::Serving || journal.is_under_way && journal.mode_index != report.index {
        return Err(Failure::text(
            "Tribune has served since the move began, so Consul's old data may lack writes. Use \
             `tribune migrate back`",
        ));
    }
    if !journal.is_under_way {
        console.line("There is nothing to undo: no move is under way in this directory.");
        return Ok(());
    }
    journal.progress = Progress::default();
    directory.store(JOURNAL, &journal)?;
    directory.remove(SNAPSHOT)?;
    console.line("Starting Consul's servers");
    let mut starts = Requests::new(flags.given("start-command"), "start");
    let (began, time_max) = (Instant::now(), crate::timeout(flags, starts.is_by_hand())?);
    loop {
        let mut missing = servers::probe(&journal.servers, &[]).await;
        missing.retain(|name, liveness| {
            *liveness != Liveness::Running && !flags.list("stopped").contains(name)
        });
        for (name, address) in
            journal.servers.iter().filter(|(name, _)| missing.contains_key(*name))
        {
            starts.ask(console, name, *address)?;
        }
        starts.poll(console);
        // Only a leader with a quorum answers this.
        let confirm = || routes.entry.get("/v1/catalog/node/-").consistent().into_future();
        let why = match missing.is_empty() {
            true => match confirm().await {
                Ok(_) => break,
                Err(error) => format!("Consul has no leader yet: {error}"),
            },
            false => format!("these servers do not run: {}", listed(missing.keys())),
        };
        if began.elapsed() > time_max {
            return Err(Failure::text(format!("The undo is not complete: {why}")));
        }
        sleep(10 * POLL_INTERVAL).await;
    }
    journal.is_under_way = false;
    directory.store(JOURNAL, &journal)?;
    console.line("Consul's servers serve the datacenter again. Tribune stays in standby.");
    Ok(())
}
