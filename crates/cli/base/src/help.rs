//! Help texts, made from the definitions of commands.

use crate::command::{Command, Run};
use crate::flags::{Flag, Kind};
use crate::output::table;

/// Help is wrapped at this column, as usual for terminals.
const WIDTH: usize = 80;

/// A set of related commands, which the program's help lists under one heading.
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
        for name in group.names {
            if let Some(command) = commands.iter().find(|command| command.name == *name) {
                text.push_str(&format!("    {name:<width$}  {}\n", command.synopsis));
            }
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

/// Returns the usage line of the program, which matches Consul's.
///
/// Source: transcripts/cli/general.txt.
fn usage(program: &str) -> String {
    format!("Usage: {program} [--version] [--help] <command> [<args>]\n")
}

/// Returns the help of one command. The help of a parent also lists its subcommands, which are
/// looked up in `commands`.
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
    let own_flags = command.own_flags();
    push_flag_section(&mut text, "Command Options", own_flags.iter().collect());
    push_flag_section(&mut text, "HTTP API Options", command.api_flags());
    format!("{}\n", text.trim_end())
}

/// Appends a heading and the help of each flag to `text`, unless there are no flags.
fn push_flag_section(text: &mut String, title: &str, flags: Vec<&Flag>) {
    if flags.is_empty() {
        return;
    }
    text.push_str(&format!("\n{title}\n\n"));
    for flag in flags {
        text.push_str(&flag_help(flag));
    }
}

fn row(name: &str, command: &Command) -> Vec<String> {
    vec![format!("    {name}"), command.synopsis.to_string()]
}

/// Returns a flag's name with a placeholder for its value, such as `-token=<value>`.
pub fn spelling(flag: &Flag) -> String {
    let value = match flag.kind {
        Kind::Bool => "",
        Kind::Text | Kind::List => "=<value>",
        Kind::Uint | Kind::Count | Kind::Port => "=<number>",
        Kind::Map => "=<key=value>",
    };
    format!("-{}{value}", flag.name)
}

/// Returns the help of one flag, indented and wrapped at `WIDTH`.
fn flag_help(flag: &Flag) -> String {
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
