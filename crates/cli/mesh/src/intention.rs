//! `intention`: manages the rules that say which service may call which. Source: recording
//! cli/config.

use std::collections::BTreeMap;

use serde::Deserialize;
use tribune_cli_base::output::table;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, WordRule, failed};
use tribune_mesh_model::codec::{self, Lenient};
use tribune_mesh_model::entry::Action;
use tribune_mesh_model::intention::ApiIntention;
use tribune_ordering::CollectOrdered as _;

use super::{Agent, read_text};

const INTENTIONS: &str = "/v1/connect/intentions";
/// The start of the paths that end with an intention's id, or with `exact`, `check` or `match`.
const INTENTIONS_PREFIX: &str = "/v1/connect/intentions/";
/// The path of the intention that the parameters `source` and `destination` select.
pub(super) const EXACT: &str = "/v1/connect/intentions/exact";
/// The exit code of `intention check` after an error. The usual 1 means that the connection is
/// denied.
const EXIT_CHECK_ERROR: u8 = 2;
/// The exit code of `intention check` if the connection is denied.
const EXIT_DENIED: u8 = 1;
/// The exit code of `intention list` if there are no intentions.
const EXIT_NO_INTENTIONS: u8 = 2;
/// Requests take a route and a suffix to append to it, such as an id. This is the suffix for routes
/// that need none.
const NO_SEGMENT: &str = "";
/// The defaults of a command whose arguments are a source and a destination.
const PAIR_DEFAULTS: Command = Command {
    arguments: "[options] SOURCE DESTINATION",
    ..Command::FOR_SERVERS
};

pub const COMMAND: Command = Command {
    name: "intention",
    synopsis: "Manages which service may call which",
    help: "
Manages intentions. An intention allows or denies the calls from one service
to another in the service mesh.

    $ {program} intention create web db
    $ {program} intention check web db
",
    ..Command::PARENT
};

pub const CREATE: Command = Command {
    name: "intention create",
    synopsis: "Allows or denies the calls from one service to another",
    help: "
Allows or denies the calls from one service to another. '*' stands for every
service. A deny also closes open connections.

    $ {program} intention create web db
    $ {program} intention create -deny '*' '*'
",
    flags: &[
        Flag::bool("allow", "Allow the calls. This is the default."),
        Flag::bool("deny", "Deny the calls."),
        Flag::bool(
            "file",
            "Treat the arguments as JSON files, each of which defines one intention.",
        ),
        Flag::map("meta", "Metadata as key=value; may be repeated."),
        Flag::bool("replace", "Replace the intention if it exists."),
    ],
    word_rule: WordRule::CountedByCommand,
    run: Run::Flags(create),
    ..PAIR_DEFAULTS
};

pub const CHECK: Command = Command {
    name: "intention check",
    synopsis: "Shows whether one service may connect to another",
    help: "
Prints Allowed or Denied, depending on whether the source service may connect
to the destination. The exit code is 0 if it may, 1 if it may not, and 2 for
an error.

    $ {program} intention check web db
",
    bad_flags_code: EXIT_CHECK_ERROR,
    run: Run::Flags(check),
    ..PAIR_DEFAULTS
};

pub const GET: Command = Command {
    name: "intention get",
    synopsis: "Shows an intention, by its services or its ID",
    help: "
Shows an intention. Give its source and destination, or its ID.

    $ {program} intention get web db
",
    run: Run::Flags(get),
    ..PAIR_DEFAULTS
};

pub const DELETE: Command = Command {
    name: "intention delete",
    synopsis: "Deletes an intention, by its services or its ID",
    help: "
Deletes an intention. Give its source and destination, or its ID.

    $ {program} intention delete web db
",
    run: Run::Flags(delete),
    ..PAIR_DEFAULTS
};

pub const LIST: Command = Command {
    name: "intention list",
    synopsis: "Lists the intentions in order of precedence",
    help: "
Lists all intentions in order of precedence. The command exits with 2 if there
are none.

    $ {program} intention list
",
    word_rule: WordRule::TOLERATED,
    run: Run::Flags(list),
    ..Command::FOR_SERVERS
};

pub const MATCH: Command = Command {
    name: "intention match",
    synopsis: "Lists the intentions that apply to a service",
    arguments: "[options] SERVICE",
    help: "
Lists the intentions that apply to the calls to a service. With -source, it
lists those that apply to the calls from the service.

    $ {program} intention match db
    $ {program} intention match -source web
",
    flags: &[
        Flag::bool(
            "destination",
            "Match the service as the destination of calls. This is the default.",
        ),
        Flag::bool("source", "Match the service as the source of calls."),
    ],
    run: Run::Flags(matches),
    ..Command::FOR_SERVERS
};

/// The response of `intentions/check`.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct CheckResponse {
    pub allowed: bool,
}

fn create(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    if flags.bool("allow") && flags.bool("deny") {
        return Err(Failure::text(
            "Only one of -allow or -deny may be specified.",
        ));
    }
    let intentions = intentions_from_arguments(console, flags)?;
    let agent = Agent::new(console, flags)?;
    for new in &intentions {
        let pair = [
            ("source", &*new.source_name),
            ("destination", &new.destination_name),
        ];
        let error_context = format!("Error creating intention {:?}", new.label());
        let old = if flags.bool("replace") {
            agent
                .find::<Lenient<ApiIntention>>(EXACT, NO_SEGMENT, &pair)
                .map_err(failed(&error_context))?
        } else {
            None
        };
        let result = match &old {
            None => agent.write("POST", (INTENTIONS, NO_SEGMENT), &[], new),
            // An intention has no id unless it was created through the older, id-based API. Without
            // an id, we must address it by its source and destination.
            Some(Lenient(old)) if old.id.is_empty() => {
                agent.write("PUT", (EXACT, NO_SEGMENT), &pair, new)
            }
            Some(Lenient(old)) => agent.write("PUT", (INTENTIONS_PREFIX, &old.id), &[], new),
        };
        result.map_err(failed(&error_context))?;
        if old.is_none() {
            console.line(&format!("Created: {}", new.label()));
        }
    }
    Ok(())
}

/// Returns the intentions to create: one for each file with `-file`, and otherwise the one between
/// the two named services.
fn intentions_from_arguments(
    console: &mut Console,
    flags: &Parsed,
) -> Result<Vec<ApiIntention>, Failure> {
    let without_namespace =
        |given: &String| given.strip_prefix("default/").unwrap_or(given).to_owned();
    match &*flags.words {
        paths @ [_, ..] if flags.bool("file") => {
            let read = |path: &String| {
                let text = read_text(console, path).map_err(failed("Error"))?;
                serde_json::from_slice(text.as_bytes()).map_err(failed(path))
            };
            paths.iter().map(read).collect()
        }
        [source, destination] if !destination.starts_with('-') => Ok(vec![ApiIntention {
            source_name: without_namespace(source),
            destination_name: without_namespace(destination),
            action: Action::of(!flags.bool("deny")).into(),
            meta: flags
                .map("meta")
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .collect_map(),
            ..ApiIntention::default()
        }]),
        _ => Err(Failure::text(
            "Error: Must specify two arguments: source and destination",
        )),
    }
}

fn check(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let is_allowed = is_connection_allowed(console, flags).map_err(|failure| Failure {
        code: EXIT_CHECK_ERROR,
        ..failure
    })?;
    if is_allowed {
        console.line("Allowed");
        Ok(())
    } else {
        console.line("Denied");
        Err(Failure::code(EXIT_DENIED))
    }
}

fn is_connection_allowed(console: &mut Console, flags: &Parsed) -> Result<bool, Failure> {
    let [source, destination] = &*flags.words else {
        return Err(Failure::text(
            "Error: command requires exactly two arguments: src and dst",
        ));
    };
    let response = Agent::new(console, flags)?
        .get::<CheckResponse>(
            INTENTIONS_PREFIX,
            "check",
            &[("source", source), ("destination", destination)],
        )
        .map_err(failed("Error checking the connection"))?;
    Ok(response.allowed)
}

/// The last segment of the URL path, and the query parameters, that select one intention.
type Selector<'a> = (&'a str, Vec<(&'static str, &'a str)>);

/// Reads the arguments, which are either an intention's id or its source and destination.
fn selector(flags: &Parsed) -> Result<Selector<'_>, Failure> {
    match &*flags.words {
        [id] => Ok((id, Vec::new())),
        [source, destination] => Ok((
            "exact",
            vec![("source", source), ("destination", destination)],
        )),
        _ => Err(Failure::text("command requires exactly 1 or 2 arguments")),
    }
}

fn get(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let (segment, params) = selector(flags)?;
    let found = Agent::new(console, flags)?
        .find::<Lenient<ApiIntention>>(INTENTIONS_PREFIX, segment, &params)
        .map_err(failed("Error reading the intention"))?;
    let Some(Lenient(found)) = found else {
        return Err(Failure::text(match &*flags.words {
            [source, destination] => format!(
                "Intention not found with source {source:?} and destination {destination:?}"
            ),
            _ => format!("Intention not found with ID {segment:?}"),
        }));
    };
    console.print(&table(&detail_rows(found)));
    Ok(())
}

/// Returns a label and a value for each field of an intention that is not empty.
fn detail_rows(intention: ApiIntention) -> Vec<Vec<String>> {
    let mut rows = vec![
        ["Source:".to_owned(), intention.source_name],
        ["Destination:".to_owned(), intention.destination_name],
        ["Action:".to_owned(), intention.action.to_string()],
        ["ID:".to_owned(), intention.id],
        ["Description:".to_owned(), intention.description],
    ];
    for permission in &intention.permissions {
        let condition = codec::encode(&permission.http);
        rows.push([
            "Permission:".to_owned(),
            format!("{} {condition}", permission.action),
        ]);
    }
    rows.extend(
        intention
            .meta
            .into_iter()
            .map(|(key, value)| [format!("Meta[{key}]:"), value]),
    );
    rows.push(["Created At:".to_owned(), intention.created_at]);
    rows.into_iter()
        .filter(|[_, value]| !value.is_empty())
        .map(Vec::from)
        .collect()
}

fn delete(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let (segment, params) = selector(flags)?;
    Agent::new(console, flags)?
        .write("DELETE", (INTENTIONS_PREFIX, segment), &params, &())
        .map_err(failed("Error deleting the intention"))?;
    console.line("Intention deleted.");
    Ok(())
}

fn list(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let found: Vec<Lenient<ApiIntention>> = Agent::new(console, flags)?
        .get(INTENTIONS, NO_SEGMENT, &[])
        .map_err(failed("Failed to retrieve the intentions list"))?;
    if found.is_empty() {
        return Err(Failure {
            code: EXIT_NO_INTENTIONS,
            ..Failure::text("There are no intentions.")
        });
    }
    let mut rows = vec![
        ["ID", "Source", "Action", "Destination", "Precedence"]
            .map(str::to_owned)
            .to_vec(),
    ];
    for Lenient(intention) in found {
        let action = intention.action.to_string();
        rows.push(vec![
            intention.id,
            intention.source_name,
            action,
            intention.destination_name,
            intention.precedence.to_string(),
        ]);
    }
    console.print(&table(&rows));
    Ok(())
}

fn matches(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let [name] = &*flags.words else {
        return Err(Failure::text(
            "Error: command requires exactly one argument: src or dst",
        ));
    };
    if flags.bool("source") && flags.bool("destination") {
        return Err(Failure::text(
            "Error: only one of -source or -destination may be specified",
        ));
    }
    let by = if flags.bool("source") {
        "source"
    } else {
        "destination"
    };
    let found: BTreeMap<String, Vec<Lenient<ApiIntention>>> = Agent::new(console, flags)?
        .get(INTENTIONS_PREFIX, "match", &[("by", by), ("name", name)])
        .map_err(failed("Error matching the connection"))?;
    for Lenient(intention) in found.values().flatten() {
        console.line(&intention.label());
    }
    Ok(())
}
