//! The `manual` command, which writes a manual page for each command.
//!
//! The pages are in the roff format, in which `.TH` sets the title, `.SH` starts a section, `.PP` a
//! paragraph, and `.TP` an item of a list.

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

    parts.push(description(command));
    parts.extend(section("OPTIONS", &option_items(command)));
    parts.extend(section("COMMANDS", &subcommand_items(command)));
    parts.join("\n") + "\n"
}

/// Formats a command's help text as roff paragraphs.
fn description(command: &Command) -> String {
    let text = escaped(&command.description("tribune"));
    let paragraphs: Vec<String> = text.split("\n\n").map(paragraph).collect();
    paragraphs.join("\n.PP\n")
}

/// Formats one paragraph. An indented one is an example, whose lines roff must not join.
fn paragraph(text: &str) -> String {
    if text.starts_with(' ') {
        format!(".nf\n{text}\n.fi")
    } else {
        text.to_owned()
    }
}

fn option_items(command: &Command) -> Vec<String> {
    let own_flags = command.own_flags();
    let mut items = Vec::new();
    for flag in own_flags.iter().chain(command.api_flags()) {
        items.push(list_item(&help::spelling(flag), &flag.description()));
    }
    items
}

fn subcommand_items(command: &Command) -> Vec<String> {
    let mut items = Vec::new();
    for other in COMMANDS {
        let parent = other.name.rsplit_once(' ').map_or("", |(parent, _)| parent);
        if parent == command.name {
            items.push(list_item(&(page_name(other) + "(1)"), other.synopsis));
        }
    }
    items
}

/// Formats a list under a heading. Returns `None` if the list is empty.
fn section(heading: &str, items: &[String]) -> Option<String> {
    if items.is_empty() {
        return None;
    }
    Some(format!(".SH {heading}\n{}", items.join("\n")))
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
