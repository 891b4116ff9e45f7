//! The steps of a move in place, from the fence until Tribune accepts writes. Once the pause has
//! begun, each step can be repeated.
//!
//! Every write that Consul has acknowledged is in the logs of a majority. So once all servers are
//! stopped, the most up-to-date log has all of them, for the same reason that lets its server win an
//! election in Raft. That server's data becomes Tribune's.

use std::collections::BTreeSet;

use tribune_base::clock::wall_ms;
use tribune_cli_base::{Console, Failure, Parsed};
use tribune_config::in_place::{Handover, Phase};

use super::Move;
use super::journal::{Server, Stage};
use crate::join::{join_all, try_join_all};
use crate::machine::connection::Machine;
use crate::machine::protocol::{LogPosition, Task};
use crate::supervisor::Program;
use crate::{fence, listed, seconds, since};

pub(super) async fn run(
    console: &mut Console,
    flags: &Parsed,
    this: &mut Move<'_>,
) -> Result<(), Failure> {
    if this.journal.stage == Stage::Preparing {
        prepare(console, flags, this).await?;
    }
    if this.journal.stage != Stage::Switching {
        let consul_pids = try_join_all(this.servers().map(running_consul)).await?;
        if this.journal.stage == Stage::Preparing {
            this.journal.paused_ms = wall_ms();
            this.set_stage(Stage::Paused)?;
        }
        restore_final_data(console, this, consul_pids).await?;
        this.set_stage(Stage::Switching)?;
    }
    switch(console, this).await?;

    for machine in &this.machines {
        machine.perform(Task::SetPhase(Phase::Moved)).await?;
        machine.perform(Task::Tidy).await?;
    }
    try_join_all(this.servers().map(|server| place_fence(this, server))).await?;
    Ok(())
}

/// Does everything that is possible while Consul still serves.
async fn prepare(console: &mut Console, flags: &Parsed, this: &Move<'_>) -> Result<(), Failure> {
    console.line("Fencing Consul's servers");
    // Two moves take the servers in the same order, so one of them gets all.
    for server in this.servers() {
        place_fence(this, server).await?;
    }
    console.line("Starting Tribune, which waits until Consul has stopped");
    let is_forced = flags.bool("force");
    let starts = this
        .servers()
        .map(|server| start_tribune(this, server, is_forced));
    tokio::select! {
        started = try_join_all(starts) => started.map(drop),
        failure = this.supervisor.failed_start() => Err(failure),
    }
}

/// Fences a server, or verifies that it is still fenced.
async fn place_fence(
    this: &Move<'_>,
    (server, machine): (&Server, &Machine),
) -> Result<(), Failure> {
    let placed = fence::place(&machine.shell, &server.dir, &this.journal.move_id).await;
    placed.map_err(|error| machine.failure(format!("cannot fence Consul: {error}")))
}

async fn start_tribune(
    this: &Move<'_>,
    (server, machine): (&Server, &Machine),
    is_forced: bool,
) -> Result<(), Failure> {
    let handover = Handover {
        move_id: this.journal.move_id.clone(),
        phase: Phase::Wait,
        server_count: this.machines.len(),
        has_invalid_keys: this.journal.has_invalid_keys,
        consul: server.consul.clone(),
    };
    machine.perform(Task::HandOver(handover)).await?;
    this.supervisor
        .start(&machine.shell, Program::Tribune)
        .await?;
    let tribune_pid = machine
        .ask(Task::AwaitPhase(Phase::Wait, this.time_max))
        .await?;

    let consul_pid = running_consul((server, machine)).await?;
    let consul_pid = consul_pid.ok_or_else(|| machine.failure("Consul has stopped"))?;
    let old = machine.inspect(consul_pid).await?.settings;
    let new = machine.inspect(tribune_pid).await?.settings;
    let differing: BTreeSet<_> = old
        .iter()
        .filter(|(key, value)| new.get(*key) != Some(value))
        .map(|(key, _)| key)
        .collect();
    if differing.is_empty() || is_forced {
        return Ok(());
    }
    Err(machine.failure(format!(
        "Tribune was started with other settings than Consul: {}. Give it the same files and \
         flags, or add -force",
        listed(differing)
    )))
}

/// Returns the id of Consul's process on a server, or `None` if it has been stopped.
async fn running_consul((server, machine): (&Server, &Machine)) -> Result<Option<i32>, Failure> {
    let status = machine.status().await?;
    let phase = status.handover.map(|handover| handover.phase);
    if !status.is_consul_running || phase != Some(Phase::Wait) {
        return Ok(None);
    }
    let found = fence::find(&machine.shell, &server.dir.node_id, &server.dir.path).await;
    Ok(found.map_err(|error| machine.failure(error))?.pid)
}

/// Stops Consul, and restores its final data into the new cluster.
async fn restore_final_data(
    console: &mut Console,
    this: &Move<'_>,
    consul_pids: Vec<Option<i32>>,
) -> Result<(), Failure> {
    console.line("Stopping Consul, which begins the gap");
    let replacements = this.servers().zip(consul_pids);
    let replacements = replacements.map(|(server, pid)| replace_consul(this, server, pid));
    let mut positions = Vec::new();
    for replaced in join_all(replacements).await {
        let (position, stop_failure) = replaced?;
        positions.push(position);
        if let Some(text) = stop_failure.and_then(|failure| failure.text) {
            console.error(&text);
        }
    }

    let candidates = positions.into_iter().zip(&this.machines);
    let newest = candidates.max_by_key(|(position, _)| *position);
    let Some((position, source)) =
        newest.filter(|(found, _)| found.index > this.journal.passed_index)
    else {
        return Err(Failure::text(
            "Consul's recovery has not read the end of its log",
        ));
    };
    console.line(&format!(
        "Restoring the data of {} at index {} into Tribune",
        source.name(),
        position.index
    ));
    source.perform(Task::Pack).await?;
    source.perform(Task::AdvancePhase(Phase::Restore)).await?;
    // Waiting on every machine reveals at once if any agent exits.
    let restores = this
        .machines
        .iter()
        .map(|machine| machine.ask::<u32>(Task::AwaitPhase(Phase::Restore, this.time_max)));
    try_join_all(restores).await.map(drop)
}

/// Kills Consul on one server, lets Tribune take its ports, and recovers Consul's data. Also
/// returns the failure of the stop command, which does not endanger the move.
async fn replace_consul(
    this: &Move<'_>,
    (server, machine): (&Server, &Machine),
    consul_pid: Option<i32>,
) -> Result<(LogPosition, Option<Failure>), Failure> {
    if let Some(pid) = consul_pid {
        machine.kill(pid).await?;
    }
    // A unit may run `consul leave` as it stops, which must not reach Tribune. So this comes first.
    let stopped = this.supervisor.stop(&machine.shell, Program::Consul).await;
    machine.perform(Task::AdvancePhase(Phase::Form)).await?;
    let position = machine.ask(Task::Recover(server.consul.clone())).await?;
    Ok((position, stopped.err()))
}

async fn switch(console: &mut Console, this: &Move<'_>) -> Result<(), Failure> {
    console.line("Switching the agents to Tribune");
    let mut is_gap_open = false;
    for machine in &this.machines {
        let handover = machine.status().await?.handover;
        if handover.is_some_and(|handover| handover.phase == Phase::Restore) {
            machine.perform(Task::AdvancePhase(Phase::Serve)).await?;
            is_gap_open = true;
        }
    }
    let switches = this.machines.iter().map(async |machine| {
        let handover = machine.status().await?.handover;
        if handover.is_some_and(|handover| handover.phase == Phase::Moved) {
            return Ok(());
        }
        let served = machine.ask::<u32>(Task::AwaitPhase(Phase::Serve, this.time_max));
        served.await.map(drop)
    });
    try_join_all(switches).await?;
    if is_gap_open {
        let gap = since(this.journal.paused_ms);
        console.line(&format!("The gap was {}.", seconds(gap)));
    }
    Ok(())
}
