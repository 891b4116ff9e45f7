//! Publishes new states, and announces the changes a little later.

use std::sync::Arc;
use std::time::Duration;

use tribune_replica::{StateUpdate, blocking_reads as core};
use tribune_state::Event;

use super::requests;
use crate::server::event::ServerEvent;
use crate::server::invariants::{RuleResult, Violation, age};
use crate::server::model::Change;
use crate::server::oracle::CommittedEntry;
use crate::server::world::World;

/// The maximum delay of an announcement.
const NOTICE_MAX: Duration = Duration::from_micros(200);

/// Publishes a state of the replica.
pub fn publish(world: &mut World, server: usize, published: StateUpdate) -> RuleResult {
    let view = &published.view;
    let at = view.at().0;
    world.note(
        "publish",
        at,
        format_args!("on {server}, chain {:016x}", view.chain()),
    );
    world.rules.chain.seen(at, view.chain())?;
    age::published(world.now(), view)?;
    let before = world.servers[server].published_at();
    let is_installed = published.events == [Event::Reset];
    if is_installed {
        world.oracle.install(server, at)?;
    }
    for index in before + 1..=at {
        follow(world, server, index, is_installed)?;
    }
    world.servers[server].rules.published = at.max(world.servers[server].rules.published);
    let Some(process) = &mut world.servers[server].process else {
        return Ok(());
    };
    let view = published.view.clone();
    let is_scheduled = core::publish(&process.access, published);
    if is_scheduled {
        let delay = world.rng.latency.between(Duration::ZERO, NOTICE_MAX);
        world.server_after(server, delay, ServerEvent::Announce);
    }
    world.servers[server]
        .rules
        .wakeup
        .published(is_scheduled, &view)
}

/// A server publishes an entry that was not in its state before. `is_installed` is true if it comes
/// from a snapshot.
fn follow(world: &mut World, server: usize, at: u64, is_installed: bool) -> RuleResult {
    let entry = commit(world, server, at)?;
    let leader = world.rules.leader.of(entry.term);
    let time = world.servers[server].host.time();
    for change in &entry.changes {
        world.servers[server].rules.wakeup.changed(change);
        match change {
            Change::Ended { released, .. } if is_installed => {
                let process = world.servers[server].process.as_ref();
                if let Some(from) = process.and_then(|process| process.copied_from) {
                    let leader = (from, world.servers[from].host.time());
                    world.rules.lock.copied(leader, (server, time), released);
                }
            }
            Change::Ended {
                id,
                released,
                lock_delay_ms,
            } => {
                world
                    .rules
                    .lock
                    .released(server, *id, released, *lock_delay_ms, time);
            }
            // The leader has now published all entries before this one, with their lock delays.
            Change::Locked { key, .. } if leader == server => {
                if let Some(context) = &entry.context {
                    world
                        .rules
                        .lock
                        .taken(leader, key, context, entry.given[leader])?;
                }
            }
            _ => {}
        }
    }
    Ok(())
}

/// A server has an entry in its state. If it is the first, the entry is committed.
pub fn commit(world: &mut World, server: usize, at: u64) -> Result<Arc<CommittedEntry>, Violation> {
    let (entry, is_first) = world.oracle.publish(server, at)?;
    if !is_first {
        return Ok(entry);
    }
    let time = world.running_times();
    for change in &entry.changes {
        match change {
            Change::Begun { id, ttl_ms } => {
                world.rules.session.begun(*id, *ttl_ms, time.clone());
            }
            Change::Ended { id, .. } => {
                let leader = world.rules.leader.of(entry.term);
                world
                    .rules
                    .session
                    .ended(*id, entry.context.is_some(), leader, &time)?;
            }
            Change::Key(_) | Change::Locked { .. } => {}
        }
    }
    Ok(entry)
}

/// Announces the changes to the waiting queries.
pub fn announce(world: &mut World, server: usize) -> RuleResult {
    let Some(process) = &world.servers[server].process else {
        return Ok(());
    };
    let mut woken = Vec::new();
    let announced = core::announce(&process.access, |request, with| woken.push((request, with)));
    let Some(view) = announced else { return Ok(()) };
    world.stats.count("waiters woken", woken.len() as u64);
    for (request, with) in woken {
        requests::advance(world, server, request, |read, access| {
            read.woken(access, Some(with))
        })?;
    }
    world.servers[server].rules.wakeup.announced(&view)
}
