//! The steps of the direct rollback, and of its undo. Each can be repeated.

use std::collections::BTreeMap;
use std::time::Instant;

use tokio::time::sleep;
use tribune_api::operator::mode::Mode;
use tribune_archive::ConsulVersion;
use tribune_cli_base::{Console, Failure, Parsed, failed};
use tribune_config::in_place::Phase;
use tribune_ordering::CollectOrdered as _;
use tribune_state::Index;

use super::{JOURNAL, Rollback, Server, Stage, losses};
use crate::back::{catalog, oldest_consul_version, show_losses};
use crate::consul::{self, AgentInfo};
use crate::join::try_join_all;
use crate::machine::connection::Machine;
use crate::machine::protocol::{Installation, Task, Voter};
use crate::servers::{POLL_INTERVAL, Servers};
use crate::supervisor::Program;
use crate::{fence, seconds};

/// The file in the working directory for Tribune's final snapshot.
const SNAPSHOT: &str = "tribune.snap";
/// How many members a returning server is told about. It needs only one that answers.
const MEMBERS_MAX: usize = 32;
const NO_STOPPED_SERVERS: Vec<String> = Vec::new();

/// What the rehearsal has found out for the real copy.
struct Rehearsed {
    version: ConsulVersion,
    installation: Installation,
}

pub(super) async fn run(
    console: &mut Console,
    flags: &Parsed,
    this: &mut Rollback<'_>,
) -> Result<(), Failure> {
    if this.journal.stage == Stage::Paused {
        console.line("Continuing the rollback");
        require_claim(this).await?;
        try_join_all(this.servers().map(|server| place_fence(this, server))).await?;
        restart_tribune(this).await?;
    }
    let is_new = this.journal.stage == Stage::Rehearsing;
    let mut paused_at = Instant::now();
    if this.journal.stage != Stage::Switching {
        let rehearsed = rehearse(console, flags, this).await?;
        if flags.bool("dry-run") {
            console.line("This datacenter can go back to Consul. Nothing was changed.");
            return this.directory.remove(SNAPSHOT);
        }
        if is_new {
            this.set_stage(Stage::Paused)?;
            require_claim(this).await?;
            try_join_all(this.servers().map(|server| place_fence(this, server))).await?;
        }
        paused_at = Instant::now();
        copy_final_data(console, this, &rehearsed).await?;
        this.set_stage(Stage::Switching)?;
    }

    console.line("Starting Consul's servers");
    if !this.journal.is_in_place {
        this.tribune
            .set(Mode::Withdrawn, NO_STOPPED_SERVERS)
            .await?;
    }
    try_join_all(this.servers().map(|server| start_consul(this, server))).await?;
    tokio::select! {
        led = consul::await_leader(&this.consul, this.time_max) => led?,
        failure = this.supervisor.failed_start() => return Err(failure),
    }
    if is_new {
        console.line(&format!("The gap was {}.", seconds(paused_at.elapsed())));
    }
    finish(console, this).await
}

/// Reserves the servers for this rollback. Returns false if another one has reserved them.
async fn claim(this: &Rollback<'_>) -> Result<bool, Failure> {
    match this.machines.first() {
        Some(first) => first.ask(Task::Claim(this.journal.id.clone())).await,
        None => Ok(false),
    }
}

async fn require_claim(this: &Rollback<'_>) -> Result<(), Failure> {
    if claim(this).await? {
        Ok(())
    } else {
        Err(Failure::text("Another rollback has begun"))
    }
}

/// Ends this rollback, after which another one can begin.
async fn release(this: &Rollback<'_>) -> Result<(), Failure> {
    if let Some(first) = this.machines.first() {
        first
            .perform(Task::Release(this.journal.id.clone()))
            .await?;
    }
    this.directory.remove(JOURNAL)
}

/// Converts a snapshot, and has every Consul server load it, while Tribune still serves.
async fn rehearse(
    console: &mut Console,
    flags: &Parsed,
    this: &Rollback<'_>,
) -> Result<Rehearsed, Failure> {
    let report = this.tribune.report().await?;
    let members = consul::members(&this.tribune.client).await?;
    let is_forced = flags.bool("force");
    let versions = this
        .servers()
        .map(|server| check_consul(this, server, is_forced));
    let server_versions = try_join_all(versions).await?;
    let client_version = oldest_consul_version(&members, &report);
    let version = server_versions.into_iter().fold(client_version, Ord::min);

    let archive = this.tribune.snapshot().await?;
    this.directory.write(SNAPSHOT, &archive)?;
    let mut converted = convert(&archive, version)?;
    if this.journal.is_in_place {
        let names = this.machines.iter().map(Machine::name).collect();
        let moved_at = Index(report.restored_backup_index.unwrap_or_default());
        let on_servers = losses::on_server_nodes(&archive, &names, moved_at)?;
        converted.losses.extend(on_servers);
    }
    show_losses(console, &converted.losses);

    console.line("Rehearsing the restore on each server");
    let installation = installation(this, &members).await?;
    let rehearsals = this.servers().map(async |(server, machine)| {
        let task = Task::RehearseInstallation(server.consul.clone(), installation.clone());
        let rehearsed = machine.send_archive(task, &converted.archive).await;
        machine.perform(Task::TidyIfUnused).await?;
        rehearsed
    });
    try_join_all(rehearsals).await?;
    Ok(Rehearsed {
        version,
        installation,
    })
}

/// Checks that a Consul server can be started later, and returns its version.
async fn check_consul(
    this: &Rollback<'_>,
    (server, machine): (&Server, &Machine),
    skips_configuration: bool,
) -> Result<ConsulVersion, Failure> {
    this.supervisor
        .check(&machine.shell, Program::Consul)
        .await?;
    let mut consul = server.consul.clone();
    if skips_configuration {
        consul.config_paths.clear();
    }
    let checked = machine.ask::<String>(Task::CheckConsul(consul)).await;
    machine.perform(Task::TidyIfUnused).await?;
    let version = checked?;
    ConsulVersion::of(&version)
        .ok_or_else(|| machine.failure(format!("Consul {version} is unknown")))
}

async fn place_fence(
    this: &Rollback<'_>,
    (server, machine): (&Server, &Machine),
) -> Result<(), Failure> {
    let placed = fence::place(&machine.shell, &server.dir, &this.journal.move_id).await;
    placed.map_err(|error| machine.failure(format!("cannot fence Consul: {error}")))
}

fn convert(archive: &[u8], version: ConsulVersion) -> Result<tribune_archive::Converted, Failure> {
    tribune_archive::convert_for_consul_in_memory(archive, version)
        .map_err(failed("Cannot convert Tribune's snapshot"))
}

async fn installation(
    this: &Rollback<'_>,
    members: &[consul::Member],
) -> Result<Installation, Failure> {
    // A server stops at the first member that answers. Another returning server might know nobody
    // else, and Consul's leader deletes the nodes that it does not know. So clients are preferred.
    let mut alive: Vec<_> = members.iter().filter(|member| member.is_alive()).collect();
    if alive.iter().any(|member| !member.is_server()) {
        alive.retain(|member| !member.is_server());
    }
    let mut addresses = BTreeMap::new();
    for member in alive.into_iter().take(MEMBERS_MAX) {
        addresses.extend(member.gossip_address().map(|at| (member.name.clone(), at)));
    }

    let info: AgentInfo = consul::read(&this.tribune.client, "/v1/agent/self").await?;
    let gossip_keys = if info.stats.is_gossip_encrypted() {
        consul::gossip_keys(&this.tribune.client).await?
    } else {
        Vec::new()
    };
    let voters = this.journal.servers.iter().map(|server| Voter {
        id: server.dir.node_id.clone(),
        address: server.address,
    });
    Ok(Installation {
        move_id: this.journal.move_id.clone(),
        voters: voters.collect(),
        members: addresses,
        gossip_keys,
    })
}

/// Pauses Tribune, and gives its final data to every Consul server. In place, this also stops it.
async fn copy_final_data(
    console: &mut Console,
    this: &Rollback<'_>,
    rehearsed: &Rehearsed,
) -> Result<(), Failure> {
    console.line("Pausing Tribune, which begins the gap");
    this.tribune.set(Mode::Standby, NO_STOPPED_SERVERS).await?;
    let archive = this.tribune.snapshot().await?;
    this.directory.write(SNAPSHOT, &archive)?;
    console.line("Copying its data to Consul's servers");
    let converted = convert(&archive, rehearsed.version)?;
    let copies = this.machines.iter().map(|machine| {
        let task = Task::Install(rehearsed.installation.clone());
        machine.send_archive(task, &converted.archive)
    });
    try_join_all(copies).await?;
    if this.journal.is_in_place {
        console.line("Stopping Tribune");
        let stops = this
            .machines
            .iter()
            .map(|machine| machine.stop_tribune(&this.supervisor));
        try_join_all(stops).await?;
    }
    Ok(())
}

async fn start_consul(
    this: &Rollback<'_>,
    (server, machine): (&Server, &Machine),
) -> Result<(), Failure> {
    let removed = fence::remove(&machine.shell, &server.dir, &this.journal.move_id).await;
    removed.map_err(|error| machine.failure(format!("cannot remove the fence: {error}")))?;
    if machine.status().await?.is_consul_running {
        return Ok(());
    }
    this.supervisor.start(&machine.shell, Program::Consul).await
}

async fn finish(console: &mut Console, this: &Rollback<'_>) -> Result<(), Failure> {
    console.line("Cleaning up");
    let servers = await_all_servers(this).await?;
    catalog::register_consul_servers(&this.consul, &servers).await?;
    if this.journal.is_in_place {
        let removals = this
            .machines
            .iter()
            .map(|machine| machine.perform(Task::RemoveTribune));
        try_join_all(removals).await?;
        crate::in_place::forget(this.directory)?;
    } else {
        catalog::remove_tribune_servers(&this.consul, &this.tribune).await?;
    }
    release(this).await?;
    console.print(&format!(
        "Tribune's last data, with its secrets: {}\n\
         Consul's data from before the move: raft/before-move-{} in each data directory\n\
         Consul's servers serve the datacenter.\n",
        this.directory.path(SNAPSHOT).display(),
        this.journal.move_id
    ));
    Ok(())
}

/// Waits until all of Consul's servers are alive in the gossip pool, and returns them.
async fn await_all_servers(this: &Rollback<'_>) -> Result<Servers, Failure> {
    let began = Instant::now();
    loop {
        let members = consul::members(&this.consul).await?;
        let is_back = |server: &Server| {
            let member = members.iter().find(|member| member.name == server.name);
            member.is_some_and(|member| member.is_alive() && !member.has_tribune_tag())
        };
        let servers = this.journal.servers.iter();
        let Some(missing) = servers.clone().find(|server| !is_back(server)) else {
            return Ok(servers
                .map(|server| (server.name.clone(), server.address))
                .collect_map());
        };
        if began.elapsed() > this.time_max {
            let name = &missing.name;
            return Err(Failure::text(format!(
                "Consul on {name} has not joined the others"
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Lets Tribune serve again. Once Consul may have accepted writes, that needs `-force`.
pub(super) async fn undo(
    console: &mut Console,
    flags: &Parsed,
    this: &mut Rollback<'_>,
) -> Result<(), Failure> {
    if !claim(this).await? {
        console.line("This rollback has changed nothing, because another one has begun.");
        return this.directory.remove(JOURNAL);
    }
    if this.journal.stage == Stage::Switching {
        if !flags.bool("force") {
            return Err(Failure::text(
                "Consul may have accepted writes. Finish the rollback without -undo. If Consul \
                 cannot be repaired, add -force: Tribune then serves without those writes",
            ));
        }
        console.line("Fencing and stopping Consul's servers");
        try_join_all(this.servers().map(|server| stop_consul(this, server))).await?;
        this.set_stage(Stage::Paused)?;
    }
    console.line("Returning to Tribune");
    restart_tribune(this).await?;
    let report = this
        .tribune
        .believable_report(|report| report.has_leader)
        .await?;
    let stopped = report.consul_servers.into_iter().map(|server| server.name);
    this.tribune.set(Mode::Serving, stopped.collect()).await?;
    release(this).await?;
    this.tribune.await_offer().await?;
    console.line("Tribune's servers serve the datacenter, and Consul's are fenced.");
    Ok(())
}

async fn stop_consul(
    this: &Rollback<'_>,
    (server, machine): (&Server, &Machine),
) -> Result<(), Failure> {
    let status = machine.status().await?;
    if this.journal.is_in_place && status.handover.is_none() {
        return Err(machine.failure("Tribune's data is gone, because Consul has taken over"));
    }
    place_fence(this, (server, machine)).await?;
    if machine.status().await?.is_consul_running {
        let found = fence::find(&machine.shell, &server.dir.node_id, &server.dir.path).await;
        if let Some(pid) = found.map_err(|error| machine.failure(error))?.pid {
            machine.kill(pid).await?;
        }
    }
    // The fence keeps Consul from starting even if this fails.
    let _ = this.supervisor.stop(&machine.shell, Program::Consul).await;
    Ok(())
}

/// Starts the Tribune agents that the rollback has stopped. Their cluster stays in standby.
async fn restart_tribune(this: &Rollback<'_>) -> Result<(), Failure> {
    if !this.journal.is_in_place {
        return Ok(());
    }
    let starts = this.machines.iter().map(async |machine| {
        machine.perform(Task::SetPhase(Phase::Moved)).await?;
        if machine.status().await?.tribune_pid.is_some() {
            return Ok(());
        }
        this.supervisor
            .start(&machine.shell, Program::Tribune)
            .await
    });
    try_join_all(starts).await?;
    let leader = this.tribune.believable_report(|report| report.has_leader);
    leader.await.map(drop)
}
