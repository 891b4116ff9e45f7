//! Passes inputs to the replica's thread, and wakes it.

use std::time::Duration;

use tribune_replica::Input;

use crate::server::event::ServerEvent;
use crate::server::world::World;

/// The maximum time until the thread handles a new input.
const WAKE_MAX: Duration = Duration::from_micros(60);

/// Sends an input to the thread.
pub fn send(world: &mut World, server: usize, input: Input) {
    if let Some(process) = &mut world.servers[server].process {
        process.inbox.push(input);
    }
    let delay = world.rng.latency.between(Duration::ZERO, WAKE_MAX);
    schedule(world, server, delay);
}

/// Schedules the next step, unless an earlier one is already scheduled.
pub fn schedule(world: &mut World, server: usize, delay: Duration) {
    let at = world.now() + delay;
    let Some(process) = &mut world.servers[server].process else {
        return;
    };
    if process.step_at.is_none_or(|step| step > at) {
        process.step_at = Some(at);
        world.server_after(server, delay, ServerEvent::Step);
    }
}
