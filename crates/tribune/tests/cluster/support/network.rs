//! A network of hosts: namespaces on one bridge. Packets between two of them can be dropped. Needs
//! root.

use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicU32, Ordering};

use crate::support::loop_disk::run;

/// The hosts, counted from zero. Dropping it removes them.
pub struct Network {
    /// The name of the bridge, and the prefix of the namespaces' names.
    name: String,
    /// The first three bytes of all addresses.
    subnet: [u8; 3],
    hosts: usize,
}

impl Network {
    /// None if this system has no namespaces, or no `nft`.
    pub fn make(hosts: usize) -> Option<Network> {
        static NETWORKS: AtomicU32 = AtomicU32::new(0);
        let process = std::process::id();
        let number = NETWORKS.fetch_add(1, Ordering::Relaxed);
        // These networks are for tests of devices, and never routed. Source: RFC 2544.
        let [.., high, low] = (process * 8 + number).to_be_bytes();
        let name = format!("tb{process}-{number}");
        let network = Network {
            name,
            subnet: [198, 18 + high % 2, low],
            hosts,
        };
        let bridge = network.name.as_str();
        run("ip", &["link", "add", bridge, "type", "bridge"])?;
        run(
            "ip",
            &[
                "address",
                "add",
                &format!("{}/24", network.address(hosts)),
                "dev",
                bridge,
            ],
        )?;
        run("ip", &["link", "set", bridge, "up"])?;
        for host in 0..hosts {
            network.add(host)?;
        }
        Some(network)
    }

    fn add(&self, host: usize) -> Option<()> {
        let name = format!("{}-{host}", self.name);
        run("ip", &["netns", "add", &name])?;
        let pair = ["type", "veth", "peer", "name", "eth0", "netns", &name];
        run("ip", &[&["link", "add", &name], &pair[..]].concat())?;
        run("ip", &["link", "set", &name, "master", &self.name, "up"])?;
        let address = format!("{}/24", self.address(host));
        self.run(host, &["ip", "address", "add", &address, "dev", "eth0"])?;
        self.run(host, &["ip", "link", "set", "eth0", "up"])?;
        self.run(host, &["ip", "link", "set", "lo", "up"])?;
        self.run(host, &["nft", "add table ip faults"])?;
        let chain = "add chain ip faults input { type filter hook input priority 0; }";
        self.run(host, &["nft", chain])
    }

    /// Runs a program on a host.
    fn run(&self, host: usize, words: &[&str]) -> Option<()> {
        let namespace = format!("--net={}", self.namespace(host));
        run("nsenter", &[&[namespace.as_str()], words].concat())
    }

    /// The file of a host's namespace.
    pub fn namespace(&self, host: usize) -> String {
        format!("/run/netns/{}-{host}", self.name)
    }

    pub fn address(&self, host: usize) -> Ipv4Addr {
        let [a, b, c] = self.subnet;
        Ipv4Addr::new(a, b, c, u8::try_from(host + 1).expect("a few hosts"))
    }

    /// Drops all packets from one host to another, until [`Network::heal`].
    pub fn cut(&self, from: usize, to: usize) {
        let rule = format!(
            "add rule ip faults input ip saddr {} drop",
            self.address(from)
        );
        self.run(to, &["nft", &rule]).expect("a rule");
    }

    /// Drops all packets between a host and the others, until [`Network::heal`].
    pub fn cut_off(&self, host: usize) {
        for other in (0..self.hosts).filter(|other| *other != host) {
            self.cut(host, other);
            self.cut(other, host);
        }
    }

    pub fn heal(&self) {
        for host in 0..self.hosts {
            self.run(host, &["nft", "flush chain ip faults input"])
                .expect("no rules");
        }
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for host in 0..self.hosts {
            run("ip", &["netns", "delete", &format!("{}-{host}", self.name)]);
        }
        run("ip", &["link", "delete", &self.name]);
    }
}
