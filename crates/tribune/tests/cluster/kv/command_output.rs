//! What `kv history`, `kv diff` and `kv undo` say besides the values.

use serde_json::json;
use tribune_testkit::wait_until;

use super::{Fleet, assert_has, get, push, run, send};

#[test]
fn a_change_of_flags_is_shown_and_no_output_has_empty_quotes() {
    let fleet = Fleet::start(1, "");
    let http = fleet.servers[0].http;
    for words in [
        &["kv diff", "-recurse"][..],
        &["kv steps", "-stop"],
        &["kv purge", "-all"],
    ] {
        let output = run(http, 1, words);
        assert!(!output.contains(r#""""#), "{output}");
    }
    send(http, "PUT", "/v1/kv/a", "same").expect("a write");
    assert!(!run(http, 0, &["kv history", "a"]).contains("Flags"));
    send(http, "PUT", "/v1/kv/a?flags=42", "same").expect("a write");
    let history = run(http, 0, &["kv history", "a"]);
    let last_words = history
        .lines()
        .filter_map(|line| line.split_whitespace().last());
    assert_eq!(Vec::from_iter(last_words), ["Flags", "42", "0"]);
    assert_eq!(
        run(http, 0, &["kv diff", "a"]),
        "changed  a\n    (flags: 0 before, 42 after)\n"
    );
    let undo = run(http, 0, &["kv undo", "-dry-run", "a"]);
    assert_has(
        &undo,
        "by 127.0.0.1\nchanged  a\n    (flags: 42 before, 0 after)\n",
    );
}

#[test]
fn a_shortened_burst_is_named_with_the_index_before_it() {
    let fleet = Fleet::start(1, "");
    let http = fleet.servers[0].http;
    let mut value = 0;
    let write = || {
        value += 1;
        send(http, "PUT", "/v1/kv/app/a", &value.to_string())?;
        let versions = get(http, "/v1/kv/app/a?history");
        anyhow::ensure!(versions[5]["Index"].is_u64() && versions[5]["Time"].is_null());
        Ok(())
    };
    wait_until("a burst", write).expect("in time");
    let start = get(http, "/v1/kv/app/a?history")[6]["Index"]
        .as_u64()
        .expect("its start");
    let history = run(http, 0, &["kv history", "app/"]);
    assert_has(&history, "(not kept)  (burst shortened");
    let middle = format!("-index={start}");
    for (code, words) in [
        (0, &["kv diff", "app/a"][..]),
        (0, &["kv undo", "-dry-run", "app/"]),
        (1, &["kv undo", "-dry-run", &middle, "app/a"]),
    ] {
        let advice = format!("before the burst, pass -index={}\n", start - 1);
        assert_has(&run(http, code, words), &advice);
    }
}

#[test]
fn a_second_undo_says_that_it_reverts_the_first_and_how_to_go_further_back() {
    let fleet = Fleet::start(1, "");
    let http = fleet.servers[0].http;
    for (number, flags) in [
        &[][..],
        &["-reason=oops"],
        &["-index"],
        &["-index", "-reason=oops"],
    ]
    .iter()
    .enumerate()
    {
        let name = format!("{number}/a");
        let key = format!("app/{number}/a");
        let indexes = ["1", "2", "3"].map(|value| push(http, "reason=ci", &[(&name, value)]));
        let index = format!("-index={}", indexes[1].as_ref().expect("a push"));
        let flags = flags.iter().map(|flag| {
            if *flag == "-index" {
                index.as_str()
            } else {
                *flag
            }
        });
        let prefix = format!("app/{number}/");
        let first: Vec<_> = ["kv undo", "-yes", &prefix]
            .into_iter()
            .chain(flags)
            .collect();
        assert!(!run(http, 0, &first).contains("Warning"));

        let second = run(http, 0, &["kv undo", "-dry-run", &prefix]);
        assert_has(&second, "This reverts that undo");
        let advice = second
            .split([' ', ','])
            .find(|word| word.starts_with("-index="));
        run(
            http,
            0,
            &["kv undo", "-yes", advice.expect("an index"), &prefix],
        );
        assert_eq!(get(http, &format!("/v1/kv/{key}?raw")), 1);
    }
    for value in ["1", "2", "3"] {
        push(http, "reason=ci", &[("third", value)]).expect("a push");
    }
    for _ in 0..2 {
        run(http, 0, &["kv undo", "-yes", "app/third"]);
    }
    let third = run(http, 0, &["kv undo", "-dry-run", "app/third"]);
    let advice = third
        .split([' ', ','])
        .find(|word| word.starts_with("-index="));
    run(
        http,
        0,
        &["kv undo", "-yes", advice.expect("an index"), "app/third"],
    );
    assert_eq!(get(http, "/v1/kv/app/third?raw"), 1);
}

#[test]
fn an_undo_reverts_a_key_that_no_path_can_name() {
    let fleet = Fleet::start(1, "");
    let http = fleet.servers[0].http;
    push(http, "", &[("one", "1")]).expect("a push");
    for key in ["app/a//b", "app/a/./b", "app/a/../b", "app/a\u{1}b"] {
        let write = json!([{ "KV": { "Verb": "set", "Key": key } }]).to_string();
        send(http, "PUT", "/v1/txn?reason=deploy", &write).expect(key);
        run(http, 0, &["kv undo", "-yes", "app/"]);
        assert_eq!(get(http, "/v1/kv/app/?keys"), json!(["app/one"]));
    }
}

#[test]
fn a_deletion_with_a_reason_is_not_taken_for_an_undo() {
    let fleet = Fleet::start(1, "");
    let http = fleet.servers[0].http;
    for value in ["1", "2"] {
        push(http, "", &[("one", value)]).expect("a push");
        send(http, "DELETE", "/v1/kv/app/one?reason=cleanup", "").expect("a deletion");
        for target in ["app/one", "app/"] {
            let output = run(http, 0, &["kv undo", "-dry-run", target]);
            assert!(!output.contains("Warning"), "{output}");
        }
    }
}
