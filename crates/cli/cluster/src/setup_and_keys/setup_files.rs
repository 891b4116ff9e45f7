//! The contents of the files that the `setup` command writes for a secured cluster: the
//! configuration of servers and of client agents, and the first ACL tokens.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use serde_json::json;
use tribune_state::backup::tokens::NEW_NODE_POLICY;
use uuid::Uuid;

use super::setup_front_door::FrontDoor;

pub(super) const CONFIG: &str = "agent.hcl";

// The secrets are in a subdirectory, because an agent warns about unknown files next to its
// configuration.
pub(super) const CA: &str = "secrets/ca.pem";
pub(super) const CERTIFICATE: &str = "secrets/server.pem";
pub(super) const KEY: &str = "secrets/server-key.pem";
pub(super) const FIRST_TOKENS: &str = "secrets/first-tokens.json";

/// The description of the token with which new client agents get their certificates.
pub(super) const JOIN_TOKEN_DESCRIPTION: &str = "New client agents";

/// The id of the built-in policy that allows everything.
const MANAGEMENT_POLICY: &str = "00000000-0000-0000-0000-000000000001";

/// The settings that the `setup` command saves, so that it can later be run again for the same
/// cluster. They leave out the ACL management token, which has all permissions, and which only the
/// first run needs.
#[derive(Serialize, Deserialize)]
pub(super) struct ClusterPlan {
    pub datacenter: String,
    pub domain: String,
    /// The IP addresses or host names of the servers.
    pub servers: Vec<String>,
    pub gossip_key: String,
    pub dns_token: Uuid,
    /// The token with which a new client agent gets its certificate.
    #[serde(rename = "new_node_token")]
    pub join_token: Uuid,
    /// The servers' `agent_recovery` token. Older versions of Tribune did not save this field, so a
    /// random token is generated if it is missing.
    #[serde(default = "Uuid::new_v4")]
    pub recovery_token: Uuid,
    /// The primary datacenter, or `None` if this datacenter is the primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub primary: Option<PrimaryPlan>,
    /// The secret of each front door's token, by the name of its node.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub front_door_tokens: BTreeMap<String, Uuid>,
}

/// What a secondary datacenter needs to know about the primary.
#[derive(PartialEq, Serialize, Deserialize)]
pub(super) struct PrimaryPlan {
    pub datacenter: String,
    pub servers: Vec<String>,
    /// The secret of the token with which the secondary replicates. The operator must create that
    /// token in the primary datacenter.
    pub replication_token: Uuid,
}

impl ClusterPlan {
    /// Returns a server's configuration file. `bootstrap_expect` is set only when `setup` first
    /// creates the cluster, so that a server added later never starts a cluster of its own.
    pub fn server_config(&self, server: &str, is_first_run: bool) -> String {
        let mut text = self.shared_config();
        text += &format!("server = true\nnode_name = {:?}\n", server_folder(server));
        if is_first_run {
            text += &format!("bootstrap_expect = {}\n", self.servers.len());
        }
        if let Ok(ip) = server.parse::<IpAddr>() {
            text += &format!("bind_addr = \"{ip}\"\n");
            // With loopback addresses, several servers share one machine for a trial, so each needs
            // its own address for HTTP and DNS too.
            if ip.is_loopback() {
                text += &format!("client_addr = \"{ip}\"\n");
            }
        }
        // A secondary datacenter replicates its ACL tokens from the primary. A primary datacenter
        // that is being created reads its first tokens from a file.
        let mut extra_acl_line = String::new();
        let mut extra_token_line = String::new();
        if let Some(primary) = &self.primary {
            text += &format!("primary_datacenter = {:?}\n", primary.datacenter);
            text += &format!("retry_join_wan = {:?}\n", primary.servers);
            extra_acl_line = "\n  enable_token_replication = true".to_owned();
            extra_token_line = format!("\n    replication = \"{}\"", primary.replication_token);
        } else if is_first_run {
            extra_acl_line = format!("\n  initial_file = {FIRST_TOKENS:?}");
        }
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
  enable_token_persistence = true{extra_acl_line}
  tokens {{
    dns = "{dns_token}"
    agent_recovery = "{recovery_token}"{extra_token_line}
  }}
}}
"#
        )
    }

    pub fn client_config(&self) -> String {
        let token = self.join_token;
        // In a secondary datacenter, a client agent's own ACL token is valid only in that
        // datacenter. So DNS gets a separate, global token, with which it can query the other
        // datacenters.
        let dns_token_line = if self.primary.is_some() {
            format!("\n  tokens {{ dns = \"{}\" }}", self.dns_token)
        } else {
            String::new()
        };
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
  enable_token_persistence = true{dns_token_line}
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

    /// Returns the contents of `acl.initial_file`: the policy and the tokens that a new cluster
    /// starts with.
    pub fn first_tokens(&self, management: Uuid) -> String {
        let policy = Uuid::new_v4();
        let mut policies = vec![json!({
            "ID": policy,
            "Name": NEW_NODE_POLICY,
            "Description": "Gets the certificate for a new node name",
        })];
        let mut tokens = vec![
            json!({
                "AccessorID": Uuid::new_v4(),
                "SecretID": management,
                "Description": "Management token of setup",
                "Policies": [{ "ID": MANAGEMENT_POLICY }],
            }),
            json!({
                "AccessorID": Uuid::new_v4(),
                "SecretID": self.dns_token,
                "Description": "DNS of servers",
                "TemplatedPolicies": [{ "TemplateName": "builtin/dns" }],
            }),
            json!({
                "AccessorID": Uuid::new_v4(),
                "SecretID": self.join_token,
                "Description": JOIN_TOKEN_DESCRIPTION,
                "Policies": [{ "ID": policy }],
            }),
        ];

        for (node, &secret) in &self.front_door_tokens {
            let front_door = FrontDoor {
                node: node.clone(),
                datacenter: self.datacenter.clone(),
                secret,
            };
            let policy = Uuid::new_v4();
            policies.push(json!({
                "ID": policy,
                "Name": front_door.policy_name(),
                "Description": "Reads routes and orders certificates",
                "Rules": front_door.rules(),
                "Datacenters": [self.datacenter],
            }));
            tokens.push(json!({
                "AccessorID": Uuid::new_v4(),
                "SecretID": secret,
                "Description": front_door.token_description(),
                "Policies": [{ "ID": policy }],
            }));
        }
        let rows = json!({ "Policies": policies, "Tokens": tokens });
        format!("{rows:#}\n")
    }
}

/// Returns `config` with `bootstrap_expect` lowered to `server_count`, or `None` if the setting is
/// missing or already low enough.
///
/// If `server_count` is 1, the setting is removed instead. With `bootstrap_expect = 1`, a server
/// that loses its data starts a new cluster on its own. If the old cluster still has other servers
/// at that time, there would be two clusters.
pub(super) fn with_lower_bootstrap_expect(config: &str, server_count: usize) -> Option<String> {
    let mut lines: Vec<_> = config.split_inclusive('\n').map(str::to_owned).collect();
    let (line, expected) = lines.iter_mut().find_map(|line| {
        let expected = bootstrap_expect_in(line)?;
        Some((line, expected))
    })?;
    if expected <= server_count {
        return None;
    }
    *line = match server_count {
        1 => String::new(),
        _ => line.replacen(&expected.to_string(), &server_count.to_string(), 1),
    };
    Some(lines.concat())
}

/// Returns the number in a line of the form `bootstrap_expect = 3`.
fn bootstrap_expect_in(line: &str) -> Option<usize> {
    let rest = line.trim_start().strip_prefix("bootstrap_expect")?;
    let value = rest.trim_start().strip_prefix('=')?.trim_start();
    let digits = value
        .split(|character: char| !character.is_ascii_digit())
        .next()?;
    digits.parse().ok()
}

/// Returns the name of a server's directory, which is also its node name.
pub(super) fn server_folder(server: &str) -> String {
    format!("server-{}", server.replace(['.', ':'], "-"))
}
