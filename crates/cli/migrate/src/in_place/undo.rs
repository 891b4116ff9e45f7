//! Gives up a move in place: removes Tribune from each server, and lets Consul start again with its
//! own, unchanged data.
//!
//! Invariant: this happens only while Tribune cannot have accepted a write, and it touches only
//! what this move has placed on a server.

use tribune_cli_base::{Console, Failure, failed};
use tribune_client::Client;
use tribune_config::in_place::Phase;

use super::Move;
use super::journal::{JOURNAL, Server, Stage};
use crate::join::join_all;
use crate::machine::connection::Machine;
use crate::machine::protocol::Task;
use crate::supervisor::Program;
use crate::target::Tribune;
use crate::{consul, fence};

const HAS_SERVED: &str = "Tribune may have accepted writes, which Consul's old data lacks. Run \
    this command without -undo to finish the move, and then use `tribune migrate back`";

pub(super) async fn run(console: &mut Console, this: &mut Move<'_>) -> Result<(), Failure> {
    if this.journal.stage == Stage::Switching || has_any_served(this).await {
        return Err(Failure::text(HAS_SERVED));
    }
    let had_paused = this.journal.stage != Stage::Preparing;
    // A move that has not paused is never continued. A full disk must not block the undo either: a
    // move that is continued by mistake fails for lack of its handovers.
    if had_paused && let Err(failure) = this.set_stage(Stage::Undoing) {
        console.error(&failure.text.unwrap_or_default());
    }

    console.line("Returning to Consul");
    let mut failures = Vec::new();
    for restored in join_all(this.servers().map(|server| restore_consul(this, server))).await {
        failures.extend(restored.err().and_then(|failure| failure.text));
    }
    if !failures.is_empty() {
        return Err(Failure::multiline(format!(
            "{}.\nThe undo is not complete. Run this command again with -undo",
            failures.join(".\n")
        )));
    }
    if had_paused {
        tokio::select! {
            led = consul::await_leader(&this.api, this.time_max) => led?,
            failure = this.supervisor.failed_start() => return Err(failure),
        }
        console.line("Consul's servers serve the datacenter again.");
    } else {
        console.line("This move has stopped no server, and has left nothing behind.");
    }
    this.directory.remove(JOURNAL)
}

/// Asks the servers, because the journal may be an outdated copy.
async fn has_any_served(this: &Move<'_>) -> bool {
    let statuses = join_all(this.machines.iter().map(Machine::status)).await;
    let mut handovers = statuses
        .into_iter()
        .flatten()
        .filter_map(|status| status.handover);
    handovers.any(|found| found.move_id == this.journal.move_id && found.phase >= Phase::Serve)
}

async fn restore_consul(
    this: &Move<'_>,
    (server, machine): (&Server, &Machine),
) -> Result<(), Failure> {
    let move_id = &this.journal.move_id;
    let handover = machine.status().await?.handover;
    if handover.is_some_and(|handover| handover.move_id == *move_id) {
        machine.stop_tribune(&this.supervisor).await?;
        machine.perform(Task::RemoveTribune).await?;
    }
    let removed = fence::remove(&machine.shell, &server.dir, move_id).await;
    removed.map_err(|error| machine.failure(format!("cannot remove the fence: {error}")))?;

    let status = machine.status().await?;
    if status.is_consul_running || status.is_fenced {
        return Ok(());
    }
    this.supervisor.start(&machine.shell, Program::Consul).await
}

/// Handles `-undo` in a directory that has no unfinished move in place.
pub(super) async fn without_journal(console: &mut Console, api: &Client) -> Result<(), Failure> {
    if Tribune::new(api.clone()).report().await.is_ok() {
        return Err(Failure::text(
            "Tribune runs on this server, so Consul's old data may lack writes. Use `tribune \
             migrate back`",
        ));
    }
    consul::confirm_leader(api).await.map_err(failed(
        "This directory has no unfinished move. If one was interrupted, name its directory with \
         -dir. Consul does not confirm a leader",
    ))?;
    console.line("There is nothing to undo: no move is under way in this directory.");
    Ok(())
}
