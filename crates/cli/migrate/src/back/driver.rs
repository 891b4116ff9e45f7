//! Carries out `migrate back`, which moves a datacenter from Tribune's servers to Consul's. A loop
//! observes both clusters, asks `decision` for one step, and takes it.
//!
//! The steps are: rehearse the restore, pause Tribune's writes, copy the data to Consul, withdraw
//! (hide) Tribune's servers, and join Consul's servers to the agents' gossip pool. Until that join,
//! Consul's servers are *apart* from the pool. The *gap* is the time from the pause to the join.
//!
//! The *journal* is the file that saves the progress, so that the command can be run again. The
//! *marker* is a prepared query that shows that Consul's servers have Tribune's data.

use std::io::{self, Cursor};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::time::sleep;
use tribune_api::operator::mode::{Mode, ModeReport};
use tribune_archive::{ConsulVersion, Converted};
use tribune_base::clock::wall_ms;
use tribune_cli_base::{Console, Failure, Parsed, failed};
use tribune_client::{Client, Error};

use super::decision::{self, Facts, Progress, Step};
use super::reach::{self, JoinedServers};
use super::{JOURNAL, Journal, WayBackError, catalog, extra_file, fresh, marker};
use crate::consul::{self, AgentInfo, KeyChange, Member};
use crate::directory::Directory;
use crate::join::join_some;
use crate::servers::{self, POLL_INTERVAL};
use crate::target::{self, Tribune};
use crate::{interruptible, seconds, since};

/// The maximum number of agents that Consul's servers join directly. Those agents know the servers
/// at once, and the others learn of them by gossip.
const JOINS_MAX: usize = 32;
const JOIN_TIME_MAX: Duration = Duration::from_secs(1);
/// How many times Tribune's data is copied into Consul before giving up. During the copy, Consul's
/// servers are still outside the agents' gossip pool. They may therefore take the agents to be gone
/// and delete their nodes, and then the copy must be repeated.
const COPIES_MAX: u32 = 3;
/// How long the old Consul servers must have been stopped before the new ones join the gossip pool.
/// The new servers use another gossip port, and Consul 1.8.7 refuses a new port for a member until
/// 30 s after that member has failed.
const NEW_PORT_DELAY: Duration = Duration::from_secs(33);
/// How often a restore is tried if Consul answers 500, with `ELECTION_PAUSE` between the attempts.
const RESTORES_MAX: u32 = 4;
const ELECTION_PAUSE: Duration = Duration::from_secs(1);
const NODES_PATH: &str = "/v1/catalog/nodes";
const SESSIONS_PATH: &str = "/v1/session/list";
/// `Tribune::set` takes the names of stopped Consul servers, to tell the agents that they are down.
/// Pausing or hiding Tribune's servers stops no Consul server, so the list is empty.
const NO_STOPPED_SERVERS: Vec<String> = Vec::new();

struct Driver {
    /// The directory that holds the journal file.
    directory: Directory,
    /// The state of the migration, which is saved to a file so that an interrupted command can
    /// continue. Its `progress` goes from `Prepared` through `Pausing` and `Copied` to `Joined`,
    /// and `is_verified` is set after that.
    journal: Journal,
    tribune: Tribune,
    consul: Client,
    /// The oldest Consul version that any of Consul's servers runs. Tribune's snapshot is converted
    /// to this version's format before it is restored into Consul.
    version: ConsulVersion,
    /// How long to wait for each step.
    time_max: Duration,
    /// The gossip addresses of the agents to join.
    agents: Vec<SocketAddr>,
    /// True once this process has made a trial restore of Tribune's data into Consul.
    ///
    /// This field, `copied` and `copy_attempts` are not saved to disk. If the command is restarted,
    /// it therefore does not rely on restores that an earlier run has made.
    is_rehearsed: bool,
    /// How many nodes and sessions Tribune had when its snapshot was restored into Consul. Until
    /// Consul's servers join the agents' gossip pool, they may take the agents to be gone and
    /// delete their nodes and sessions. These counts reveal that loss, so that another restore can
    /// bring the data back before the join.
    copied: Option<Counts>,
    /// How many times this process has tried to restore Tribune's final snapshot into Consul.
    copy_attempts: u32,
}

#[derive(Clone, Copy, Debug)]
struct Counts {
    nodes: usize,
    sessions: usize,
}

/// Checks that the Tribune cluster and the Consul cluster are ready for `migrate back`, and then
/// carries out the remaining steps. `journal` holds the progress that earlier runs have saved.
pub(super) async fn run(
    console: &mut Console,
    flags: &Parsed,
    directory: Directory,
    mut journal: Journal,
    tribune: Tribune,
    consul: Client,
) -> Result<(), Failure> {
    console.line("Checking both clusters");
    // An earlier run may have verified that the agents reach Consul's servers, but those servers
    // may have lost their data since. Reset the flag, which reaches the disk when the progress in
    // `journal` is next saved.
    journal.is_verified = false;
    let report = super::report(&tribune, journal.progress).await?;
    // Some checks, here and below, decide whether it is safe to pause Tribune. A run that resumes
    // after the pause skips them.
    let is_before_pause = report.mode == Mode::Serving;
    if is_before_pause {
        super::refuse_tribune_clients(&tribune, &report).await?;
        tribune.refuse_other_clusters().await?;
    }
    // The default of `-timeout` is longer for commands that wait for the operator to stop a server
    // by hand. This part of `migrate back` never waits for that, so use the normal default.
    let is_manual = false;
    let time_max = crate::timeout(flags, is_manual)?;
    let tribune = tribune.with_retries(time_max);
    // A `migrate back -undo` was interrupted, and the operator wants to move to Consul after all.
    // `Undoing` is recorded only if the data had been copied to Consul, so continue from that
    // stage. If Consul has lost the data since, `check_consul_servers` fails below.
    if journal.progress == Progress::Undoing {
        journal.progress = Progress::Copied;
        directory.store(JOURNAL, &journal)?;
    }
    let is_in_gap = !is_before_pause && journal.progress != Progress::Joined;
    if is_in_gap && let Some(warning) = fresh::warning_of_absent(&journal.servers).await {
        console.error(&warning);
    }
    let checked = check_consul_servers(
        &directory,
        &mut journal,
        &tribune,
        &consul,
        &report,
        time_max,
    )
    .await;
    let version = checked.map_err(|error| match report.mode {
        Mode::Serving => error.into_failure(),
        Mode::Standby | Mode::Withdrawn => incomplete_failure(error, journal.progress),
    })?;
    if is_before_pause && !flags.bool("force") {
        reach::check_from_here(&consul, journal.gossip_port).await?;
    }
    let members = consul::members(&tribune.client).await?;
    let mut driver = Driver {
        directory,
        journal,
        tribune,
        consul,
        version,
        time_max,
        agents: agents_to_join(&members),
        is_rehearsed: false,
        copied: None,
        copy_attempts: 0,
    };
    let outcome = interruptible(driver.step_until_done(console)).await;
    outcome.map_err(|error| incomplete_failure(error, driver.journal.progress))
}

/// Chooses the agents that Consul's servers will contact to join the gossip pool.
///
/// Consul's client agents are preferred over Tribune's servers. Tribune's servers have just been
/// asked to stop advertising themselves as servers, but their gossip tags take a moment to change.
/// If Consul's leader saw the old tags, it would add those servers to Consul's Raft configuration.
fn agents_to_join(members: &[Member]) -> Vec<SocketAddr> {
    let mut alive: Vec<_> = members.iter().filter(|member| member.is_alive()).collect();
    let is_consul_client = |member: &&Member| !member.is_server() && !member.has_tribune_tag();
    if alive.iter().any(is_consul_client) {
        alive.retain(is_consul_client);
    }
    alive
        .into_iter()
        .filter_map(|member| member.gossip_address())
        .take(JOINS_MAX)
        .collect()
}

/// Has Tribune exchange member lists with the agents that Consul's servers were told to join.
/// Errors are ignored, because an undo must not depend on a client agent.
///
/// An undo makes Tribune announce that Consul's servers have stopped, which works only for members
/// that Tribune knows. If gossip brought news of them later, Tribune would take them to be alive
/// and refuse writes, and the next `back -prepare` would choose their gossip port again.
pub(super) async fn learn_of_recent_joins(tribune: &Tribune) {
    let members = consul::members(&tribune.client).await.unwrap_or_default();
    let joins = agents_to_join(&members).into_iter().map(async |address| {
        let join = tribune.client.put(&format!("/v1/agent/join/{address}"), "");
        join.timeout(JOIN_TIME_MAX).await.ok()
    });
    join_some(joins).await;
}

/// Verifies that Consul's servers are ready to take over, and records them in the journal. Returns
/// the oldest Consul version among them.
async fn check_consul_servers(
    directory: &Directory,
    journal: &mut Journal,
    tribune: &Tribune,
    consul: &Client,
    report: &ModeReport,
    time_max: Duration,
) -> Result<ConsulVersion, WayBackError> {
    let must_be_apart = !journal.progress.may_be_in_pool();
    let not_apart = || {
        WayBackError::WithAdvice(format!(
            "{} is not apart from the gossip pool. -http-addr must name one of Consul's new \
             servers. If it does, agents may use them without Tribune's data: stop them at once, \
             with -undo",
            consul::address(consul)
        ))
    };
    // Fail if Consul's servers have joined the gossip pool too early. Check this before
    // `await_ready`, which might time out without naming the real problem.
    if must_be_apart && !servers::alive_in_pool(report).is_empty() {
        return Err(not_apart());
    }
    let info: AgentInfo = consul::read(&tribune.client, "/v1/agent/self").await?;
    fresh::await_ready(consul, directory, journal, time_max).await?;
    // Consul's servers must not join the agents' gossip pool before they have the data. The check
    // above used Tribune's member list, and this one uses Consul's. Reading Consul's list needs the
    // operator's ACL token, which Consul accepts only after `await_ready`.
    if must_be_apart && !fresh::is_apart(consul, report).await? {
        return Err(not_apart());
    }
    let version = fresh::adopt(consul, &info, report, journal).await?;
    directory.store(JOURNAL, journal)?;
    Ok(version)
}

/// Cleans up after a successful `migrate back`. Deletes the file with the saved progress, and the
/// prepared query that marked Consul's servers as having received Tribune's data.
pub(super) async fn conclude(
    console: &mut Console,
    directory: &Directory,
    journal: &Journal,
    consul: &Client,
) -> Result<(), Failure> {
    let had_marker = marker::remove(consul, &journal.id).await?;
    extra_file::remove_temporary_key(directory)?;
    directory.remove(JOURNAL)?;
    // The marker is a prepared query that this command creates in Consul, and deletes above once
    // the final checks have passed. If it was already missing, an earlier run has got this far too,
    // and was stopped before it deleted the journal.
    if !had_marker {
        console.line("The way back had passed its checks, and nothing is left to clean up.");
        console.line(&extra_file::advice(directory, journal));
        return Ok(());
    }
    let port = journal.gossip_port;
    console.line("Consul's servers serve the datacenter. You can stop Tribune's servers.");
    console.line(&format!(
        "Add Consul's servers to each agent's retry_join, as ADDRESS:{port}."
    ));
    console.line(&extra_file::advice(directory, journal));
    Ok(())
}

/// Runs `restore`, and retries it after a 500. Consul may elect a new leader after one restore, and
/// another restore fails during that election.
pub(super) async fn despite_election<T>(
    pause: Duration,
    restore: impl AsyncFn() -> Result<T, Error>,
) -> Result<T, Error> {
    for _ in 1..RESTORES_MAX {
        match restore().await {
            Err(error) if error.status() == Some(500) => sleep(pause).await,
            result => return result,
        }
    }
    restore().await
}

/// Adds to `error` that the migration back to Consul is unfinished. It also says how to continue,
/// unless `error` has its own advice.
fn incomplete_failure(error: WayBackError, progress: Progress) -> Failure {
    let advice = match error {
        WayBackError::WithAdvice(_) => "",
        WayBackError::Resumable(_) if progress == Progress::Joined => {
            ". Run this command again to continue it"
        }
        WayBackError::Resumable(_) => {
            ". Run this command again to continue it, or add -undo to stay with Tribune"
        }
    };
    let text = error.into_failure().text.unwrap_or_default();
    Failure::multiline(format!("{text}.\nThe way back is not complete{advice}"))
}

impl Driver {
    async fn step_until_done(&mut self, console: &mut Console) -> Result<(), WayBackError> {
        let mut first_join_at = None;
        // Writes fail from the moment that Tribune is paused until Consul's servers join the gossip
        // pool. Print the length of that outage only if this run has seen the servers before they
        // joined. Otherwise the time of the join is unknown.
        let mut has_seen_apart = false;
        loop {
            let facts = self.observe().await?;
            let step = decision::next(facts, self.journal.progress);
            has_seen_apart |= decision::is_before_join(facts, self.journal.progress);
            // Consul's servers take over from Tribune's by joining the agents' gossip pool. An
            // earlier run of this command may have been killed after that join, but before it
            // recorded the join on disk. Record it here.
            if !facts.is_apart && matches!(step, Step::Withdraw | Step::Join) {
                self.record_join()?;
            }
            match step {
                Step::Rehearse => self.rehearse(console).await?,
                Step::Pause => self.pause(console).await?,
                Step::Copy => self.copy(console).await?,
                Step::Withdraw => {
                    console.line("Withdrawing Tribune's servers");
                    self.withdraw().await?;
                }
                Step::Join => {
                    if first_join_at.is_none() {
                        console.line("Joining Consul's servers to the pool");
                    }
                    let began = *first_join_at.get_or_insert_with(Instant::now);
                    if let Some(joined_ms) = self.join().await {
                        self.record_join()?;
                        if has_seen_apart {
                            self.show_gap(console, joined_ms);
                        }
                        return Ok(self.finish(console).await?);
                    }
                    if began.elapsed() > self.time_max {
                        let message = "Consul's servers cannot join any agent. See their log";
                        return Err(Failure::text(message).into());
                    }
                    sleep(POLL_INTERVAL).await;
                }
                Step::Halt(halt) => return Err(WayBackError::WithAdvice(halt.to_string())),
            }
        }
    }

    /// Prints how long writes were unavailable. The outage began when Tribune was made to refuse
    /// writes, and ended at `joined_ms`, when Consul's servers joined the agents' gossip pool.
    fn show_gap(&self, console: &mut Console, joined_ms: u64) {
        let since_pause = since(self.journal.paused_ms);
        let gap = since_pause.saturating_sub(since(joined_ms));
        console.line(&format!("The gap was {}.", seconds(gap)));
    }

    async fn observe(&self) -> Result<Facts, Failure> {
        let report = super::report(&self.tribune, self.journal.progress);
        let (report, is_copy_intact) = tokio::try_join!(report, self.is_copy_intact())?;
        Ok(Facts {
            mode: report.mode,
            is_apart: fresh::is_apart(&self.consul, &report).await?,
            is_rehearsed: self.is_rehearsed,
            is_copy_intact,
        })
    }

    /// Returns true if Consul has not lost any nodes or sessions since this process restored
    /// Tribune's snapshot into it. Only the counts are compared. Returns false if there has been no
    /// restore yet.
    async fn is_copy_intact(&self) -> Result<bool, Failure> {
        let Some(wanted) = self.copied else {
            return Ok(false);
        };
        let is_stale = false;
        let count = |path| consul::count(&self.consul, path, is_stale);
        let found = tokio::try_join!(count(NODES_PATH), count(SESSIONS_PATH));
        let (nodes, sessions) = found.map_err(failed("Cannot read Consul's nodes and sessions"))?;
        Ok(nodes >= wanted.nodes && sessions >= wanted.sessions)
    }

    /// Tries out the migration by restoring a snapshot into Consul while Tribune still accepts
    /// writes. If Consul rejects the data, or the operator's token lacks a permission, the command
    /// fails without causing an outage.
    ///
    /// The token's permissions are tested after the restore, because its ACL policies are part of
    /// the snapshot.
    async fn rehearse(&mut self, console: &mut Console) -> Result<(), Failure> {
        let converted = self.convert(self.tribune.snapshot().await?).await?;
        super::show_losses(console, &converted.losses);
        console.line("Rehearsing the restore into Consul");
        self.forget_marker()?;
        self.restore(converted).await?;
        fresh::await_ready(
            &self.consul,
            &self.directory,
            &mut self.journal,
            self.time_max,
        )
        .await?;
        marker::rehearse(&self.consul, &self.journal.id).await?;
        reach::rehearse_join(&self.consul, self.journal.gossip_port).await?;
        self.adopt_pool_keys().await?;
        if let Some(time_left) = NEW_PORT_DELAY.checked_sub(since(self.journal.stopped_ms)) {
            console.line(&format!(
                "Waiting {} until agents accept the new port",
                seconds(time_left)
            ));
            sleep(time_left).await;
        }
        self.is_rehearsed = true;
        Ok(())
    }

    /// Makes Tribune refuse writes. This step is recorded on disk first. If `migrate back` is
    /// killed and run again, it then knows that it has stopped the writes itself, and can continue.
    async fn pause(&mut self, console: &mut Console) -> Result<(), WayBackError> {
        console.line("Pausing Tribune, which begins the gap");
        self.journal.progress = Progress::Pausing;
        self.journal.paused_ms = wall_ms();
        self.directory.store(JOURNAL, &self.journal)?;
        self.tribune.set(Mode::Standby, NO_STOPPED_SERVERS).await?;
        Ok(())
    }

    /// Restores the paused Tribune's final snapshot into Consul. Then creates a prepared query in
    /// Consul as a marker, by which a later run can tell that these servers have the data.
    async fn copy(&mut self, console: &mut Console) -> Result<(), Failure> {
        self.copy_attempts += 1;
        if self.copy_attempts > COPIES_MAX {
            return Err(Failure::text(
                "Consul lacks nodes or sessions after each restore",
            ));
        }
        if !self.is_rehearsed {
            // An earlier run of this command has given Consul's servers the agents' gossip keys.
            // The servers may since have been restarted with empty data directories, so install the
            // keys again if necessary.
            self.adopt_pool_keys().await?;
        }
        self.forget_marker()?;
        let restore = async {
            console.line("Saving a snapshot of Tribune");
            let converted = self.convert(self.tribune.snapshot().await?).await?;
            console.line("Restoring it into Consul");
            self.restore(converted).await
        };
        let count = |path| self.tribune.count(path);
        let ((), nodes, sessions) =
            tokio::try_join!(restore, count(NODES_PATH), count(SESSIONS_PATH))?;
        self.copied = Some(Counts { nodes, sessions });
        marker::create(&self.consul, &self.journal.id).await?;
        self.journal.is_marked = true;
        self.journal.progress = Progress::Copied;
        self.directory.store(JOURNAL, &self.journal)
    }

    /// Records in the saved progress that Consul lacks the marker, a prepared query that this
    /// command creates to recognize the servers that received Tribune's data. Call this before each
    /// restore, which deletes that query. Otherwise a restarted command would look for the query in
    /// vain, and conclude that Consul's servers had been replaced.
    fn forget_marker(&mut self) -> Result<(), Failure> {
        if self.journal.is_marked {
            self.journal.is_marked = false;
            self.directory.store(JOURNAL, &self.journal)?;
        }
        Ok(())
    }

    async fn convert(&self, archive: Bytes) -> Result<Converted, Failure> {
        let version = self.version;
        let converted = tribune_base::task::spawn_blocking(move || {
            tribune_archive::convert_for_consul_in_memory(&archive, version)
        });
        let converted = converted.await.map_err(io::Error::from).flatten();
        converted.map_err(failed("Cannot convert Tribune's snapshot"))
    }

    async fn restore(&self, converted: Converted) -> Result<(), Failure> {
        let archive = Bytes::from(converted.archive);
        let restore = async || {
            self.consul
                .snapshot()
                .restore(Cursor::new(archive.clone()))
                .await
        };
        let restored = despite_election(ELECTION_PAUSE, restore).await;
        restored
            .map(drop)
            .map_err(failed("Cannot restore into Consul"))
    }

    /// Gives Consul's new servers the gossip keys that the agents use, so that the servers can
    /// later join the agents' gossip pool. The servers were started with a temporary key, which
    /// kept them from joining by accident while they were empty. That key is removed.
    ///
    /// Listing the agents' keys needs a reply from every agent, and so can be slow or fail. If
    /// possible, call this before Tribune's writes are paused, so that it does not lengthen the
    /// time in which writes fail.
    async fn adopt_pool_keys(&self) -> Result<(), Failure> {
        let Some(temporary) = &self.journal.temporary_key else {
            return Ok(());
        };
        if !consul::gossip_keys(&self.consul).await?.contains(temporary) {
            return Ok(());
        }
        let mut keys = consul::gossip_keys(&self.tribune.client).await?;
        keys.retain(|key| key != temporary);
        self.change_keys(KeyChange::Install, &keys).await?;
        // `gossip_keys` lists first the key that most agents encrypt with. If there is no key, this
        // slice is empty, and the primary key stays as it is.
        let primary_key = keys.get(..1).unwrap_or_default();
        self.change_keys(KeyChange::Use, primary_key).await?;
        self.change_keys(KeyChange::Remove, std::slice::from_ref(temporary))
            .await
    }

    async fn change_keys(&self, change: KeyChange, keys: &[String]) -> Result<(), Failure> {
        for key in keys {
            consul::change_key(&self.consul, change, key).await?;
        }
        Ok(())
    }

    /// Hides Tribune's servers from Consul's agents, by setting `Mode::Withdrawn`.
    ///
    /// The request that sets the mode completes only once all of Tribune's servers have changed
    /// their gossip tags. This function returns earlier, as soon as the mode is committed, because
    /// the agents have no server until the caller joins Consul's servers to the gossip pool.
    async fn withdraw(&self) -> Result<(), Failure> {
        let committed = async {
            while self.tribune.report().await?.mode != Mode::Withdrawn {
                sleep(POLL_INTERVAL).await;
            }
            Ok(())
        };
        tokio::select! {
            answer = self.tribune.set(Mode::Withdrawn, NO_STOPPED_SERVERS) => answer.map(drop),
            outcome = committed => outcome,
        }
    }

    fn record_join(&mut self) -> Result<(), Failure> {
        self.journal.progress = Progress::Joined;
        self.directory.store(JOURNAL, &self.journal)
    }

    /// Asks Consul to join each address in `self.agents`. Returns the wall-clock time of the last
    /// successful join, or `None` if all failed.
    ///
    /// Do not add retries here. Between attempts, the caller must check whether Consul has deleted
    /// nodes or sessions, and restore them.
    async fn join(&self) -> Option<u64> {
        let joins = self.agents.iter().map(async |address| {
            let join = self.consul.put(&format!("/v1/agent/join/{address}"), "");
            join.timeout(JOIN_TIME_MAX).await.ok().map(|_| wall_ms())
        });
        join_some(joins).await.into_iter().max()
    }

    /// Removes Tribune's servers from Consul's Raft configuration and catalog. Then checks that the
    /// agents can reach Consul's servers, and deletes the journal.
    async fn finish(&mut self, console: &mut Console) -> Result<(), Failure> {
        console.line("Cleaning up");
        // `withdraw` did not wait until Tribune's servers were hidden from Consul's agents. If one
        // is still visible, set `Mode::Withdrawn` again, because that request completes only once
        // all are hidden.
        if target::is_offered(&self.tribune.report().await?) {
            self.tribune
                .set(Mode::Withdrawn, NO_STOPPED_SERVERS)
                .await?;
        }
        catalog::remove_tribune_servers(&self.consul, &self.tribune).await?;
        let servers = reach::raft_servers(&self.consul).await?;
        let port = self.journal.gossip_port;
        catalog::register_consul_servers(&self.consul, &servers).await?;
        console.line("Checking that agents reach Consul's servers");
        let consul = &self.consul;
        let observer = &self.tribune.client;
        JoinedServers {
            consul,
            observer,
            servers: &servers,
            port,
        }
        .verify(console)
        .await?;
        self.journal.is_verified = true;
        self.directory.store(JOURNAL, &self.journal)?;
        conclude(console, &self.directory, &self.journal, &self.consul).await
    }
}
