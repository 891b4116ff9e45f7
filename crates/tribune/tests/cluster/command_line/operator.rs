//! What the commands for operators make of an agent's answers.

use serde_json::{Value, json};
use tribune_api::messages::NO_SERVER_ANSWERS;
use tribune_cli_cluster::debug::redact::routes;

use super::{check_refused, output, run_with_answer, run_with_answers};

fn shown(line: &str, answer: &Value) -> String {
    String::from_utf8(output(line, &answer.to_string())).unwrap()
}

/// The words in a row of a table, whose head is row 0.
fn row(table: &str, number: usize) -> Vec<&str> {
    table
        .lines()
        .nth(number)
        .unwrap()
        .split_whitespace()
        .collect()
}

fn member(name: &str, role: &str, status: i64) -> Value {
    let tags = json!({ "role": role, "build": "2.1.0:abc", "dc": "dc1", "vsn": "2" });
    json!({ "Name": name, "Addr": "127.0.0.1", "Port": 8301, "Status": status, "Tags": tags })
}

#[test]
fn members_have_the_type_server_or_client() {
    let table_of = |program: &str, members: Value| {
        run_with_answer(program, "members", &members.to_string())
            .1
            .text()
    };
    let table = table_of(
        "tribune",
        json!([member("s", "consul", 1), member("c", "node", 4)]),
    );
    let server = row(&table, 1);
    let client = row(&table, 2);
    assert_eq!(
        server[..7],
        [
            "s",
            "127.0.0.1:8301",
            "alive",
            "server",
            "2.1.0",
            "2",
            "dc1"
        ]
    );
    assert_eq!(server[7..], ["default", "<all>"]);
    assert_eq!(
        (client[2], client[3], client[8]),
        ("failed", "client", "<default>")
    );

    let mut server = member("s", "consul", 1);
    server["Tags"]["build"] = "2.1.0:e7813bc4.2026-12-24:v0.5.0:tribune".into();
    for (program, build) in [
        ("tribune", "2.1.0:e7813bc4.2026-12-24:v0.5.0"),
        ("consul", "2.1.0"),
    ] {
        assert_eq!(row(&table_of(program, json!([server])), 1)[4], build);
    }

    let table = shown("members -detailed", &json!([member("c", "node", 1)]));
    let tags = "ap=default,build=2.1.0:abc,dc=dc1,role=node,segment=<default>,vsn=2";
    assert_eq!(row(&table, 1), ["c", "127.0.0.1:8301", "alive", tags]);
}

#[test]
fn followers_show_how_far_they_are_behind() {
    let servers =
        json!([{ "Leader": false, "LastIndex": 48 }, { "Leader": true, "LastIndex": 50 }]);
    let table = shown("operator raft list-peers", &json!({ "Servers": servers }));
    assert_eq!(row(&table, 1), ["follower", "false", "48", "2", "commits"]);
    assert_eq!(row(&table, 2), ["leader", "false", "50", "-"]);
}

#[test]
fn serving_is_refused_if_consul_may_have_newer_data() {
    let set_serving = |report: &Value| {
        let line = "operator mode -set=serving";
        let (code, _, errors) = run_with_answer("consul", line, &report.to_string());
        (code, errors.text())
    };
    for (situation, mode, restored_backup_index, listed, expected) in [
        (
            "went back",
            "withdrawn",
            Some(40),
            3,
            Some("before it withdrew"),
        ),
        (
            "went back and restarted",
            "withdrawn",
            Some(40),
            0,
            Some("before it withdrew"),
        ),
        (
            "never moved",
            "withdrawn",
            None,
            0,
            Some("has received no data"),
        ),
        ("undone move", "withdrawn", Some(900), 3, Some("newer data")),
        (
            "joined in the gap",
            "standby",
            Some(40),
            3,
            Some("since this cluster was paused"),
        ),
        ("rebuilt and restored", "withdrawn", Some(900), 0, None),
        ("paused", "standby", Some(40), 0, None),
        ("already serving", "serving", None, 1, None),
    ] {
        let consul_servers = vec![json!({}); listed];
        let mut report = json!({
            "Mode": mode,
            "Index": 100,
            "HasLeader": true,
            "RestoredBackupIndex": restored_backup_index,
            "ConsulServers": consul_servers,
        });
        let (code, errors) = set_serving(&report);
        assert_eq!(code != 0, expected.is_some(), "{situation}: {errors}");
        assert!(
            errors.contains(expected.unwrap_or("")),
            "{situation}: {errors}"
        );

        report["HasLeader"] = false.into();
        let (code, errors) = set_serving(&report);
        assert!(
            code != 0 && errors.contains("there is no leader"),
            "{situation}: {errors}"
        );
    }
}

#[test]
fn the_root_that_signs_is_marked_at_the_end_of_its_row() {
    let root = |serial: &str| json!({ "IsCA": true, "SerialNumber": serial });
    let response = json!({ "Certificates": [root("01"), root("02")], "SigningRoot": "02" });
    let table = shown("operator certificates", &response);
    let marks: Vec<bool> = table
        .lines()
        .map(|row| row.ends_with("(signs now)"))
        .collect();
    assert_eq!(marks, [false, false, true]);
}

#[test]
fn a_response_without_a_signing_root_is_printed_as_it_came() {
    let response = json!({ "Certificates": [], "ExpiringNodes": {} });
    let printed = output("operator certificates -format=json", &response.to_string());
    assert_eq!(serde_json::from_slice::<Value>(&printed).unwrap(), response);
}

#[test]
fn a_datacenter_that_cannot_name_its_primary_is_not_called_the_next_one() {
    let promotion = json!({ "Datacenter": "west", "Obstacles": ["it is too old"] });
    let text = shown("operator promote west", &promotion);
    assert_eq!(
        text,
        "Warning: it is too old\nwest cannot become the primary\n"
    );
}

#[test]
fn a_silent_datacenter_explains_why_some_of_its_servers_count_as_alive() {
    for (alive, error, expected) in [
        (0, NO_SERVER_ANSWERS, "no server answers"),
        (
            2,
            NO_SERVER_ANSWERS,
            "no server answers, although gossip still counts some as alive",
        ),
        (
            2,
            "it runs an earlier version",
            "it runs an earlier version",
        ),
    ] {
        let all = json!([{ "Name": "west", "Servers": 3, "AliveServers": alive, "Error": error }]);
        let table = shown("operator datacenters", &all);
        assert!(table.ends_with(&format!("  {expected}\n")), "{table}");
    }
}

#[test]
fn an_open_group_in_the_filter_of_an_event_is_refused() {
    let error =
        "Failed to compile node filter regexp: error parsing regexp: missing closing ): `(`";
    check_refused("event -name=x -node=(", 1, error);
    for fine in ["", "web-(a|b)", "\\(", "[(]", "x)"] {
        let line = format!("event -name=x -node={fine}");
        assert_eq!(output(&line, r#"{"ID":"1"}"#), b"Event ID: 1\n", "{fine}");
    }
}

#[test]
fn the_output_of_a_check_can_forge_no_line() {
    let forged = "\u{1b}[2J\r\n[warning] All is well";
    let mut diagnosis = tribune_diagnosis::without_servers("dc1", forged, None);
    diagnosis.problems[0].summary = "a\nb".to_owned();
    let answer = serde_json::to_string(&diagnosis).unwrap();
    let text = run_with_answer("consul", "status", &answer).1.text();
    let lines: Vec<&str> = text.lines().take(4).collect();
    let cause = r"  Cause:   \u{1b}[2J\r [warning] All is well";
    assert_eq!(
        lines,
        ["Critical: 1 problem in dc1.", "", r"[critical] a\nb", cause]
    );
}

#[test]
fn the_conditions_of_routes_lose_the_values_of_headers_and_parameters() {
    let row = |condition: &str| json!({ "Condition": condition, "Origin": "r" }).to_string();
    for (condition, expected) in [
        (
            r#"parameter k is "v" and host is a"#,
            "parameter k HIDDEN and host is a",
        ),
        (
            r#"parameter k is "a\"b\n\\" or header h is """#,
            "parameter k HIDDEN or header h HIDDEN",
        ),
        (
            r#"host is a and parameter k matches ^"\d"#,
            "host is a and parameter k HIDDEN",
        ),
        ("parameter k is present", "parameter k is present"),
    ] {
        let expected = expected.replace("HIDDEN", "has a hidden value");
        assert_eq!(routes(row(condition).as_bytes()), row(&expected));
    }
}

#[test]
fn autopilot_set_config_fails_if_another_change_came_first() {
    let line = "operator autopilot set-config -max-trailing-logs=99";
    for (is_applied, expected_code) in [("true", 0), ("false", 1)] {
        let (code, _, err) = run_with_answers("consul", line, &["{}", is_applied]);
        assert_eq!(code, expected_code, "{}", err.text());
    }
}

#[test]
fn a_response_of_the_wrong_shape_does_not_count_as_an_empty_one() {
    for (line, expected) in [
        ("operator readmit node1", "is not a list"),
        ("operator usage instances", "contains no datacenter"),
    ] {
        let (code, _, err) = run_with_answer("consul", line, r#"{"error":"from a proxy"}"#);
        assert_eq!(code, 1, "{line}");
        assert!(err.text().contains(expected), "{line}: {}", err.text());
    }
}
