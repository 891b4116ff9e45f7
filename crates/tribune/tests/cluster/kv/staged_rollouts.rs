//! Staged rollouts. The command of the first node holds its report back, so that the test decides
//! what happens during the first step.

use std::fs;
use std::net::SocketAddr;

use anyhow::ensure;
use serde_json::json;
use tribune_testkit::{wait_until, wait_until_equal};

use super::{Fleet, assert_has, await_file, await_states, finish, get, push, run, send, spawn};

/// The nodes `a`, `b` and `c` with the value `old`. Node `a` is held at its next update.
fn prepare(servers: usize) -> (Fleet, SocketAddr) {
    let mut fleet = Fleet::start(servers, "");
    push(fleet.servers[0].http, "", &[("mode", "old")]).expect("a push");
    let node = |name| {
        fleet
            .syncing(name, &fleet.recorder(name))
            .arg(format!("-node-meta=zone:{name}"))
    };
    let http = fleet.add(&["a", "b", "c"].map(node));
    await_states(http, "", &["current"; 3]);
    fs::write(fleet.path("a.held"), "").expect("a file");
    (fleet, http)
}

#[test]
fn a_service_that_turns_critical_undoes_the_push_before_other_nodes_see_it() {
    let (fleet, http) = prepare(1);
    let a = &fleet.nodes[0];
    let server = &fleet.servers[0];
    let await_health = |status: &str| {
        let has_it = || Ok(server.get("/v1/health/checks/web")?.contains(status));
        wait_until_equal(status, &true, has_it).expect("in time");
    };
    let web = r#"{"Name":"web","Check":{"TTL":"1h","Status":"passing"}}"#;
    a.put("/v1/agent/service/register", web).expect("a service");
    await_health("passing");
    let has_zone = || Ok(server.get("/v1/catalog/node/a")?.contains("zone"));
    wait_until_equal("the zone", &true, has_zone).expect("in time");

    let source = fleet.source(&[("mode", "new")]);
    let to = r#"-to=Meta.zone == "a""#;
    let command = spawn(
        http,
        &[
            "kv push",
            "-yes",
            "-wait",
            to,
            "-hold=100ms",
            "app/",
            &source,
        ],
    );
    await_file(&fleet.path("a/mode"), "new");
    assert_eq!(a.get("/v1/kv/app/mode?raw").expect("the key"), "old");
    a.put("/v1/agent/check/fail/service:web", "")
        .expect("a status");
    await_health("critical");
    fs::remove_file(fleet.path("a.held")).expect("it is there");

    let why = r#"stopped and undone at step 1: a: the check "service:web" is critical"#;
    assert_has(&finish(command, 2), why);
    await_file(&fleet.path("a.seen"), "old\nnew\nold\n");
    assert_eq!([fleet.seen("b"), fleet.seen("c")], [["old"]; 2]);
    assert_eq!(
        get(http, "/v1/kv/app/mode?history")
            .as_array()
            .map(Vec::len),
        Some(1)
    );
    assert_has(
        &run(http, 1, &["kv undo", "-yes", "app/"]),
        "has already undone itself",
    );

    // While the check is critical, its node cannot show that a push is bad.
    assert_has(
        &run(http, 1, &["kv push", "-yes", to, "app/", &source]),
        "already have a critical check",
    );
    push(http, "percent=1&hold=1h", &[("mode", "new")]).expect("a push");
    assert_eq!(get(http, "/v1/kv-push/app/")[0]["Steps"], json!([["b"]]));
    // The old files differ from no key, but the steps would go on.
    fleet.source(&[("mode", "old")]);
    assert_has(
        &run(http, 1, &["kv push", "-yes", "app/", &source]),
        "a staged rollout is in progress",
    );
    let unstoppable = send(http, "PUT", "/v1/kv-push/other?percent=1", "[]");
    assert_has(
        &unstoppable.expect_err("a refusal").to_string(),
        "must end with a slash",
    );
}

#[test]
fn a_push_in_steps_outlasts_its_command_and_the_leader() {
    let (mut fleet, http) = prepare(3);
    let source = fleet.source(&[("mode", "new")]);
    run(
        http,
        0,
        &[
            "kv push",
            "-yes",
            "-percent=33,66,100",
            "-hold=100ms",
            "app/",
            &source,
        ],
    );
    await_file(&fleet.path("a/mode"), "new");

    let mut leader = None;
    let find = || {
        let address = fleet.nodes[0].get("/v1/status/leader")?;
        leader = fleet
            .commands
            .iter()
            .position(|it| address == format!("\"{}\"", it.rpc()));
        ensure!(leader.is_some(), "{address}");
        Ok(())
    };
    wait_until("a leader", find).expect("in time");
    fleet
        .servers
        .remove(leader.expect("a leader"))
        .process
        .kill();
    wait_until("a write", || {
        fleet.nodes[0].put("/v1/kv/other", "1").map(drop)
    })
    .expect("in time");
    assert_eq!([fleet.seen("b"), fleet.seen("c")], [["old"]; 2]);
    fs::remove_file(fleet.path("a.held")).expect("it is there");

    let output = run(http, 0, &["kv steps", "-wait", "app/"]);
    for line in [
        "Step 1 of 3: a",
        "Step 2 of 3: b",
        "Step 3 of 3: all",
        "3 of 3 nodes have it",
    ] {
        assert_has(&output, line);
    }
    assert_eq!(
        ["a", "b", "c"].map(|name| fleet.seen(name)),
        [["old", "new"]; 3]
    );
    assert_eq!(
        fleet.nodes[2].get("/v1/kv/app/mode?raw").expect("the key"),
        "new"
    );
}
