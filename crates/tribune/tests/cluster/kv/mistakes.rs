//! A slip does no more harm than the call that was meant, and a restore can be taken back.

use std::fs;

use serde_json::{Value, json};
use tribune_testkit::http::request;

use super::{
    Fleet, assert_has, await_file, await_states, column, finish, get, push, run, send, spawn,
};

#[test]
fn an_empty_variable_or_directory_never_means_everything() {
    let fleet = Fleet::start(1, "");
    let http = fleet.servers[0].http;
    ["1", "2"]
        .iter()
        .for_each(|value| _ = push(http, "", &[("one", value)]).expect("a push"));
    let before = get(http, "/v1/kv/?history");
    let backup = fleet.path("backup");
    let source = fleet.source(&[("two", "1")]);
    let backup = backup.to_str().expect("UTF-8");
    let empty = fleet.path("empty").display().to_string();
    fs::create_dir(&empty).expect("a directory");
    run(http, 0, &["snapshot save", backup]);
    for (words, advice) in [
        (&["kv push", "-yes", "-delete", "app/", &empty][..], "-all"),
        (&["kv push", "-yes", "-delete", "/", &source], "-all"),
        (&["kv push", "-yes", "-to=", "app/", &source], "is empty"),
        (&["kv limits", "-history=1", ""], "-all"),
        (&["kv limits", "-history=0"], "-all"),
        (&["kv limits", "-history=1"], "-all"),
        (&["kv limits", "-age=1s"], "-all"),
        (&["kv limits", "-bytes=100"], "-all"),
        (&["kv undo", "-yes", "-recurse", ""], "-all"),
        (&["kv purge", "-yes", "-recurse"], "-all"),
        (
            &["sync", "-once", "-prefix=", &format!("-folder={empty}")],
            "-prefix=/",
        ),
        (&["run", "-prefix=", "--", "true"], "-prefix=/"),
        (&["snapshot restore", "-prefix=", backup], "is empty"),
    ] {
        assert_has(&run(http, 1, words), advice);
    }
    for path in [
        "snapshot?prefx=app/",
        "kv-purge/?recurse=false",
        "kv/app/one?dry-run",
    ] {
        let answer = request(http, "PUT", &format!("/v1/{path}"), &[], None).expect(path);
        assert_eq!(answer.status, 400, "{path}");
    }
    assert_eq!(get(http, "/v1/kv/?history"), before);
    assert_eq!(fs::read_dir(&empty).expect("a directory").count(), 0);

    fleet.source(&[("broken.json", "{")]);
    assert_has(
        &run(http, 1, &["kv push", "-yes", "app/", &source]),
        "-check=false",
    );
    run(
        http,
        0,
        &["kv push", "-yes", "-delete", "-all", "app/", &empty],
    );
    assert_eq!(
        request(http, "GET", "/v1/kv/app/one", &[], None)
            .expect("an answer")
            .status,
        404
    );
}

#[test]
fn a_restore_saves_what_it_replaces_or_does_not_begin() {
    let mut fleet = Fleet::start(1, "");
    let http = fleet.add(&[fleet.node("a")]);
    let backup = fleet.path("backup");
    let value = || get(http, "/v1/kv/app/one?raw");
    let backup = backup.to_str().expect("UTF-8");
    push(http, "", &[("one", "1")]).expect("a push");
    run(http, 0, &["snapshot save", backup]);
    push(http, "", &[("one", "2")]).expect("a push");

    let output = run(http, 0, &["snapshot restore", backup]);
    assert_eq!(value(), 1);
    let previous = output
        .split_whitespace()
        .find(|word| word.contains("/before-restore/"));
    let previous = std::path::Path::new(previous.expect(&output));
    run(
        http,
        0,
        &["snapshot restore", previous.to_str().expect("UTF-8")],
    );
    assert_eq!(value(), 2);

    let directory = previous.parent().expect("a directory");
    fs::remove_dir_all(directory)
        .and_then(|()| fs::write(directory, ""))
        .expect("a file");
    assert_has(&run(http, 1, &["snapshot restore", backup]), "-save=false");
    assert_eq!(value(), 2);
    run(http, 0, &["snapshot restore", "-save=false", backup]);
    assert_eq!(value(), 1);

    let index = push(http, "", &[("one", "3")]).expect("a push");
    run(http, 0, &["snapshot restore", "-prefix=app/", backup]);
    let versions = get(http, &format!("/v1/kv/app/?history&after={index}"));
    assert_eq!(column(&versions, "Author"), ["127.0.0.1"]);
    assert_has(&versions[0]["Reason"].to_string(), "restore of the backup");
}

#[test]
fn limits_without_a_prefix_warn_and_say_how_to_return() {
    let fleet = Fleet::start(1, "");
    let http = fleet.servers[0].http;
    let before = get(http, "/v1/kv-limits/");
    let output = run(http, 0, &["kv limits", "-age=1h", "-history=3"]);
    assert_has(&output, "this sets the limits for ALL keys");
    assert_eq!(get(http, "/v1/kv-limits/")[0]["Age"], "1h0m0s");
    let line = output
        .lines()
        .find_map(|line| line.split_once("tribune kv limits "));
    let words = ["kv limits"]
        .into_iter()
        .chain(line.expect("a command").1.split(' '));
    assert!(!run(http, 0, &Vec::from_iter(words)).contains("Warning"));
    assert_eq!(get(http, "/v1/kv-limits/"), before);
}

#[test]
#[ignore = "a load test: needs a minute in a debug build"]
fn limits_without_a_prefix_are_set_if_they_delete_no_version() {
    let fleet = Fleet::start(1, "");
    let http = fleet.servers[0].http;
    run(http, 0, &["kv limits", "-history=5", "app/own/"]);
    for value in ["1", "2", "3"] {
        push(http, "", &[("own/one", value)]).expect("a push");
    }
    run(http, 0, &["kv limits", "-history=1", "-age=1s"]);
    run(http, 0, &["kv limits", "-reset"]);
    for value in ["1", "2"] {
        push(http, "", &[("one", value)]).expect("a push");
    }
    // The versions of `app/one` are on the second page.
    for folder in ["a", "b"] {
        let names: Vec<_> = (0..5001)
            .map(|number| format!("{folder}/{number}"))
            .collect();
        let keys: Vec<_> = names.iter().map(|name| (name.as_str(), "1")).collect();
        push(http, "", &keys).expect("a push");
    }
    let used = || get(http, "/v1/kv-limits/")[0]["UsedBytes"].take();
    let before = used();
    assert_has(
        &run(http, 1, &["kv limits", "-history=1"]),
        "would permanently delete",
    );
    for limit in [
        "-history=2",
        "-history=2",
        "-age=1h",
        &format!("-bytes={before}"),
        "-reset",
    ] {
        run(http, 0, &["kv limits", limit]);
    }
    assert_eq!(used(), before);
    run(http, 0, &["kv limits", "-history=1", "-all"]);
    assert_ne!(used(), before);
}

#[test]
fn an_export_can_be_imported_whatever_its_keys_are() {
    let fleet = Fleet::start(1, "");
    let http = fleet.servers[0].http;
    let names = [" a", "/lead", "a\u{7}b", "a/../b", "a//b"];
    for names in names.chunks(1).chain([&names[..]]) {
        let set = |key| json!({ "KV": { "Verb": "set", "Key": key, "Value": "MQ==" } });
        let write = Value::from_iter(names.iter().map(set)).to_string();
        send(http, "PUT", "/v1/txn", &write).expect("a write");
        let export = run(http, 0, &["kv export"]);
        let clear = "/v1/kv/?recurse";
        send(http, "DELETE", clear, "").expect("a deletion");
        let output = run(http, 0, &["kv import", &export]);
        assert!(
            !names.contains(&"/lead") || output.contains("Warning"),
            "{output}"
        );
        assert_eq!(run(http, 0, &["kv export"]), export);
        send(http, "DELETE", clear, "").expect("a deletion");
    }
}

#[test]
fn an_import_with_a_key_of_another_namespace_or_without_a_name_writes_nothing() {
    let fleet = Fleet::start(1, "");
    let http = fleet.servers[0].http;
    let file =
        |last: &str| format!(r#"[{{"key":"a","namespace":"default","partition":""}},{last}]"#);
    for (last, why) in [
        (r#"{"key":"b","namespace":"team"}"#, "namespace \"team\""),
        (r#"{"Key":"b","Partition":"team"}"#, "partition \"team\""),
        (r#"{"value":"MQ=="}"#, "Entry 2 has no key"),
    ] {
        assert_has(&run(http, 1, &["kv import", &file(last)]), why);
    }
    run(http, 1, &["kv get", "a"]);
    run(http, 0, &["kv import", &file(r#"{"key":"b"}"#)]);
    assert_eq!(column(&get(http, "/v1/kv/?recurse"), "Key"), ["a", "b"]);
}

#[test]
fn a_wait_fails_unless_the_nodes_have_exactly_what_was_meant() {
    let mut fleet = Fleet::start(1, "");
    let check = r#"check = ["sh", "-c", "! grep -rq POISON {}"]"#;
    let http = fleet.add(&[fleet.syncing("a", &format!("{check} {}", fleet.recorder("a")))]);
    push(http, "", &[("one", "1")]).expect("a push");
    await_states(http, "", &["current"]);

    // Another key is added while the node runs its command.
    fs::write(fleet.path("a.held"), "").expect("a file");
    let source = fleet.source(&[("one", "2")]);
    let pushing = spawn(
        http,
        &["kv push", "-yes", "-delete", "-wait", "app/", &source],
    );
    await_file(&fleet.path("a/one"), "2");
    push(http, "", &[("extra", "1")]).expect("a push");
    fs::remove_file(fleet.path("a.held")).expect("the file");
    assert_has(&finish(pushing, 2), "app/extra");

    let index = format!(
        "-index={}",
        push(http, "", &[("one", "POISON")]).expect("a push")
    );
    assert_has(
        &run(http, 2, &["kv undo", "-yes", "-wait", &index, "app/"]),
        "No differences",
    );
}
