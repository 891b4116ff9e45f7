//! `setup -front-door`: prepares the token with which the client agent on one machine runs a front
//! door. The token goes into a directory whose files are copied next to those of `clients`.
//!
//! `setup` never contacts the cluster. The servers of a new cluster create the token from their
//! file of first tokens. For a running cluster, `setup` prints the commands that create it.

use std::path::Path;

use tribune_cli_base::{Failure, Parsed};
use uuid::Uuid;

use super::setup_files::{ClusterPlan, FRONT_DOOR_POLICY, FRONT_DOOR_RULES};
use super::tls::is_dns_name;

/// Agents read their files in alphabetical order, so this one overrides the tokens of `agent.hcl`.
const TOKEN_CONFIG: &str = "front-door-token.hcl";
/// The rules of the policy, within the `-out` directory. They are not meant for any agent.
const POLICY_FILE: &str = "front-door-policy.hcl";

/// Gives each node that `-front-door` names a token in `plan`, unless it has one, and returns the
/// names.
pub(super) fn add_to_plan(plan: &mut ClusterPlan, flags: &Parsed) -> Result<Vec<String>, Failure> {
    let lists = flags.list("front-door").iter();
    let mut nodes = Vec::new();
    for node in lists.flat_map(|list| list.split(',')) {
        if !is_dns_name(node) {
            return Err(Failure::text(format!(
                "-front-door: {node:?} is not a node name, such as edge1"
            )));
        }
        let node = node.to_owned();
        if !nodes.contains(&node) {
            let tokens = &mut plan.front_door_tokens;
            tokens.entry(node.clone()).or_insert_with(Uuid::new_v4);
            nodes.push(node);
        }
    }
    Ok(nodes)
}

/// Returns the files for `nodes`: the token of each, and the rules of their policy. Each comes with
/// its path within the `-out` directory.
pub(super) fn files(plan: &ClusterPlan, nodes: &[String]) -> Vec<(String, String)> {
    let mut files = Vec::new();
    for (node, token) in tokens_of(plan, nodes) {
        let config = format!(
            r#"# The tokens of the front door on the node {node}.
acl {{
  tokens {{
    agent = "{token}"
    dns = "{token}"
  }}
}}
"#
        );
        files.push((token_file_of(node), config));
    }
    if !files.is_empty() {
        files.push((POLICY_FILE.to_owned(), FRONT_DOOR_RULES.to_owned()));
    }
    files
}

/// Tells the operator what to do with the tokens of `nodes`. `is_new_cluster` is true if the
/// servers will create the tokens by themselves.
pub(super) fn advice(
    program: &str,
    out: &Path,
    plan: &ClusterPlan,
    nodes: &[String],
    is_new_cluster: bool,
) -> String {
    if nodes.is_empty() {
        return String::new();
    }
    let mut text = String::new();
    if !is_new_cluster {
        text += &format!(
            "\nCreate the front doors' policy and tokens with your management token, unless they \
             exist:\n  {program} acl policy create -name={FRONT_DOOR_POLICY} -rules=@{}\n",
            out.join(POLICY_FILE).display()
        );
        for (node, token) in tokens_of(plan, nodes) {
            text += &format!(
                "  {program} acl token create -description='Front door on {node}' \
                 -node-identity={node}:{} -policy-name={FRONT_DOOR_POLICY} -secret={token}\n",
                plan.datacenter
            );
        }
    }
    text += "\nCopy each front door's token next to the agent.hcl of its machine:\n";
    for node in nodes {
        let file = out.join(token_file_of(node));
        text += &format!("  {}  copy to {node}\n", file.display());
    }
    text + &format!(
        "Before a front door can order certificates, run this once:\n  \
         {program} kv limits -history=0 tribune/acme/\n"
    )
}

fn tokens_of<'a>(
    plan: &'a ClusterPlan,
    nodes: &'a [String],
) -> impl Iterator<Item = (&'a String, &'a Uuid)> {
    let tokens = &plan.front_door_tokens;
    nodes.iter().filter_map(|node| tokens.get_key_value(node))
}

fn token_file_of(node: &str) -> String {
    format!("front-door-{node}/{TOKEN_CONFIG}")
}
