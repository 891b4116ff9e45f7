//! The texts of the files that `setup` writes.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use serde_json::json;
use tribune_state::backup::tokens::NEW_NODE_POLICY;
use uuid::Uuid;

pub(super) const CONFIG: &str = "agent.hcl";
/// In a folder of their own: an agent warns of other files next to its configuration.
pub(super) const CA: &str = "secrets/ca.pem";
pub(super) const CERTIFICATE: &str = "secrets/server.pem";
pub(super) const KEY: &str = "secrets/server-key.pem";
pub(super) const FIRST_TOKENS: &str = "secrets/first-tokens.json";

const MANAGEMENT_POLICY: &str = "00000000-0000-0000-0000-000000000001";

/// What later runs need to know of the first one. The management token is not part of it.
#[derive(Serialize, Deserialize)]
pub(super) struct ClusterPlan {
    pub datacenter: String,
    pub domain: String,
    /// Addresses or host names.
    pub servers: Vec<String>,
    pub gossip_key: String,
    pub dns_token: Uuid,
    pub new_node_token: Uuid,
    /// For the servers. A plan of an earlier version gets one now.
    #[serde(default = "Uuid::new_v4")]
    pub recovery_token: Uuid,
    /// None for the primary datacenter itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub primary: Option<PrimaryPlan>,
}

/// What a secondary datacenter needs of the primary one.
#[derive(PartialEq, Serialize, Deserialize)]
pub(super) struct PrimaryPlan {
    pub datacenter: String,
    pub servers: Vec<String>,
    /// The operator creates it in the primary datacenter.
    pub replication_token: Uuid,
}

impl ClusterPlan {
    /// Only the first servers start a cluster.
    pub fn server_config(&self, server: &str, is_first: bool) -> String {
        let mut text = self.shared_config();
        text += &format!("server = true\nnode_name = {:?}\n", server_folder(server));
        if is_first {
            text += &format!("bootstrap_expect = {}\n", self.servers.len());
        }
        if let Ok(ip) = server.parse::<IpAddr>() {
            text += &format!("bind_addr = \"{ip}\"\n");
            // Several servers on one machine, for a trial.
            if ip.is_loopback() {
                text += &format!("client_addr = \"{ip}\"\n");
            }
        }
        let (source, replication) = match &self.primary {
            Some(PrimaryPlan {
                datacenter,
                servers,
                replication_token,
            }) => {
                text +=
                    &format!("primary_datacenter = {datacenter:?}\nretry_join_wan = {servers:?}\n");
                let token = format!("\n    replication = \"{replication_token}\"");
                ("\n  enable_token_replication = true".to_owned(), token)
            }
            None if is_first => (
                format!("\n  initial_file = {FIRST_TOKENS:?}"),
                String::new(),
            ),
            None => Default::default(),
        };
        let ClusterPlan {
            dns_token,
            recovery_token,
            ..
        } = self;
        text + &format!(
            r#"
tls {{
  defaults {{
    ca_file = {CA:?}
    cert_file = {CERTIFICATE:?}
    key_file = {KEY:?}
  }}
  internal_rpc {{
    verify_incoming = true
    verify_outgoing = true
    verify_server_hostname = true
  }}
}}

auto_encrypt {{
  allow_tls = true
}}

acl {{
  enabled = true
  default_policy = "deny"
  enable_token_persistence = true{source}
  tokens {{
    dns = "{dns_token}"
    agent_recovery = "{recovery_token}"{replication}
  }}
}}
"#
        )
    }

    pub fn client_config(&self) -> String {
        let token = self.new_node_token;
        // The token of a node in a secondary datacenter is a local one.
        let dns = self
            .primary
            .as_ref()
            .map(|_| format!("\n  tokens {{ dns = \"{}\" }}", self.dns_token));
        let dns = dns.unwrap_or_default();
        self.shared_config()
            + &format!(
                r#"
tls {{
  internal_rpc {{
    ca_file = {CA:?}
    verify_outgoing = true
    verify_server_hostname = true
  }}
}}

auto_encrypt {{
  tls = true
  # It can only get the certificate for a new node name.
  token = "{token}"
}}

acl {{
  enabled = true
  default_policy = "deny"
  enable_token_persistence = true{dns}
}}
"#
            )
    }

    fn shared_config(&self) -> String {
        let ClusterPlan {
            datacenter,
            domain,
            servers,
            gossip_key,
            ..
        } = self;
        format!(
            "paths_relative_to_file = true\ndata_dir = \"data\"\ndatacenter = {datacenter:?}\n\
             domain = {domain:?}\nretry_join = {servers:?}\nencrypt = {gossip_key:?}\n"
        )
    }

    /// The content of `acl.initial_file`.
    pub fn first_tokens(&self, management: Uuid) -> String {
        let policy = Uuid::new_v4();
        let rows = json!({
            "Policies": [{
                "ID": policy,
                "Name": NEW_NODE_POLICY,
                "Description": "Gets the certificate for a new node name",
            }],
            "Tokens": [{
                "AccessorID": Uuid::new_v4(),
                "SecretID": management,
                "Description": "Management token of setup",
                "Policies": [{ "ID": MANAGEMENT_POLICY }],
            }, {
                "AccessorID": Uuid::new_v4(),
                "SecretID": self.dns_token,
                "Description": "DNS of servers",
                "TemplatedPolicies": [{ "TemplateName": "builtin/dns" }],
            }, {
                "AccessorID": Uuid::new_v4(),
                "SecretID": self.new_node_token,
                "Description": "New client agents",
                "Policies": [{ "ID": policy }],
            }],
        });
        format!("{rows:#}\n")
    }
}

/// The configuration with `bootstrap_expect` lowered to the number of servers; none if it is not
/// higher. A last server loses the setting: with 1, it would start a cluster alone after losing its
/// data, even while the removed servers or later ones have the real one.
pub(super) fn with_lower_expectation(config: &str, servers: usize) -> Option<String> {
    let mut lines: Vec<_> = config.split_inclusive('\n').map(str::to_owned).collect();
    let (line, expected) = lines.iter_mut().find_map(|line| {
        let value = line
            .trim_start()
            .strip_prefix("bootstrap_expect")?
            .trim_start();
        let value = value.strip_prefix('=')?.trim_start();
        let digits = value.split(|sign: char| !sign.is_ascii_digit()).next()?;
        let expected = digits.parse::<usize>().ok()?;
        Some((line, expected))
    })?;
    if expected <= servers {
        return None;
    }
    *line = match servers {
        1 => String::new(),
        _ => line.replacen(&expected.to_string(), &servers.to_string(), 1),
    };
    Some(lines.concat())
}

/// The name of a server's folder, and of its node.
pub(super) fn server_folder(server: &str) -> String {
    format!("server-{}", server.replace(['.', ':'], "-"))
}
