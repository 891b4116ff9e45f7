//! `manual`: a manual page for each command.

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

const PROGRAM: Command = Command {
    synopsis: "Service discovery, health checks, configuration and load balancing",
    arguments: "<command> [<args>]",
    help: "Runs an agent, or queries one. Programs and scripts for Consul work unchanged.",
    ..Command::PARENT
};

fn run(_console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let [folder] = flags.words.as_slice() else {
        return Err(Failure::with_usage("Specify one directory"));
    };
    let write = |command| {
        std::fs::write(
            Path::new(folder).join(page_name(command) + ".1"),
            page(command),
        )
    };
    let written = std::fs::create_dir_all(folder)
        .and_then(|()| COMMANDS.iter().chain([&PROGRAM]).try_for_each(write));
    written.map_err(|error| Failure::text(format!("Error writing to {folder}: {error}")))
}

fn page_name(command: &Command) -> String {
    format!("tribune {}", command.name).trim().replace(' ', "-")
}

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
        if text.starts_with(' ') {
            format!(".nf\n{text}\n.fi")
        } else {
            text.to_owned()
        }
    });
    parts.push(paragraphs.collect::<Vec<_>>().join("\n.PP\n"));
    let item =
        |(name, text): (String, &str)| format!(".TP\n.B {}\n{}", escaped(&name), escaped(text));
    let is_below =
        |other: &&Command| other.name.rsplit_once(' ').unwrap_or_default().0 == command.name;
    let below = COMMANDS.iter().filter(is_below);
    let below = below
        .map(|other| item((page_name(other) + "(1)", other.synopsis)))
        .collect();
    let flags = command.own_flags();
    let flags = flags.iter().chain(command.api_flags());
    let flags: Vec<_> = flags
        .map(|flag| item((help::spelling(flag), flag.help)))
        .collect();
    for (title, items) in [("OPTIONS", flags), ("COMMANDS", below)] {
        if !items.is_empty() {
            parts.push(format!(".SH {title}\n{}", items.join("\n")));
        }
    }
    parts.join("\n") + "\n"
}

/// Text that roff prints as it is.
fn escaped(text: &str) -> String {
    let text = text
        .replace('\\', "\\e")
        .replace('-', "\\-")
        .replace('\'', "\\(aq");
    text.replace("\n.", "\n\\&.")
}
