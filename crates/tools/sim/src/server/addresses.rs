//! The names and addresses of machines, and the machine behind an address or a Raft id.

use std::net::SocketAddr;

use crate::gossip_node::GOSSIP_PORT;
use crate::server::setup::Machine;
use crate::server::world::World;

/// The name of a machine's node.
pub fn name(world: &World, machine: Machine) -> String {
    match world.servers.get(machine) {
        Some(server) => format!("server{}", server.identity.node),
        None => format!("agent{machine}"),
    }
}

pub fn address(world: &World, machine: Machine) -> SocketAddr {
    let (net, number) = match world.servers.get(machine) {
        Some(server) => (0, server.identity.node),
        None => (1, machine),
    };
    let [.., high, low] = number.to_be_bytes();
    SocketAddr::from(([10, net, high, low], GOSSIP_PORT))
}

/// The machine that has an address now.
pub fn machine_at(world: &World, to: SocketAddr) -> Option<Machine> {
    (0..world.nodes.len()).find(|machine| address(world, *machine).ip() == to.ip())
}

/// The server with this Raft id.
pub fn server_of(world: &World, raft_id: u64) -> Option<usize> {
    world
        .servers
        .iter()
        .position(|server| server.identity.raft_id == raft_id)
}
