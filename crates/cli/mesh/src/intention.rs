//! `intention`: which service may call which. Source: recording cli/config.

use serde_json::{Value, json};
use tribune_cli_base::output::table;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};
use tribune_mesh::Fields;

use super::{Agent, failed, read_text};

const ALL: &str = "/v1/connect/intentions";
const BY_ID: &str = "/v1/connect/intentions/";
pub(super) const EXACT: &str = "/v1/connect/intentions/exact";
const OF_PAIR: Command =
    Command { arguments: "[options] SOURCE DESTINATION", ..Command::FOR_SERVERS };

pub const COMMAND: Command = Command {
    name: "intention",
    synopsis: "Manages which service may call which",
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
        Flag::bool("file", "The arguments are files, each with one intention as JSON."),
        Flag::map("meta", "Metadata as key=value; may be repeated."),
        Flag::bool("replace", "Replace the intention if it exists."),
    ],
    run: Run::Flags(create),
    ..OF_PAIR
};

pub const CHECK: Command = Command {
    name: "intention check",
    synopsis: "Shows whether one service may connect to another",
    run: Run::Flags(|console, flags| {
        check(console, flags)
            .map_err(|why| if why.text.is_some() { Failure { code: 2, ..why } } else { why })
    }),
    ..OF_PAIR
};

pub const GET: Command = Command {
    name: "intention get",
    synopsis: "Shows an intention, by its services or its ID",
    run: Run::Flags(get),
    ..OF_PAIR
};

pub const DELETE: Command = Command {
    name: "intention delete",
    synopsis: "Deletes an intention, by its services or its ID",
    run: Run::Flags(delete),
    ..OF_PAIR
};

pub const LIST: Command = Command {
    name: "intention list",
    synopsis: "Lists the intentions in order of precedence",
    run: Run::Flags(list),
    ..Command::FOR_SERVERS
};

pub const MATCH: Command = Command {
    name: "intention match",
    synopsis: "Lists the intentions that apply to a service",
    arguments: "[options] SERVICE",
    flags: &[
        Flag::bool("destination", "Match it as the destination. This is the default."),
        Flag::bool("source", "Match it as the source."),
    ],
    run: Run::Flags(matches),
    ..Command::FOR_SERVERS
};

pub(super) fn label(intention: &Value) -> String {
    let action = match intention.list("Permissions").len() {
        0 => intention.text("Action").to_owned(),
        1 => "1 permission".to_owned(),
        count => format!("{count} permissions"),
    };
    format!("{} => {} ({action})", intention.text("SourceName"), intention.text("DestinationName"))
}

fn create(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    if flags.bool("allow") && flags.bool("deny") {
        return Err(Failure::text("Only one of -allow or -deny may be specified."));
    }
    let mut all = Vec::<Value>::new();
    match &*flags.words {
        paths @ [_, ..] if flags.bool("file") => {
            for path in paths {
                all.push(
                    read_text(console, path)
                        .map_err(failed("Error"))?
                        .parse()
                        .map_err(failed(path))?,
                );
            }
        }
        [source, destination] if !destination.starts_with('-') => all.push(json!({
            "SourceName": source.strip_prefix("default/").unwrap_or(source),
            "DestinationName": destination.strip_prefix("default/").unwrap_or(destination),
            "Action": if flags.bool("deny") { "deny" } else { "allow" },
            "Meta": flags.map("meta").collect::<Value>(),
        })),
        _ => {
            return Err(Failure::text("Error: Must specify two arguments: source and destination"));
        }
    }
    let agent = Agent::new(console, flags)?;
    for new in &all {
        let (pair, what) = (
            [("source", new.text("SourceName")), ("destination", new.text("DestinationName"))],
            format!("Error creating intention {:?}", label(new)),
        );
        let old = if flags.bool("replace") {
            agent.find(EXACT, "", &pair).map_err(failed(&what))?
        } else {
            Value::Null
        };
        let done = match old.text("ID") {
            _ if old.is_null() => agent.send("POST", (ALL, ""), &[], new),
            "" => agent.send("PUT", (EXACT, ""), &pair, new),
            id => agent.send("PUT", (BY_ID, id), &[], new),
        };
        done.map_err(failed(&what))?;
        if old.is_null() {
            console.line(&format!("Created: {}", label(new)));
        }
    }
    Ok(())
}

fn check(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let [source, destination] = &*flags.words else {
        return Err(Failure::text("Error: command requires exactly two arguments: src and dst"));
    };
    let found = Agent::new(console, flags)?.get(
        BY_ID,
        "check",
        &[("source", source), ("destination", destination)],
    );
    let is_allowed = found.map_err(failed("Error checking the connection"))?.has("Allowed");
    console.line(if is_allowed { "Allowed" } else { "Denied" });
    if is_allowed { Ok(()) } else { Err(Failure::code(1)) }
}

/// The end of the path, and the parameters, for the intention that the arguments name.
type Address<'a> = (&'a str, Vec<(&'static str, &'a str)>);

fn address(flags: &Parsed) -> Result<Address<'_>, Failure> {
    match &*flags.words {
        [id] => Ok((id, Vec::new())),
        [source, destination] => {
            Ok(("exact", vec![("source", source), ("destination", destination)]))
        }
        _ => Err(Failure::text("command requires exactly 1 or 2 arguments")),
    }
}

fn get(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let (name, params) = address(flags)?;
    let found = Agent::new(console, flags)?
        .find(BY_ID, name, &params)
        .map_err(failed("Error reading the intention"))?;
    if found.is_null() {
        return Err(Failure::text(match &*flags.words {
            [source, destination] => format!(
                "Intention not found with source {source:?} and destination {destination:?}"
            ),
            _ => format!("Intention not found with ID {name:?}"),
        }));
    }
    let fields = [
        ("Source", "SourceName"),
        ("Destination", "DestinationName"),
        ("Action", "Action"),
        ("ID", "ID"),
        ("Description", "Description"),
    ];
    let mut rows = Vec::from_iter(
        fields.map(|(title, field)| vec![format!("{title}:"), found.text(field).to_owned()]),
    );
    rows.extend(found.list("Permissions").iter().map(|it| {
        vec!["Permission:".to_owned(), format!("{} {}", it.text("Action"), it.at("HTTP"))]
    }));
    rows.extend(
        found
            .pairs("Meta")
            .into_iter()
            .map(|(key, it)| vec![format!("Meta[{key}]:"), it.text("").to_owned()]),
    );
    rows.push(vec!["Created At:".to_owned(), found.text("CreatedAt").to_owned()]);
    rows.retain(|row| !row[1].is_empty());
    console.print(&table(&rows));
    Ok(())
}

fn delete(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let (name, params) = address(flags)?;
    Agent::new(console, flags)?
        .send("DELETE", (BY_ID, name), &params, &Value::Null)
        .map_err(failed("Error deleting the intention"))?;
    console.line("Intention deleted.");
    Ok(())
}

fn list(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let found = Agent::new(console, flags)?
        .get(ALL, "", &[])
        .map_err(failed("Failed to retrieve the intentions list"))?;
    if !found.has("") {
        return Err(Failure { code: 2, ..Failure::text("There are no intentions.") });
    }
    let mut rows =
        vec![["ID", "Source", "Action", "Destination", "Precedence"].map(str::to_owned).to_vec()];
    for it in found.list("") {
        let cells =
            ["ID", "SourceName", "Action", "DestinationName"].map(|name| it.text(name).to_owned());
        rows.push([&cells[..], &[it.number("Precedence").to_string()]].concat());
    }
    console.print(&table(&rows));
    Ok(())
}

fn matches(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let [name] = &*flags.words else {
        return Err(Failure::text("Error: command requires exactly one argument: src or dst"));
    };
    if flags.bool("source") && flags.bool("destination") {
        return Err(Failure::text("Error: only one of -source or -destination may be specified"));
    }
    let by = if flags.bool("source") { "source" } else { "destination" };
    let found = Agent::new(console, flags)?.get(BY_ID, "match", &[("by", by), ("name", name)]);
    found.map_err(failed("Error matching the connection"))?[name]
        .list("")
        .iter()
        .for_each(|it| console.line(&label(it)));
    Ok(())
}
