//! How commands read answers, and print tables and errors.

use serde_json::json;
use tribune_cli_base::decode::answer;
use tribune_cli_base::message::{error_lines, escape_message};
use tribune_cli_base::output::{columns, indented, table};
use tribune_cli_base::{Failure, failed};

use super::run;

#[test]
fn an_answer_is_decoded_and_an_error_has_no_position() {
    assert_eq!(answer::<Vec<String>>(&json!(["dc1"])).unwrap(), ["dc1"]);
    let error = answer::<Vec<String>>(&json!([1])).unwrap_err();
    assert_eq!(
        error.to_string(),
        "invalid type: integer `1`, expected a string"
    );
}

#[test]
fn columns_are_as_wide_as_their_widest_cell() {
    let rows = [
        vec!["Node".into(), "DC".into()],
        vec!["a-long-name".into(), "dc1".into()],
    ];
    assert_eq!(table(&rows), "Node         DC\na-long-name  dc1\n");
    assert_eq!(table(&[]), "");
    let rows = [
        vec!["consul".into(), "".into()],
        vec!["web".into(), "a,b".into()],
    ];
    assert_eq!(columns(&rows, 6), "consul      \nweb         a,b\n");
}

#[test]
fn indented_json_keeps_control_characters_in_its_own_escapes() {
    assert_eq!(indented("a\u{9b}\n", " ").unwrap(), "\"a\\u009b\\n\"\n");
}

#[test]
fn a_message_has_one_line() {
    for (text, expected) in [
        (
            "no key a\nSuccess!\r\n\u{1b}[2J\n",
            "no key a\\nSuccess!\\r\\n\\u{1b}[2J",
        ),
        ("no key a\u{2028}b\n\t* c", "no key a\\u{2028}b\\n\\t* c"),
        ("1 error occurred:\n\t* a", "1 error occurred:\\n\\t* a"),
    ] {
        assert_eq!(escape_message(text), expected);
        assert_eq!(
            escape_message(expected),
            expected,
            "a second pass changes nothing"
        );
    }
}

#[test]
fn a_list_of_errors_from_an_agent_keeps_its_lines() {
    let list = "Unexpected response code: 500 (2 errors occurred:\n\t* first\n\t* second)";
    let failure = failed("Error reading the keyring")(list);
    assert_eq!(
        failure,
        Failure::multiline(format!("Error reading the keyring: {list}"))
    );
}

#[test]
fn white_space_at_the_end_of_an_error_is_dropped() {
    let failure = failed("Error reading the keyring")("no leader \r\n");
    assert_eq!(
        failure,
        Failure::text("Error reading the keyring: no leader")
    );
}

#[test]
fn only_an_error_that_is_itself_a_list_has_a_line_for_each_item() {
    for (error, line_count) in [
        ("2 errors occurred:\n\t* a\nb\n\t* c\n", 3),
        (
            "Unexpected response code: 400 (Validation failed: 1 error occurred:\n\t* a\n)",
            3,
        ),
        (
            "Unexpected response code: 500 (1 errors occurred:\n\t* a\nNothing was changed.)",
            3,
        ),
        (
            "cannot take over the files of Consul's agent: 2 errors occurred:\n\t* a\n\t* b",
            3,
        ),
        ("no service named 1 error occurred:\n\t* forged", 1),
        (
            "Unexpected response code: 404 (no check 1 error occurred:\n\t* forged)",
            1,
        ),
        ("1 error occurred:\n\t* no service named a\n\t* forged", 1),
    ] {
        assert_eq!(error_lines(error).lines().count(), line_count, "{error}");
    }
}

#[test]
fn a_list_of_undecodable_fields_has_a_line_for_each_field() {
    let heading = "decoding failed due to the following error(s):\n\n";
    let ca_error_prefix =
        "Unexpected response code: 500 (error configuring provider: error decoding config: ";
    for unchanged in [
        format!("{heading}'Name' expected type 'string'\n'Sources[0]' expected a map"),
        format!("{ca_error_prefix}{heading}'LeafCertTTL' time: invalid duration)"),
    ] {
        assert_eq!(error_lines(&unchanged), unchanged);
    }
    let line_break_in_a_name = error_lines(&format!("{heading}'Meta[a\nb]' expected a map"));
    assert_eq!(
        line_break_in_a_name,
        format!("{heading}'Meta[a\\nb]' expected a map")
    );
    let only_quoted = error_lines(&format!("no service named {heading}'forged'"));
    assert_eq!(only_quoted.lines().count(), 1);
}

#[test]
fn config_write_prints_one_line_for_each_undecodable_field() {
    let folder = crate::temp_dir();
    let file = folder.path().join("entry.json");
    let meta = json!({ "a\n'forged": { "b": 1 } });
    let entry = json!({ "Kind": "service-defaults", "Name": "web", "Protocol": {}, "Meta": meta });
    std::fs::write(&file, entry.to_string()).unwrap();
    let (code, _, errors) = run(&format!("config write {}", file.display()));
    let fields: Vec<&str> = errors.lines().skip(2).collect();
    assert_eq!((code, fields.len()), (1, 2), "{errors}");
    assert!(
        fields
            .iter()
            .any(|field| field.starts_with(r"'Meta[a\n'forged]'")),
        "{errors}"
    );
}
