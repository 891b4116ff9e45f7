//! A machine: what outlives its process.

use tribune_replica::cluster_identity::{ClusterTag, OwnCluster, Replacement};
use tribune_storage::crash_disk::CrashDisk;
use uuid::Uuid;

use crate::pool::process::Process;
use crate::pool::setup::Part;
use crate::rng::Rng;

/// A machine.
#[derive(Debug)]
pub struct Machine {
    pub part: Part,
    /// The number in its name.
    pub number: usize,
    /// The number in its address.
    pub address: usize,
    pub disk: CrashDisk,
    /// The id of its log. An empty directory gets a new one.
    pub raft_id: u64,
    pub boot_count: u64,
    /// The cluster that a server remembers.
    pub cluster: ClusterTag,
    /// That of a client agent, and what decides when another one takes its place.
    pub own_cluster: OwnCluster,
    pub replacement: Replacement,
    /// The cluster that a server joins after it has left the one that it began by itself.
    pub successor: Option<Uuid>,
    /// True if a server returned without its data, and does not know the others.
    pub is_lost: bool,
    /// Identifies the process.
    pub epoch: u64,
    pub process: Option<Box<Process>>,
}

impl Machine {
    pub fn new(seed: u64, number: usize, part: Part, rng: &mut Rng) -> Machine {
        Machine {
            part,
            number,
            address: number,
            disk: Rng::disk(seed, number),
            raft_id: rng.any(),
            boot_count: 0,
            cluster: ClusterTag::Empty,
            own_cluster: OwnCluster::default(),
            replacement: Replacement::default(),
            successor: None,
            is_lost: false,
            epoch: 0,
            process: None,
        }
    }

    pub fn is_server(&self) -> bool {
        self.part != Part::Client
    }

    /// True for a server that belongs to the cluster, or is to join it.
    pub fn is_own_server(&self) -> bool {
        matches!(self.part, Part::Server { .. } | Part::Newcomer { .. })
    }

    pub fn name(&self) -> String {
        format!(
            "{}{}",
            if self.is_server() { "server" } else { "agent" },
            self.number
        )
    }

    pub fn rpc_address(&self) -> String {
        format!("10.0.0.{}:8300", self.address)
    }

    /// The number in an address that [`Machine::rpc_address`] has returned.
    pub fn number_in(rpc_address: &str) -> Option<usize> {
        rpc_address
            .strip_prefix("10.0.0.")?
            .strip_suffix(":8300")?
            .parse()
            .ok()
    }

    /// Deletes the data.
    pub fn wipe(&mut self, rng: &mut Rng) {
        self.disk.state().wipe();
        self.raft_id = rng.any();
        self.boot_count = 0;
        self.cluster = ClusterTag::Empty;
        self.own_cluster = OwnCluster::default();
        self.successor = None;
        self.is_lost = false;
    }

    /// True if it may start a cluster alone.
    pub fn expects_one(&self) -> bool {
        self.part == Part::Server { expected: 1 }
    }
}
