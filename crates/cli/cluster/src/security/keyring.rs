//! `keyring`: lists and changes the keys of gossip on all agents.
//!
//! Source: recording cli/event, and recordings of Consul 1.8.7.

use serde_json::json;
use tribune_cli_base::words::HarmlessWords;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, WordRule, decode};
use tribune_client::raw;

pub const COMMAND: Command = Command {
    name: "keyring",
    synopsis: "Lists and changes the gossip keys",
    help: "
Lists and changes the gossip keys on all agents. To change the key without
downtime, install the new one, use it, and remove the old one.

    $ {program} keyring -install=NEW
    $ {program} keyring -use=NEW
    $ {program} keyring -remove=OLD

The exit code is 1 unless all live agents report success. -use and -remove
change nothing unless every datacenter can follow.
",
    flags: &[
        Flag::text(
            "install",
            "Add this key: agents accept it, but do not send with it yet.",
        ),
        Flag::text("use", "Encrypt with this key, which must be installed."),
        Flag::text("remove", "Remove this key, which must not be in use."),
        Flag::bool("list", "List all keys, and how many agents have each."),
        Flag::bool("list-primary", "List the keys that agents encrypt with."),
        Flag::bool("local-only", "List only the keys of this datacenter."),
        Flag::uint(
            "relay-factor",
            "How many other agents relay each response, from 0 to 5.",
        ),
    ],
    word_rule: WordRule::Tolerated(HarmlessWords::NoneWithFlags(&["install", "use", "remove"])),
    run: Run::Flags(run),
    ..Command::FOR_AGENT
};

const ROUTE: &str = "/v1/operator/keyring";

/// The flag, the method, and what the command says.
const ACTIONS: [(&str, &str, &str); 5] = [
    ("list", "GET", "Gathering installed encryption keys"),
    (
        "list-primary",
        "GET",
        "Gathering installed primary encryption keys",
    ),
    ("install", "POST", "Installing new gossip encryption key"),
    ("use", "PUT", "Changing primary gossip encryption key"),
    ("remove", "DELETE", "Removing gossip encryption key"),
];

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let mut given = ACTIONS
        .into_iter()
        .filter(|(flag, method, _)| match *method {
            "GET" => flags.bool(flag),
            _ => !flags.text_or(flag, "").is_empty(),
        });
    let (flag, method, text) = given.next().ok_or_else(Failure::usage)?;
    if given.next().is_some() {
        return Err(Failure::text("Only a single action is allowed"));
    }
    let relay_factor = flags.uint("relay-factor").unwrap_or_default();
    if relay_factor > 5 {
        return Err(Failure::text(
            "Error parsing relay factor: Relay factor must be in range: [0, 5]",
        ));
    }
    if flags.bool("local-only") && method != "GET" {
        return Err(Failure::text(
            "Error validating local-only: local-only can only be set for list requests",
        ));
    }
    let relay_factor = relay_factor.to_string();
    let local_only = flags.bool("local-only").to_string();
    let params = [
        ("relay-factor", relay_factor.as_str()),
        ("local-only", &local_only),
    ];
    let client = console.client(flags)?;
    console.line(&format!("==> {text}..."));
    if method != "GET" {
        let body = json!({ "Key": flags.text(flag) });
        return console
            .wait(
                raw::send_with(&client, method, (ROUTE, ""), &params, &body),
                "error",
            )
            .map(drop);
    }
    let pools = console.wait(raw::get(&client, ROUTE, "", &params), "error")?;
    let pools = decode::keyrings(&pools).map_err(|why| Failure::text(format!("error: {why}")))?;
    for pool in pools {
        console.line("");
        console.line(&if pool.wan {
            "WAN:".to_owned()
        } else {
            format!("{} (LAN):", pool.datacenter)
        });
        for (key, count) in if flag == "list" {
            pool.keys
        } else {
            pool.primary_keys
        } {
            console.line(&format!("  {key} [{count}/{}]", pool.num_nodes));
        }
    }
    Ok(())
}
