//! Goes back to Consul by writing Tribune's data straight into the directories of Consul's fenced
//! servers. They then start with their own files and ports. See ADR 49.
//!
//! `servers` finds those servers, and `steps` carries out the rollback, or undoes it. This file has
//! the journal, by which an interrupted command continues.
//!
//! Invariant: a fence is removed only after Tribune has stopped accepting writes, and after every
//! server has received Tribune's final data.

mod losses;
mod servers;
mod steps;

use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tribune_cli_base::console::runtime;
use tribune_cli_base::{Console, Failure, Flag, Parsed};
use tribune_client::Client;
use tribune_config::in_place::ConsulProgram;

use crate::directory::Directory;
use crate::fence::ServerDir;
use crate::interruptible;
use crate::machine::connection::Machine;
use crate::shell::Shells;
use crate::supervisor::Supervisor;
use crate::target::Tribune;

pub(super) const IN_PLACE_FLAG: Flag = Flag::bool(
    "in-place",
    "Go back after a move in place. -http-addr must name a server.",
);
pub(super) const OLD_SERVERS_FLAG: Flag = Flag::bool(
    "to-old-servers",
    "Go back after a move to new machines. Tribune must be installed on Consul's machines, and \
     -http-addr must name one of them.",
);
pub(super) const DRY_RUN_FLAG: Flag = Flag::bool(
    "dry-run",
    "With -in-place or -to-old-servers: only list what Consul cannot keep, and rehearse.",
);

const JOURNAL: &str = "back-direct.journal";

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Journal {
    /// The move that has fenced Consul's servers.
    move_id: String,
    /// A random id, by which this rollback claims the servers.
    id: String,
    is_in_place: bool,
    stage: Stage,
    servers: Vec<Server>,
}

/// One of Consul's servers.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Server {
    name: String,
    /// The address of its Raft port.
    address: SocketAddr,
    dir: ServerDir,
    consul: ConsulProgram,
}

/// How far the rollback has come. Each stage is saved before its first step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Stage {
    /// Nothing has been changed yet. This stage is never saved.
    Rehearsing,
    /// Tribune may be refusing writes, or be stopped.
    Paused,
    /// Consul may have been started, and may have accepted writes.
    Switching,
}

struct Rollback<'a> {
    directory: &'a Directory,
    journal: Journal,
    /// The machine of each server in the journal, in the same order.
    machines: Vec<Machine>,
    supervisor: Supervisor,
    tribune: Tribune,
    /// The HTTP API of one of Consul's servers, once it runs.
    consul: Client,
    /// How long to wait for each step.
    time_max: Duration,
}

/// True if the flags ask for this rollback, or if one is unfinished.
pub(super) fn is_wanted(flags: &Parsed, directory: &Directory) -> Result<bool, Failure> {
    Ok(flags.bool("in-place") || flags.bool("to-old-servers") || is_under_way(directory)?)
}

pub(super) fn is_under_way(directory: &Directory) -> Result<bool, Failure> {
    Ok(directory.load::<Journal>(JOURNAL)?.is_some())
}

pub(super) fn run(
    console: &mut Console,
    flags: &Parsed,
    directory: &Directory,
) -> Result<(), Failure> {
    let unfinished = directory.load::<Journal>(JOURNAL)?;
    if flags.bool("dry-run") && unfinished.is_some() {
        return Err(Failure::text(
            "A rollback is under way. Continue it without -dry-run, or use -undo",
        ));
    }
    let is_in_place = match &unfinished {
        Some(journal) => journal.is_in_place,
        None => flags.bool("in-place"),
    };
    let consul = console.client(flags)?;
    let tribune = if is_in_place {
        Tribune::new(consul.clone())
    } else {
        Tribune::open(console, flags)?
    };
    let shells = Shells::new(flags);
    let is_manual = false;
    let time_max = crate::timeout(flags, is_manual)?;
    runtime()?.block_on(async {
        let journal = match unfinished {
            Some(journal) => journal,
            None if flags.bool("undo") => {
                console
                    .line("There is nothing to undo: no rollback is under way in this directory.");
                return Ok(());
            }
            None => {
                console.line("Checking the servers");
                servers::find(directory, &tribune, &shells, is_in_place).await?
            }
        };
        let machines = journal.servers.iter().map(|server| {
            let shell = shells.on(&server.name, server.address.ip());
            Machine::new(shell, &server.dir.path)
        });
        let mut rollback = Rollback {
            directory,
            machines: machines.collect(),
            journal,
            supervisor: Supervisor::new(flags),
            tribune: tribune.with_retries(time_max),
            consul,
            time_max,
        };
        if flags.bool("undo") {
            return steps::undo(console, flags, &mut rollback).await;
        }
        complete(console, flags, &mut rollback).await
    })
}

/// Carries out the remaining steps. After a failure, Tribune serves again if that is safe.
async fn complete(
    console: &mut Console,
    flags: &Parsed,
    this: &mut Rollback<'_>,
) -> Result<(), Failure> {
    let Err(failure) = interruptible(steps::run(console, flags, this)).await else {
        return Ok(());
    };
    let reason = failure.text.unwrap_or_default();
    match this.journal.stage {
        Stage::Rehearsing => Err(Failure::multiline(format!(
            "{reason}.\nNothing was changed"
        ))),
        Stage::Paused => {
            console.error_lines(&reason);
            steps::undo(console, flags, this).await?;
            Err(Failure::text("The rollback has failed, and was undone"))
        }
        Stage::Switching => Err(Failure::multiline(format!(
            "{reason}.\nThe rollback is not complete. Run this command again to continue it"
        ))),
    }
}

impl Rollback<'_> {
    fn servers(&self) -> impl Iterator<Item = (&Server, &Machine)> {
        self.journal.servers.iter().zip(&self.machines)
    }

    /// Saves the new stage. It takes effect only if it has reached the disk.
    fn set_stage(&mut self, stage: Stage) -> Result<(), Failure> {
        let earlier = std::mem::replace(&mut self.journal.stage, stage);
        let stored = self.directory.store(JOURNAL, &self.journal);
        if stored.is_err() {
            self.journal.stage = earlier;
        }
        stored
    }
}
