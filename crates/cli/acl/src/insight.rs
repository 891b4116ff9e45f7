//! Tribune's own commands about permissions: who has them, why, and who uses them.

use serde::de::DeserializeOwned;
use serde_json::Value;
use tribune_api::acl::insight::{Explanation, Usage};
use tribune_api::visible;
use tribune_cli_base::output::{FORMAT_FLAG, table};
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, decode, failed};
use tribune_ordering::Order as _;

use super::requests::{Noun, Requests, required};
use super::show;

const ACCESSOR: Flag = Flag::text(
    "accessor-id",
    "The accessor ID of the token, a unique prefix of that ID, or \"anonymous\".",
);
const RECURSE: Flag = Flag::bool(
    "recurse",
    "Check the permission for every name that starts with NAME.",
);
/// The exit code of `acl explain` if the token lacks the permission.
const EXIT_DENIED: u8 = 2;

pub const EXPLAIN: Command = Command {
    name: "acl explain",
    synopsis: "Says whether a token has a permission, and why",
    arguments: "[options] RESOURCE ACCESS [NAME]",
    help: "
Shows whether a token has a permission, and which rule decides that. Without
-accessor-id, the command checks your own token. It exits with 2 if the
permission is missing.

RESOURCE is kv, service, node or another kind of rule. ACCESS is read, list or
write. NAME is the key, service or node to check.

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
Prints the narrowest policy that allows everything a token has been seen to
do. Use it to replace a policy that grants too much.

    $ {program} acl suggest -accessor-id=\"$ACCESSOR_ID\" > app.hcl

You can also pass the accessor ID of the token to examine as -token, instead
of -accessor-id. In that case, -token does not authenticate you, so supply
your own secret with -token-file or in the environment.
",
    flags: &[ACCESSOR, FORMAT_FLAG],
    run: Run::Flags(suggest),
    ..Command::FOR_SERVERS
};

pub const REPORT: Command = Command {
    name: "acl report",
    synopsis: "Shows who still sends requests without a token",
    help: "
Shows who sends requests without a token, and which permissions those requests
use. It also lists the agents that lack tokens or are too old to send them.
Read this report before you set the default policy to deny.

    $ {program} acl report
",
    flags: &[FORMAT_FLAG],
    run: Run::Flags(report),
    ..Command::FOR_SERVERS
};

fn explain(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let requests = Requests::new(console, flags)?;
    let mut params = permission_params(flags)?;
    let accessor = flags
        .given("accessor-id")
        .map(|id| requests.full_id(Noun::Token, id))
        .transpose()?;
    params.extend(accessor.as_deref().map(|id| ("accessor", id)));
    let answer = requests.get("explain", &params, "Error reading the permissions")?;
    let Explanation { allow, reason, .. } = decode_response(&answer)?;
    let reason = visible::line(&reason);
    let verdict = if allow { "Allowed" } else { "Denied" };
    show::print(console, flags, &answer, &format!("{verdict}: {reason}\n"))?;
    if allow {
        Ok(())
    } else {
        Err(Failure::code(EXIT_DENIED))
    }
}

fn who_can(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let answer = Requests::new(console, flags)?.get(
        "who-can",
        &permission_params(flags)?,
        "Error reading the permissions",
    )?;
    let rows = decode_response::<Vec<Explanation>>(&answer)?
        .into_iter()
        .map(|token| [token.accessor_id, token.description, token.reason]);
    show::print(
        console,
        flags,
        &answer,
        &table_with_header(["AccessorID", "Description", "Why"], rows),
    )
}

/// Converts the arguments `RESOURCE ACCESS [NAME]` and `-recurse` to query parameters.
fn permission_params(flags: &Parsed) -> Result<Vec<(&'static str, &str)>, Failure> {
    let (resource, access, name) = match flags.words.as_slice() {
        [resource, access] => (resource, access, ""),
        [resource, access, name] => (resource, access, name.as_str()),
        _ => return Err(Failure::with_usage("Expected RESOURCE ACCESS [NAME]")),
    };
    let resource = if resource == "kv" { "key" } else { resource };
    let mut params = vec![("resource", resource), ("access", access), ("name", name)];
    if flags.bool("recurse") {
        params.push(("recurse", "true"));
    }
    Ok(params)
}

fn suggest(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    // Without `-accessor-id`, `-token` holds the accessor id of the token to report on. It is then
    // not a secret, and must not be used to authenticate the request.
    let without_token = flags.without("token");
    let (request_flags, accessor) = match flags.given("accessor-id") {
        Some(accessor) => (flags, accessor),
        None => {
            // If neither flag is given, report `-accessor-id` as the missing one.
            let accessor = match flags.given("token") {
                Some(accessor) => accessor,
                None => required(flags, "accessor-id")?,
            };
            (&without_token, accessor)
        }
    };
    let requests = Requests::new(console, request_flags)?;
    // Send the token's id in the query parameter `accessor`, whose value the agent never logs. That
    // protects a user who has passed the token's secret instead of its accessor id by mistake.
    let params = [("accessor", &*requests.full_id(Noun::Token, accessor)?)];
    let answer = requests.get("usage", &params, "Error reading the used permissions")?;
    let usage: Usage = decode_response(&answer)?;
    let mut notes = completeness_note(&usage);
    if usage.rules.contains("_prefix ") {
        notes += "A prefix stands for a list, or for too many names to count. Check each one.\n";
    }
    let hcl_comments: String = notes.lines().map(|line| format!("# {line}\n")).collect();
    show::print(
        console,
        request_flags,
        &answer,
        &(hcl_comments + &usage.rules),
    )
}

fn report(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let answer =
        Requests::new(console, flags)?.get("usage", &[], "Error reading the used permissions")?;
    let usage: Usage = decode_response(&answer)?;
    let mut text = completeness_note(&usage);
    for agent in &usage.missing_tokens {
        let line = format!(
            "{} lacks a valid token for: {}",
            agent.node,
            agent.kinds.join(", ")
        );
        text += &format!("{}\n", visible::line(&line));
    }
    let uses_by_clients = usage
        .uses
        .into_iter()
        .filter(|used| !used.client.is_empty());
    let mut rows: Vec<_> = uses_by_clients
        .map(|used| [used.node, used.client, used.rule, used.count.to_string()])
        .collect();
    rows.order();
    if rows.is_empty() {
        text += "No program has sent an HTTP request without a token.\n";
    } else {
        text += "\nRequests without a token:\n";
        text += &table_with_header(["Agent", "Client", "Right", "Requests"], rows);
    }
    if !usage.rules.is_empty() {
        text += &format!(
            "\nAll permissions used without a token, including by DNS and agents:\n{}",
            usage.rules
        );
    }
    show::print(console, flags, &answer, &text)
}

/// Returns a note that says whether the statistics on the use of permissions cover all agents, and
/// names the agents that send none.
fn completeness_note(usage: &Usage) -> String {
    match visible::line(&usage.silent_agents.join(", ")).as_ref() {
        "" => format!("The counts are complete since {}.\n", usage.complete_since),
        agents => format!(
            "The counts are incomplete. These agents send none: {agents}.\nThey are down, are too \
             old to send tokens, have acl.enabled off, or lack their agent token.\n"
        ),
    }
}

fn table_with_header<const N: usize>(
    header: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let mut lines = vec![header.map(str::to_owned).to_vec()];
    lines.extend(rows.into_iter().map(Vec::from));
    table(&lines)
}

/// Decodes the agent's response, and fails if it is malformed. Falling back to an empty value would
/// wrongly tell the user that nobody has or uses a permission.
fn decode_response<T: DeserializeOwned>(response: &Value) -> Result<T, Failure> {
    decode::answer(response).map_err(failed("Error decoding the agent's response"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_undecodable_response_is_an_error_instead_of_an_empty_report() {
        assert!(decode_response::<Usage>(&json!({ "Uses": "many" })).is_err());
        assert!(decode_response::<Vec<Explanation>>(&json!([{ "Allow": "yes" }])).is_err());
        assert_eq!(
            decode_response::<Vec<Explanation>>(&json!([])),
            Ok(Vec::new())
        );
    }
}
