//! The identity of a server, and the configuration of its replica, which is that of production.

use tribune_replica::blocking_reads::local::LEADER_WAIT;
use tribune_replica::{Hello, ReplicaConfig};
use tribune_state::catalog::{NodeRow, Register};
use tribune_state::cluster_settings::ServerRow;
use tribune_state::level::LEVEL_MAX;
use tribune_state::mesh_ca::CaRoot;
use tribune_state::{Index, Secret};
use uuid::Uuid;

use crate::server::invariants::access;
use crate::server::machine::Identity;
use crate::server::setup::NODE;
use crate::server::world::World;

/// The bytes of entries after which a snapshot is due.
const SNAPSHOT_BYTES: u64 = 4 << 20;

/// The configuration of a server's replica for its next start.
pub fn of_replica(world: &mut World, server: usize) -> ReplicaConfig {
    let identity = &mut world.servers[server].identity;
    identity.boot_count += 1;
    let Identity {
        raft_id,
        node,
        bootstrap_expect,
        boot_count,
        ..
    } = *identity;
    let own_node = NodeRow {
        node: NODE.into(),
        address: "127.0.0.1".into(),
        datacenter: "dc1".into(),
        ..NodeRow::default()
    };
    let row = ServerRow {
        raft_id,
        node_id: Uuid::from_u128(u128::from(raft_id)),
        name: format!("server{node}").into(),
        address: format!("10.0.0.{node}:8300"),
        version: "1".to_owned(),
        level: LEVEL_MAX,
        boot_count,
    };
    let hello = Hello {
        server: row,
        datacenter: "dc1".to_owned(),
        bootstrap_expect,
        ..Hello::default()
    };
    // With client agents, there is a gossip pool.
    let joins = !world.agents.is_empty();
    ReplicaConfig {
        id: raft_id,
        joins,
        acl: access::resolver(world.setup.seed).into(),
        voters: if bootstrap_expect == 1 && !joins {
            vec![raft_id]
        } else {
            Vec::new()
        },
        hello: Some(hello),
        snapshot_entries: world.setup.snapshot_entries,
        snapshot_bytes: SNAPSHOT_BYTES,
        own: Some(Register {
            node: own_node,
            skip_node_update: false,
            service: None,
            checks: Vec::new(),
        }),
        first: Some((
            Uuid::from_u128(u128::from(world.setup.seed) + 1),
            first_root(),
        )),
        seed: world.rng.process.any(),
        wall_ms: world.servers[server].host.wall_ms(world.now()),
        leader_wait: LEADER_WAIT,
        ..ReplicaConfig::default()
    }
}

/// A root certificate for the cluster. Nothing here reads it.
pub fn first_root() -> CaRoot {
    CaRoot {
        id: "1".to_owned(),
        name: "root".to_owned(),
        serial_number: 1,
        signing_key_id: String::new(),
        not_before_s: 0,
        not_after_s: 0,
        root_cert: String::new(),
        signing_key: Secret::new(String::new()),
        private_key_type: "ec".to_owned(),
        private_key_bits: 256,
        active: true,
        create_index: Index(0),
        modify_index: Index(0),
    }
}
