//! Generates `docs/reference/commands.md` from the definitions that also serve `-help`, and checks
//! that those definitions are complete.

mod examples;
mod markdown;
mod page;

use tribune_cli_base::{Command, Flag};
use tribune_command_line::command_table::COMMANDS;
use tribune_testkit::reference::{self, Details};

/// The name of the program in the reference.
const PROGRAM: &str = "tribune";

#[test]
fn the_page_of_commands_is_up_to_date() {
    reference::assert_up_to_date("commands.md", &page::generate(&Details::load()));
}

#[test]
fn every_command_has_a_description() {
    for command in COMMANDS {
        // `Command::description` falls back to the synopsis, so the help text itself is checked.
        let starts_with_a_sentence = command.help.trim().starts_with(char::is_uppercase);
        assert!(
            !command.synopsis.is_empty() && starts_with_a_sentence,
            "`{}` needs a synopsis, and a help text that starts with a description",
            command.name
        );
    }
}

#[test]
fn every_flag_has_a_description() {
    for command in COMMANDS {
        for flag in flags_of(command) {
            assert!(
                !flag.help.trim().is_empty(),
                "-{} of `{}` has no description",
                flag.name,
                command.name
            );
        }
    }
}

#[test]
fn the_help_of_the_agent_shows_the_defaults_of_its_flags() {
    let agent = COMMANDS.iter().find(|command| command.name == "agent");
    let flags = agent.expect("the command exists").own_flags();
    let description = |name: &str| {
        let flag = flags.iter().find(|flag| flag.name == name);
        flag.expect("the flag exists").description()
    };
    assert!(description("http-port").ends_with(". The default is 8500."));
    assert!(description("http-port").starts_with(char::is_uppercase));
    assert!(!description("server").contains("The default is"));
}

/// Returns the command's own flags, followed by those that it shares with other commands.
fn flags_of(command: &Command) -> Vec<Flag> {
    let mut flags = command.own_flags();
    flags.extend(command.api_flags());
    flags
}

/// Returns true if `command` is `ancestor` itself, or a subcommand of it at any depth.
fn is_within(command: &Command, ancestor: &str) -> bool {
    command.name == ancestor || command.name.starts_with(&format!("{ancestor} "))
}
