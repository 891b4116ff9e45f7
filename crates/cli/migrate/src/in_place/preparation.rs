//! The steps of a move in place that are possible while Consul still serves: fencing it, starting
//! Tribune's agents, and giving every server a fresh snapshot.

use std::collections::BTreeSet;

use bytes::Bytes;
use tribune_cli_base::{Console, Failure, Parsed, failed};
use tribune_client::Client;
use tribune_config::in_place::{Handover, Phase};

use super::context::Move;
use super::journal::{JOURNAL, Server, Stage};
use crate::join::try_join_all;
use crate::machine::connection::Machine;
use crate::machine::protocol::Task;
use crate::supervisor::Program;
use crate::{consul, listed};

/// Consul writes a large value in chunks, and keeps the chunks of unfinished writes in the
/// snapshot's `ChunkingState` record. Up to this size, that record holds no chunks.
const NO_CHUNKS_BYTES_MAX: u64 = 1024;
const SNAPSHOT_ATTEMPTS_MAX: u32 = 3;

/// Prepares the servers while Consul still serves. Then saves `Stage::Paused`, which records that
/// Consul may be stopped from now on.
pub(super) async fn run(
    console: &mut Console,
    flags: &Parsed,
    this: &mut Move<'_>,
) -> Result<(), Failure> {
    console.line("Fencing Consul's servers");
    // Place the fence files, which keep Consul from restarting, one server at a time. Concurrent
    // migrations go in the same order, so one of them gets all servers and the others fail.
    for machine in &this.machines {
        machine.place_fence().await?;
    }

    console.line("Starting Tribune, which waits until Consul has stopped");
    let is_forced = flags.bool("force");
    let starts = this
        .servers()
        .map(|(server, machine)| start_tribune(this, server, machine, is_forced));
    tokio::select! {
        started = try_join_all(starts) => drop(started?),
        failure = this.supervisor.failed_start() => return Err(failure),
    }

    // With a fresh snapshot, only the last few log entries must be replayed after Consul has
    // stopped, while writes are failing.
    console.line("Giving each server a fresh snapshot");
    let (archive, index) = fresh_snapshot(&this.api).await?;
    let copies = this.machines.iter();
    try_join_all(copies.map(|machine| machine.send_archive(Task::KeepSnapshot, &archive))).await?;
    consul::append_entry(&this.api).await?;

    this.journal.snapshot_index = index;
    this.journal.stage = Stage::Paused;
    let stored = this.directory.store(JOURNAL, &this.journal);
    if stored.is_err() {
        this.journal.stage = Stage::Preparing;
    }
    stored
}

async fn start_tribune(
    this: &Move<'_>,
    server: &Server,
    machine: &Machine,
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

    let consul_pid = machine.agent_pid().await?;
    let consul_pid = consul_pid.ok_or_else(|| machine.failure("Consul has stopped"))?;
    let mut old = machine.inspect(consul_pid).await?;
    let new = machine.inspect(tribune_pid).await?;
    if new.identity != old.identity {
        return Err(machine
            .failure("Tribune was started with another name, datacenter or address than Consul"));
    }
    // Leave `node_name` out of the comparison. The names were found equal above, even if Tribune
    // derives its name from the host name instead of this setting.
    old.settings.remove("node_name");
    let differing: BTreeSet<_> = old
        .settings
        .iter()
        .filter(|(key, value)| new.settings.get(*key) != Some(value))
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

/// Returns a recent snapshot from the Consul server at `api`, and its index. It may lack the latest
/// writes. That is safe, because the recovery reads them from the log.
///
/// Consul splits a value of about 512 KiB or more into several log entries, which its `peers.json`
/// recovery cannot apply. So if a snapshot was taken between two such entries, this tries again.
async fn fresh_snapshot(api: &Client) -> Result<(Bytes, u64), Failure> {
    let mut attempts = 1;
    loop {
        consul::allow_snapshot(api).await;
        let archive = consul::own_snapshot(api).await?;
        let contents = tribune_archive::read(&mut &archive[..], &mut |_| Ok(()))
            .map_err(failed("Tribune cannot read Consul's snapshot"))?;
        let chunks = contents.records.get("ChunkingState");
        let has_chunks = chunks.is_some_and(|count| count.bytes > NO_CHUNKS_BYTES_MAX);
        // Accept the last attempt in any case. Chunks of a large value that are still there after
        // all attempts belong to a write that has failed.
        if !has_chunks || attempts == SNAPSHOT_ATTEMPTS_MAX {
            return Ok((archive, contents.meta.index));
        }
        attempts += 1;
    }
}
