//! No command of the table ignores an argument in silence.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;

use tribune_cli_base::words::{HarmlessWords, read, words_max};
use tribune_cli_base::{Command, Run, WordRule};
use tribune_command_line::command_table::COMMANDS;
use tribune_command_line::dispatch::unreadable_argument;

use super::{run, run_as};

fn commands_with_flags() -> impl Iterator<Item = &'static Command> {
    COMMANDS
        .iter()
        .filter(|command| matches!(command.run, Run::Flags(_)))
}

/// As many words as the usage line allows, or one if it allows any number.
fn allowed_words(command: &Command) -> Vec<String> {
    vec!["word".to_owned(); words_max(command.arguments).unwrap_or(1)]
}

#[test]
fn every_command_refuses_a_surplus_word_or_warns_of_it() {
    for command in commands_with_flags() {
        let name = command.name;
        let mut words = allowed_words(command);
        let allowed = read(command, &words).unwrap();
        assert!(allowed.warnings.is_empty(), "{name}");
        if words_max(command.arguments).is_none() {
            continue;
        }
        words.push("stray".to_owned());
        match command.word_rule {
            WordRule::AsInUsage
            | WordRule::FlagsAnywhere
            | WordRule::Tolerated(HarmlessWords::Only(_)) => {
                assert!(read(command, &words).is_err(), "{name}");
            }
            WordRule::Tolerated(_) => {
                let warnings = read(command, &words).unwrap().warnings;
                assert_eq!(
                    warnings,
                    ["Warning: the argument \"stray\" is ignored"],
                    "{name}"
                );
            }
            WordRule::CountedByCommand => {
                let flags = if name == "event" { "-name=deploy" } else { "" };
                let (code, _, errors) = run(&format!("{name} {flags} {}", words.join(" ")));
                assert!(code != 0 && errors.contains(" arg"), "{name}: {errors}");
            }
            WordRule::Program => panic!("the usage of {name} names no program"),
        }
    }
}

#[test]
fn no_command_drops_a_flag_after_a_word_in_silence() {
    for command in commands_with_flags().filter(|command| command.word_rule != WordRule::Program) {
        for flag in command.all_flags() {
            let words = ["word".to_owned(), format!("-{}=1", flag.name)];
            let Ok(line) = read(command, &words) else {
                continue;
            };
            let is_read = line.flags.text(flag.name).is_some();
            let is_named = command.word_rule == WordRule::CountedByCommand
                && line
                    .warnings
                    .iter()
                    .any(|warning| warning.contains(&words[1]));
            assert!(is_read || is_named, "{} -{}", command.name, flag.name);
        }
    }
}

#[test]
fn the_flags_that_make_a_word_harmful_exist() {
    for command in commands_with_flags() {
        let WordRule::Tolerated(HarmlessWords::NoneWithFlags(names)) = command.word_rule else {
            continue;
        };
        for name in names {
            assert!(
                command.flags.iter().any(|flag| flag.name == *name),
                "{}",
                command.name
            );
        }
    }
}

#[test]
fn a_word_that_would_change_the_effect_is_refused_before_any_request() {
    for (line, expected_code) in [
        ("maint -enable web", 1),
        ("maint -enable -reason new version -service=web", 1),
        ("operator backup now", 1),
        ("operator certificates renew", 1),
        ("operator certificates rotate", 1),
        ("services register -name=web -tag a b", 1),
        ("lock -n jobs echo hi", 1),
        ("operator raft transfer-leader server-2", 1),
        (
            "operator autopilot set-config -cleanup-dead-servers false",
            1,
        ),
        ("join 127.0.0.1 -wan", 1),
        ("lock jobs -n=2 true", 1),
        // For these two, 1 is an answer.
        ("intention check web -stale", 2),
        ("status web", 3),
    ] {
        let (code, output, errors) = run(line);
        assert_eq!((code, output.as_str()), (expected_code, ""), "{line}");
        assert!(
            errors.contains("flag") && !errors.contains("dial tcp"),
            "{line}: {errors}"
        );
    }
}

#[test]
fn a_harmless_word_changes_only_standard_error() {
    let (code, output, _) = run_as("tribune", "version");
    let warning = "Warning: the argument \"now\" is ignored\n".to_owned();
    let expected = (code, output, warning);
    assert_eq!(run_as("tribune", "version now"), expected);
    assert_eq!(run_as("tribune", "--version now"), expected);
    let (code, output, _) = run_as("tribune", "--version --short");
    assert_eq!((code, output), (expected.0, expected.1));
    assert_eq!(run_as("consul", "version now"), run_as("consul", "version"));
}

#[test]
fn help_warns_of_a_surplus_word() {
    for line in ["help status", "kv help get", "help lock", "--help"] {
        let (code, output, _) = run_as("tribune", line);
        let warning = "Warning: the argument \"x\" is ignored\n".to_owned();
        assert_eq!(
            run_as("tribune", &format!("{line} x")),
            (code, output, warning),
            "{line}"
        );
    }
}

#[test]
fn bytes_that_are_not_utf8_are_used_exactly_or_refused() {
    for (line, is_refused) in [
        (&b"kv put caf\xe9 \xff"[..], false),
        (b"kv put \xfe \xff", true),
        (b"kv pull app/ caf\xe9", true),
        (b"lock job caf\xe9", true),
    ] {
        let words = line.split(|byte| *byte == b' ');
        let arguments: Vec<OsString> = words.map(|word| OsString::from_vec(word.into())).collect();
        assert_eq!(
            unreadable_argument(&arguments).is_some(),
            is_refused,
            "{arguments:?}"
        );
    }
}
