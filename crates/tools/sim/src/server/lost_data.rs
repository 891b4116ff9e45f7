//! Servers that lose their data. Each returns with an empty directory, or another one takes its
//! place.

use tribune_replica::cluster_identity::ClusterTag;

use crate::server::addresses;
use crate::server::faults::End;
use crate::server::invariants::ServerRules;
use crate::server::machine::Server;
use crate::server::process::life;
use crate::server::world::World;

/// The rate of servers that are replaced by others with a new name and address.
const REPLACED_PER_MILLE: u32 = 300;

/// Deletes the data of a server, unless too few others would keep theirs.
pub fn inject(world: &mut World, server: usize) {
    if !may_lose(world, server) {
        return;
    }
    let is_replaced = world.rng.nemesis.chance(REPLACED_PER_MILLE);
    let name = if is_replaced {
        "server replaced"
    } else {
        "data of a server deleted"
    };
    world.count_fault_of(server, name);
    life::crash(world, server, End::Kill, name);
    let raft_id = world.rng.process.any();
    let nodes = world.servers.iter().map(|server| server.identity.node);
    let new_node = nodes.max().unwrap_or_default() + 1;
    let Server {
        identity,
        rules,
        disk,
        ..
    } = &mut world.servers[server];
    identity.raft_id = raft_id;
    identity.boot_count = 0;
    identity.cluster = ClusterTag::Empty;
    if is_replaced {
        identity.node = new_node;
    }
    if identity.bootstrap_expect == 1 {
        // Its cluster exists, but it would not know that if it reached nobody. The worlds of `pool`
        // have such servers.
        identity.bootstrap_expect = 0;
    }
    *rules = ServerRules::default();
    disk.state().wipe();
    world.oracle.lose(server);
}

/// True if all servers run and, as far as any of them knows the members, a majority still has its
/// data after this loss. An operator must not delete more than that.
fn may_lose(world: &World, lost: usize) -> bool {
    let lost_id = world.servers[lost].identity.raft_id;
    world.servers.iter().all(|server| {
        let Some(process) = &server.process else {
            return false;
        };
        let members = process.replica.members();
        let voters = &members.voters;
        let learners = &members.learners;
        let all = voters.iter().chain(learners).chain(&members.old_voters);
        let is_gone = |id: &&u64| **id == lost_id || addresses::server_of(world, **id).is_none();
        let gone = all.filter(is_gone).count();
        gone * 2 < voters.len()
    })
}
