//! `migrate run`: the command, its journal, its checks before the first step, and its undo.

mod decision;
mod driver;
mod leader;
#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::time::Instant;

use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use tribune_api::operator::mode::{Mode, ModeReport};
use tribune_cli_base::console::runtime;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};

use self::decision::{Halt, Progress, Stage};
use self::driver::Driver;
use crate::consul::{self, AgentInfo, Member};
use crate::directory::{self, Directory};
use crate::plan::findings::{self, Finding, Severity};
use crate::plan::survey::Survey;
use crate::plan::usage::Usage;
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
    stage: Stage,
    servers: Servers,
    /// The leader's, for the way back.
    data_dir: String,
    /// The gossip addresses of Consul's servers, for the way back.
    gossip_addresses: Vec<SocketAddr>,
    /// When Consul was last seen to have a quorum.
    quorum_ms: u64,
    /// When the stop of Consul's servers was last announced to the agents.
    stopped_ms: Option<u64>,
    progress: Progress,
}

/// The data directory that Consul's leader had before the last move.
pub(crate) fn old_data_dir(directory: &Directory) -> Result<Option<String>, Failure> {
    let journal = directory.load::<Journal>(JOURNAL)?;
    Ok(journal.map(|journal| journal.data_dir).filter(|path| !path.is_empty()))
}

/// Consul's servers before the last move.
pub(crate) fn old_servers(directory: &Directory) -> Result<Servers, Failure> {
    Ok(directory.load::<Journal>(JOURNAL)?.unwrap_or_default().servers)
}

/// The gossip addresses that Consul's servers had before the last move.
pub(crate) fn old_gossip_addresses(directory: &Directory) -> Result<Vec<SocketAddr>, Failure> {
    Ok(directory.load::<Journal>(JOURNAL)?.unwrap_or_default().gossip_addresses)
}

pub(crate) fn last_stop_ms(directory: &Directory) -> Result<Option<u64>, Failure> {
    Ok(directory.load::<Journal>(JOURNAL)?.and_then(|journal| journal.stopped_ms))
}

/// For when Consul's servers may have been in the pool again.
pub(crate) fn forget_last_stop(directory: &Directory) -> Result<(), Failure> {
    let Some(journal) = directory.load::<Journal>(JOURNAL)? else { return Ok(()) };
    directory.store(JOURNAL, &Journal { stopped_ms: None, ..journal })
}

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    flags.no_words()?;
    let tribune = Tribune::open(console, flags)?;
    let routes = Routes::new(console.client(flags)?, flags);
    let directory = Directory::open(flags)?;
    let mut journal = directory.load::<Journal>(JOURNAL)?.unwrap_or_default();
    runtime()?.block_on(async {
        if flags.bool("undo") {
            return undo(console, flags, &directory, journal, &tribune, &routes).await;
        }
        let report = tribune.report().await?;
        if !report.has_leader {
            return Err(Failure::text("Tribune has no leader. Start all of its servers"));
        }
        if report.mode == Mode::Serving {
            return confirm_done(console, &tribune, &report).await;
        }
        crate::back::refuse_if_under_way(&directory)?;
        target::check_ready(&report)?;
        let is_under_way = matches!(journal.stage, Stage::UnderWay | Stage::Switching);
        if is_under_way && journal.mode_index == report.index {
            console.line("Continuing the move");
        } else {
            console.line("Checking both clusters");
            journal = check(console, flags, &tribune, &routes).await?;
            crate::back::forget_if_joined(&directory, &routes.entry).await?;
            directory.store(JOURNAL, &journal)?;
        }
        Driver::new(flags, directory, journal, tribune, routes)?.run(console).await
    })
}

async fn confirm_done(
    console: &mut Console,
    tribune: &Tribune,
    report: &ModeReport,
) -> Result<(), Failure> {
    let servers = servers::probe(&servers::alive_in_pool(report), &[]).await;
    let alive = servers.into_iter().filter(|(_, liveness)| *liveness != Liveness::Stopped);
    let alive = Vec::from_iter(alive.map(|(name, _)| name));
    if !alive.is_empty() {
        return Err(Failure::text(Halt::BothRun(alive).to_string()));
    }
    if report.restored_backup_index.is_none() {
        return Err(Failure::text(NOT_IN_POOL));
    }
    tribune.await_offer().await?;
    console.line("The move is complete: Tribune's servers serve the datacenter.");
    Ok(())
}

const NOT_IN_POOL: &str = "Tribune sees no running Consul server in its gossip pool. Start its \
    servers with the files from `migrate plan`, while Consul's servers run";

const NO_JOURNAL: &str = "This directory has no unfinished move. If one was interrupted, name its \
    directory with -dir, or start all of Consul's servers again";

const IN_STANDBY: &str = "Tribune has the mode standby, as during a way back, so Consul may have \
    older data. Continue or undo `migrate back` in its own directory. To replace Tribune's data \
    anyway, first run `tribune operator mode -set=withdrawn`";

/// Tries all that can be tried while Consul is whole, and returns the journal of a new move.
async fn check(
    console: &mut Console,
    flags: &Parsed,
    tribune: &Tribune,
    routes: &Routes,
) -> Result<Journal, Failure> {
    let report = tribune.report().await?;
    if report.mode == Mode::Standby {
        return Err(Failure::text(IN_STANDBY));
    }
    tribune.refuse_other_clusters().await?;
    if consul::confirm_leader(&routes.entry).await.is_err_and(|error| error.status() == Some(500)) {
        return Err(Failure::text(format!("Consul has no leader. {NO_JOURNAL}")));
    }
    let servers = servers::alive_in_pool(&report);
    if servers.is_empty() {
        return Err(Failure::text(NOT_IN_POOL));
    }
    let survey = Survey::read(routes).await?;
    let leader = survey.leader.as_ref().map_err(|why| Failure::text(why.to_string()))?;
    let in_raft = survey.raft.servers.iter().map(|server| &server.node);
    if let Some(name) = in_raft.into_iter().find(|name| !servers.contains_key(*name)) {
        return Err(Failure::text(Halt::UnknownVoter(name.clone()).to_string()));
    }
    // Otherwise a firewall that rejects connections would look like a stopped server.
    let mut probed = servers::probe(&servers, &[]).await;
    probed.retain(|_, liveness| *liveness != Liveness::Running);
    if !probed.is_empty() {
        return Err(Failure::text(format!(
            "Cannot connect to the Raft port of {}. This command needs it to see a server stop. \
             {NO_JOURNAL}",
            listed(probed.keys())
        )));
    }
    check_failed_servers(&report, flags.list("stopped")).await?;
    consul::allow_snapshot(&leader.client).await;
    let archive = consul::snapshot(&leader.client, true).await?;
    let mut found = findings::of_cluster(&survey);
    found.extend(findings::of_data(&Usage::read(&archive)?, &survey));
    found.extend(findings::of_restore(&tribune.try_restore(archive).await?));
    let failed_servers = report.servers.iter().filter(|server| !server.alive);
    found.extend(failed_servers.map(|server| {
        Finding::change(format!("Tribune's server {} has failed. Start it.", server.name))
    }));
    found.retain(|finding| finding.severity == Severity::Change);
    console.eprint(&findings::text(&found));
    if !found.is_empty() && !flags.bool("force") {
        return Err(Failure::text("Nothing was changed. Fix this first, or add -force"));
    }
    let AgentInfo { debug_config, .. } = &leader.info;
    Ok(Journal {
        mode_index: tribune.set(Mode::Withdrawn, Vec::new()).await?.index,
        stage: Stage::UnderWay,
        servers,
        data_dir: debug_config.data_dir.clone(),
        gossip_addresses: survey
            .agents()
            .filter(|agent| agent.is_server())
            .filter_map(Member::gossip_address)
            .collect(),
        ..Journal::default()
    })
}

/// Tribune refuses to serve while one of them may run, and that must not show only in the gap.
async fn check_failed_servers(report: &ModeReport, switched_off: &[String]) -> Result<(), Failure> {
    let mut probed = servers::probe(&servers::failed_in_pool(report), switched_off).await;
    probed.retain(|_, liveness| *liveness != Liveness::Stopped);
    let Some(first) = probed.keys().next() else { return Ok(()) };
    Err(Failure::text(format!(
        "Nothing was changed. These servers of Consul have failed in the gossip pool, but may \
         still run: {}. Stop them. If a machine is off, name it, as in -stopped={first}",
        listed(probed.keys())
    )))
}

async fn undo(
    console: &mut Console,
    flags: &Parsed,
    directory: &Directory,
    mut journal: Journal,
    tribune: &Tribune,
    routes: &Routes,
) -> Result<(), Failure> {
    let report = tribune.report().await;
    if let Err(Failure { text: Some(why), .. }) = &report {
        console.error(why);
    }
    decision::check_undo(journal.stage, journal.mode_index, report.ok().as_ref())
        .map_err(|halt| Failure::text(halt.to_string()))?;
    // A server that has just found its leader may lag behind it. A withdrawn leader fails this.
    if journal.stage == Stage::Switching && consul::confirm_leader(&tribune.client).await.is_ok() {
        return Err(Failure::text(Halt::HasServed.to_string()));
    }
    if journal.stage == Stage::Idle {
        consul::confirm_leader(&routes.entry).await.map_err(|error| {
            Failure::text(format!("Consul does not confirm a leader: {error}. {NO_JOURNAL}"))
        })?;
        console.line("There is nothing to undo: no move is under way in this directory.");
        return Ok(());
    }
    journal.progress = Progress::default();
    directory.store(JOURNAL, &journal)?;
    directory.remove(SNAPSHOT)?;
    console.line("Starting Consul's servers");
    let mut starts = Requests::new(flags.given("start-command"), "start");
    let (began, time_max) = (Instant::now(), crate::timeout(flags, starts.is_by_hand())?);
    let switched_off = flags.list("stopped");
    let is_started =
        |name: &String, liveness| liveness == Liveness::Running || switched_off.contains(name);
    loop {
        let why = match starts.ask_for_rest(console, &journal.servers, &[], is_started).await? {
            Some(names) => format!("these servers do not run: {names}"),
            None => match consul::confirm_leader(&routes.entry).await {
                Ok(()) => break,
                Err(error) => format!("Consul has no leader yet: {error}"),
            },
        };
        if began.elapsed() > time_max {
            return Err(Failure::text(format!("The undo is not complete: {why}")));
        }
        sleep(10 * POLL_INTERVAL).await;
    }
    journal.stage = Stage::Idle;
    directory.store(JOURNAL, &journal)?;
    console.line("Consul's servers serve the datacenter again. Tribune stays in standby.");
    Ok(())
}
