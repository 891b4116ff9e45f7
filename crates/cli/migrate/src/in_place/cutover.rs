//! The steps of a move in place while writes are paused. Each can be repeated.
//!
//! Every write that Consul has acknowledged is in the logs of a majority. So once all servers are
//! stopped, the most up-to-date log has all of them, for the same reason that lets its server win
//! an election in Raft. That server's data becomes Tribune's.

use std::time::Instant;

use tribune_cli_base::{Console, Failure};
use tribune_config::in_place::Phase;

use super::context::Move;
use super::decision::Tally;
use super::journal::Server;
use crate::join::{join_all, try_join_all};
use crate::machine::connection::Machine;
use crate::machine::protocol::{Decision, LogPosition, Task};
use crate::seconds;
use crate::supervisor::Program;

pub(super) async fn run(console: &mut Console, this: &Move<'_>) -> Result<(), Failure> {
    let was_decided = Tally::read(&this.machines).await.outcome() == Some(Decision::Switch);
    let mut paused_at = None;
    if !was_decided {
        paused_at = stop_consul(console, this).await?;
        restore_final_data(console, this).await?;
        console.line("Switching the agents to Tribune");
        let tally = Tally::propose(&this.machines, Decision::Switch).await;
        if tally.outcome() != Some(Decision::Switch) {
            let reasons = tally.errors.join(". ");
            return Err(Failure::multiline(format!(
                "Too few servers agree to the switch. {reasons}"
            )));
        }
    }
    on_majority(console, this, async |machine| {
        machine.perform(Task::AdvancePhase(Phase::Serve)).await?;
        let served = machine.ask::<u32>(Task::AwaitPhase(Phase::Serve, this.time_max));
        served.await.map(drop)
    })
    .await?;
    if let Some(paused_at) = paused_at {
        console.line(&format!("The gap was {}.", seconds(paused_at.elapsed())));
    }
    on_majority(console, this, async |machine| {
        machine.perform(Task::AdvancePhase(Phase::Moved)).await?;
        machine.perform(Task::DeleteWorkDir).await?;
        // This verifies the fence, and puts it back if somebody has removed it.
        machine.place_fence().await
    })
    .await
}

/// Takes a step on every server. It may fail on a minority, which the operator is told about.
async fn on_majority(
    console: &mut Console,
    this: &Move<'_>,
    step: impl AsyncFn(&Machine) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let results = join_all(this.machines.iter().map(|machine| step(machine))).await;
    let errors: Vec<_> = results
        .into_iter()
        .filter_map(|result| result.err()?.text)
        .collect();
    if 2 * errors.len() >= this.machines.len() {
        return Err(Failure::multiline(errors.join(".\n")));
    }
    for error in errors {
        console.error_lines(&format!("{error}. The move goes on without this server"));
    }
    Ok(())
}

/// Kills Consul on all servers, once it is certain that they all belong to this move. Returns when
/// the pause has begun, unless an earlier command has begun it.
async fn stop_consul(console: &mut Console, this: &Move<'_>) -> Result<Option<Instant>, Failure> {
    let pids = try_join_all(this.machines.iter().map(running_consul)).await?;
    console.line("Stopping Consul, which begins the gap");
    let paused_at = pids.iter().all(Option::is_some).then(Instant::now);
    let kills = this
        .machines
        .iter()
        .zip(pids)
        .map(async |(machine, pid)| match pid {
            Some(pid) => machine.perform(Task::Kill(pid)).await,
            None => Ok(()),
        });
    join_all(kills)
        .await
        .into_iter()
        .collect::<Result<(), _>>()?;
    Ok(paused_at)
}

/// Returns the id of Consul's process on a server, or `None` if it has been killed before. Fails
/// unless the server is ready for this move.
async fn running_consul(machine: &Machine) -> Result<Option<i32>, Failure> {
    let decision: Option<Decision> = machine.ask(Task::ReadDecision).await?;
    if decision == Some(Decision::Undo) {
        return Err(machine.failure("this move has been undone"));
    }
    machine.require_fence().await?;
    let status = machine.status().await?;
    // In later phases, the agent that has the directory open is Tribune.
    let is_waiting = status
        .handover
        .is_some_and(|handover| handover.phase == Phase::Wait);
    if is_waiting && status.is_consul_running {
        machine.agent_pid().await
    } else {
        Ok(None)
    }
}

/// Restores the most up-to-date data of Consul's stopped servers into the new cluster.
async fn restore_final_data(console: &mut Console, this: &Move<'_>) -> Result<(), Failure> {
    let replacements = this
        .servers()
        .map(|(server, machine)| replace_consul(this, server, machine));
    let mut positions = Vec::new();
    for replaced in join_all(replacements).await {
        let (position, stop_failure) = replaced?;
        positions.push(position);
        if let Some(text) = stop_failure.and_then(|failure| failure.text) {
            console.error(&text);
        }
    }

    // The preparation has written an entry after its snapshot. A recovery that has read the log
    // must therefore end above the snapshot's index.
    let candidates = positions.into_iter().zip(&this.machines);
    let newest = candidates.max_by_key(|(position, _)| *position);
    let Some((position, source)) =
        newest.filter(|(found, _)| found.index > this.journal.snapshot_index)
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

/// Lets Tribune take the ports of a killed Consul server, and recovers that server's data. Also
/// returns the failure of the stop command, which does not endanger the move.
async fn replace_consul(
    this: &Move<'_>,
    server: &Server,
    machine: &Machine,
) -> Result<(LogPosition, Option<Failure>), Failure> {
    // Stop Consul's unit before Tribune starts. Otherwise its `consul leave` could reach Tribune.
    let stopped = this.supervisor.stop(&machine.shell, Program::Consul).await;
    machine.perform(Task::AdvancePhase(Phase::Form)).await?;
    let position = machine.ask(Task::Recover(server.consul.clone())).await?;
    Ok((position, stopped.err()))
}
