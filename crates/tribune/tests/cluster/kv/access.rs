//! Each block has the permissions of its own token, and history has the permissions of its keys.

use std::net::SocketAddr;

use serde_json::{Value, json};
use tribune_testkit::http::request;
use tribune_testkit::wait_until_equal;

use super::{Fleet, assert_has, await_file, await_states, get, push, read, run, send};

const CLOSED: &str = r#"acl { enabled = true default_policy = "deny" token_ttl = "1s"
    tokens { initial_management = "root" agent = "root" } }"#;
const ROOT: &str = "token=root";

/// A token that may read all nodes, and the keys of a prefix. Returns its accessor and its secret.
fn reader(http: SocketAddr, prefix: &str) -> (String, String) {
    let nodes = r#"node_prefix "" { policy = "read" }"#;
    token(
        http,
        &format!(r#"key_prefix "{prefix}" {{ policy = "read" }} {nodes}"#),
    )
}

fn token(http: SocketAddr, rules: &str) -> (String, String) {
    let write = |what, body: Value| {
        send(
            http,
            "PUT",
            &format!("/v1/acl/{what}?{ROOT}"),
            &body.to_string(),
        )
        .expect("a write")
    };
    let policy = write(
        "policy",
        json!({ "Name": uuid::Uuid::new_v4(), "Rules": rules }),
    );
    let token = write("token", json!({ "Policies": [{ "ID": policy["ID"] }] }));
    let text = |field: &str| token[field].as_str().expect("a text").to_owned();
    (text("AccessorID"), text("SecretID"))
}

#[test]
fn a_block_whose_token_loses_its_rights_says_so_and_keeps_its_files() {
    let mut fleet = Fleet::start(1, CLOSED);
    let server = fleet.servers[0].http;
    let ((_, lasting), (accessor, losing)) = (reader(server, "app/"), reader(server, "app/"));
    let block = |folder, token| fleet.block(folder, &format!("token = {token:?}"));
    let blocks = [block("lasting", &lasting), block("losing", &losing)].join("\n");
    let http = fleet.add(&[fleet.node("a").config(CLOSED).config(&blocks)]);
    push(http, ROOT, &[("one", "old")]).expect("a push");
    await_states(http, ROOT, &["current"]);

    send(
        server,
        "PUT",
        &format!("/v1/acl/token/{accessor}?{ROOT}"),
        "{}",
    )
    .expect("no policies");
    let path = format!("/v1/agent/kv/app/?token={losing}");
    let status = || Ok(request(http, "GET", &path, &[], None)?.status);
    wait_until_equal("a refusal", &403, status).expect("in time");
    let source = fleet.source(&[("one", "new")]);
    let output = run(
        http,
        2,
        &["kv push", "-token=root", "-yes", "-wait", "app/", &source],
    );
    assert_has(
        &output,
        "losing: cannot read the keys of \"app/\": Permission denied",
    );
    await_file(&fleet.path("lasting/one"), "new");

    // The commands do not take a refusal for an empty prefix either.
    let token = format!("-token={losing}");
    let folder = format!("-folder={}", fleet.path("losing").display());
    assert_has(
        &run(http, 1, &["sync", &token, "-once", "-prefix=app/", &folder]),
        "denied",
    );
    assert_has(
        &run(http, 1, &["run", &token, "-prefix=app/", "--", "true"]),
        "denied",
    );
    assert_eq!(read(&fleet.path("losing/one")), "old");
    for command in ["kv push", "kv pull"] {
        assert_has(
            &run(http, 1, &[command, "-dry-run", "app/", &source]),
            "denied",
        );
    }
}

#[test]
fn a_hidden_node_is_no_proof_and_only_a_writer_may_report() {
    let mut fleet = Fleet::start(1, CLOSED);
    let http = fleet.add(&[fleet.syncing("a", "token = \"root\"").config(CLOSED)]);
    await_states(http, ROOT, &["current"]);
    let keys = r#"key_prefix "app/" { policy = "write" }"#;
    let with = |rule: &str| token(http, &format!("{keys} {rule}")).1;

    let blind = format!("-token={}", with(r#"node "other" { policy = "read" }"#));
    let source = fleet.source(&[("one", "1")]);
    let words = ["kv push", &blind, "-yes", "-percent=50", "app/", &source];
    assert_has(&run(http, 1, &words), "needs to read all nodes");
    let words = ["kv push", &blind, "-yes", "-wait", "app/", &source];
    assert_has(&run(http, 2, &words), "may not read all nodes");

    for (rule, status) in [
        (r#"node "a" { policy = "read" }"#, 403),
        (r#"node "a" { policy = "write" }"#, 200),
        (r#"service "web" { policy = "write" }"#, 200),
    ] {
        let path = format!("/v1/agent/sync?token={}", with(rule));
        let report = Some(r#"{"Name":"program","Prefix":"app/"}"#);
        assert_eq!(
            request(http, "PUT", &path, &[], report).expect(rule).status,
            status,
            "{rule}"
        );
    }
}

#[test]
fn a_token_without_rights_sees_neither_history_nor_reports() {
    let mut fleet = Fleet::start(1, CLOSED);
    let server = fleet.servers[0].http;
    let ((_, insider), (_, outsider)) = (reader(server, "app/"), reader(server, "other/"));
    let node = fleet
        .syncing("a", &format!("token = {insider:?}"))
        .config(CLOSED);
    let http = fleet.add(&[node]);
    push(http, ROOT, &[("one", "1")]).expect("a push");
    await_states(http, ROOT, &["current"]);
    let index = push(http, ROOT, &[("one", "2")]).expect("a push");
    push(http, &format!("{ROOT}&percent=50&hold=1h"), &[("one", "3")]).expect("a push");
    let root = get(http, &format!("/v1/acl/token/self?{ROOT}"));
    let versions = get(http, &format!("/v1/kv/app/one?history&token={insider}"));
    assert_eq!(versions[0]["Author"], root["AccessorID"]);

    let ask = |method, path: &str, token: &str| {
        request(
            http,
            method,
            &format!("/v1/{path}&token={token}"),
            &[],
            Some("[]"),
        )
        .expect(path)
    };
    let reads = ["history", "diff=1", "applied", &format!("at={index}")]
        .map(|read| ["", "app/", "app/one"].map(|key| format!("kv/{key}?{read}")));
    let others = ["kv-push/?stale", "agent/sync?stale", "agent/kv/app/?stale"].map(str::to_owned);
    for path in reads.iter().flatten().chain(&others) {
        assert_has(&ask("GET", path, "root").text(), "\"app/");
        let hidden = ask("GET", path, &outsider);
        let is_hidden = hidden.status == 403 || !hidden.text().contains("app/");
        assert!(is_hidden, "{path}: {}", hidden.text());
    }
    for (method, route) in [
        ("PUT", "kv-undo"),
        ("PUT", "kv-purge"),
        ("PUT", "kv-limits"),
        ("PUT", "dry-run/kv"),
        ("DELETE", "kv-push"),
    ] {
        assert_eq!(
            ask(method, &format!("{route}/app/?stale"), &insider).status,
            403,
            "{route}"
        );
    }
    let refusal = push(http, &format!("token={insider}"), &[("one", "4")]).expect_err("a refusal");
    assert_has(&refusal.to_string(), "403");
}

#[test]
fn answers_reveal_neither_hidden_keys_nor_the_token() {
    let fleet = Fleet::start(1, CLOSED);
    let http = fleet.servers[0].http;
    let (_, secret) = reader(http, "other/");
    let answers = || {
        [
            "kv/app/?diff",
            "kv/app/?history",
            "kv/app/?at=1",
            "kv/app/?diff=1",
            "kv/a?at&diff",
            &format!("kv/a?at={secret}"),
        ]
        .map(|path| {
            let answer = request(
                http,
                "GET",
                &format!("/v1/{path}&token={secret}"),
                &[],
                None,
            )
            .expect(path);
            assert!(!answer.text().contains(&secret), "{path}");
            assert!(
                answer.status != 400 || answer.header("X-Content-Type-Options").is_some(),
                "{path}"
            );
            (
                answer.status,
                answer.text(),
                answer.header("X-Consul-Results-Filtered-By-ACLs").is_some(),
            )
        })
    };
    let before = answers();
    ["old", "new"]
        .iter()
        .for_each(|value| _ = push(http, ROOT, &[("one", value)]).expect("a push"));
    run(http, 0, &["kv purge", "-token=root", "-yes", "app/"]);
    assert_eq!(answers(), before);
}

#[test]
fn the_output_of_a_failed_check_is_guarded_like_a_value() {
    let mut fleet = Fleet::start(1, CLOSED);
    let check = r#"token = "root" check = ["sh", "-c", "! grep -rh POISON {}"]"#;
    let http = fleet.add(&[fleet.syncing("canary", check).config(CLOSED)]);
    push(http, ROOT, &[("one", "good")]).expect("a push");
    await_states(http, ROOT, &["current"]);
    let source = fleet.source(&[("one", "POISON")]);
    let words = [
        "kv push",
        "-token=root",
        "-yes",
        "-wait",
        "-percent=50",
        "app/",
        &source,
    ];
    assert_has(&run(http, 2, &words), "POISON");

    let rollouts = |token: &str| get(http, &format!("/v1/kv-push/app/?token={token}")).to_string();
    assert_has(&rollouts("root"), "POISON");
    let shown = rollouts(&token(http, r#"key_prefix "app/" { policy = "read" }"#).1);
    assert!(
        !shown.contains("POISON") && !shown.contains("canary"),
        "{shown}"
    );
    run(http, 0, &["kv purge", "-token=root", "-yes", "app/"]);
    assert!(!rollouts("root").contains("POISON"));
    for agent in fleet.servers.iter().chain(&fleet.nodes) {
        assert!(
            !agent.process.log().contains("POISON"),
            "{}",
            agent.process.log()
        );
    }
}

#[test]
fn a_token_file_is_read_again_and_a_dry_run_needs_the_permission_to_write() {
    let fleet = Fleet::start(1, CLOSED);
    let http = fleet.servers[0].http;
    let file = fleet.path("token");
    let (accessor, first) = reader(http, "app/");
    std::fs::write(&file, first).expect("a file");
    let token = format!("-token-file={}", file.display());
    let folder = format!("-folder={}", fleet.path("etc").display());
    let _sync = super::spawn(http, &["sync", &token, "-prefix=app/", &folder]);
    push(http, ROOT, &[("one", "old")]).expect("a push");
    await_file(&fleet.path("etc/one"), "old");
    std::fs::write(&file, reader(http, "app/").1).expect("a file");
    send(
        http,
        "DELETE",
        &format!("/v1/acl/token/{accessor}?{ROOT}"),
        "",
    )
    .expect("a delete");
    push(http, ROOT, &[("one", "new")]).expect("a push");
    await_file(&fleet.path("etc/one"), "new");

    let source = fleet.source(&[("one", "newer")]);
    assert_has(
        &run(http, 1, &["kv push", &token, "-dry-run", "app/", &source]),
        "key:write",
    );
    assert_has(
        &run(http, 1, &["kv undo", &token, "-dry-run", "app/"]),
        "key:write",
    );
    fleet.source(&[("one", &"x".repeat(600_000))]);
    assert_has(
        &run(
            http,
            1,
            &["kv push", "-token=root", "-dry-run", "app/", &source],
        ),
        "the limit is",
    );
}
