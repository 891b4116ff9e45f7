//! Checks that every command has an example, and that the program accepts every example.

use tribune_cli_base::{Command, Run, words};
use tribune_command_line::command_table::COMMANDS;
use tribune_command_line::dispatch;

use super::{PROGRAM, is_within};

/// The reason why the program would not accept an example as it is written.
#[derive(Debug, PartialEq, thiserror::Error)]
enum ExampleError {
    #[error("it does not name a command that can be run")]
    NoCommand,
    #[error("its arguments are refused: {0}")]
    Refused(String),
    #[error("its arguments cause warnings: {0:?}")]
    Warnings(Vec<String>),
}

#[test]
fn every_command_has_an_example() {
    for command in COMMANDS {
        let has_example = examples(command).iter().any(|example| {
            let Some((used, _)) = dispatch::find(example) else {
                return false;
            };
            match command.run {
                Run::Parent => is_within(used, command.name),
                Run::Flags(_) | Run::Agent(_) => used.name == command.name,
            }
        });
        assert!(has_example, "`{}` has no example", command.name);
    }
}

#[test]
fn every_example_parses() {
    for command in COMMANDS {
        for example in examples(command) {
            if let Err(error) = parse(&example) {
                panic!("`{}` has the example {example:?}: {error}", command.name);
            }
        }
    }
}

#[test]
fn a_wrong_example_is_noticed() {
    for line in [
        "kv",
        "kv fetch a",
        "kv get -no-such-flag a",
        "kv get a b",
        "kv get a -recurse",
        "keygen extra",
        "agent -no-such-flag",
        "agent -dev extra",
    ] {
        assert!(parse(&shell_words(line)).is_err(), "{line}");
    }
}

#[test]
fn an_example_is_split_as_a_shell_splits_it() {
    let words = shell_words(r#"a  -b='c "d" > e' "$F" '' > file"#);
    assert_eq!(words, ["a", r#"-b=c "d" > e"#, "$F", ""]);
}

/// Returns the arguments of each example in the command's help that runs the program.
fn examples(command: &Command) -> Vec<Vec<String>> {
    let help = command.description(PROGRAM).replace("\\\n", " ");
    let prompt = format!("$ {PROGRAM} ");
    help.lines()
        .filter_map(|line| line.trim_start().strip_prefix(&prompt))
        .map(shell_words)
        .collect()
}

/// Parses the arguments of an example as the program does, without running the command.
fn parse(example: &[String]) -> Result<(), ExampleError> {
    let (command, arguments) = dispatch::find(example).ok_or(ExampleError::NoCommand)?;
    match command.run {
        Run::Parent => Err(ExampleError::NoCommand),
        Run::Agent(_) => match tribune_config::parse_agent_args(arguments) {
            Ok(parsed) if parsed.extra.is_empty() => Ok(()),
            Ok(parsed) => Err(ExampleError::Refused(parsed.extra.join(" "))),
            Err(error) => Err(ExampleError::Refused(error.to_string())),
        },
        Run::Flags(_) => match words::read(command, arguments) {
            Ok(line) if line.warnings.is_empty() => Ok(()),
            Ok(line) => Err(ExampleError::Warnings(line.warnings)),
            Err(failure) => Err(ExampleError::Refused(failure.text.unwrap_or_default())),
        },
    }
}

/// Splits a command line into words and removes their quotes. It stops at a redirection or a pipe,
/// and expands nothing.
fn shell_words(line: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut open_quote = None;
    for symbol in line.chars() {
        match (open_quote, symbol) {
            (Some(quote), _) if symbol == quote => open_quote = None,
            (None, '\'' | '"') => {
                open_quote = Some(symbol);
                word.get_or_insert_default();
            }
            (None, '>' | '<' | '|') => break,
            (None, ' ') => words.extend(word.take()),
            _ => word.get_or_insert_default().push(symbol),
        }
    }
    assert_eq!(open_quote, None, "a quote is not closed in: {line}");
    words.extend(word);
    words
}
