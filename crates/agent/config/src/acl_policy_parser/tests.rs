//! Tests of the parser of ACL policies.

use proptest::prelude::*;

use super::*;

#[test]
fn every_form_of_a_policy_gives_the_same_rules() {
    let rules = [
        Resource::Key.write("a/").and_below().rule(),
        Resource::Operator.read("").rule(),
    ];
    for text in [
        "key_prefix \"a/\" { policy = \"write\" } operator = \"read\"",
        "\u{feff}key_prefix \"a/\" {\r\n policy = \"write\"\r\n}\r\noperator = \"read\"\r\n",
        r#"{"key_prefix": {"a/": {"policy": "write"}}, "operator": "read"}"#,
        r#"{"key_prefix": [{"a/": [{"Policy": "write"}]}], "operator": "read"}"#,
    ] {
        let expected = ParsedPolicy {
            rules: rules.to_vec(),
            warnings: Vec::new(),
        };
        assert_eq!(parse(text).unwrap(), expected, "{text}");
    }
    for (text, why) in [
        ("keys \"a\" {}", "\"keys\" is not a kind of rule"),
        (
            r#"key "" { policy = "write" key "a" { policy = "deny" } }"#,
            "is not a field",
        ),
        (
            r#"service "a" { policy = "write" intention = "deny" }"#,
            "is not a field",
        ),
        (
            r#"key "a" { policy = "deny" Policy = "write" }"#,
            "is set twice",
        ),
    ] {
        let warnings = parse(text).unwrap().warnings;
        assert!(
            matches!(&warnings[..], [one] if one.contains(why)),
            "{text}: {warnings:?}"
        );
    }
    for bad in [
        "node \"a\" { policy = \"list\" }",
        "key = \"read\"",
        "acl {}",
        "key \"a\" {}",
    ] {
        assert!(parse(bad).is_err(), "{bad}");
    }
}

proptest! {
    #[test]
    fn a_printed_rule_reads_back_whatever_its_name_is(name in "[a\"\\\\{}$#\n\u{1}é ]{0,12}") {
        let rule = Resource::Key.read(&name).rule();
        prop_assert_eq!(parse(&rule.to_string()).unwrap().rules, [rule]);
        let _ = parse(&name);
    }
}

#[test]
fn the_last_of_two_rules_counts_and_an_invalid_one_is_located() {
    let policy = parse("acl = \"write\"\nacl = \"read\"").unwrap();
    assert_eq!(policy.rules, [Resource::Acl.read("").rule()]);
    assert!(policy.warnings[0].contains(TWICE));
    let policy = parse(r#"key "a" { policy = "write" } key "a" { policy = "read" }"#).unwrap();
    assert!(policy.rules.len() == 2 && policy.warnings[0].contains(MERGED));
    assert!(
        parse("\nacl = \"raed\"")
            .unwrap_err()
            .hint()
            .unwrap()
            .contains("2:7")
    );
}
