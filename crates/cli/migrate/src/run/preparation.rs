//! Gets a move to the point at which it may stop a server: checks it, writes its files, and fences
//! Consul's servers. For an interrupted move, this makes sure that the fences still stand.
//!
//! Invariant: Tribune's mode is changed only by a move that holds the fences.

use tribune_api::operator::mode::{Mode, ModeReport};
use tribune_cli_base::{Console, Failure, Parsed};

use super::checks::{self, Checks};
use super::decision::{Progress, Stage};
use super::fences::{self, Machines};
use super::journal::{JOURNAL, Journal, SNAPSHOT};
use super::{other_move, reserve};
use crate::directory::Directory;
use crate::plan::findings;
use crate::servers::{self, Liveness, Routes};
use crate::target::Tribune;
use crate::{interruptible, listed};

pub(super) struct Preparation<'a> {
    pub flags: &'a Parsed,
    pub directory: &'a Directory,
    pub tribune: &'a Tribune,
    pub routes: &'a Routes,
}

impl Preparation<'_> {
    /// Returns the journal with which the move goes on. `journal` is the one from the directory.
    pub async fn run(
        &self,
        console: &mut Console,
        mut journal: Journal,
        report: &ModeReport,
    ) -> Result<Journal, Failure> {
        let is_unfinished = journal.mode_index == report.index
            && matches!(journal.stage, Stage::UnderWay | Stage::Switching);
        if is_unfinished && has_stopped_servers(&journal).await {
            console.line("Continuing the move");
            return self.resume(console, journal).await;
        }
        if is_unfinished {
            // All servers run, so the move starts over. If it is refused now, no fence must stay.
            journal.progress = Progress::default();
            self.directory.store(JOURNAL, &journal)?;
            let machines = Machines::new(self.flags, &journal.servers);
            fences::require_removed(&machines.remove(&journal.fences).await)?;
        }

        console.line("Checking both clusters");
        other_move::refuse_if_fenced(self.flags, self.tribune, &self.routes.entry).await?;
        let begun = self.begin(console, &journal).await;
        if begun.is_err() {
            reserve::release(self.directory)?;
        }
        begun
    }

    async fn begin(&self, console: &mut Console, earlier: &Journal) -> Result<Journal, Failure> {
        let checks = Checks {
            flags: self.flags,
            directory: self.directory,
            tribune: self.tribune,
            routes: self.routes,
        };
        let (mut journal, archive) = match checks.run(console).await {
            Ok(passed) => passed,
            Err(failure) => {
                // A move that has begun during the checks makes them fail in many ways.
                other_move::refuse_if_fenced(self.flags, self.tribune, &self.routes.entry).await?;
                other_move::refuse_if_completed(self.tribune).await?;
                return Err(failure);
            }
        };
        self.directory.write(SNAPSHOT, &archive)?;
        self.directory.store(JOURNAL, &journal)?;

        let machines = Machines::new(self.flags, &journal.servers);
        let claimed = interruptible(self.claim(console, &machines, &mut journal)).await;
        if let Err(failure) = claimed {
            let errors = machines.remove(&journal.fences).await;
            if let Err(removal) = fences::require_removed(&errors) {
                console.error_lines(&failure.text.unwrap_or_default());
                return Err(removal);
            }
            self.directory.remove(SNAPSHOT)?;
            self.directory.store(JOURNAL, earlier)?;
            return Err(failure);
        }
        Ok(journal)
    }

    /// Fences Consul's servers, and then puts Tribune into `Mode::Withdrawn`. Its servers then
    /// refuse writes and hide from the agents, so that none uses them before they have the data.
    async fn claim(
        &self,
        console: &mut Console,
        machines: &Machines,
        journal: &mut Journal,
    ) -> Result<(), Failure> {
        if !journal.fences.dirs.is_empty() {
            let names = listed(journal.fences.dirs.keys());
            console.line(&format!("Fencing Consul's servers: {names}"));
        }
        let errors = machines.place(&journal.fences).await?;
        checks::judge(console, self.flags, &fences::findings(&errors))?;
        let dirs = &mut journal.fences.dirs;
        dirs.retain(|name, _| !errors.contains_key(name));

        other_move::refuse_if_completed(self.tribune).await?;
        let stopped_servers = Vec::new();
        let withdrawn = self.tribune.set(Mode::Withdrawn, stopped_servers).await?;
        journal.mode_index = withdrawn.index;
        self.directory.store(JOURNAL, journal)
    }

    async fn resume(
        &self,
        console: &mut Console,
        mut journal: Journal,
    ) -> Result<Journal, Failure> {
        let machines = Machines::new(self.flags, &journal.servers);
        if machines.are_intact(&journal.fences).await? {
            return Ok(journal);
        }
        // Save this first. Once the fences are back, nothing shows that Consul could have run.
        journal.is_snapshot_fenced = false;
        self.directory.store(JOURNAL, &journal)?;
        let found = fences::findings(&machines.place(&journal.fences).await?);
        console.eprint(&findings::text(&found));
        if !found.is_empty() && !self.flags.bool("force") {
            return Err(Failure::text(
                "The move is not complete, and writes may be failing. Fix this and run the \
                 command again, or add -force",
            ));
        }
        Ok(journal)
    }
}

/// True if the unfinished move in `journal` has already stopped a Consul server. Only then does it
/// continue without repeating its checks.
async fn has_stopped_servers(journal: &Journal) -> bool {
    if journal.stage == Stage::Switching {
        return true;
    }
    let is_running = |liveness: &Liveness| *liveness == Liveness::Running;
    // The quick probe comes first, because writes may be failing.
    let probed = servers::probe(&journal.servers, &[]).await;
    if !probed.values().all(is_running) {
        return true;
    }
    let settled = servers::probe_settled(&journal.servers, &[], &[]).await;
    !settled.values().all(is_running)
}
