//! Looks up the command that the arguments refer to, and runs it.
//!
//! `words` are the arguments as text, and `rest` are those after the command's name. A *parent*
//! command, such as `kv`, only groups subcommands.
//!
//! Invariant: for every command that Consul also has, the exit code, standard output and standard
//! error match Consul's. Source: transcripts/cli.

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use tribune_cli_base::words::warning_for_ignored;
use tribune_cli_base::{Command, Console, Failure, Run, WordRule, flags, help, hints};

use crate::command_table::{COMMANDS, GROUPS};
use crate::package::container;
use crate::{package, suggestion, unsupported, version};

/// The exit code if the arguments do not name a command. Source: Consul's behaviour, as recorded in
/// transcripts/cli/general.txt.
const EXIT_NO_COMMAND: u8 = 127;

/// The exit code for a Consul command that Tribune does not support.
const EXIT_UNSUPPORTED: u8 = 1;

/// Runs the command line of the process.
pub fn main() -> ExitCode {
    // As process 1, this process only supervises a child that runs the command.
    if let Some(code) = package::init::supervise() {
        return code;
    }
    tribune_os::net::resolver::use_built_in_resolver();
    version::BUILD.install();

    let mut command_line = std::env::args_os();
    let program_path = command_line.next().unwrap_or_default();
    let name = Path::new(&program_path)
        .file_name()
        .and_then(|name| name.to_str());
    let is_container = name == Some(container::ENTRY_POINT);
    let program = match name {
        Some(name) if !is_container => name,
        _ => "tribune",
    };
    let mut console = Console::of_process(program);

    let arguments: Vec<OsString> = command_line.collect();
    let words: Vec<String> = arguments
        .iter()
        .map(|word| word.to_string_lossy().into_owned())
        .collect();
    if let Some(word) = unreadable_argument(&arguments) {
        console.error(&format!("argument {word:?} is not valid UTF-8"));
        return ExitCode::FAILURE;
    }
    console.arguments = arguments;

    let words = if is_container {
        match container::words(&console, &words) {
            Ok(words) => words,
            Err(error) => {
                console.error(&error.to_string());
                return ExitCode::FAILURE;
            }
        }
    } else {
        words
    };

    let code = run(&mut console, &words);
    if let Some(error) = console.write_error.take() {
        let reason = tribune_client::io_text(&error);
        console.error(&format!("Error writing the output: {reason}"));
        return ExitCode::FAILURE;
    }
    ExitCode::from(code)
}

/// Returns the first argument that must be rejected because it is not valid UTF-8.
///
/// Most commands reject every such argument. A few `kv` commands accept arbitrary bytes, and reject
/// an argument only if its lossy conversion to UTF-8 equals that of a different argument.
pub fn unreadable_argument(arguments: &[OsString]) -> Option<&OsString> {
    let takes_bytes = match arguments {
        [parent, name, ..] if parent == "kv" => ["delete", "get", "import", "put"]
            .iter()
            .any(|subcommand| name == subcommand),
        _ => false,
    };
    let mut not_utf8 = arguments.iter().filter(|word| word.to_str().is_none());
    not_utf8.find(|word| !takes_bytes || is_ambiguous(word, arguments))
}

/// Returns true if a different argument has the same lossy UTF-8 form as `word`.
/// `Console::bytes_of` looks up the original bytes by that form, so it could not tell them apart.
fn is_ambiguous(word: &OsString, arguments: &[OsString]) -> bool {
    let text = word.to_string_lossy();
    arguments
        .iter()
        .any(|other| other != word && other.to_string_lossy() == text)
}

/// Runs a command line and returns its exit code. Two forms are rewritten and then run again: `-c
/// …` becomes `connect proxy -c …`, and `help TOPIC` becomes `TOPIC -help`.
pub fn run(console: &mut Console, words: &[String]) -> u8 {
    if let Some(word) = words.first() {
        match word.as_str() {
            "-v" | "-version" | "--version" => {
                warn_of_ignored(console, &words[1..]);
                version::print(console);
                return 0;
            }
            // Nomad starts a sidecar's image with Envoy's arguments, which begin with `-c`.
            "-c" => {
                let proxy_command: &[String] = &["connect", "proxy"].map(str::to_owned);
                return run(console, &[proxy_command, words].concat());
            }
            "-h" | "-help" | "--help" => {
                warn_of_ignored(console, &words[1..]);
                console.print(&program_help(console));
                return 0;
            }
            _ => {}
        }
    }
    if let Some(name) = unsupported::find(words) {
        console.error(&unsupported::refusal(console.program(), name));
        return EXIT_UNSUPPORTED;
    }
    if let Some(topic) = help_topic(words) {
        return run_help(console, topic);
    }

    let Some((command, rest)) = find(words) else {
        console.eprint(&program_help(console));
        let no_parent = "";
        if let Some(error) = suggestion::unknown_command(no_parent, words) {
            console.error_lines(&error);
        }
        return EXIT_NO_COMMAND;
    };
    let code = match run_command(console, command, rest) {
        Ok(()) => 0,
        Err(failure) => report(console, command, failure),
    };
    // Hints are printed last, so that they are visible below a long usage text.
    hints::after_command(console, code != 0);
    if let Some(hint) = hint(console, command, rest, code) {
        console.error_lines(&hint);
    }
    code
}

/// Runs `help TOPIC` as `TOPIC -help`, and returns the exit code.
fn run_help(console: &mut Console, mut topic: Vec<String>) -> u8 {
    // In `help COMMAND EXTRA`, the extra words are ignored with a warning. If the command only
    // groups subcommands, as `kv` does, they are passed on instead, so that they are reported as an
    // unknown subcommand.
    if let Some((command, surplus)) = find(&topic)
        && !matches!(command.run, Run::Parent)
    {
        warn_of_ignored(console, surplus);
        topic = command.words().map(str::to_owned).collect();
    }
    // Dispatch again, as if the user had typed `TOPIC -help`.
    topic.push("-help".to_owned());
    run(console, &topic)
}

/// Returns the program's help. When the program is invoked as `consul`, the commands are listed in
/// Consul's format, because scripts may parse it.
fn program_help(console: &Console) -> String {
    if console.is_consul() {
        help::program_as_list(console.program(), COMMANDS)
    } else {
        help::program_by_task(console.program(), GROUPS, COMMANDS)
    }
}

/// Suggests what the user may have meant by `rest`, the arguments of a command that has exited with
/// `code`.
fn hint(console: &Console, command: &Command, rest: &[String], code: u8) -> Option<String> {
    let has_failed = code != 0;
    let is_parent = matches!(command.run, Run::Parent);
    if is_parent && has_failed {
        return suggestion::unknown_command(command.name, rest);
    }
    // The remaining hints are left out if the program is invoked as `consul`.
    if console.is_consul() {
        return None;
    }
    if has_failed {
        return suggestion::instead_of_arguments(command.name, rest);
    }
    // `kv list -help` succeeds by showing the help of `kv`, but the user should still learn that
    // `list` does not exist.
    let names_subcommand = rest.first().is_some_and(|word| !word.starts_with('-'));
    if is_parent && names_subcommand {
        return suggestion::unknown_command(command.name, rest);
    }
    None
}

/// Detects a request for help such as `help kv get` or `kv help get`, and returns the arguments
/// without the word `help`.
fn help_topic(words: &[String]) -> Option<Vec<String>> {
    let parent_length = match find(words) {
        Some((command, rest)) if matches!(command.run, Run::Parent) => words.len() - rest.len(),
        Some(_) => return None,
        None => 0,
    };
    let (parent, rest) = words.split_at_checked(parent_length)?;
    let (first, topic) = rest.split_first()?;
    if first != "help" {
        return None;
    }
    Some([parent, topic].concat())
}

/// Finds the command with the longest name that `words` starts with. Also returns the arguments
/// after that name.
pub fn find(words: &[String]) -> Option<(&'static Command, &[String])> {
    let name_words_max = COMMANDS
        .iter()
        .map(|command| command.words().count())
        .max()
        .unwrap_or(0);
    for name_words in (1..=name_words_max.min(words.len())).rev() {
        let (name, rest) = words.split_at(name_words);
        let has_name = |command: &&Command| command.words().eq(name.iter());
        if let Some(command) = COMMANDS.iter().find(has_name) {
            return Some((command, rest));
        }
    }
    None
}

fn run_command(console: &mut Console, command: &Command, rest: &[String]) -> Result<(), Failure> {
    if asks_for_help(command, rest) {
        console.print(&help::command(console.program(), command, COMMANDS));
        return Ok(());
    }
    match command.run {
        Run::Parent => Err(Failure::usage()),
        Run::Agent(run) => run(console, rest),
        Run::Flags(run) => {
            let line = tribune_cli_base::words::read(command, rest)?;
            for warning in &line.warnings {
                console.notice(warning);
            }
            run(console, &line.flags)
        }
    }
}

/// Returns true if the command's own arguments contain a help flag.
fn asks_for_help(command: &Command, arguments: &[String]) -> bool {
    let mut own_count = arguments.len();
    // A command such as `lock` runs another program, and a help flag in that program's command line
    // is not meant for Tribune.
    if command.word_rule == WordRule::Program
        && let Ok(parsed) = flags::parse(&command.all_flags(), arguments)
    {
        own_count -= parsed.words.len();
    }
    arguments
        .iter()
        .take(own_count)
        .take_while(|word| *word != "--")
        .any(|word| matches!(word.as_str(), "-h" | "-help" | "--help"))
}

fn warn_of_ignored(console: &mut Console, words: &[String]) {
    for word in words {
        console.notice(&warning_for_ignored(word));
    }
}

/// Prints a command's failure and returns its exit code. The error comes first, where scripts
/// expect it. If the usage is shown, the error is repeated below it, where a person will see it.
fn report(console: &mut Console, command: &Command, failure: Failure) -> u8 {
    if let Some(text) = &failure.text {
        console.error_lines(text);
    }
    // Explain an ACL denial, unless the program was invoked as `consul` and so must match Consul's
    // output.
    if let Some(reason) = console
        .last_client
        .as_ref()
        .and_then(|client| client.last_denial())
        && !console.is_consul()
    {
        console.error(&format!("The token {reason}"));
    }
    if failure.shows_usage {
        console.eprint(&help::command(console.program(), command, COMMANDS));
        if let Some(text) = &failure.text {
            let nearest_flag = failure
                .unknown_flag
                .and_then(|name| suggestion::flag(command, &name));
            let suffix = match nearest_flag {
                Some(flag) => format!("; did you mean -{flag}?"),
                None => String::new(),
            };
            console.error_lines(&format!("\n{text}{suffix}"));
        }
    }
    failure.code
}
