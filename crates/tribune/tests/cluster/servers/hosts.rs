//! Three servers, each on a host with its own network and disk, and the faults that hosts have.
//! Needs root.

use std::sync::Arc;

use tempfile::TempDir;
use tribune_testkit::{AgentCommand, Signal};

use super::Cluster;
use crate::support::loop_disk::LoopDisk;
use crate::support::network::Network;
use crate::{program_path, stop, temp_dir};

/// The size of each disk in MiB: space for a few segments of the log.
const DISK_MIB: u64 = 192;

/// A fault of one host, or of all.
#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// The server is stopped, as for an update.
    Restart,
    Kill,
    /// The process is paused.
    Pause,
    /// No packets between the host and the others.
    CutOff,
    /// No packets from the host to the others.
    Mute,
    /// All writes and syncs wait.
    FrozenDisk,
    FullDisk,
    /// All hosts lose power at the same time.
    PowerCut,
}

/// A cluster on three hosts. Dropping it ends the servers and removes the hosts.
pub struct Hosts {
    pub cluster: Cluster,
    pub network: Network,
    pub disks: Vec<Arc<LoopDisk>>,
    _data: TempDir,
}

impl Hosts {
    /// Starts the servers.
    pub fn start(config: &str) -> Hosts {
        let data = temp_dir();
        let disk =
            |host| LoopDisk::make(&data.path().join(format!("{host}")), DISK_MIB).map(Arc::new);
        let network = Network::make(3).expect("network namespaces with nft");
        let disks: Vec<_> = (0..3)
            .map(disk)
            .collect::<Option<_>>()
            .expect("disks on loop devices");
        let server = |host: usize| {
            let server = AgentCommand::server(program_path(), &disks[host].mount.join("data"));
            let server = server.arg(format!("-node=node{}", host + 1)).config(config);
            server.on_host(&network.namespace(host), network.address(host))
        };
        let commands = AgentCommand::form_cluster((0..3).map(server).collect());
        let cluster = Cluster::start_all(commands, temp_dir());
        Hosts {
            cluster,
            network,
            disks,
            _data: data,
        }
    }

    /// Causes a fault at a host, and ends it after `during`.
    pub fn suffer(&mut self, fault: Fault, host: usize, during: impl FnOnce(&Hosts)) {
        match fault {
            Fault::Restart | Fault::Kill => {
                let agent = self.cluster.agents.remove(host);
                match fault {
                    Fault::Restart => stop(agent),
                    _ => agent.process.kill(),
                }
                during(self);
                self.spawn(host);
            }
            Fault::Pause => {
                self.cluster.agents[host].process.pause().expect("it runs");
                during(self);
                self.cluster.agents[host]
                    .process
                    .signal(Signal::CONT)
                    .expect("it runs");
            }
            Fault::CutOff | Fault::Mute => {
                let others = (0..3).filter(|other| *other != host);
                match fault {
                    Fault::CutOff => self.network.cut_off(host),
                    _ => others.for_each(|other| self.network.cut(host, other)),
                }
                during(self);
                self.network.heal();
            }
            Fault::FrozenDisk => {
                self.disks[host].freeze();
                during(self);
                self.disks[host].thaw();
            }
            Fault::FullDisk => {
                self.disks[host].fill();
                during(self);
                self.disks[host].free();
            }
            Fault::PowerCut => {
                self.disks.iter().for_each(|disk| disk.cut());
                self.cluster
                    .agents
                    .drain(..)
                    .for_each(|agent| agent.process.kill());
                for host in 0..self.disks.len() {
                    self.disks[host].unmount().expect("unmounted");
                    self.disks[host].mount().expect("mounted");
                    self.spawn(host);
                }
            }
        }
    }

    fn spawn(&mut self, host: usize) {
        let agent = self.cluster.commands[host]
            .spawn()
            .expect("the agent starts");
        self.cluster.agents.insert(host, agent);
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        // A process that waits for a frozen disk cannot be ended.
        self.disks.iter().for_each(|disk| disk.thaw());
    }
}
