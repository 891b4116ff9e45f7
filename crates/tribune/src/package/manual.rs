//! The `manual` command, which writes a manual page for each command.

use std::path::Path;

use tribune_api::version::TRIBUNE_VERSION;
use tribune_cli_base::{Command, Console, Failure, Parsed, Run, help};

use crate::command_table::COMMANDS;
use crate::version::BUILD;

pub(crate) const COMMAND: Command = Command {
    name: "manual",
    synopsis: "Writes the manual pages",
    arguments: "DIR",
    help: "
Writes a manual page for each command into a directory. The packages install
these pages.

    $ {program} manual ~/.local/share/man/man1
",
    run: Run::Flags(run),
    ..Command::LOCAL
};

/// Describes the program itself, so that it gets a manual page like any command.
const PROGRAM: Command = Command {
    synopsis: "Service discovery, health checks, configuration and load balancing",
    arguments: "<command> [<args>]",
    help: "Runs an agent, or queries one. Programs and scripts for Consul work unchanged.",
    ..Command::PARENT
};

fn run(_console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let [directory] = flags.words.as_slice() else {
        return Err(Failure::with_usage("Specify one directory"));
    };
    write_pages(Path::new(directory))
        .map_err(|error| Failure::text(format!("Error writing to {directory}: {error}")))
}

fn write_pages(directory: &Path) -> std::io::Result<()> {
    std::fs::create_dir_all(directory)?;
    for command in COMMANDS.iter().chain([&PROGRAM]) {
        std::fs::write(directory.join(page_name(command) + ".1"), page(command))?;
    }
    Ok(())
}

fn page_name(command: &Command) -> String {
    format!("tribune {}", command.name).trim().replace(' ', "-")
}

/// Returns the manual page of a command in the roff format.
fn page(command: &Command) -> String {
    let name = page_name(command);
    let date = BUILD.date.split('T').next().unwrap_or_default();
    let usage = format!("tribune {} {}", command.name, command.arguments).replace("  ", " ");
    let mut parts = vec![
        format!(
            ".TH {} 1 {date} \"Tribune {TRIBUNE_VERSION}\"",
            name.to_uppercase()
        ),
        format!(".SH NAME\n{name} \\- {}", escaped(command.synopsis)),
        format!(".SH SYNOPSIS\n{}\n.SH DESCRIPTION", escaped(&usage)),
    ];

    let text = escaped(&command.description("tribune"));
    let paragraphs = text.split("\n\n").map(|text| {
        // An indented paragraph is an example, whose lines roff must not join.
        if text.starts_with(' ') {
            format!(".nf\n{text}\n.fi")
        } else {
            text.to_owned()
        }
    });
    parts.push(paragraphs.collect::<Vec<_>>().join("\n.PP\n"));

    let own_flags = command.own_flags();
    let mut options = Vec::new();
    for flag in own_flags.iter().chain(command.api_flags()) {
        options.push(list_item(&help::spelling(flag), flag.help));
    }
    if !options.is_empty() {
        parts.push(format!(".SH OPTIONS\n{}", options.join("\n")));
    }

    let mut subcommands = Vec::new();
    for other in COMMANDS {
        let parent = other.name.rsplit_once(' ').map_or("", |(parent, _)| parent);
        if parent == command.name {
            subcommands.push(list_item(&(page_name(other) + "(1)"), other.synopsis));
        }
    }
    if !subcommands.is_empty() {
        parts.push(format!(".SH COMMANDS\n{}", subcommands.join("\n")));
    }

    parts.join("\n") + "\n"
}

/// Formats one entry of a list in roff, with `name` in bold and `text` indented below it.
fn list_item(name: &str, text: &str) -> String {
    format!(".TP\n.B {}\n{}", escaped(name), escaped(text))
}

/// Escapes `text` so that roff prints it literally.
fn escaped(text: &str) -> String {
    let text = text
        .replace('\\', "\\e")
        .replace('-', "\\-")
        .replace('\'', "\\(aq");
    text.replace("\n.", "\n\\&.")
}
