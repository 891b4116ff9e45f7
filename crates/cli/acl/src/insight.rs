//! Tribune's own commands about permissions: who has them, why, and who uses them.

use tribune_api::acl::insight::{Explanation, Usage};
use tribune_api::json::recode;
use tribune_api::visible;
use tribune_cli_base::output::{FORMAT_FLAG, table};
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};
use tribune_ordering::Order as _;

use super::requests::{Noun, Requests, required};
use super::show::{self};

const ACCESSOR: Flag = Flag::text(
    "accessor-id",
    "The accessor of the token, a prefix of it, or \"anonymous\".",
);
const RECURSE: Flag = Flag::bool("recurse", "Ask for every name that begins with NAME.");
/// The exit code for the answer no.
const EXIT_NO: u8 = 2;

pub const EXPLAIN: Command = Command {
    name: "acl explain",
    synopsis: "Says whether a token has a permission, and why",
    arguments: "[options] RESOURCE ACCESS [NAME]",
    help: "
Says whether a token has a permission, and by which rule. Without -accessor-id
it checks your own token. Exits 2 if the permission is missing. RESOURCE is
kv, service, node or another kind of rule; ACCESS is read, list or write.

    $ {program} acl explain kv write app/x
",
    flags: &[ACCESSOR, RECURSE, FORMAT_FLAG],
    run: Run::Flags(explain),
    ..Command::FOR_SERVERS
};

pub const WHO_CAN: Command = Command {
    name: "acl who-can",
    synopsis: "Lists the tokens that have a permission",
    arguments: "[options] RESOURCE ACCESS [NAME]",
    help: "
Lists the tokens that have a permission, each with the rule that grants it.

    $ {program} acl who-can kv write app/x
",
    flags: &[RECURSE, FORMAT_FLAG],
    run: Run::Flags(who_can),
    ..Command::FOR_SERVERS
};

pub const SUGGEST: Command = Command {
    name: "acl suggest",
    synopsis: "Prints the narrowest policy for what a token did",
    help: "
Prints the narrowest policy for what a token did since counting began.
Without -accessor-id, -token takes the accessor, and your own token comes
from -token-file or the environment.

    $ {program} acl suggest -token ACCESSOR > app.hcl
",
    flags: &[ACCESSOR, FORMAT_FLAG],
    run: Run::Flags(suggest),
    ..Command::FOR_SERVERS
};

pub const REPORT: Command = Command {
    name: "acl report",
    synopsis: "Shows who still sends requests without a token",
    help: "
Shows who uses which permissions without a token, and the agents that lack
tokens or are too old to send them. Read it before you set the default
policy to deny.
",
    flags: &[FORMAT_FLAG],
    run: Run::Flags(report),
    ..Command::FOR_SERVERS
};

fn explain(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let requests = Requests::new(console, flags)?;
    let mut params = question(flags)?;
    let accessor = flags
        .given("accessor-id")
        .map(|id| requests.whole_id(Noun::Token, id))
        .transpose()?;
    params.extend(accessor.as_deref().map(|id| ("accessor", id)));
    let answer = requests.get("explain", &params, "Error reading the permissions")?;
    let Explanation { allow, reason, .. } = recode(&answer);
    let reason = visible::line(&reason);
    show::print(
        console,
        flags,
        &answer,
        &format!("{}: {reason}\n", if allow { "Allowed" } else { "Denied" }),
    )?;
    if allow {
        Ok(())
    } else {
        Err(Failure::code(EXIT_NO))
    }
}

fn who_can(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let answer = Requests::new(console, flags)?.get(
        "who-can",
        &question(flags)?,
        "Error reading the permissions",
    )?;
    let rows = recode::<Vec<Explanation>>(&answer)
        .into_iter()
        .map(|token| [token.accessor_id, token.description, token.reason]);
    show::print(
        console,
        flags,
        &answer,
        &titled(["AccessorID", "Description", "Why"], rows),
    )
}

fn question(flags: &Parsed) -> Result<Vec<(&'static str, &str)>, Failure> {
    let (resource, access, name) = match flags.words.as_slice() {
        [resource, access] => (resource, access, ""),
        [resource, access, name] => (resource, access, name.as_str()),
        _ => return Err(Failure::with_usage("Expected RESOURCE ACCESS [NAME]")),
    };
    let resource = if resource == "kv" { "key" } else { resource };
    let recurse = flags.bool("recurse").then_some(("recurse", "true"));
    Ok([("resource", resource), ("access", access), ("name", name)]
        .into_iter()
        .chain(recurse)
        .collect())
}

fn suggest(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let without_token = flags.without("token");
    let (flags, accessor) = match flags.given("accessor-id") {
        Some(accessor) => (flags, accessor),
        None => (
            &without_token,
            required(flags, "token").or(required(flags, "accessor-id"))?,
        ),
    };
    let requests = Requests::new(console, flags)?;
    // Somebody may pass a secret by mistake. The agent hides this parameter in its log.
    let params = [("accessor", &*requests.whole_id(Noun::Token, accessor)?)];
    let answer = requests.get("usage", &params, "Error reading the used permissions")?;
    let usage: Usage = recode(&answer);
    let mut notes = completeness(&usage);
    if usage.rules.contains("_prefix ") {
        notes += "A prefix stands for a list, or for too many names to count. Check each one.\n";
    }
    let notes: String = notes.lines().map(|line| format!("# {line}\n")).collect();
    show::print(console, flags, &answer, &(notes + &usage.rules))
}

fn report(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let answer =
        Requests::new(console, flags)?.get("usage", &[], "Error reading the used permissions")?;
    let usage: Usage = recode(&answer);
    let mut shown = completeness(&usage);
    for agent in &usage.missing_tokens {
        let line = format!(
            "{} lacks a valid token for: {}",
            agent.node,
            agent.kinds.join(", ")
        );
        shown += &format!("{}\n", visible::line(&line));
    }
    let clients = usage
        .uses
        .into_iter()
        .filter(|used| !used.client.is_empty());
    let mut rows: Vec<_> = clients
        .map(|used| [used.node, used.client, used.rule, used.count.to_string()])
        .collect();
    rows.order();
    shown += &if rows.is_empty() {
        "No program has sent an HTTP request without a token.\n".to_owned()
    } else {
        format!(
            "\nRequests without a token:\n{}",
            titled(["Agent", "Client", "Right", "Requests"], rows)
        )
    };
    if !usage.rules.is_empty() {
        shown += &format!(
            "\nAll permissions used without a token, including by DNS and agents:\n{}",
            usage.rules
        );
    }
    show::print(console, flags, &answer, &shown)
}

fn completeness(usage: &Usage) -> String {
    match visible::line(&usage.silent_agents.join(", ")).as_ref() {
        "" => format!("The counts are complete since {}.\n", usage.complete_since),
        agents => format!(
            "The counts are incomplete. These agents send none: {agents}.\nThey are down, are too \
             old to send tokens, have acl.enabled off, or lack their agent token.\n"
        ),
    }
}

fn titled<const N: usize>(
    titles: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    table(
        &[titles.map(str::to_owned)]
            .into_iter()
            .chain(rows)
            .map(Vec::from)
            .collect::<Vec<_>>(),
    )
}
