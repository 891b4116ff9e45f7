//! What is suggested for typed words, and that every suggestion can be run.

use tribune_cli_base::{Command, Run, flags};
use tribune_command_line::command_table::COMMANDS;
use tribune_command_line::dispatch::find;
use tribune_command_line::suggestion::habits::{FLAG_HABITS, HABITS};
use tribune_command_line::suggestion::{flag, meant};

fn words(line: &str) -> Vec<String> {
    line.split_whitespace().map(str::to_owned).collect()
}

/// The suggestions for a command line, below the longest command that it names.
fn suggested(line: &str) -> Vec<&'static str> {
    let words = words(line);
    match find(&words) {
        Some((command, rest)) => meant(command.name, rest),
        None => meant("", &words),
    }
}

/// Reports all cases that differ at once.
fn check(cases: &[(&str, &[&str])]) {
    let found = cases
        .iter()
        .map(|(line, expected)| (line, suggested(line), expected));
    let wrong: Vec<_> = found
        .filter(|(_, found, expected)| found != *expected)
        .collect();
    assert!(wrong.is_empty(), "typed, suggested, expected: {wrong:?}");
}

#[test]
fn typing_errors_and_abbreviations_are_corrected_at_every_level() {
    check(&[
        ("wacth -type=key", &["watch"]),
        ("Agent", &["agent"]),
        ("stats", &["status"]),
        ("kv gett a", &["kv get"]),
        ("kvv gte a", &["kv get"]),
        ("acl tokens craete", &["acl token create"]),
        ("operator raft list-peer", &["operator raft list-peers"]),
        ("snap save", &["snapshot save"]),
        ("services dereg", &["services deregister"]),
        ("servces lst", &["catalog services"]),
    ]);
}

#[test]
fn commands_of_another_level_are_found() {
    check(&[
        ("register", &["services register"]),
        ("token create", &["acl token create"]),
        ("raft list-peers", &["operator raft list-peers"]),
        ("acl login", &["login"]),
        ("kv lock", &["lock"]),
        ("operator members", &["members"]),
        ("catalog register", &["services register"]),
        ("connect intention create a b", &["intention create"]),
    ]);
}

#[test]
fn the_words_of_other_tools_are_understood() {
    check(&[
        ("kv list", &["kv get -keys"]),
        ("kv ls web/", &["kv get -keys"]),
        ("kv set a 1", &["kv put"]),
        ("kv rm a", &["kv delete"]),
        ("services list", &["catalog services"]),
        ("service ls", &["catalog services"]),
        ("service register", &["services register"]),
        ("get a", &["kv get"]),
        ("get svc", &["catalog services"]),
        ("describe service web", &["why service"]),
        ("member list", &["members", "operator raft list-peers"]),
        ("acl policy show", &["acl policy read"]),
        ("session delete", &["session destroy"]),
        ("config apply", &["config write"]),
    ]);
}

#[test]
fn nothing_is_better_than_a_wild_guess() {
    for line in [
        "frobnicate",
        "x",
        "kv x",
        "kv frobnicate",
        "snapshot list",
        "tls delete",
        "更新",
    ] {
        check(&[(line, &[])]);
    }
    assert_eq!(meant("", &[String::new()]), [""; 0]);
    assert_eq!(meant("kv", &vec!["x".repeat(100_000); 3]), [""; 0]);
}

#[test]
fn every_command_is_found_with_two_letters_swapped() {
    let is_missed = |command: &&Command| {
        let mut typed = command.name.as_bytes().to_vec();
        let last = typed.len() - 1;
        typed.swap(last - 1, last);
        let typed = String::from_utf8(typed).unwrap();
        typed != command.name && !suggested(&typed).contains(&command.name)
    };
    let missed: Vec<_> = COMMANDS
        .iter()
        .filter(is_missed)
        .map(|command| command.name)
        .collect();
    assert_eq!(missed, [""; 0]);
}

#[test]
fn no_habit_is_hidden_by_a_command_or_another_habit() {
    check(HABITS);
}

#[test]
fn every_suggestion_is_a_command_with_its_own_flags() {
    let mut lines: Vec<&str> = COMMANDS.iter().map(|command| command.name).collect();
    for (_, suggestions) in HABITS {
        lines.extend_from_slice(suggestions);
    }
    for line in lines {
        let words = words(line);
        let (command, rest) = find(&words).unwrap_or_else(|| panic!("{line}: not a command"));
        let own = command.own_flags();
        for word in rest {
            let name = word
                .strip_prefix('-')
                .and_then(|flag| flag.split('=').next());
            assert!(
                own.iter().any(|flag| Some(flag.name) == name),
                "{line}: {word}"
            );
        }
        if matches!(command.run, Run::Flags(_)) {
            assert!(flags::parse(&command.all_flags(), rest).is_ok(), "{line}");
        }
    }
}

#[test]
fn a_flag_of_another_tool_is_translated_where_the_command_has_ours() {
    for (typed, meant) in FLAG_HABITS {
        assert!(
            COMMANDS
                .iter()
                .any(|command| flag(command, typed) == Some(*meant)),
            "{typed}"
        );
    }
    assert_eq!(
        flag(&tribune_cli_kv::get::COMMAND, "prefix"),
        Some("recurse")
    );
    assert_eq!(flag(&tribune_cli_kv::put::COMMAND, "prefix"), None);
}
