//! Help texts, made from the definitions of commands.

use crate::command::{Command, Run};
use crate::flags::{Flag, Kind};
use crate::output::table;

/// Help is wrapped at this column, as usual for terminals.
const WIDTH: usize = 80;

/// The help of the program.
///
/// Source: transcripts/cli/general.txt, the first line.
pub fn program(name: &str, commands: &[Command]) -> String {
    let top = commands.iter().filter(|command| !command.name.contains(' '));
    let rows: Vec<_> = top.map(|command| row(command.name, command)).collect();
    format!(
        "Usage: {name} [--version] [--help] <command> [<args>]\n\nAvailable commands are:\n{}",
        table(&rows)
    )
}

/// The help of one command. A parent lists the entries of `commands` that are below it.
pub fn command(program: &str, command: &Command, commands: &[Command]) -> String {
    let mut text = format!("Usage: {program} {} {}\n\n", command.name, command.arguments);
    for line in command.description(program).lines() {
        text.push_str(format!("  {line}").trim_end());
        text.push('\n');
    }
    if matches!(command.run, Run::Parent) {
        let below = format!("{} ", command.name);
        let children = commands.iter().filter_map(|child| {
            let name = child.name.strip_prefix(&below)?;
            Some(row(name, child))
        });
        text.push_str(&format!("\nSubcommands:\n{}", table(&children.collect::<Vec<_>>())));
    }
    let listed = command.own_flags();
    let command_flags: Vec<_> = listed.iter().collect();
    for (title, flags) in
        [("Command Options", command_flags), ("HTTP API Options", command.api_flags())]
    {
        if !flags.is_empty() {
            text.push_str(&format!("\n{title}\n\n"));
            text.extend(flags.into_iter().map(flag));
        }
    }
    format!("{}\n", text.trim_end())
}

fn row(name: &str, command: &Command) -> Vec<String> {
    vec![format!("    {name}"), command.synopsis.to_string()]
}

/// A flag with the kind of its value.
pub fn spelling(flag: &Flag) -> String {
    let value = match flag.kind {
        Kind::Bool => "",
        Kind::Text | Kind::List => "=<value>",
        Kind::Uint | Kind::Count | Kind::Port => "=<number>",
        Kind::Map => "=<key=value>",
    };
    format!("-{}{value}", flag.name)
}

fn flag(flag: &Flag) -> String {
    let mut text = format!("  {}\n", spelling(flag));
    let mut line = String::new();
    for word in flag.help.split_whitespace() {
        if !line.is_empty() && line.len() + word.len() + 1 > WIDTH - 5 {
            text.push_str(&format!("     {line}\n"));
            line.clear();
        }
        if !line.is_empty() {
            line.push(' ');
        }
        line.push_str(word);
    }
    text.push_str(&format!("     {line}\n\n"));
    text
}
