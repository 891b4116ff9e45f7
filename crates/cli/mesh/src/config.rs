//! `config`: writes, reads, lists and deletes configuration entries. Source: recording cli/config.

use serde::Deserialize;
use tribune_cli_base::output::indented;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, WordRule, failed, message};
use tribune_config::{hcl, json};
use tribune_mesh_model::codec::{self, Opaque};
use tribune_mesh_model::entry::{DecodeError, Entry, LISTED_ERRORS_MAX};
use tribune_mesh_rules::warnings;

use super::{Agent, read_text};

const ROUTE: &str = "/v1/config/";
const UNDECODABLE: &str = "Failed to decode config entry input";
const KIND: Flag = Flag::text("kind", "The kind of entry, such as service-defaults.");
const NAME: Flag = Flag::text("name", "The name of the entry.");
const CAS: Flag = Flag::bool(
    "cas",
    "Check and set: act only if the entry's ModifyIndex still equals -modify-index.",
);
const INDEX: Flag = Flag::uint(
    "modify-index",
    "The ModifyIndex that -cas expects; 0 for a new entry.",
);

pub const COMMAND: Command = Command {
    name: "config",
    synopsis: "Manages the configuration entries of the service mesh",
    help: "
Manages configuration entries, such as service-defaults and service-router.
They are stored on the servers, and control how the service mesh routes and
secures traffic. To check an agent's own configuration files, use
`{program} validate`.

    $ {program} config write web-defaults.hcl
    $ {program} config read -kind=service-defaults -name=web
",
    ..Command::PARENT
};

pub const WRITE: Command = Command {
    name: "config write",
    synopsis: "Creates or replaces a configuration entry",
    arguments: "[options] FILE",
    help: "
Creates or replaces a configuration entry from an HCL or JSON file. Pass - to
read from standard input. The command warns about settings that have no
effect.

    $ {program} config write web-defaults.hcl
",
    flags: &[CAS, INDEX],
    run: Run::Flags(write),
    ..Command::FOR_SERVERS
};

pub const READ: Command = Command {
    name: "config read",
    synopsis: "Shows a configuration entry as JSON",
    help: "
Prints a configuration entry as JSON. Both -kind and -name are required.

    $ {program} config read -kind=service-defaults -name=web
",
    flags: &[KIND, NAME],
    word_rule: WordRule::TOLERATED,
    run: Run::Flags(read),
    ..Command::FOR_SERVERS
};

pub const LIST: Command = Command {
    name: "config list",
    synopsis: "Lists the configuration entries of a kind",
    help: "
Lists the names of the configuration entries of one kind.

    $ {program} config list -kind=service-defaults
",
    flags: &[
        Flag::text(
            "filter",
            "List only the service-defaults that match this filter expression.",
        ),
        KIND,
    ],
    word_rule: WordRule::TOLERATED,
    run: Run::Flags(list),
    ..Command::FOR_SERVERS
};

pub const DELETE: Command = Command {
    name: "config delete",
    synopsis: "Deletes a configuration entry",
    help: "
Deletes a configuration entry. Select it with -kind and -name, or give the
file that defines it.

    $ {program} config delete -kind=service-defaults -name=web
    $ {program} config delete -filename=web-defaults.hcl
",
    flags: &[
        CAS,
        Flag::text(
            "filename",
            "A file with the entry, in place of -kind and -name.",
        ),
        KIND,
        INDEX,
        NAME,
    ],
    run: Run::Flags(delete),
    ..Command::FOR_SERVERS
};

fn write(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let [path] = &*flags.words else {
        return Err(Failure::text(
            "Must provide exactly one positional argument to specify the config entry to write",
        ));
    };
    let entry = load(console, path)?;
    let cas_index = cas_index(flags)?;
    let name = format!("{}/{}", entry.kind(), entry.name());
    let params = cas_index.as_deref().map(|index| ("cas", index));
    let json = codec::encode(entry.as_field());
    let agent = Agent::new(console, flags)?;
    let is_written = agent
        .write("PUT", ("/v1/config", ""), params.as_slice(), &json)
        .map_err(failed(&format!("Error writing config entry {name}")))?;
    if !is_written {
        return Err(Failure::text(format!("Config entry not updated: {name}")));
    }
    console.line(&format!("Config entry written: {name}"));
    print_warnings(console, &agent, &entry);
    Ok(())
}

/// Warns about settings of a written entry that have no effect.
fn print_warnings(console: &mut Console, agent: &Agent, entry: &Entry) {
    // The write has already succeeded, so ignore a failure to read the related entries. At worst,
    // some warnings are not printed.
    let listed: Vec<Opaque> = match warnings::related_kind(entry) {
        Some(kind) => agent.get(ROUTE, kind, &[]).unwrap_or_default(),
        None => Vec::new(),
    };
    let related = listed
        .iter()
        .filter_map(|Opaque(json)| Entry::decode(json).ok());
    let hidden = warnings::of_hidden_protocols(entry, related);
    for why in warnings::for_writer(entry).into_iter().chain(hidden) {
        console.error(&format!("Warning: {why}"));
    }
}

/// Reads an entry from a file of JSON or HCL.
fn load(console: &mut Console, path: &str) -> Result<Entry, Failure> {
    let text = read_text(console, path).map_err(failed("Failed to load data"))?;
    let parsed = if text.trim_start().starts_with('{') {
        json::parse(&text)
    } else {
        hcl::parse(&text)
    };
    let parsed = parsed.map_err(|why| {
        format!(
            "{UNDECODABLE}: At {}:{}: {}",
            why.position.line, why.position.column, why.message
        )
    });
    let json = parsed.map_err(failed(UNDECODABLE))?.to_json_with_blocks();
    Entry::decode(&json).map_err(decode_failure)
}

/// Builds the error for a configuration entry that cannot be decoded, with one line for each
/// mistake. Names from the user's file are escaped, so that a line break in a name cannot start a
/// new line.
fn decode_failure(error: DecodeError) -> Failure {
    let text = match &error {
        DecodeError::Mistakes(fields) => message::field_list(fields.iter().take(LISTED_ERRORS_MAX)),
        // This error's message already quotes and escapes each unknown key.
        DecodeError::UnknownKeys(_) => error.to_string(),
        other => message::escape_message(&other.to_string()),
    };
    Failure::multiline(format!("{UNDECODABLE}: {}", text.trim_end()))
}

/// Returns the index that the entry must still have for a check-and-set, if `-cas` is given.
fn cas_index(flags: &Parsed) -> Result<Option<String>, Failure> {
    let index = flags.uint("modify-index").unwrap_or(0);
    if flags.bool("cas") {
        Ok(Some(index.to_string()))
    } else if index == 0 {
        Ok(None)
    } else {
        Err(Failure::text("Cannot specify -modify-index without -cas"))
    }
}

fn required<'a>(flags: &'a Parsed, name: &str) -> Result<&'a str, Failure> {
    flags
        .given(name)
        .ok_or_else(|| Failure::text(format!("Must specify the -{name} parameter")))
}

fn read(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let kind = required(flags, "kind")?;
    let name = format!("{kind}/{}", required(flags, "name")?);
    let error_prefix = format!("Error reading config entry {name}");
    // Refuse an unknown kind before the agent is asked.
    Entry::empty(kind).map_err(failed(&error_prefix))?;
    // The entry is kept as JSON instead of being decoded, so that fields from a later version are
    // shown too.
    let mut fields: serde_json::Map<String, serde_json::Value> = Agent::new(console, flags)?
        .get(ROUTE, &name, &[])
        .map_err(failed(&error_prefix))?;
    fields.retain(|key, value| key != "Hash" && value != "");
    console.print(&(indented(&fields, "    ")? + "\n"));
    Ok(())
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Listed {
    /// The `mesh` entry has no name.
    name: Option<String>,
}

fn list(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let kind = required(flags, "kind")?;
    let params = [("filter", flags.text_or("filter", ""))];
    let entries = Agent::new(console, flags)?
        .get::<Vec<Listed>>(ROUTE, kind, &params)
        .map_err(failed(&format!(
            "Error listing config entries for kind {kind:?}"
        )))?;
    for entry in entries {
        console.line(entry.name.as_deref().unwrap_or(kind));
    }
    Ok(())
}

fn delete(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let has_kind_or_name = flags.given("kind").is_some() || flags.given("name").is_some();
    let name = match flags.given("filename") {
        Some(_) if has_kind_or_name => {
            return Err(Failure::text("Give either -filename, or -kind and -name"));
        }
        Some(path) => {
            let entry = load(console, path)?;
            format!("{}/{}", entry.kind(), entry.name())
        }
        None => format!("{}/{}", required(flags, "kind")?, required(flags, "name")?),
    };
    let cas_index = cas_index(flags)?;
    if cas_index.as_deref() == Some("0") {
        return Err(Failure::text(
            "Must specify a -modify-index greater than 0 with -cas",
        ));
    }
    let params = cas_index.as_deref().map(|index| ("cas", index));
    let is_deleted = Agent::new(console, flags)?
        .write("DELETE", (ROUTE, &name), params.as_slice(), &())
        .map_err(failed(&format!("Error deleting config entry {name}")))?;
    if !is_deleted {
        return Err(Failure::text(format!("Config entry not deleted: {name}")));
    }
    console.line(&format!("Config entry deleted: {name}"));
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_line_break_in_a_key_does_not_add_a_line_to_the_error() {
        for (entry, line_count) in [
            (
                json!({ "Kind": "service-defaults", "Meta": { "a\n'b": [] } }),
                3,
            ),
            (json!({ "Kind": "service-defaults", "a\n\t* b": 1 }), 2),
            (json!({ "Kind": "a\nb" }), 1),
        ] {
            let text = decode_failure(Entry::decode(&entry).unwrap_err())
                .text
                .unwrap();
            assert_eq!(text.lines().count(), line_count, "{text}");
        }
    }
}
