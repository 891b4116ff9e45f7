//! The replica's thread. It collects inputs, calls `step` and carries out the effects.

use std::time::Duration;

use tribune_replica::{Effect, INPUTS_PER_STEP_MAX, Input, Notice};
use tribune_storage::LogJob;

use super::inbox::{schedule, send};
use super::{answers, disk_thread, download, publish, requests, snapshot};
use crate::server::invariants::{RuleResult, access};
use crate::server::machine::Server;
use crate::server::world::World;
use crate::server::{addresses, gossip, network};

/// Runs one step.
pub fn step(world: &mut World, server: usize) -> RuleResult {
    let now = world.now();
    let Server {
        process,
        host,
        rules,
        ..
    } = &mut world.servers[server];
    let Some(process) = process else {
        return Ok(());
    };
    if process.step_at.is_some_and(|at| at > now) {
        // An earlier step has replaced this one.
        return Ok(());
    }
    let clock = host.clock(now);
    process.step_at = None;
    process.stepped_at = Some(clock);
    let rest = process
        .inbox
        .split_off(process.inbox.len().min(INPUTS_PER_STEP_MAX));
    let inputs = std::mem::replace(&mut process.inbox, rest);
    if process.inbox.is_empty() {
        process.inbox_bytes = 0;
    }
    let before = process.published_at();
    let effects = process.replica.step(clock, host.wall_ms(now), inputs);
    rules.resources.stepped(&effects, before)?;
    let has_more = !process.inbox.is_empty();
    let wait = if has_more {
        Duration::ZERO
    } else {
        process.replica.wait_max(clock)
    };
    let wait = host.until(wait);
    schedule(world, server, wait);
    for effect in effects {
        carry_out(world, server, effect)?;
        if world.servers[server].process.is_none() {
            break;
        }
    }
    Ok(())
}

fn carry_out(world: &mut World, server: usize, effect: Effect) -> RuleResult {
    match effect {
        Effect::Append(batch) => {
            world
                .stats
                .count("entries in the log", batch.entries.len() as u64);
            batch
                .entries
                .iter()
                .for_each(|entry| world.rules.leader.gives(entry.term, server));
            let time = world.running_times();
            world.oracle.give(server, &batch, &time)?;
            disk_thread::send(world, server, LogJob::Append(batch));
        }
        Effect::Send(messages) => network::send(world, server, messages)?,
        Effect::Introduce(message) => {
            if let Some(process) = &mut world.servers[server].process {
                process.connections.introduce(message);
            }
        }
        Effect::Connect(servers) => {
            if let Some(process) = &mut world.servers[server].process {
                process.connections.keep(&servers);
            }
        }
        Effect::Members(names) => {
            let text = format_args!("vote, as {server} knows, and {:?} learn", names.learners);
            world.note("members", names.voters.len() as u64, text);
        }
        Effect::Cluster(cluster) => gossip::set_cluster(world, server, cluster)?,
        Effect::NoLeader(_) => {}
        Effect::Notice(notice) => {
            world.note("notice", server as u64, format_args!("{notice:?}"));
            if let Notice::HandsOver(why) = notice {
                world.rules.answered.hands_over(why)?;
            }
        }
        Effect::FetchSnapshot { from, index, term } => match addresses::server_of(world, from) {
            Some(from) => download::start(world, server, from, index, term),
            None => send(world, server, Input::SnapshotFetched(None)),
        },
        Effect::Publish(published) => publish::publish(world, server, published)?,
        Effect::Reply { request, result } => {
            access::is_allowed(result.as_ref().err())?;
            answers::write(world, server, request, result)?;
        }
        Effect::ReadReady { request, result } => {
            requests::confirmed(world, server, request, result)?
        }
        Effect::AnswerQuery(query) => {
            if let Some(process) = &world.servers[server].process {
                let answer = tribune_replica::blocking_reads::answer_query(&process.access, query);
                network::send(world, server, vec![answer])?;
            }
        }
        Effect::Signalled { request, result } => answers::signal(world, request, result)?,
        Effect::Snapshot(order) => snapshot::start(world, server, order),
        Effect::Compact { through } => disk_thread::send(world, server, LogJob::Compact(through)),
        Effect::Role(role) => requests::role(world, server, role)?,
        Effect::Stop(fatal) => {
            world.note("fatal", 0, format_args!("{fatal}"));
            return Err(crate::server::invariants::Violation {
                rule: "no replica stops by itself",
                what: fatal.to_string(),
            });
        }
    }
    Ok(())
}
