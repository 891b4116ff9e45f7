//! `operator readmit`: frees the name of a client agent for a reinstalled machine.

use serde_json::{Value, json};
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};
use tribune_client::raw;
use tribune_server::node_accessor;

pub const COMMAND: Command = Command {
    name: "operator readmit",
    synopsis: "Lets a reinstalled client agent use its old name",
    arguments: "[options] NODE",
    help: "
For a cluster created with setup. Deletes the token of a node, and removes its
services, checks and sessions. The next agent with that name gets a new token.

    $ {program} operator readmit web-1
",
    flags: &[Flag::bool("force", "Do it even if the node seems to work.")],
    run: Run::Flags(run),
    ..Command::FOR_AGENT
};

const FAILURE: &str = "Error readmitting the node";
/// The status of a living member.
const ALIVE: u8 = 1;

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let [node] = flags.words.as_slice() else {
        return Err(Failure::with_usage("Specify the name of one node"));
    };
    let client = console.client(flags)?;
    let list = |console: &mut Console, route| {
        console
            .wait(raw::get(&client, route, "", &[]), FAILURE)
            .map(|all| all.as_array().cloned().unwrap_or_default())
    };
    let tokens = list(console, "/v1/acl/tokens")?;
    let members = list(console, "/v1/agent/members")?;
    let datacenter = members.first().and_then(|it| it["Tags"]["dc"].as_str());
    // A secondary datacenter also has the token of the primary's node with this name.
    let is_here = |token: &Value| {
        let place = token["NodeIdentities"][0]["Datacenter"].as_str();
        place
            .zip(datacenter)
            .is_none_or(|(place, here)| place.eq_ignore_ascii_case(here))
    };
    let accessors = [node_accessor(node, datacenter), node_accessor(node, None)];
    let exists = |id: &&String| {
        tokens
            .iter()
            .any(|it| it["AccessorID"] == **id && is_here(it))
    };
    let accessor = accessors.iter().find(exists);
    let is_node = |name: &Value| {
        name.as_str()
            .is_some_and(|it| it.eq_ignore_ascii_case(node))
    };
    let member = members
        .iter()
        .find(|it| is_node(&it["Name"]) && it["Status"] == ALIVE);
    // Only an agent with a valid token writes metadata.
    let works = |row: &Value| {
        member.is_some_and(|it| it["Tags"]["id"] == row["ID"])
            && row["Meta"]["consul-version"].is_string()
    };
    let rows = list(console, "/v1/catalog/nodes")?;
    let is_old_member = rows.iter().any(works);
    // After an earlier run, only a bare row with the old id may be in the way.
    let is_bare = |row: &Value| is_node(&row["Node"]) && row["Meta"].is_null();
    let is_blocked = |it: &Value| {
        rows.iter()
            .any(|row| is_bare(row) && row["ID"] != it["Tags"]["id"])
    };
    if accessor.is_none() && !member.is_some_and(is_blocked) {
        return Err(Failure::text(format!(
            "{FAILURE}: no client agent from setup has a token for {node:?}"
        )));
    }
    if is_old_member && !flags.bool("force") {
        return Err(Failure::text(format!(
            "{FAILURE}: {node} seems to work. To continue, pass -force"
        )));
    }
    let send = |method, route, name, body| {
        console.wait(
            async { raw::send(&client, method, route, name, &body).await },
            FAILURE,
        )
    };
    // The token goes last, so that a run that fails can be repeated.
    let need = json!([{ "Resource": "acl", "Access": "write" }]);
    if send("POST", "/v1/internal/acl/authorize", "", need)?[0]["Allow"] != true {
        return Err(Failure::text(format!(
            "{FAILURE}: the token lacks permission 'acl:write'"
        )));
    }
    send("PUT", "/v1/catalog/deregister", "", json!({ "Node": node }))?;
    // The leader would need up to a minute to register a member again.
    if let Some(member) = member.filter(|_| !is_old_member) {
        let id = &member["Tags"]["id"];
        let row = json!({ "Node": member["Name"], "ID": id, "Address": member["Addr"] });
        send("PUT", "/v1/catalog/register", "", row)?;
    }
    if let Some(accessor) = accessor {
        send("DELETE", "/v1/acl/token/", accessor, Value::Null)?;
    }
    console.line(&format!("The next agent named {node} gets a new token"));
    Ok(())
}
