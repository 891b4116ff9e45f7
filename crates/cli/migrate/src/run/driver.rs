//! Carries out a move from Consul to Tribune. A loop observes both clusters, asks the `decision`
//! module for one step, takes it, and observes again. This file decides nothing itself.
//!
//! The usual steps are: stop the spare servers, which Consul's quorum does not need; stop the
//! remaining followers; save a snapshot of the leader and restore it into Tribune; stop the leader;
//! and let Tribune serve. Writes fail from the stop of the followers until the end, which is called
//! the gap. Progress is saved in a file, the journal, so that an interrupted move can continue.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tokio::time::sleep;
use tribune_api::operator::mode::Mode;
use tribune_base::clock::wall_ms;
use tribune_cli_base::{Console, Failure, Parsed};

use super::decision::{self, Facts, Lead, Saved, Stage, Step};
use super::journal::{JOURNAL, Journal, SNAPSHOT};
use super::leader::Leader;
use super::reserve;
use crate::directory::Directory;
use crate::servers::{self, Liveness, POLL_INTERVAL, Requests, Routes};
use crate::target::Tribune;
use crate::{consul, interruptible, listed, seconds, since};

/// How long gossip takes to reach all agents of a large pool.
const GOSSIP_TIME: Duration = Duration::from_secs(2);
/// How long a wait must last before its reason is printed. This keeps brief delays out of the
/// output.
const QUIET_TIME: Duration = Duration::from_secs(1);

/// Why a migration has ended before it was complete.
pub(super) enum Unfinished {
    /// The operator has interrupted the command with a signal. The migration is not undone
    /// automatically, so that the operator can choose to continue or undo it.
    Interrupted(Failure),
    Failed(Failure),
}

pub(super) struct Driver<'a> {
    directory: &'a Directory,
    journal: Journal,
    tribune: &'a Tribune,
    /// The connection to Consul's leader.
    leader_connection: Leader,
    /// Stops Consul's servers, by running the operator's command or by asking the operator.
    stop_requests: Requests,
    /// The servers that the operator has declared as stopped, with the flag `-stopped`.
    declared_stopped: Vec<String>,
    /// The Consul servers that were running when they were last probed. Any other server that
    /// accepts a connection may be about to exit, because a fence file keeps it from completing its
    /// start.
    known_running: Vec<String>,
    /// True if Consul is known not to have run since its snapshot was verified. Either this process
    /// verified the snapshot, or the fence files that keep Consul's servers from starting have been
    /// in place ever since, or the operator has passed `-trust-snapshot`.
    is_snapshot_trusted: bool,
    /// How long one step of the migration, such as stopping a server, may be retried before the
    /// command fails.
    time_max: Duration,
    /// The Consul servers whose stop has already been announced to the agents.
    announced_stops: BTreeSet<String>,
    /// Why the last request to Consul's leader failed. Each observation of the leader replaces it.
    leader_error: Option<String>,
}

impl<'a> Driver<'a> {
    pub fn new(
        flags: &Parsed,
        directory: &'a Directory,
        journal: Journal,
        tribune: &'a Tribune,
        routes: Routes,
    ) -> Result<Driver<'a>, Failure> {
        let stop_requests = Requests::new(flags.given("stop-command"), "stop");
        let recorded_leader = journal
            .progress
            .lead
            .as_ref()
            .map(|lead| lead.server.clone());
        let known_running = match &recorded_leader {
            Some(leader) => vec![leader.clone()],
            None => journal.servers.keys().cloned().collect(),
        };
        Ok(Driver {
            directory,
            known_running,
            is_snapshot_trusted: journal.is_snapshot_fenced || flags.bool("trust-snapshot"),
            journal,
            tribune,
            leader_connection: Leader::new(routes, recorded_leader),
            time_max: crate::timeout(flags, stop_requests.is_manual())?,
            stop_requests,
            declared_stopped: flags.list("stopped").to_vec(),
            announced_stops: BTreeSet::new(),
            leader_error: None,
        })
    }

    pub async fn run(mut self, console: &mut Console) -> Result<(), Unfinished> {
        let steps = async { Ok(self.step_until_done(console).await) };
        let unfinished = match interruptible(steps).await {
            Ok(Ok(())) => return self.complete(console).await.map_err(Unfinished::Failed),
            Ok(Err(failure)) => Unfinished::Failed(failure),
            Err(interruption) => Unfinished::Interrupted(interruption),
        };
        self.stop_requests.cancel();
        Err(unfinished)
    }

    async fn complete(&mut self, console: &mut Console) -> Result<(), Failure> {
        console.line(&format!(
            "The gap was {}.",
            seconds(since(self.journal.quorum_ms))
        ));
        // A later `migrate back` needs to know when the stop of Consul's servers was announced to
        // the agents. The last step, the switch to Tribune, has made that announcement, so record
        // the current time.
        self.journal.stopped_ms = Some(wall_ms());
        self.set_stage(Stage::Complete)?;
        self.stop_requests.finish(console).await;
        let snapshot = self.directory.path(SNAPSHOT);
        console.line(&format!(
            "Consul's last data, with its secrets: {}",
            snapshot.display()
        ));
        Ok(())
    }

    async fn step_until_done(&mut self, console: &mut Console) -> Result<(), Failure> {
        let mut current_step = None;
        let mut step_began = Instant::now();
        let mut is_step_printed = false;
        loop {
            let facts = self.observe().await?;
            let step = decision::next(&facts, &self.journal.progress);
            let is_repeated = current_step.as_ref() == Some(&step);
            if is_repeated {
                sleep(POLL_INTERVAL).await;
                if step_began.elapsed() > self.time_max {
                    return Err(Failure::text(self.why_unfinished(&step)));
                }
            } else {
                current_step = Some(step.clone());
                step_began = Instant::now();
                is_step_printed = false;
            }

            let is_brief_wait = matches!(step, Step::Wait(_)) && step_began.elapsed() <= QUIET_TIME;
            if !is_step_printed && !is_brief_wait {
                if let Some(line) = self.describe(&step, &facts) {
                    console.line(&line);
                }
                is_step_printed = true;
            }

            self.stop_requests.poll(console);
            self.stop_requests
                .forget_ended(|name| facts.servers.get(name) == Some(&Liveness::Stopped));
            let is_last = matches!(step, Step::Serve | Step::Done);
            self.take_step(console, step, &facts).await?;
            if is_last {
                return Ok(());
            }
        }
    }

    /// Collects the current state of Tribune and of Consul's servers.
    async fn observe(&mut self) -> Result<Facts, Failure> {
        let report = self.tribune.report().await?;
        self.journal.servers.extend(servers::alive_in_pool(&report));
        let probed = servers::probe_settled(
            &self.journal.servers,
            &self.declared_stopped,
            &self.known_running,
        );
        let mut facts = Facts {
            is_serving: report.mode == Mode::Serving,
            restored_index: report.restored_backup_index,
            servers: probed.await,
            is_snapshot_trusted: self.is_snapshot_trusted,
            has_tribune_leader: report.has_leader,
            ..Facts::default()
        };
        let running = facts.with(Liveness::Running);
        self.known_running.clone_from(&running);
        // List the stopped Consul servers whose stop Tribune has not yet announced by gossip.
        // Client agents may still send requests to them.
        facts.lingering = self.unannounced_stops(facts.with(Liveness::Stopped));
        if !running.is_empty() {
            let state = self
                .leader_connection
                .state(&self.journal.servers, &running)
                .await;
            self.leader_error = state
                .as_ref()
                .err()
                .and_then(|failure| failure.text.clone());
            facts.raft = state.ok();
        }
        Ok(facts)
    }

    /// Returns the Consul servers in `stopped` whose stop Tribune has not yet announced by gossip.
    /// Client agents may still send requests to those servers.
    fn unannounced_stops(&mut self, mut stopped: Vec<String>) -> Vec<String> {
        // Forget a server that is no longer known to be stopped, so that its next stop is announced
        // to the agents again.
        self.announced_stops.retain(|name| stopped.contains(name));
        stopped.retain(|name| !self.announced_stops.contains(name));
        stopped
    }

    async fn take_step(
        &mut self,
        console: &mut Console,
        step: Step,
        facts: &Facts,
    ) -> Result<(), Failure> {
        match step {
            Step::StopSpare(name) => self.stop(console, &[name]),
            Step::Announce(names) => {
                // The request that announces stopped servers also sets Tribune's mode. Consul is
                // still in charge, so keep `Mode::Withdrawn`, in which Tribune refuses writes and
                // hides its servers from the agents.
                self.tribune.set(Mode::Withdrawn, names.clone()).await?;
                sleep(GOSSIP_TIME).await;
                self.announced_stops.extend(names);
                Ok(())
            }
            Step::RecordLead(lead) => self.record_leader(lead).await,
            Step::StopFollowers(names) => {
                // At the end, this command tells the operator how long writes were unavailable,
                // counting from when Consul last had a quorum. Note that time now, before stopping
                // the followers ends the quorum.
                let has_quorum = facts.raft.as_ref().is_some_and(|raft| raft.is_leader);
                if has_quorum {
                    self.journal.quorum_ms = wall_ms();
                }
                self.stop(console, &names)
            }
            Step::Save(saved) => {
                let archive = consul::own_snapshot(self.leader_connection.client()?).await?;
                reserve::release(self.directory)?;
                self.directory.write(SNAPSHOT, &archive)?;
                self.set_saved(Some(saved))
            }
            Step::Discard => self.discard_snapshot(),
            Step::Restore => self.restore().await,
            Step::StopLeader(name) => {
                // This step comes only after the restore, and only if Consul has committed nothing
                // since the snapshot. So the snapshot has every acknowledged write.
                self.mark_snapshot_verified()?;
                self.stop(console, &[name])
            }
            Step::Serve => {
                self.set_stage(Stage::Switching)?;
                // Tribune refuses to serve while a Consul server seems to run, so tell it which
                // ones have stopped. Include those that the operator has listed with `-stopped`,
                // because `facts` does not cover servers that had failed before the migration.
                let stopped =
                    [facts.with(Liveness::Stopped), self.declared_stopped.clone()].concat();
                self.tribune.set(Mode::Serving, stopped).await.map(drop)
            }
            Step::Done | Step::Wait(_) => Ok(()),
            Step::Halt(halt) => Err(Failure::text(halt.to_string())),
        }
    }

    fn stop(&mut self, console: &mut Console, names: &[String]) -> Result<(), Failure> {
        for (name, address) in &self.journal.servers {
            if names.contains(name) {
                self.stop_requests.ask(console, name, *address)?;
            }
        }
        Ok(())
    }

    /// Records in the journal which server is Consul's leader, from which the snapshot is later
    /// taken.
    ///
    /// A newly elected leader does not know yet which entries are committed. So this function first
    /// makes a consistent read, which the leader answers only once it knows. If that read fails,
    /// nothing is recorded, and the move goes on with a new observation.
    async fn record_leader(&mut self, lead: Lead) -> Result<(), Failure> {
        if let Err(error) = consul::confirm_leader(self.leader_connection.client()?).await {
            self.leader_error = Some(error.to_string());
            return Ok(());
        }
        // Consul refuses a snapshot if its last log entry changes the Raft membership. Append a
        // harmless entry while Consul still has its quorum.
        consul::allow_snapshot(self.leader_connection.client()?).await;
        self.journal.progress.lead = Some(lead);
        self.journal.quorum_ms = wall_ms();
        self.directory.store(JOURNAL, &self.journal)
    }

    /// Restores the snapshot that was saved from Consul into Tribune. If the snapshot file is
    /// missing, this only updates the saved progress to say that there is no snapshot.
    async fn restore(&mut self) -> Result<(), Failure> {
        let archive = self.directory.read(SNAPSHOT)?;
        let saved = self.journal.progress.saved.clone();
        let (Some(saved), Some(archive)) = (saved, archive) else {
            return self.discard_snapshot();
        };
        self.tribune
            .restore(archive.into(), saved.last_log_index)
            .await?;
        self.set_saved(Some(Saved {
            is_restored: true,
            ..saved
        }))
    }

    /// Records that the snapshot saved from Consul has every write that Consul has acknowledged.
    ///
    /// Tribune may take over only if both of these are set:
    ///
    /// - `is_verified`: the snapshot was complete when it was checked. This is saved to disk.
    /// - `is_snapshot_trusted`: Consul has not run since that check. This outlasts the current run
    ///   of this command only if all servers are fenced.
    fn mark_snapshot_verified(&mut self) -> Result<(), Failure> {
        let saved = self.journal.progress.saved.clone();
        if let Some(saved) = saved.filter(|saved| !saved.is_verified) {
            let are_all_fenced = self.journal.unfenced_servers().next().is_none();
            self.journal.is_snapshot_fenced = are_all_fenced;
            self.set_saved(Some(Saved {
                is_verified: true,
                ..saved
            }))?;
        }
        self.is_snapshot_trusted = true;
        Ok(())
    }

    /// Forgets the saved snapshot, so that a new one is taken.
    fn discard_snapshot(&mut self) -> Result<(), Failure> {
        self.set_saved(None)
    }

    fn set_stage(&mut self, stage: Stage) -> Result<(), Failure> {
        self.journal.stage = stage;
        self.directory.store(JOURNAL, &self.journal)
    }

    fn set_saved(&mut self, saved: Option<Saved>) -> Result<(), Failure> {
        self.journal.progress.saved = saved;
        self.directory.store(JOURNAL, &self.journal)
    }

    /// Returns the line that tells the operator about `step`, if it deserves one.
    fn describe(&self, step: &Step, facts: &Facts) -> Option<String> {
        let leader = facts.raft.as_ref().map_or("", |raft| &raft.server);
        Some(match step {
            Step::StopSpare(name) => format!("Stopping the spare server {name}"),
            Step::Announce(names) => format!("Waiting until agents drop {}", listed(names)),
            Step::RecordLead(_) if self.stop_requests.is_manual() => format!(
                "Get ready: writes fail from the next stop until you have stopped {leader} too"
            ),
            Step::StopFollowers(names) => {
                format!(
                    "Stopping the last follower, which begins the gap: {}",
                    listed(names)
                )
            }
            Step::Save(saved) => {
                format!(
                    "Saving a snapshot of {leader} at index {}",
                    saved.commit_index
                )
            }
            Step::Discard => "Discarding the snapshot: Consul may have newer data".to_owned(),
            Step::Restore => "Restoring it into Tribune".to_owned(),
            Step::StopLeader(name) => format!("Stopping the leader {name}"),
            Step::Serve => "Switching the agents to Tribune".to_owned(),
            Step::Wait(_) => format!("Waiting: {}", self.why_unfinished(step)),
            Step::RecordLead(_) | Step::Done | Step::Halt(_) => return None,
        })
    }

    /// Explains to the operator why `step` has not finished.
    fn why_unfinished(&self, step: &Step) -> String {
        let cause = match &self.leader_error {
            Some(error) => format!(". {error}"),
            None => String::new(),
        };
        match step {
            Step::StopSpare(name) | Step::StopLeader(name) => format!("{name} is still running"),
            Step::StopFollowers(names) => format!("{} is still running", listed(names)),
            Step::Wait(wait) => format!("{wait}{cause}"),
            _ => format!("The last step has had no effect{cause}"),
        }
    }
}
