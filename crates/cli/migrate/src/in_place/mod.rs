//! `migrate run -in-place` replaces Consul with Tribune on each server's own machine. See ADR 49.
//!
//! `checks` decides whether the move can begin. `cutover` fences Consul, starts Tribune's agents,
//! which wait, and then switches. `undo` returns to Consul, as long as Tribune cannot have served.
//! This file chooses among them by the journal, so that an interrupted command can be run again.

mod checks;
mod cutover;
mod journal;
mod undo;

use std::time::Duration;

use tribune_cli_base::console::runtime;
use tribune_cli_base::{Console, Failure, Flag, Parsed};
use tribune_client::Client;

pub(crate) use self::checks::plan;
use self::journal::{JOURNAL, Journal, Stage};
use crate::directory::Directory;
use crate::interruptible;
use crate::machine::connection::Machine;
use crate::shell::Shells;
use crate::supervisor::Supervisor;
use crate::target::Tribune;

pub(crate) const FLAG: Flag = Flag::bool(
    "in-place",
    "Replace Consul with Tribune on each server's own machine. -http-addr must name a server.",
);

/// A move in place that has passed its checks.
struct Move<'a> {
    directory: &'a Directory,
    journal: Journal,
    /// The machine of each server in the journal, in the same order.
    machines: Vec<Machine>,
    supervisor: Supervisor,
    /// The HTTP API of one server. It is Consul's before the switch, and Tribune's afterwards.
    api: Client,
    /// How long to wait for each step.
    time_max: Duration,
}

/// True if `directory` has an unfinished move in place, which `migrate run` then continues or undoes
/// even without `-in-place`.
pub(crate) fn is_under_way(directory: &Directory) -> Result<bool, Failure> {
    let journal = directory.load::<Journal>(JOURNAL)?;
    Ok(journal.is_some_and(|journal| journal.stage != Stage::Complete))
}

/// Deletes the journal of a move that `migrate back` has reversed.
pub(crate) fn forget(directory: &Directory) -> Result<(), Failure> {
    directory.remove(JOURNAL)
}

pub(crate) fn run(
    console: &mut Console,
    flags: &Parsed,
    directory: &Directory,
) -> Result<(), Failure> {
    crate::back::refuse_if_under_way(directory)?;
    let api = console.client(flags)?;
    let journal = directory.load::<Journal>(JOURNAL)?;
    let unfinished = journal.filter(|journal| journal.stage != Stage::Complete);
    runtime()?.block_on(async {
        match unfinished {
            Some(journal) => {
                let mut earlier = Move::new(flags, directory, journal, api.clone())?;
                if flags.bool("undo") {
                    return undo::run(console, &mut earlier).await;
                }
                if matches!(earlier.journal.stage, Stage::Paused | Stage::Switching) {
                    console.line("Continuing the move");
                    return complete(console, flags, earlier).await;
                }
                console.line("Cleaning up after an interrupted attempt");
                undo::run(console, &mut earlier).await?;
            }
            None if flags.bool("undo") => return undo::without_journal(console, &api).await,
            None => {}
        }
        if Tribune::new(api.clone()).report().await.is_ok() {
            console.line("Tribune already runs on this server. There is nothing to move.");
            return Ok(());
        }
        console.line("Checking the servers");
        let journal = checks::before_move(console, flags, directory, &api).await?;
        directory.store(JOURNAL, &journal)?;
        complete(console, flags, Move::new(flags, directory, journal, api)?).await
    })
}

/// Carries out the remaining steps. After a failure, it returns to Consul if that is safe.
async fn complete(
    console: &mut Console,
    flags: &Parsed,
    mut this: Move<'_>,
) -> Result<(), Failure> {
    let Err(failure) = interruptible(cutover::run(console, flags, &mut this)).await else {
        return verify_agents(console, flags, &mut this).await;
    };
    let reason = failure.text.unwrap_or_default();
    if this.journal.stage == Stage::Switching {
        return Err(Failure::multiline(format!(
            "{reason}.\nThe move is not complete, and Tribune may have accepted writes. Make sure \
             that Tribune runs on all servers, and run this command again"
        )));
    }
    console.error_lines(&reason);
    undo::run(console, &mut this).await?;
    Err(Failure::text("The move has failed, and was undone"))
}

async fn verify_agents(
    console: &mut Console,
    flags: &Parsed,
    this: &mut Move<'_>,
) -> Result<(), Failure> {
    let tribune = Tribune::new(this.api.clone()).with_retries(this.time_max);
    interruptible(async {
        tribune.await_offer().await?;
        crate::run::arrival::verify(console, flags, &tribune, &this.api, &this.journal.agents).await
    })
    .await?;
    this.set_stage(Stage::Complete)?;
    console.line("Tribune's servers serve the datacenter, and Consul's are fenced.");
    Ok(())
}

impl<'a> Move<'a> {
    fn new(
        flags: &Parsed,
        directory: &'a Directory,
        journal: Journal,
        api: Client,
    ) -> Result<Move<'a>, Failure> {
        let shells = Shells::new(flags);
        let machines = journal.servers.iter().map(|server| {
            let shell = shells.on(&server.name, server.address.ip());
            Machine::new(shell, &server.dir.path)
        });
        let is_manual = false;
        Ok(Move {
            directory,
            machines: machines.collect(),
            journal,
            supervisor: Supervisor::new(flags),
            api,
            time_max: crate::timeout(flags, is_manual)?,
        })
    }

    fn servers(&self) -> impl Iterator<Item = (&journal::Server, &Machine)> {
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
