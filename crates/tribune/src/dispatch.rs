//! Finds the command of a command line in the table, and runs it.
//!
//! Invariant: the exit code and both streams match what Consul's program gives for every command
//! that it has too. Source: transcripts/cli.

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use tribune_cli_base::words::warning_for_ignored;
use tribune_cli_base::{Command, Console, Failure, Run, WordRule, flags, help};

use crate::command_table::{COMMANDS, GROUPS};
use crate::package::container;
use crate::{package, suggestion, unsupported, version};

/// The command line names no command. Source: transcripts/cli/general.txt.
const EXIT_NO_COMMAND: u8 = 127;

/// Consul has the command, and this program does not have it yet.
const EXIT_LATER: u8 = 1;

/// Runs the command line of the process.
pub fn main() -> ExitCode {
    if let Some(code) = package::init::supervise() {
        return code;
    }
    tribune_os::net::resolver::use_built_in_resolver();
    version::BUILD.install();
    let mut arguments = std::env::args_os();
    let called = arguments.next().unwrap_or_default();
    let name = Path::new(&called)
        .file_name()
        .and_then(|name| name.to_str());
    let is_container = name == Some(container::ENTRY_POINT);
    let mut console = Console::of_process(name.filter(|_| !is_container).unwrap_or("tribune"));
    let arguments: Vec<OsString> = arguments.collect();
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
        container::words(&console, &words)
    } else {
        Ok(words)
    };
    let code = words
        .map(|words| run(&mut console, &words))
        .map_err(|why| why.to_string());
    let lost = |error| {
        Err(format!(
            "Error writing the output: {}",
            tribune_client::io_text(&error)
        ))
    };
    match console.write_error.take().map_or(code, lost) {
        Ok(code) => ExitCode::from(code),
        Err(why) => {
            console.error(&why);
            ExitCode::FAILURE
        }
    }
}

/// An argument that is not UTF-8, and that the command would therefore get wrong.
pub fn unreadable_argument(arguments: &[OsString]) -> Option<&OsString> {
    // Keys and values are bytes. `Console::bytes_of` looks the original bytes up by the lossy text,
    // so two different arguments with the same lossy text are refused.
    let takes_bytes = match arguments {
        [group, name, ..] if group == "kv" => ["delete", "get", "import", "put"]
            .iter()
            .any(|known| name == known),
        _ => false,
    };
    let is_ambiguous = |word: &OsString| {
        let text = word.to_string_lossy();
        arguments
            .iter()
            .any(|other| other != word && other.to_string_lossy() == text)
    };
    let mut not_utf8 = arguments.iter().filter(|word| word.to_str().is_none());
    not_utf8.find(|word| !takes_bytes || is_ambiguous(word))
}

/// Runs a command line and answers its exit code.
pub fn run(console: &mut Console, words: &[String]) -> u8 {
    if let Some(word) = words.first() {
        match word.as_str() {
            "-v" | "-version" | "--version" => {
                warn_of_ignored(console, &words[1..]);
                version::print(console);
                return 0;
            }
            // Nomad starts the image of a sidecar with Envoy's arguments.
            "-c" => {
                return run(
                    console,
                    &[&["connect", "proxy"].map(str::to_owned), words].concat(),
                );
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
        return EXIT_LATER;
    }
    if let Some(mut help) = help_words(words) {
        // A parent answers a surplus word itself, as an unknown subcommand.
        if let Some((command, surplus)) = find(&help)
            && !matches!(command.run, Run::Parent)
        {
            warn_of_ignored(console, surplus);
            help = command.words().map(str::to_owned).collect();
        }
        help.push("-help".to_owned());
        return run(console, &help);
    }
    let Some((command, rest)) = find(words) else {
        console.eprint(&program_help(console));
        if let Some(error) = suggestion::unknown_command("", words) {
            console.error_lines(&error);
        }
        return EXIT_NO_COMMAND;
    };
    let code = match run_command(console, command, rest) {
        Ok(()) => 0,
        Err(failure) => report(console, command, failure),
    };
    // Last, so that it is visible below the usage.
    if let Some(hint) = hint(console, command, rest, code) {
        console.error_lines(&hint);
    }
    code
}

/// Scripts that call the program `consul` get the list of commands in Consul's form.
fn program_help(console: &Console) -> String {
    if console.is_consul() {
        help::program_as_list(console.program(), COMMANDS)
    } else {
        help::program_by_task(console.program(), GROUPS, COMMANDS)
    }
}

/// What the user may have meant by the words after a command that has ended with `code`.
fn hint(console: &Console, command: &Command, rest: &[String], code: u8) -> Option<String> {
    let has_failed = code != 0;
    match command.run {
        Run::Parent if has_failed => suggestion::unknown_command(command.name, rest),
        _ if console.is_consul() => None,
        // `kv list -help` has shown the help of `kv`.
        Run::Parent if !rest.first()?.starts_with('-') => {
            suggestion::unknown_command(command.name, rest)
        }
        _ if has_failed => suggestion::instead_of_arguments(command.name, rest),
        _ => None,
    }
}

/// The words without `help`, if they ask for help as `help kv get` and `kv help get` do.
fn help_words(words: &[String]) -> Option<Vec<String>> {
    let before = match find(words) {
        Some((
            Command {
                run: Run::Parent, ..
            },
            rest,
        )) => words.len() - rest.len(),
        Some(_) => return None,
        None => 0,
    };
    let (parent, rest) = words.split_at_checked(before)?;
    let (_, words) = rest.split_first().filter(|(word, _)| *word == "help")?;
    Some([parent, words].concat())
}

/// The command with the longest name that `words` begin with, and the words after it.
pub fn find(words: &[String]) -> Option<(&'static Command, &[String])> {
    let longest = COMMANDS
        .iter()
        .map(|command| command.words().count())
        .max()
        .unwrap_or(0);
    (1..=longest.min(words.len())).rev().find_map(|count| {
        let (name, rest) = words.split_at(count);
        let command = COMMANDS
            .iter()
            .find(|command| command.words().eq(name.iter()))?;
        Some((command, rest))
    })
}

fn run_command(console: &mut Console, command: &Command, rest: &[String]) -> Result<(), Failure> {
    let wants_help = |word: &String| matches!(word.as_str(), "-h" | "-help" | "--help");
    // The words after the flags of these commands belong to another program.
    let runs_program = command.word_rule == WordRule::Program;
    let of_program = runs_program.then(|| flags::parse(&command.all_flags(), rest).ok());
    let own_words = rest.len() - of_program.flatten().map_or(0, |parsed| parsed.words.len());
    if rest
        .iter()
        .take(own_words)
        .take_while(|word| *word != "--")
        .any(wants_help)
    {
        console.print(&help::command(console.program(), command, COMMANDS));
        return Ok(());
    }
    match command.run {
        Run::Parent => Err(Failure::usage()),
        Run::Agent(run) => run(console, rest),
        Run::Flags(run) => {
            let line = tribune_cli_base::words::read(command, rest)?;
            warn_unless_consul(console, &line.warnings);
            run(console, &line.flags)
        }
    }
}

fn warn_of_ignored(console: &mut Console, words: &[String]) {
    let warnings: Vec<String> = words.iter().map(|word| warning_for_ignored(word)).collect();
    warn_unless_consul(console, &warnings);
}

/// Scripts that call the program `consul` get Consul's output, which has no such warnings.
fn warn_unless_consul(console: &mut Console, warnings: &[String]) {
    if !console.is_consul() {
        for warning in warnings {
            console.error(warning);
        }
    }
}

/// An error comes first for programs, and again below a long usage for people.
fn report(console: &mut Console, command: &Command, failure: Failure) -> u8 {
    if let Some(text) = &failure.text {
        console.error_lines(text);
    }
    // Scripts that call it `consul` get Consul's output.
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
            console.error_lines(&format!("\n{text}{}", nearest_flag(command, text)));
        }
    }
    failure.code
}

/// The end of an error about an unknown flag.
fn nearest_flag(command: &Command, text: &str) -> String {
    let Some(name) = text.strip_prefix(tribune_api::flags::UNKNOWN) else {
        return String::new();
    };
    match suggestion::flag(command, name) {
        Some(flag) => format!("; did you mean -{flag}?"),
        None => String::new(),
    }
}
