//! `migrate run` moves a datacenter from Consul's servers to Tribune's. This file has the command
//! and its `-undo`. `checks` decides whether the move can begin, and `driver` carries it out.
//!
//! The journal is a file that lets an interrupted command continue. Its `stage` says how far the
//! move has come, and its `progress` describes Consul's leader and snapshot. It is kept afterwards,
//! because `migrate back` needs to know about the old Consul servers.
//!
//! A `report` is Tribune's answer about its mode, which is `Serving` once it accepts writes.
//! `report.index` is the index of the last change of mode. The journal's `mode_index` is the value
//! that it had when the move began, so a difference shows that the mode has changed since.

mod agents;
mod arrival;
mod checks;
mod decision;
mod driver;
mod gossip;
mod journal;
mod leader;
mod own_machine;
mod reach;
mod temporary_tokens;
#[cfg(test)]
mod tests;
mod tls;

use std::net::SocketAddr;
use std::time::Instant;

use tokio::time::sleep;
use tribune_api::operator::mode::{Mode, ModeReport};
use tribune_cli_base::console::runtime;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};
use tribune_client::Client;

use self::checks::{Checks, NO_JOURNAL, NOT_IN_POOL};
use self::decision::{Halt, Progress, Stage};
use self::driver::Driver;
use self::journal::{JOURNAL, Journal, SNAPSHOT};
use crate::directory::{self, Directory};
use crate::servers::{self, Liveness, POLL_INTERVAL, Requests, Routes, Servers};
use crate::target::{self, Tribune};
use crate::{TIMEOUT_FLAG, consul, interruptible};

pub const COMMAND: Command = Command {
    name: "migrate run",
    synopsis: "Replaces Consul's servers with Tribune's",
    help: "
Stops Consul's servers one by one, copies their data to Tribune's servers, and
switches the agents over to those. Each step is verified before the next one
begins. Writes fail for a short time during the switch.

-http-addr can name any Consul agent, but the HTTP API of Consul's leader must
be reachable too. The token must be a management token.

Before it stops a server, the command compares the security settings of both
clusters, tests that the agents can reach the new servers, and rehearses the
restore. The move is complete once each of Consul's client agents has made a
successful request to the new servers.

If the command is interrupted, run it again to continue, or add -undo.

    $ {program} migrate run -tribune-addr=10.0.0.11:8500 \\
        -stop-command='ssh \"$ADDRESS\" systemctl disable --now consul'
",
    flags: &[
        agents::FLAG,
        directory::FLAG,
        Flag::bool(
            "force",
            "Start the move even if the checks list something to change first.",
        ),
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
            "Resume an interrupted move with the snapshot of Consul's data that it had already \
             saved. Use this only if no Consul server has run since the move was interrupted.",
        ),
        Flag::bool(
            "undo",
            "Give up an unfinished move, and start Consul's servers again.",
        ),
    ],
    run: Run::Flags(run),
    ..Command::FOR_AGENT
};

/// Tells a probe of servers that no server's machine is known to be powered off.
const NONE_SWITCHED_OFF: &[String] = &[];

/// The data directory that Consul's leader had before the last migration to Tribune.
pub(crate) fn old_data_dir(directory: &Directory) -> Result<Option<String>, Failure> {
    let journal = directory.load::<Journal>(JOURNAL)?;
    Ok(journal
        .map(|journal| journal.data_dir)
        .filter(|path| !path.is_empty()))
}

/// The servers that Consul had before the last migration to Tribune.
pub(crate) fn old_servers(directory: &Directory) -> Result<Servers, Failure> {
    Ok(directory
        .load::<Journal>(JOURNAL)?
        .unwrap_or_default()
        .servers)
}

/// The gossip addresses that Consul's servers had before the last migration to Tribune.
pub(crate) fn old_gossip_addresses(directory: &Directory) -> Result<Vec<SocketAddr>, Failure> {
    Ok(directory
        .load::<Journal>(JOURNAL)?
        .unwrap_or_default()
        .gossip_addresses)
}

/// The wall-clock time at which the last migration to Tribune told the agents that Consul's servers
/// had stopped.
pub(crate) fn last_stop_ms(directory: &Directory) -> Result<Option<u64>, Failure> {
    Ok(directory
        .load::<Journal>(JOURNAL)?
        .and_then(|journal| journal.stopped_ms))
}

/// Deletes the saved time at which Consul's servers stopped. Call this if those servers may have
/// rejoined the gossip pool since that time.
///
/// `migrate back` must wait until the servers have been gone from the pool for a while, and counts
/// from the saved time. An outdated time would make that wait too short.
pub(crate) fn forget_last_stop(directory: &Directory) -> Result<(), Failure> {
    let Some(mut journal) = directory.load::<Journal>(JOURNAL)? else {
        return Ok(());
    };
    journal.stopped_ms = None;
    directory.store(JOURNAL, &journal)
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
            return Err(Failure::text(
                "Tribune has no leader. Start all of its servers",
            ));
        }
        if report.mode == Mode::Serving {
            require_finished_move(&report).await?;
            await_agents(console, flags, &directory, &tribune, &routes.entry).await?;
            console.line("The move is complete: Tribune's servers serve the datacenter.");
            return Ok(());
        }
        crate::back::refuse_if_under_way(&directory)?;
        target::check_ready(&report)?;
        if has_stopped_servers(&journal, &report).await {
            console.line("Continuing the move");
        } else {
            console.line("Checking both clusters");
            let checks = Checks {
                flags,
                directory: &directory,
                tribune: &tribune,
                routes: &routes,
            };
            journal = checks.run(console).await?;
            // An interrupted `migrate back` may have left its progress file and a prepared query
            // behind. This new migration to Tribune makes both obsolete, so delete them.
            crate::back::forget_if_joined(&directory, &routes.entry).await?;
            directory.store(JOURNAL, &journal)?;
        }
        // Retry failed requests to Tribune for as long as `-timeout` allows. That flag has a longer
        // default for steps that the operator performs by hand, but a request is not one of those.
        let is_manual = false;
        let tribune = tribune.with_retries(crate::timeout(flags, is_manual)?);
        let consul_agent = routes.entry.clone();
        Driver::new(flags, &directory, journal, &tribune, routes)?
            .run(console)
            .await?;
        await_agents(console, flags, &directory, &tribune, &consul_agent).await?;
        console.line("Tribune's servers serve the datacenter. Keep Consul's servers stopped.");
        Ok(())
    })
}

/// True if `journal` records an unfinished migration that has already stopped a Consul server. Only
/// then does `migrate run` resume without repeating its preliminary checks.
async fn has_stopped_servers(journal: &Journal, report: &ModeReport) -> bool {
    let is_of_earlier_move = journal.mode_index != report.index;
    if is_of_earlier_move {
        return false;
    }
    match journal.stage {
        Stage::Idle | Stage::Complete => false,
        Stage::Switching => true,
        Stage::UnderWay => {
            let probed = servers::probe(&journal.servers, NONE_SWITCHED_OFF).await;
            probed
                .values()
                .any(|liveness| *liveness != Liveness::Running)
        }
    }
}

/// Waits until Tribune's servers announce themselves as servers, and Consul's agents use them.
async fn await_agents(
    console: &mut Console,
    flags: &Parsed,
    directory: &Directory,
    tribune: &Tribune,
    consul_agent: &Client,
) -> Result<(), Failure> {
    // Read the journal from disk, because `Driver` consumes the caller's copy.
    let mut journal = directory.load::<Journal>(JOURNAL)?.unwrap_or_default();
    interruptible(async {
        tribune.await_offer().await?;
        arrival::verify(console, flags, tribune, consul_agent, &journal.agents).await
    })
    .await?;
    if journal.agents.is_empty() {
        return Ok(());
    }
    // All expected client agents have reached Tribune's servers. Forget them, so that a later run
    // does not report a failed migration just because one has gone down since.
    journal.agents.clear();
    directory.store(JOURNAL, &journal)
}

/// Called when Tribune already accepts writes. Checks that a migration has really finished: none of
/// Consul's servers is running, and Tribune has restored a snapshot.
async fn require_finished_move(report: &ModeReport) -> Result<(), Failure> {
    let probed = servers::probe(&servers::alive_in_pool(report), NONE_SWITCHED_OFF).await;
    let alive: Vec<_> = probed
        .into_iter()
        .filter(|(_, liveness)| *liveness != Liveness::Stopped)
        .map(|(name, _)| name)
        .collect();
    if !alive.is_empty() {
        return Err(Failure::text(Halt::BothRun(alive).to_string()));
    }
    // Tribune serves without having restored Consul's snapshot. The likely cause is that its
    // servers were started outside Consul's gossip pool.
    if report.restored_backup_index.is_none() {
        return Err(Failure::text(NOT_IN_POOL));
    }
    Ok(())
}

/// `migrate run -undo`: starts Consul's servers again, unless Tribune may have accepted writes.
async fn undo(
    console: &mut Console,
    flags: &Parsed,
    directory: &Directory,
    mut journal: Journal,
    tribune: &Tribune,
    routes: &Routes,
) -> Result<(), Failure> {
    refuse_if_tribune_may_have_served(console, &journal, tribune).await?;
    if journal.stage == Stage::Idle {
        require_working_consul(&routes.entry).await?;
        console.line("There is nothing to undo: no move is under way in this directory.");
        return Ok(());
    }

    journal.progress = Progress::default();
    directory.store(JOURNAL, &journal)?;
    directory.remove(SNAPSHOT)?;
    console.line("Starting Consul's servers");
    let mut starts = Requests::new(flags.given("start-command"), "start");
    start_consul_servers(console, flags, &mut starts, &journal.servers, &routes.entry).await?;
    journal.stage = Stage::Idle;
    directory.store(JOURNAL, &journal)?;
    console.line("Consul's servers serve the datacenter again. Tribune stays in standby.");
    Ok(())
}

/// Fails if Tribune may have accepted writes, which a return to Consul's old data would lose.
async fn refuse_if_tribune_may_have_served(
    console: &mut Console,
    journal: &Journal,
    tribune: &Tribune,
) -> Result<(), Failure> {
    // If Tribune does not answer, print the error but do not fail yet. The migration's saved
    // progress may show that we never asked Tribune to accept writes, and then it is still safe to
    // return to Consul.
    let report = tribune.report().await;
    if let Err(failure) = &report
        && let Some(message) = &failure.text
    {
        console.error(message);
    }
    decision::check_undo(journal.stage, journal.mode_index, report.ok().as_ref())
        .map_err(|halt| Failure::text(halt.to_string()))?;
    // An undo could lose data if Tribune has begun to accept writes. A Tribune server that has only
    // just found its leader may wrongly report that it still refuses them. So also try a consistent
    // read, which Tribune answers only once it accepts writes.
    if journal.stage == Stage::Switching && consul::confirm_leader(&tribune.client).await.is_ok() {
        return Err(Failure::text(Halt::HasServed.to_string()));
    }
    Ok(())
}

/// Fails unless Consul has a leader. `-undo` calls this if it finds no saved progress of a
/// migration in `-dir`. A missing leader then suggests that a migration did stop Consul's servers,
/// and that the operator has named the wrong directory.
async fn require_working_consul(consul_agent: &Client) -> Result<(), Failure> {
    consul::confirm_leader(consul_agent).await.map_err(|error| {
        Failure::text(format!(
            "Consul does not confirm a leader: {error}. {NO_JOURNAL}"
        ))
    })
}

/// Starts each of the Consul servers in `servers`, either by running the operator's
/// `-start-command` or by asking the operator to start it. Servers that are named with `-stopped`
/// are skipped.
///
/// Then waits until the servers run, and until `consul_agent` confirms that Consul has a leader.
async fn start_consul_servers(
    console: &mut Console,
    flags: &Parsed,
    starts: &mut Requests,
    servers: &Servers,
    consul_agent: &Client,
) -> Result<(), Failure> {
    let began = Instant::now();
    let time_max = crate::timeout(flags, starts.is_manual())?;
    let switched_off = flags.list("stopped");
    // A server needs no start if it already runs, or if the operator has declared with `-stopped`
    // that its machine is switched off.
    let needs_no_start =
        |name: &String, liveness| liveness == Liveness::Running || switched_off.contains(name);
    loop {
        let not_running = starts
            .ask_for_rest(console, servers, NONE_SWITCHED_OFF, needs_no_start)
            .await?;
        let reason = match not_running {
            Some(names) => format!("these servers do not run: {names}"),
            None => match consul::confirm_leader(consul_agent).await {
                Ok(()) => return Ok(()),
                Err(error) => format!("Consul has no leader yet: {error}"),
            },
        };
        if began.elapsed() > time_max {
            return Err(Failure::text(format!("The undo is not complete: {reason}")));
        }
        sleep(10 * POLL_INTERVAL).await;
    }
}
