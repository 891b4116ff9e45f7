//! The past of keys over HTTP, and across restarts and snapshots.

use std::net::TcpStream;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use tribune_testkit::http::request;
use tribune_testkit::{AgentCommand, wait_until, wait_until_equal};

use super::{Fleet, assert_has, await_states, column, get, push, replay, run, send};
use crate::{program_path, stop, temp_dir};

#[test]
fn history_at_diff_and_undo_agree_through_a_client_agent() {
    let mut fleet = Fleet::start(1, "");
    let http = fleet.add(&[fleet.node("a")]);
    let first = push(http, "reason=begin", &[("one", "1")]).expect("a push");
    let second = push(http, "reason=more", &[("one", "2"), ("two", "2")]).expect("a push");
    send(
        http,
        "DELETE",
        "/v1/kv/app/one?reason=gone?token=misplaced",
        "",
    )
    .expect("a delete");

    let versions = get(http, "/v1/kv/app/one?history");
    assert_eq!(column(&versions, "Reason"), ["gone", "more", "begin"]);
    assert_eq!(column(&versions, "Deleted"), [true, false, false]);
    assert_eq!(column(&versions, "Author"), ["127.0.0.1"; 3]);
    assert_eq!(column(&versions, "Index")[1..], [second, first]);
    assert_eq!(get(http, &format!("/v1/kv/app/one?at={first}&raw")), 1);
    assert_eq!(
        column(&get(http, &format!("/v1/kv/app/?at={second}")), "Value"),
        ["Mg=="; 2]
    );
    let diff = get(http, &format!("/v1/kv/app/?diff={first}"));
    assert_eq!(column(&diff, "Key"), ["app/one", "app/two"]);
    assert_eq!(
        [&diff[0]["Before"]["Value"], &diff[1]["After"]["Value"]],
        ["MQ==", "Mg=="]
    );
    assert_eq!([&diff[0]["After"], &diff[1]["Before"]], [&Value::Null; 2]);

    let undo = |cas: &Value| {
        let path = format!("/v1/kv-undo/app/?index={first}&cas={cas}");
        request(http, "PUT", &path, &[], None)
            .expect("an answer")
            .status
    };
    assert_eq!(undo(&json!(second)), 409);
    assert_eq!(get(http, "/v1/kv/app/?keys"), json!(["app/two"]));
    assert_eq!(undo(&versions[0]["Index"]), 200);
    assert_eq!(get(http, "/v1/kv/app/?keys"), json!(["app/one"]));
    assert_eq!(get(http, "/v1/kv/app/one?raw"), 1);
    assert_has(
        &run(http, 0, &["kv history", "app/"]),
        &format!("undo to index {first}"),
    );
    let versions = get(http, "/v1/kv/app/one?history");
    assert_eq!(column(&versions, "IsUndo")[..2], [json!(true), Value::Null]);
}

#[test]
fn the_first_writes_of_a_new_cluster_have_their_author_and_reason() {
    let config = r#"performance { rpc_hold_timeout = "60s" }
        acl { enabled = true default_policy = "deny" tokens { initial_management = "root" } }"#;
    for servers in [1, 3] {
        let data = temp_dir();
        let mut commands = AgentCommand::cluster(&program_path(), data.path(), servers);
        commands.push(AgentCommand::client(
            program_path(),
            "a",
            &data.path().join("a"),
            &commands,
        ));
        let spawn = |command: AgentCommand| command.config(config).spawn().expect("it starts");
        let agents: Vec<_> = commands.into_iter().map(spawn).collect();
        std::thread::scope(|scope| {
            for (number, http) in agents.iter().map(|agent| agent.http).enumerate() {
                scope.spawn(move || {
                    let listens = || Ok(TcpStream::connect(http).map(drop)?);
                    wait_until("the agent listens", listens).expect("in time");
                    // The agent holds the write until there is a leader.
                    let path = format!("/v1/kv/{number}?token=root");
                    send(http, "PUT", &format!("{path}&reason=first"), "v").expect("a write");
                    let versions = get(http, &format!("{path}&history"));
                    let token = get(http, "/v1/acl/token/self?token=root");
                    assert_eq!(column(&versions, "Reason"), ["first"]);
                    assert_eq!(column(&versions, "Author"), [token["AccessorID"].clone()]);
                });
            }
        });
    }
}

#[test]
fn the_feed_replays_no_value_that_is_purged_or_has_no_history() {
    let fleet = Fleet::start(1, "");
    let http = fleet.servers[0].http;
    let from = push(http, "", &[("first", "1")]).expect("a push");
    for (key, is_shown) in [
        ("app/kept", true),
        ("vault/core", false),
        ("app/purged", false),
    ] {
        for value in ["old-secret", "new"] {
            send(http, "PUT", &format!("/v1/kv/{key}"), value).expect("a write");
        }
        if key == "app/purged" {
            run(http, 0, &["kv purge", "-yes", key]);
        }
        let events = replay(http, &format!("topic=key:{key}&from={from}"), "new").expect("a feed");
        assert_eq!(
            events.contains(&STANDARD.encode("old-secret")),
            is_shown,
            "{events}"
        );
    }
}

#[test]
fn a_server_warns_of_history_that_keeps_the_secrets_of_vault() {
    let mut fleet = Fleet::start(1, "");
    for path in [
        "kv-limits/vault/?history=5",
        "kv/vault/core",
        "kv/vault/core?flags=1",
    ] {
        send(fleet.servers[0].http, "PUT", &format!("/v1/{path}"), "").expect(path);
    }
    fleet.servers[0]
        .process
        .wait_for_log("kv limits -history=0 vault/")
        .expect("a warning");
}

#[test]
fn the_undo_of_a_prefix_names_the_keys_that_it_leaves_alone() {
    let fleet = Fleet::start(1, "");
    let http = fleet.servers[0].http;
    let lock = |key: &str| {
        let session = send(
            http,
            "PUT",
            "/v1/session/create",
            r#"{"Behavior":"delete"}"#,
        );
        let id = session.expect("a session")["ID"]
            .as_str()
            .expect("an id")
            .to_owned();
        send(http, "PUT", &format!("/v1/kv/app/{key}?acquire={id}"), "1").expect("a lock");
        id
    };
    let ended = lock("ended");
    let index = push(http, "", &[("one", "1")]).expect("a push");
    send(http, "PUT", &format!("/v1/session/destroy/{ended}"), "").expect("its end");
    lock("leader");
    send(http, "PUT", "/v1/kv-limits/app/secret?history=0", "").expect("limits");
    push(http, "", &[("one", "2"), ("secret", "2")]).expect("a push");
    let index = format!("-index={index}");
    let output = run(http, 0, &["kv undo", "-dry-run", &index, "app/"]);
    assert_has(
        &output,
        "Of a session, and left out: app/ended and 1 more\n",
    );
    assert_has(&output, "Without history, and left out: app/secret\n");
    assert_eq!(get(http, "/v1/kv/app/one?raw"), 2);
    run(http, 0, &["kv undo", "-yes", &index, "app/"]);
    assert_eq!(
        get(http, "/v1/kv/app/?keys"),
        json!(["app/leader", "app/one", "app/secret"])
    );
    assert_eq!(get(http, "/v1/kv/app/one?raw"), 1);
}

#[test]
fn a_push_names_hidden_files_and_refuses_a_key_that_no_request_could_read() {
    let fleet = Fleet::start(1, "");
    let http = fleet.servers[0].http;
    let source = fleet.source(&[(".env", "1"), (".gitignore", "1"), ("one", "1")]);
    assert_has(
        &run(http, 0, &["kv push", "-yes", "app/", &source]),
        "left out: .env\n",
    );
    let refusal = push(http, "", &[(&"k".repeat(200_000), "1")]).expect_err("a refusal");
    assert_has(&refusal.to_string(), "longer than 4 KiB");
    assert_eq!(get(http, "/v1/kv/app/?keys"), json!(["app/one"]));
}

#[test]
fn a_dry_run_names_the_change_the_nodes_and_the_listeners_and_writes_nothing() {
    let mut fleet = Fleet::start(1, "");
    let http = fleet.add(&[fleet.syncing("a", "")]);
    let index = push(http, "", &[("one", "1")]).expect("a push");
    await_states(http, "", &["current"]);
    let listeners = || {
        // A client stays a listener between its queries.
        send(
            http,
            "GET",
            &format!("/v1/kv/app/one?index={index}&wait=50ms"),
            "",
        )?;
        Ok(column(
            &send(http, "GET", "/v1/kv/app/?applied", "")?["Listeners"],
            "Key",
        ))
    };
    wait_until_equal("a listener", &vec![json!("app/one")], listeners).expect("in time");

    let dry_run = |method, rest: &str| {
        send(http, method, &format!("/v1/dry-run/kv/{rest}"), "2").expect("an answer")
    };
    let put = dry_run("PUT", "app/one");
    let change = &put["Changes"][0];
    assert_eq!(
        [&change["Before"]["Value"], &change["After"]["Value"]],
        ["MQ==", "Mg=="]
    );
    assert_eq!(put["Nodes"], json!(["a"]));
    assert_eq!(column(&put["Listeners"], "Node"), ["a"]);
    assert_eq!(dry_run("PUT", "app/two")["Listeners"], json!([]));
    assert_eq!(dry_run("PUT", "other")["Nodes"], json!([]));
    assert_ne!(dry_run("PUT", "app/one?cas=0")["Refused"], "");
    assert_eq!(
        column(&dry_run("DELETE", "app/?recurse")["Changes"], "Key"),
        ["app/one"]
    );
    assert_eq!(
        column(&get(http, "/v1/kv/?recurse"), "ModifyIndex"),
        [index]
    );
}

#[test]
fn restarts_and_snapshots_keep_the_history_and_its_limits() {
    let mut fleet = Fleet::start(1, "");
    let http = fleet.servers[0].http;
    let other = Fleet::start(1, "");
    send(http, "PUT", "/v1/kv-limits/app/?history=7", "").expect("limits");
    for value in ["1", "2", "3"] {
        run(
            http,
            0,
            &["kv put", &format!("-reason=step {value}"), "app/one", value],
        );
    }
    let kept = |http| ["/v1/kv/app/?history", "/v1/kv-limits/app/"].map(|path| get(http, path));
    let before = kept(http);
    assert_eq!(column(&before[0], "Reason"), ["step 3", "step 2", "step 1"]);

    fleet.servers.clear();
    let restarted = fleet.commands[0].start().expect("it starts");
    assert_eq!(kept(http), before);
    stop(restarted);
    fleet
        .servers
        .push(fleet.commands[0].start().expect("it starts"));
    assert_eq!(kept(http), before);

    let file = fleet.path("saved.snap").display().to_string();
    run(http, 0, &["snapshot save", &file]);
    run(http, 0, &["kv put", "app/one", "4"]);
    for http in [http, other.servers[0].http] {
        run(http, 0, &["snapshot restore", &file]);
        assert_eq!(kept(http), before);
        run(http, 0, &["kv undo", "-yes", "app/one"]);
        assert_eq!(get(http, "/v1/kv/app/one?raw"), 2);
    }
}

#[test]
fn a_node_that_refuses_restored_keys_is_not_current() {
    let mut fleet = Fleet::start(1, "");
    let check = r#"check = ["grep", "-q", "new", "{}/one"]"#;
    let http = fleet.add(&[fleet.syncing("a", check)]);
    let file = fleet.path("saved.snap").display().to_string();
    push(http, "", &[("one", "old")]).expect("a push");
    run(http, 0, &["snapshot save", &file]);
    push(http, "", &[("one", "new")]).expect("a push");
    await_states(http, "", &["current"]);
    run(http, 0, &["snapshot restore", &file]);
    assert_has(
        &run(http, 2, &["kv applied", "-wait", "app/"]),
        "the check failed",
    );
}
