//! `operator readmit`: frees the name of a client agent for a reinstalled machine.
//!
//! The old machine leaves two things behind that block its name: its ACL token, and its node in the
//! catalog. This command deletes both.

use serde_json::{Value, json};
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};
use tribune_client::{Client, raw};
use tribune_server::node_accessor;

pub const COMMAND: Command = Command {
    name: "operator readmit",
    synopsis: "Lets a reinstalled client agent use its old name",
    arguments: "[options] NODE",
    help: "
Lets a reinstalled client agent rejoin under its old name, in a cluster that
was created with `{program} setup`. The command deletes the node's token,
services, checks and sessions. The next agent with that name gets a new token.

    $ {program} operator readmit web-1
",
    flags: &[Flag::bool(
        "force",
        "Readmit the node even if it still seems to be running.",
    )],
    run: Run::Flags(run),
    ..Command::FOR_AGENT
};

const FAILURE: &str = "Error readmitting the node";
/// The value of `Status` for a member that is alive.
const STATUS_ALIVE: u8 = 1;

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let [node] = flags.words.as_slice() else {
        return Err(Failure::with_usage("Specify the name of one node"));
    };
    let client = console.client(flags)?;
    let tokens = list(console, &client, "/v1/acl/tokens")?;
    let members = list(console, &client, "/v1/agent/members")?;
    let catalog = list(console, &client, "/v1/catalog/nodes")?;

    let datacenter = members
        .first()
        .and_then(|member| member["Tags"]["dc"].as_str());
    let token_accessor = find_node_token(&tokens, node, datacenter);
    let live_member = members
        .iter()
        .find(|member| is_same_name(&member["Name"], node) && member["Status"] == STATUS_ALIVE);
    let is_working = live_member.is_some_and(|member| has_registered_itself(member, &catalog));
    let is_blocked = live_member.is_some_and(|member| is_blocked_by_old_id(member, node, &catalog));
    let has_leftover = token_accessor.is_some() || is_blocked;
    if !has_leftover {
        return Err(Failure::text(format!(
            "{FAILURE}: no client agent from setup has a token for {node:?}"
        )));
    }
    if is_working && !flags.bool("force") {
        return Err(Failure::text(format!(
            "{FAILURE}: {node} seems to work. To continue, pass -force"
        )));
    }

    // The node's token is deleted last, so that this command can be repeated if it fails halfway.
    // Deleting a token needs `acl:write`, so check for that permission before changing anything.
    require_acl_write(console, &client)?;
    let send = |method, route, path_suffix, body| {
        console.wait(
            async { raw::send(&client, method, route, path_suffix, &body).await },
            FAILURE,
        )
    };
    send("PUT", "/v1/catalog/deregister", "", json!({ "Node": node }))?;
    // The reinstalled machine's agent may already be in the gossip pool, without having been able
    // to register itself. Register its node right away, because the leader would take up to a
    // minute to do so.
    if let Some(member) = live_member
        && !is_working
    {
        let id = &member["Tags"]["id"];
        let registration = json!({ "Node": member["Name"], "ID": id, "Address": member["Addr"] });
        send("PUT", "/v1/catalog/register", "", registration)?;
    }
    if let Some(accessor) = &token_accessor {
        send("DELETE", "/v1/acl/token/", accessor, Value::Null)?;
    }
    console.line(&format!("The next agent named {node} gets a new token"));
    Ok(())
}

fn require_acl_write(console: &Console, client: &Client) -> Result<(), Failure> {
    let permission = json!([{ "Resource": "acl", "Access": "write" }]);
    let route = "/v1/internal/acl/authorize";
    let verdicts = console.wait(
        async { raw::send(client, "POST", route, "", &permission).await },
        FAILURE,
    )?;
    let may_write_acl = verdicts[0]["Allow"] == true;
    if !may_write_acl {
        return Err(Failure::text(format!(
            "{FAILURE}: the token lacks permission 'acl:write'"
        )));
    }
    Ok(())
}

/// Reads the JSON list at `route`.
fn list(console: &Console, client: &Client, route: &str) -> Result<Vec<Value>, Failure> {
    let response = console.wait(raw::get(client, route, "", &[]), FAILURE)?;
    items_of(response)
        .ok_or_else(|| Failure::text(format!("{FAILURE}: the response of {route} is not a list")))
}

/// Returns the items of a JSON list. An agent may send `null` for an empty list.
fn items_of(response: Value) -> Option<Vec<Value>> {
    match response {
        Value::Array(items) => Some(items),
        Value::Null => Some(Vec::new()),
        _ => None,
    }
}

/// Returns the accessor id of the token that was issued to `node` in `datacenter`.
fn find_node_token(tokens: &[Value], node: &str, datacenter: Option<&str>) -> Option<String> {
    // The accessor id of a node's token is derived from the node's name. A secondary datacenter
    // adds its own name, to avoid collisions with tokens from the primary. The primary and older
    // versions of Tribune do not, so try both forms.
    let accessors = [node_accessor(node, datacenter), node_accessor(node, None)];
    accessors.into_iter().find(|accessor| {
        tokens
            .iter()
            .any(|token| token["AccessorID"] == *accessor && is_for_datacenter(token, datacenter))
    })
}

/// Returns false if `token` belongs to a node in another datacenter. A secondary datacenter also
/// stores the tokens of the primary's nodes, and one of those nodes may have the same name.
fn is_for_datacenter(token: &Value, datacenter: Option<&str>) -> bool {
    let token_datacenter = token["NodeIdentities"][0]["Datacenter"].as_str();
    match (token_datacenter, datacenter) {
        (Some(of_token), Some(datacenter)) => of_token.eq_ignore_ascii_case(datacenter),
        _ => true,
    }
}

/// Returns true if the catalog has metadata for the member's node. Only the agent itself writes
/// that metadata, so it proves that the agent has a valid token.
fn has_registered_itself(member: &Value, catalog: &[Value]) -> bool {
    catalog
        .iter()
        .any(|row| row["ID"] == member["Tags"]["id"] && row["Meta"]["consul-version"].is_string())
}

/// Returns true if the catalog has a node named `node` that has no metadata, and another id than
/// the gossip member. That entry keeps the member from registering.
///
/// An earlier run of this command can leave such an entry, because it registers the node without
/// metadata and deletes the node's ACL token. Detecting the entry lets the command run again,
/// although it finds no token to delete.
fn is_blocked_by_old_id(member: &Value, node: &str, catalog: &[Value]) -> bool {
    catalog.iter().any(|row| {
        is_same_name(&row["Node"], node)
            && row["Meta"].is_null()
            && row["ID"] != member["Tags"]["id"]
    })
}

fn is_same_name(name: &Value, node: &str) -> bool {
    name.as_str()
        .is_some_and(|name| name.eq_ignore_ascii_case(node))
}
