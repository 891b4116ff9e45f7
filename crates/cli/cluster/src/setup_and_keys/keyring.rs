//! `keyring`: lists and changes the gossip keys on all agents.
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
Lists and changes the gossip encryption keys on all agents. To rotate the key
without downtime, install the new key, use it, and then remove the old one.

    $ {program} keyring -list
    $ {program} keyring -install=\"$NEW_KEY\"
    $ {program} keyring -use=\"$NEW_KEY\"
    $ {program} keyring -remove=\"$OLD_KEY\"

The exit code is 1 unless all live agents report success. -use and -remove
change nothing unless every datacenter can make the change.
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
            "How many other agents relay each response, from 0 (the default) to 5.",
        ),
    ],
    // An unexpected positional argument normally causes only a warning. If `-install`, `-use` or
    // `-remove` is given, it is an error instead, because those flags change the gossip keys.
    word_rule: WordRule::Tolerated(HarmlessWords::NoneWithFlags(&["install", "use", "remove"])),
    run: Run::Flags(run),
    ..Command::FOR_AGENT
};

const ROUTE: &str = "/v1/operator/keyring";
const RELAY_FACTOR_MAX: u64 = 5;

/// One of the things that the command can do.
struct Action {
    /// The flag that selects the action.
    flag: &'static str,
    /// The HTTP method of the request.
    method: &'static str,
    /// What the command prints before it sends the request.
    announcement: &'static str,
}

impl Action {
    fn is_listing(&self) -> bool {
        self.method == "GET"
    }

    /// Returns true if the command line asks for this action. An action that lists keys has a
    /// boolean flag, such as `-list`. An action that changes the keyring has a flag with a value,
    /// such as `-install=KEY`.
    fn is_selected(&self, flags: &Parsed) -> bool {
        if self.is_listing() {
            flags.bool(self.flag)
        } else {
            flags.given(self.flag).is_some()
        }
    }
}

const ACTIONS: [Action; 5] = [
    Action {
        flag: "list",
        method: "GET",
        announcement: "Gathering installed encryption keys",
    },
    Action {
        flag: "list-primary",
        method: "GET",
        announcement: "Gathering installed primary encryption keys",
    },
    Action {
        flag: "install",
        method: "POST",
        announcement: "Installing new gossip encryption key",
    },
    Action {
        flag: "use",
        method: "PUT",
        announcement: "Changing primary gossip encryption key",
    },
    Action {
        flag: "remove",
        method: "DELETE",
        announcement: "Removing gossip encryption key",
    },
];

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let mut selected = ACTIONS
        .into_iter()
        .filter(|action| action.is_selected(flags));
    let action = selected.next().ok_or_else(Failure::usage)?;
    if selected.next().is_some() {
        return Err(Failure::text("Only a single action is allowed"));
    }
    let relay_factor = flags.uint("relay-factor").unwrap_or_default();
    if relay_factor > RELAY_FACTOR_MAX {
        return Err(Failure::text(
            "Error parsing relay factor: Relay factor must be in range: [0, 5]",
        ));
    }
    if flags.bool("local-only") && !action.is_listing() {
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
    console.line(&format!("==> {}...", action.announcement));
    if !action.is_listing() {
        let body = json!({ "Key": flags.text(action.flag) });
        let request = raw::send_with(&client, action.method, (ROUTE, ""), &params, &body);
        console.wait(request, "error")?;
        return Ok(());
    }
    let pools = console.wait(raw::get(&client, ROUTE, "", &params), "error")?;
    let pools = decode::keyrings(&pools).map_err(|why| Failure::text(format!("error: {why}")))?;
    for pool in pools {
        console.line("");
        if pool.wan {
            console.line("WAN:");
        } else {
            console.line(&format!("{} (LAN):", pool.datacenter));
        }
        let keys = if action.flag == "list" {
            pool.keys
        } else {
            pool.primary_keys
        };
        for (key, count) in keys {
            console.line(&format!("  {key} [{count}/{}]", pool.num_nodes));
        }
    }
    Ok(())
}
