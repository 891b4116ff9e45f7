//! Help texts, made from the definitions of commands.

use crate::command::{Command, Run};
use crate::flags::{Flag, Kind};
use crate::output::table;

/// Help is wrapped at this column, as usual for terminals.
const WIDTH: usize = 80;

/// The commands for one task, under a heading of the program's help.
pub struct Group {
    pub title: &'static str,
    /// The names of top-level commands, the most useful first.
    pub names: &'static [&'static str],
}

/// The help of the program, with its commands grouped by task.
pub fn program_by_task(program: &str, groups: &[Group], commands: &[Command]) -> String {
    let names = groups.iter().flat_map(|group| group.names);
    let width = names.map(|name| name.len()).max().unwrap_or(0);
    let mut text = usage(program);
    for group in groups {
        text.push_str(&format!("\n{}:\n", group.title));
        let find = |name: &&str| commands.iter().find(|command| command.name == *name);
        for Command { name, synopsis, .. } in group.names.iter().filter_map(find) {
            text.push_str(&format!("    {name:<width$}  {synopsis}\n"));
        }
    }
    format!("{text}\nFor options and examples, run `{program} help COMMAND`.\n")
}

/// The help of the program in Consul's form: one list, in the order of `commands`.
pub fn program_as_list(program: &str, commands: &[Command]) -> String {
    let top = commands
        .iter()
        .filter(|command| !command.name.contains(' '));
    let rows: Vec<_> = top.map(|command| row(command.name, command)).collect();
    format!(
        "{}\nAvailable commands are:\n{}",
        usage(program),
        table(&rows)
    )
}

/// Source: transcripts/cli/general.txt.
fn usage(program: &str) -> String {
    format!("Usage: {program} [--version] [--help] <command> [<args>]\n")
}

/// The help of one command. A parent lists the entries of `commands` that are below it.
pub fn command(program: &str, command: &Command, commands: &[Command]) -> String {
    let mut text = format!(
        "Usage: {program} {} {}\n\n",
        command.name, command.arguments
    );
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
        text.push_str(&format!(
            "\nSubcommands:\n{}",
            table(&children.collect::<Vec<_>>())
        ));
    }
    let listed = command.own_flags();
    let command_flags: Vec<_> = listed.iter().collect();
    for (title, flags) in [
        ("Command Options", command_flags),
        ("HTTP API Options", command.api_flags()),
    ] {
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
