//! The connections of a server to others. As in production, it dials the machines of its
//! configuration and the servers that its core lists. A new connection introduces both servers to
//! each other. Messages to servers without a connection are dropped.

use std::time::Duration;

use tribune_replica::ServerMessage;

use crate::server::event::ServerEvent;
use crate::server::invariants::RuleResult;
use crate::server::network;
use crate::server::process::state::{Connection, Connections};
use crate::server::world::World;

/// The mean time between two attempts to connect, while a connection is missing and otherwise.
const DIAL: Duration = Duration::from_millis(50);
const DIAL_LATER: Duration = Duration::from_secs(1);

/// The rate of attempts that find a connection broken, while no messages pass.
const BREAKS_PER_MILLE: u32 = 300;

/// Dials another machine, if the connection to it is missing.
pub fn dial(world: &mut World, server: usize) -> RuleResult {
    let servers = world.servers.len();
    let to = (server + 1 + world.rng.latency.place(servers - 1)) % servers;
    let is_cut = !world.network.connects(server, to);
    let breaks = is_cut && world.rng.latency.chance(BREAKS_PER_MILLE);
    let found = if is_cut { None } else { other(world, to) };
    let Some(process) = &mut world.servers[server].process else {
        return Ok(());
    };
    let Connections {
        open, introduction, ..
    } = &mut process.connections;
    if breaks {
        open.remove(&to);
    }
    let mut introduced = None;
    if let (Some((connection, theirs)), Some(ours)) = (found, introduction.as_ref())
        && open.insert(to, connection) != Some(connection)
    {
        introduced = Some((ours.clone(), theirs));
    }
    let delay = if open.len() == servers - 1 {
        DIAL_LATER
    } else {
        DIAL
    };
    if let Some((ours, theirs)) = introduced {
        network::exchange(world, server, ours, to, theirs)?;
    }
    let delay = world.rng.latency.around(delay);
    world.server_after(server, delay, ServerEvent::Dial);
    Ok(())
}

/// The server on a machine and its introduction, if it can answer now.
fn other(world: &World, to: usize) -> Option<(Connection, ServerMessage)> {
    let other = &world.servers[to];
    let process = other.process.as_ref()?;
    let introduction = process.connections.introduction.clone()?;
    let connection = Connection {
        raft_id: other.identity.raft_id,
        epoch: other.host.epoch,
    };
    other
        .host
        .paused_until(world.now())
        .is_none()
        .then_some((connection, introduction))
}
