//! Flags are read in Go's notation, and errors have Go's texts.

use proptest::prelude::*;
use tribune_cli_base::flags::{Flag, Parsed, parse};

static FLAGS: [Flag; 6] = [
    Flag::bool("stale", ""),
    Flag::text("name", ""),
    Flag::uint("flags", ""),
    Flag::port("port", ""),
    Flag::list("tag", ""),
    Flag::map("meta", ""),
];

fn read(line: &str) -> Result<Parsed, String> {
    let flags: Vec<_> = FLAGS.iter().collect();
    let words: Vec<String> = line.split_whitespace().map(str::to_string).collect();
    parse(&flags, &words).map_err(|error| error.to_string())
}

fn read_number(text: &str) -> Result<Option<u64>, String> {
    Ok(read(&format!("-flags={text}"))?.uint("flags"))
}

#[test]
fn every_notation_of_go_is_read() {
    for line in [
        "-name=x -stale k",
        "--name x --stale=true k",
        "-stale -name x -- k",
    ] {
        let parsed = read(line).unwrap();
        assert_eq!(
            (parsed.text("name"), parsed.bool("stale")),
            (Some("x"), true),
            "{line}"
        );
        assert_eq!(parsed.words, ["k"], "{line}");
    }
    assert!(!read("-stale=0").unwrap().bool("stale"));
    assert_eq!(read("-tag a -tag=b").unwrap().list("tag"), ["a", "b"]);
    assert_eq!(
        read("-meta k=v=w").unwrap().map("meta").next(),
        Some(("k", "v=w"))
    );
    assert_eq!(read("-name=").unwrap().text("name"), Some(""));
}

#[test]
fn flags_end_at_the_first_other_word() {
    assert_eq!(read("k -stale").unwrap().words, ["k", "-stale"]);
    assert_eq!(read("- -stale").unwrap().words, ["-", "-stale"]);
    assert_eq!(read("-name -stale k").unwrap().text("name"), Some("-stale"));
}

#[test]
fn some_commands_take_flags_between_their_words() {
    let flags: Vec<_> = FLAGS.iter().collect();
    let parsed = read("-name=a one -stale two -name b").unwrap();
    let parsed = parsed.with_later_flags(&flags).unwrap();
    assert_eq!(parsed.words, ["one", "two"]);
    assert_eq!(
        (parsed.text("name"), parsed.bool("stale")),
        (Some("b"), true)
    );
    assert!(
        read("one -nosuch")
            .unwrap()
            .with_later_flags(&flags)
            .is_err()
    );
}

#[test]
fn errors_have_the_texts_of_go() {
    let check = |line: &str, text: &str| assert_eq!(read(line), Err(text.to_string()));
    check("-nosuch", "flag provided but not defined: -nosuch");
    check("--nosuch=1", "flag provided but not defined: -nosuch");
    check(
        "-flags=abc",
        "invalid value \"abc\" for flag -flags: parse error",
    );
    check(
        "-flags=99999999999999999999",
        "invalid value \"99999999999999999999\" for flag -flags: value out of range",
    );
    check(
        "-port=99999",
        "invalid value \"99999\" for flag -port: a port must be at most 65535",
    );
    check(
        "-port=-1",
        "invalid value \"-1\" for flag -port: parse error",
    );
    check("-flags", "flag needs an argument: -flags");
    check(
        "-stale=x",
        "invalid boolean value \"x\" for -stale: parse error",
    );
    check("---name", "bad flag syntax: ---name");
    check("-=x", "bad flag syntax: -=x");
    let text = "invalid value \"nope\" for flag -meta: Missing \"=\" value in argument: nope";
    check("-meta nope", text);
}

#[test]
fn numbers_are_read_in_every_base() {
    let cases = [
        ("42", 42),
        ("0x2A", 42),
        ("0b11", 3),
        ("0o17", 15),
        ("017", 15),
        ("0", 0),
    ];
    for (text, number) in cases {
        assert_eq!(read_number(text), Ok(Some(number)), "{text}");
    }
    assert_eq!(read_number("1_000"), Ok(Some(1000)));
    for text in ["", "-1", "+1", "08", "1__0", "1_", "0x"] {
        assert!(read_number(text).is_err(), "{text}");
    }
}

proptest! {
    #[test]
    fn any_arguments_are_parsed_or_refused(
        words in prop::collection::vec("-{0,3}(stale|name|flags|meta|x)?=?[a0=-]{0,4}", 0..6)
    ) {
        let flags: Vec<_> = FLAGS.iter().collect();
        let _ = parse(&flags, &words);
    }

    #[test]
    fn arguments_without_a_dash_are_kept(words in prop::collection::vec("[a-z]{1,4}", 0..6)) {
        let flags: Vec<_> = FLAGS.iter().collect();
        prop_assert_eq!(parse(&flags, &words).unwrap().words, words);
    }

    #[test]
    fn every_number_is_parsed(number: u64) {
        prop_assert_eq!(read_number(&number.to_string()), Ok(Some(number)));
    }
}
