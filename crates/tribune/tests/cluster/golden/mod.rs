//! Data directories and backups of all formats can be opened.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use tribune_testkit::http::{Answer, request};
use tribune_testkit::{Agent, Signal};

use crate::commands::output;
use crate::{server, start, stop, temp_dir};

/// The formats, each with a directory that a program of that format has made. It has a snapshot,
/// and a log after it. docs/adr/0016-data-formats.md says what a new format needs.
const FORMATS: &[&str] = &["format-1", "format-2", WITH_TOKENS];

/// Commit 6fa6712a wrote this directory and its backup. They also contain tokens and history.
const WITH_TOKENS: &str = "format-2-level-8";
const ROOT: &str = "00000000-0000-4000-8000-000000000001";
/// The prefixes below which keys have a history, each with the secret of a token that may write
/// there and nowhere else. The first is in the snapshot, and the second in the log.
const WRITERS: [(&str, &str); 2] = [
    ("early", "00000000-0000-4000-8000-000000000002"),
    ("late", "00000000-0000-4000-8000-000000000003"),
];
/// The history must not expire, however old the sample gets.
const CENTURY: &str = "876000h";

#[test]
fn a_directory_of_every_format_opens_and_becomes_a_cluster() {
    for format in FORMATS {
        let copy = temp_dir();
        copy_tree(&sample(format), copy.path());
        let first = server(copy.path());
        let mut killed = start(&first);
        check(&killed, format);
        killed.process.signal(Signal::KILL).expect("it runs");
        killed.process.wait().expect("its end");
        let mut agent = start(&first);
        check(&agent, format);
        let local = agent.get("/v1/agent/checks").expect("the checks");
        assert!(local.contains("golden-local") && local.contains("passing"), "{format}: {local}");

        let data = temp_dir();
        let others = ["node2", "node3"].map(|name| {
            let other = server(&data.path().join(name)).arg(format!("-node={name}"));
            other.arg("-bootstrap-expect=0").join(&first).spawn().expect("the agent starts")
        });
        agent.process.wait_for_log("voters=\"node1, node2, node3\"").expect("all are voters");
        others.iter().for_each(|other| check(other, format));
        // The session ends with its node, so it is not checked again.
        drop(agent);
        for other in &others {
            check_keys_and_services(other, format);
        }
    }
}

#[test]
fn an_old_directory_keeps_its_tokens_and_history() {
    let copy = temp_dir();
    copy_tree(&sample(WITH_TOKENS), copy.path());
    let agent = start(&server(copy.path()).config("acl { enabled = true }"));
    check_tokens_and_history(&agent);
}

#[test]
fn an_old_backup_restores_its_data_tokens_and_history() {
    let data = temp_dir();
    let agent = start(&server(data.path()).config(&acl("new-root")));
    let mut restore = crate::program(&["snapshot", "restore", "-token=new-root"]);
    restore.arg(sample(WITH_TOKENS).with_extension("snap"));
    let restored = restore.env("CONSUL_HTTP_ADDR", agent.http.to_string()).output();
    assert!(restored.expect("it runs").status.success());
    check(&agent, "the backup");
    check_tokens_and_history(&agent);
}

fn sample(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cluster/golden").join(name)
}

fn acl(management: &str) -> String {
    format!("acl {{ enabled = true tokens {{ initial_management = {management:?} }} }}")
}

fn send(agent: &Agent, secret: &str, method: &str, path: &str, body: &str) -> Answer {
    let token = [("X-Consul-Token".to_owned(), secret.to_owned())];
    request(agent.http, method, path, &token, Some(body)).expect("an answer")
}

fn check_tokens_and_history(agent: &Agent) {
    let read = |secret, path: &str| -> Value {
        serde_json::from_str(&send(agent, secret, "GET", path, "").good().expect(path)).expect(path)
    };
    for (prefix, secret) in WRITERS {
        let token = read(secret, "/v1/acl/token/self");
        assert_eq!(token["Roles"][0]["Name"], prefix);
        assert_eq!(send(agent, secret, "GET", "/v1/kv/golden/cas", "").status, 403);
        let limits = read(ROOT, "/v1/kv-limits/").to_string();
        assert!(limits.contains(&format!(r#""Prefix":"{prefix}/","History":7"#)), "{limits}");

        let history = read(secret, &format!("/v1/kv/{prefix}/port?history"));
        let column = |name| history.as_array().into_iter().flatten().map(move |row| &row[name]);
        assert!(column("Reason").eq(["unused", "moved", "first"].iter()), "{history}");
        assert!(column("Value").skip(1).eq(["ODE=", "ODA="].iter()), "{history}");
        assert!(column("Author").all(|author| *author == token["AccessorID"]), "{history}");
        let undo = format!("/v1/kv-undo/{prefix}/port?index={}", history[2]["Index"]);
        send(agent, secret, "PUT", &undo, "").good().expect("an undo");
        assert_eq!(read(secret, &format!("/v1/kv/{prefix}/port?raw")), 80);
    }
}

fn write_token_and_history(agent: &Agent, (prefix, secret): (&str, &str)) {
    let rules = format!(
        r#"key_prefix "" {{ policy = "deny" }} key_prefix "{prefix}/" {{ policy = "write" }}"#
    );
    let link = json!([{ "Name": prefix }]);
    for (path, body) in [
        ("/v1/acl/policy", json!({ "Name": prefix, "Rules": rules })),
        ("/v1/acl/role", json!({ "Name": prefix, "Policies": link })),
        ("/v1/acl/token", json!({ "SecretID": secret, "Roles": link })),
        (&format!("/v1/kv-limits/{prefix}/?history=7&age={CENTURY}"), Value::Null),
    ] {
        send(agent, ROOT, "PUT", path, &body.to_string()).good().expect(path);
    }
    for (method, reason, value) in
        [("PUT", "first", "80"), ("PUT", "moved", "81"), ("DELETE", "unused", "")]
    {
        let path = format!("/v1/kv/{prefix}/port?reason={reason}");
        send(agent, secret, method, &path, value).good().expect(&path);
    }
}

/// Checks the data of a golden directory.
fn check(agent: &Agent, format: &str) {
    check_keys_and_services(agent, format);
    assert!(agent.get("/v1/session/list").expect("a list").contains("golden-session"), "{format}");
}

fn check_keys_and_services(agent: &Agent, format: &str) {
    let mut client = agent.connect().expect("a connection");
    let mut read = |path| client.send("GET", path, b"").expect("an answer");
    let cas = read("/v1/kv/golden/cas?raw");
    assert_eq!((cas.status, cas.text().as_str()), (200, "second"), "{format}");
    assert!(cas.index() > 1, "{format}");
    assert_eq!(read("/v1/kv/golden/deleted").status, 404, "{format}");
    for (path, expected) in [
        ("/v1/kv/golden/txn?raw", "x"),
        ("/v1/health/service/golden?passing", "\"Weights\":{\"Passing\":7,\"Warning\":2}"),
        ("/v1/health/checks/golden", "\"Name\":\"c\""),
        ("/v1/catalog/service/golden", "\"ServicePort\":4321"),
        ("/v1/catalog/service/golden", "\"ServiceSocketPath\":\"/golden\""),
        ("/v1/catalog/service/late", "\"ServiceWeights\":{\"Passing\":3,\"Warning\":1}"),
    ] {
        let found = read(path).text();
        assert!(found.contains(expected), "{format}: {found}");
    }
}

/// Creates the directory and the backup of a new format, and keeps them if `GOLDEN_DIR` is set.
#[test]
fn a_golden_directory_is_made() {
    let (data, discarded) = (temp_dir(), temp_dir());
    let target = std::env::var_os("GOLDEN_DIR").map_or(discarded.path().join("new"), PathBuf::from);
    let agent =
        start(&server(data.path()).config("raft_snapshot_threshold = 40").config(&acl(ROOT)));
    let limits = format!("/v1/kv-limits/?age={CENTURY}");
    send(&agent, ROOT, "PUT", &limits, "").good().expect("limits");
    write_token_and_history(&agent, WRITERS[0]);
    let mut client = agent.connect().expect("a connection");
    let mut ask = |method: &str, path: &str, body: &str| {
        let answer = client.send(method, path, body.as_bytes()).expect("an answer");
        assert_eq!(answer.status, 200, "{path}: {}", answer.text());
    };
    let service = r#"{"Node": "golden", "Address": "127.0.0.1", "Service":
        {"Service": "golden", "Port": 4321, "SocketPath": "/golden",
         "Weights": {"Passing": 7, "Warning": 2}},
        "Check": {"Name": "c", "ServiceID": "golden", "Status": "passing"}}"#;
    ask("PUT", "/v1/catalog/register", service);
    ask("PUT", "/v1/session/create", r#"{"Name": "golden-session"}"#);
    let local = r#"{"Name": "golden-local", "Port": 4322, "Check":
        {"TTL": "1000h", "Status": "passing"}}"#;
    ask("PUT", "/v1/agent/service/register", local);
    ask("PUT", "/v1/kv/golden/deleted", "");
    ask("PUT", "/v1/kv/golden/cas?cas=0", "first");
    for number in 0..32 {
        ask("PUT", &format!("/v1/kv/golden/{number}"), "x");
    }
    ask("DELETE", "/v1/kv/golden/deleted", "");
    ask("PUT", "/v1/kv/golden/cas", "second");
    let txn = r#"[{"KV": {"Verb": "set", "Key": "golden/txn", "Value": "eA=="}}]"#;
    ask("PUT", "/v1/txn", txn);
    let late = r#"{"Node": "golden", "Address": "127.0.0.1", "Service":
        {"Service": "late", "Weights": {"Passing": 3, "Warning": 1}}}"#;
    ask("PUT", "/v1/catalog/register", late);
    write_token_and_history(&agent, WRITERS[1]);
    check(&agent, "the new directory");
    let save = format!("snapshot save -token={ROOT} {}", target.with_extension("snap").display());
    output(&agent, &save).expect("a backup");
    stop(agent);
    copy_tree(data.path(), &target);
}

pub fn copy_tree(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("a directory");
    for entry in std::fs::read_dir(from).expect("the golden directory") {
        let entry = entry.expect("an entry");
        let target = to.join(entry.file_name());
        if entry.file_type().expect("a type").is_dir() {
            copy_tree(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).expect("copied");
        }
    }
}
