//! The configuration of the throwaway agents, in the keys that their Consul version accepts.
//!
//! Invariant: an agent listens only on the loopback interface, and on no default port.
//!
//! Source: Consul 2.1 documentation, "Agent configuration"; its release notes for 1.9 to 1.14.

use std::io;

use serde_json::{Value, json};
use tribune_archive::ConsulVersion;
use tribune_cli_base::gossip_key::new_key;
use tribune_cli_base::ports::PortBlock;

pub(super) const DATACENTER: &str = "rehearsal";
pub(super) const SERVER: &str = "server";
pub(super) const CLIENT: &str = "client";

/// The first release that has `use_streaming_backend`.
const STREAMING: ConsulVersion = ConsulVersion::new(1, 9);
/// The first release in which the token `master` is called `initial_management`.
const INITIAL_MANAGEMENT: ConsulVersion = ConsulVersion::new(1, 11);
/// The first release that has `ports.grpc_tls`, which is open on servers by default.
const GRPC_TLS: ConsulVersion = ConsulVersion::new(1, 14);

pub(super) struct Settings {
    release: ConsulVersion,
    gossip_key: String,
    pub management_token: String,
    pub server_ports: AgentPorts,
    pub client_ports: AgentPorts,
}

pub(super) struct AgentPorts {
    pub http: u16,
    pub dns: u16,
    gossip: u16,
    rpc: u16,
}

impl Settings {
    pub fn new(release: ConsulVersion, ports: &mut PortBlock) -> io::Result<Settings> {
        Ok(Settings {
            release,
            gossip_key: new_key(),
            management_token: uuid::Uuid::new_v4().to_string(),
            server_ports: AgentPorts::take(ports)?,
            client_ports: AgentPorts::take(ports)?,
        })
    }

    pub fn of_server(&self) -> Value {
        let token_key = if self.release >= INITIAL_MANAGEMENT {
            "initial_management"
        } else {
            "master"
        };
        let mut config = self.of_agent(SERVER, &self.server_ports);
        config["server"] = json!(true);
        config["bootstrap_expect"] = json!(1);
        config["performance"] = json!({ "raft_multiplier": 1 });
        config["acl"]["tokens"][token_key] = json!(self.management_token);
        config
    }

    /// `default_token` is for requests that carry no token, such as DNS queries.
    pub fn of_client(&self, default_token: &str) -> Value {
        let mut config = self.of_agent(CLIENT, &self.client_ports);
        config["retry_join"] = json!([format!("127.0.0.1:{}", self.server_ports.gossip)]);
        config["retry_interval"] = json!("1s");
        config["acl"]["tokens"]["default"] = json!(default_token);
        if self.release >= STREAMING {
            config["use_streaming_backend"] = json!(false);
        }
        config
    }

    fn of_agent(&self, name: &str, ports: &AgentPorts) -> Value {
        let mut config = json!({
            "datacenter": DATACENTER,
            "primary_datacenter": DATACENTER,
            "node_name": name,
            "data_dir": name,
            "bind_addr": "127.0.0.1",
            "client_addr": "127.0.0.1",
            "encrypt": self.gossip_key,
            "disable_update_check": true,
            "connect": { "enabled": true },
            "acl": {
                "enabled": true,
                "default_policy": "deny",
                "tokens": { "agent": self.management_token },
            },
            "ports": {
                "http": ports.http, "dns": ports.dns, "serf_lan": ports.gossip, "server": ports.rpc,
                "serf_wan": -1, "grpc": -1,
            },
        });
        if self.release >= GRPC_TLS {
            config["ports"]["grpc_tls"] = json!(-1);
        }
        config
    }
}

impl AgentPorts {
    fn take(ports: &mut PortBlock) -> io::Result<AgentPorts> {
        Ok(AgentPorts {
            http: ports.take()?,
            dns: ports.take()?,
            gossip: ports.take()?,
            rpc: ports.take()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_release_gets_only_the_keys_that_it_knows() {
        let mut ports = PortBlock::claim().unwrap();
        let mut settings = Settings::new(ConsulVersion::OLDEST, &mut ports).unwrap();
        for (version, key, is_set) in [
            ("1.10", "/server/acl/tokens/master", true),
            ("1.10", "/server/acl/tokens/initial_management", false),
            ("1.11", "/server/acl/tokens/master", false),
            ("2.1", "/server/acl/tokens/initial_management", true),
            ("1.8", "/client/use_streaming_backend", false),
            ("1.9", "/client/use_streaming_backend", true),
            ("1.13", "/server/ports/grpc_tls", false),
            ("1.14", "/server/ports/grpc_tls", true),
        ] {
            settings.release = ConsulVersion::of(version).unwrap();
            let both = json!({ "server": settings.of_server(), "client": settings.of_client("") });
            assert_eq!(both.pointer(key).is_some(), is_set, "{version}: {key}");
        }
    }
}
