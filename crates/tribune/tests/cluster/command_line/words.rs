//! What each rule does with the words after the flags.

use tribune_cli_base::words::{HarmlessWords, read, words_max};
use tribune_cli_base::{Command, Flag, WordRule};

const FLAGS: &[Flag] = &[
    Flag::bool("all", ""),
    Flag::bool("on", ""),
    Flag::text("why", ""),
];

#[derive(Debug, PartialEq)]
enum Verdict {
    Accepted,
    Warned,
    Refused,
}

fn verdict(word_rule: WordRule, usage: &'static str, line: &str) -> Verdict {
    let command = Command {
        arguments: usage,
        flags: FLAGS,
        word_rule,
        ..Command::LOCAL
    };
    let arguments: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
    match read(&command, &arguments) {
        Ok(line) if line.warnings.is_empty() => Verdict::Accepted,
        Ok(_) => Verdict::Warned,
        Err(_) => Verdict::Refused,
    }
}

#[test]
fn the_usage_line_says_how_many_words_a_command_takes() {
    for (usage, expected) in [
        ("[options]", Some(0)),
        ("-servers=ADDRESS,... [-lead] [options]", Some(0)),
        ("bash | zsh | fish", Some(1)),
        ("[options] KEY [DATA]", Some(2)),
        ("[options] [FILE...]", None),
        ("[options] [-- ENVOY OPTIONS]", None),
    ] {
        assert_eq!(words_max(usage), expected, "{usage}");
    }
}

#[test]
fn a_new_command_refuses_surplus_words_and_late_flags() {
    let rule = Command::LOCAL.word_rule;
    for (usage, line, expected) in [
        ("[options]", "-all", Verdict::Accepted),
        ("[options]", "-all web", Verdict::Refused),
        ("[options] NAME", "-all web", Verdict::Accepted),
        ("[options] NAME", "web db", Verdict::Refused),
        ("[options] NAME...", "web db", Verdict::Accepted),
        ("[options] NAME...", "web -all", Verdict::Refused),
        ("[options] NAME...", "-- web -all", Verdict::Accepted),
    ] {
        assert_eq!(verdict(rule, usage, line), expected, "{usage}: {line}");
    }
}

#[test]
fn a_late_flag_is_read_named_or_passed_on_by_the_other_rules() {
    for (rule, expected) in [
        (WordRule::FlagsAnywhere, Verdict::Accepted),
        (WordRule::CountedByCommand, Verdict::Warned),
        (WordRule::Program, Verdict::Accepted),
    ] {
        assert_eq!(verdict(rule, "NAME", "web -all"), expected, "{rule:?}");
    }
    assert_eq!(
        verdict(WordRule::FlagsAnywhere, "NAME", "web -all db"),
        Verdict::Refused
    );
}

#[test]
fn an_empty_word_is_harmless() {
    let word_rule = WordRule::Tolerated(HarmlessWords::NoneWithFlags(&["on"]));
    let command = Command {
        arguments: "[options]",
        flags: FLAGS,
        word_rule,
        ..Command::LOCAL
    };
    let line = read(&command, &["-on".to_owned(), String::new()]);
    assert!(line.is_ok_and(|line| line.warnings.len() == 1));
}

#[test]
fn a_word_that_asks_for_an_action_is_refused() {
    let only_status = HarmlessWords::Only(&["status"]);
    for (harmless, line, expected) in [
        (HarmlessWords::AllButActions, "renew", Verdict::Refused),
        (HarmlessWords::AllButActions, "now", Verdict::Warned),
        (
            HarmlessWords::NoneWithFlags(&["on"]),
            "renew",
            Verdict::Refused,
        ),
        (only_status, "now", Verdict::Refused),
        (only_status, "file.snap", Verdict::Refused),
        (only_status, "status now", Verdict::Refused),
        (only_status, "status", Verdict::Warned),
        (only_status, "-on true", Verdict::Warned),
    ] {
        let rule = WordRule::Tolerated(harmless);
        assert_eq!(verdict(rule, "[options]", line), expected, "{line}");
    }
}

#[test]
fn only_a_harmless_word_is_tolerated() {
    let rule = WordRule::Tolerated(HarmlessWords::NoneWithFlags(&["on"]));
    for (line, expected) in [
        ("-on", Verdict::Accepted),
        ("web", Verdict::Warned),
        ("-all web db", Verdict::Warned),
        ("-on true", Verdict::Warned),
        ("-on True", Verdict::Warned),
        ("-on web", Verdict::Refused),
        ("-on true -all", Verdict::Refused),
        ("-all false", Verdict::Refused),
        ("-why new version -all", Verdict::Refused),
        ("web -unknown", Verdict::Refused),
        ("all", Verdict::Refused),
        ("why=x", Verdict::Refused),
    ] {
        assert_eq!(verdict(rule, "[options]", line), expected, "{line}");
    }
}
