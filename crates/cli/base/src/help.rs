//! Help texts, made from the definitions of commands.

use crate::command::{Command, Run};
use crate::flags::{Flag, Kind};
use crate::output::table;

/// Help is wrapped at this column, as usual for terminals.
const WIDTH: usize = 80;
/// The indentation of the description below a flag.
const FLAG_HELP_INDENT: &str = "     ";

/// A set of related commands, which the program's help lists under one heading.
pub struct Group {
    pub title: &'static str,
    /// The names of top-level commands, the most useful first.
    pub names: &'static [&'static str],
}

/// The help of the program, with its commands grouped by task.
pub fn program_by_task(program: &str, groups: &[Group], commands: &[Command]) -> String {
    let names = groups.iter().flat_map(|group| group.names);
    let name_width = names.map(|name| name.len()).max().unwrap_or(0);
    let mut text = usage(program);
    for group in groups {
        text.push_str(&format!("\n{}:\n", group.title));
        for name in group.names {
            if let Some(command) = commands.iter().find(|command| command.name == *name) {
                text.push_str(&format!("    {name:<name_width$}  {}\n", command.synopsis));
            }
        }
    }
    format!("{text}\nFor options and examples, run `{program} help COMMAND`.\n")
}

/// The help of the program in Consul's form: one list, in the order of `commands`.
pub fn program_as_list(program: &str, commands: &[Command]) -> String {
    // The name of a subcommand contains a space, as in `kv get`.
    let top_level = commands
        .iter()
        .filter(|command| !command.name.contains(' '));
    let rows: Vec<_> = top_level
        .map(|command| row(command.name, command))
        .collect();
    format!(
        "{}\nAvailable commands are:\n{}",
        usage(program),
        table(&rows)
    )
}

/// Returns the usage line of the program, which matches Consul's.
///
/// Source: Consul's behaviour, as recorded in transcripts/cli/general.txt.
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
        let subcommands = subcommand_table(command, commands);
        text.push_str(&format!("\nSubcommands:\n{subcommands}"));
    }
    let own_flags = command.own_flags();
    push_flag_section(&mut text, "Command Options", own_flags.iter().collect());
    push_flag_section(&mut text, "HTTP API Options", command.api_flags());
    format!("{}\n", text.trim_end())
}

/// Lists the commands below `parent`, without the parent's name in front of theirs.
fn subcommand_table(parent: &Command, commands: &[Command]) -> String {
    let prefix = format!("{} ", parent.name);
    let mut rows = Vec::new();
    for command in commands {
        if let Some(name) = command.name.strip_prefix(&prefix) {
            rows.push(row(name, command));
        }
    }
    table(&rows)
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

/// Returns the two cells of a command in a list: its indented name and its synopsis.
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
    for word in flag.description().split_whitespace() {
        let width_with_word = FLAG_HELP_INDENT.len() + line.len() + " ".len() + word.len();
        if !line.is_empty() && width_with_word > WIDTH {
            text.push_str(&format!("{FLAG_HELP_INDENT}{line}\n"));
            line.clear();
        }
        if !line.is_empty() {
            line.push(' ');
        }
        line.push_str(word);
    }
    text.push_str(&format!("{FLAG_HELP_INDENT}{line}\n\n"));
    text
}
