//! Data directories and backups of all formats can be opened.

mod mesh;
mod replay;

use std::path::{Path, PathBuf};

use anyhow::ensure;
use serde_json::{Value, json};
use tribune_testkit::http::{Answer, request};
use tribune_testkit::{Agent, Signal, wait_until, wait_until_equal};

use crate::commands::output;
use crate::support::cases::in_parallel;
use crate::{server, start, stop, temp_dir};

/// The formats, each with a directory that a program of that format has made. It has a snapshot,
/// and a log after it. docs/adr/0016-data-formats.md says what a new format needs.
const FORMATS: &[&str] = &[
    "format-1",
    "format-2",
    WITH_TOKENS,
    WITH_MESH[0],
    WITH_MESH[1],
];

/// Commit 6fa6712a wrote this directory and its backup. They also contain tokens and history.
const WITH_TOKENS: &str = "format-2-level-8";
/// The commits ef922e8e and 6c502830 wrote these. They also contain the mesh and prepared queries.
const WITH_MESH: [&str; 2] = ["format-2-level-11", "format-2-level-17"];
const ROOT: &str = "00000000-0000-4000-8000-000000000001";
/// The prefixes below which keys have a history, each with the secret of a token that may write
/// there and nowhere else. The first is in the snapshot, and the second in the log.
const WRITERS: [(&str, &str); 2] = [
    ("early", "00000000-0000-4000-8000-000000000002"),
    ("late", "00000000-0000-4000-8000-000000000003"),
];
/// Nothing in a sample may expire, however old it gets.
const CENTURY: &str = "876000h";
/// A session ends when its node is declared failed, and with it its queries. With these settings
/// that takes over an hour, while Raft replaces a dead leader as fast as ever.
const PATIENT: &str = r#"gossip_lan { suspicion_mult = 10000 }
    performance { rpc_hold_timeout = "60s" }"#;

#[test]
fn a_directory_of_every_format_opens_and_becomes_a_cluster() {
    in_parallel(FORMATS, |format| {
        let copy = temp_dir();
        copy_tree(&sample(format), copy.path());
        let first = server(copy.path()).config(PATIENT);
        let mut killed = start(&first);
        check(&killed, format);
        killed.process.signal(Signal::KILL).expect("it runs");
        killed.process.wait().expect("its end");
        let mut agent = start(&first);
        check(&agent, format);
        check_local_service(&agent, format);

        // New servers would wait ten seconds for their vote. The setting needs a higher level than
        // that of the first format.
        let settings = r#"{"ServerStabilizationTime": "0s"}"#;
        let configure = || {
            agent
                .put("/v1/operator/autopilot/configuration", settings)
                .map(drop)
        };
        wait_until("the level has risen", configure).expect("in time");
        let data = temp_dir();
        let mut others = ["node2", "node3"].map(|name| {
            let other = server(&data.path().join(name))
                .arg(format!("-node={name}"))
                .config(PATIENT);
            other
                .arg("-bootstrap-expect=0")
                .join(&first)
                .spawn()
                .expect("the agent starts")
        });
        agent
            .process
            .wait_for_log("voters=\"node1, node2, node3\"")
            .expect("all are voters");
        for other in &mut others {
            // A server can get its vote before it opens its HTTP port.
            other.wait_until_ready().expect("ready");
            check(other, format);
        }
        let before = rows(&agent);
        drop(agent);
        for other in &others {
            check(other, format);
            assert_eq!(rows(other), before, "{format}");
        }
    });
}

#[test]
fn an_old_directory_keeps_its_tokens_and_history() {
    for format in [WITH_TOKENS].into_iter().chain(WITH_MESH) {
        let copy = temp_dir();
        copy_tree(&sample(format), copy.path());
        let agent = start(&server(copy.path()).config("acl { enabled = true }"));
        check_tokens_and_history(&agent);
    }
}

#[test]
fn an_old_cluster_never_starts_in_standby_and_forgets_that_it_has_met_consul() {
    let copy = temp_dir();
    copy_tree(&sample(WITH_TOKENS), copy.path());
    let mark = copy.path().join("met-consul-servers");
    std::fs::write(&mark, "[]").expect("a file");
    let agent = start(&server(copy.path()).config("gossip_label = \"\" start_in_standby = true"));
    wait_until_equal("the mark", &false, || Ok(mark.exists())).expect("it goes");
    agent.put("/v1/kv/later", "1").expect("a write");
}

#[test]
fn an_old_backup_restores_its_data_tokens_and_history() {
    for format in [WITH_TOKENS].into_iter().chain(WITH_MESH) {
        let data = temp_dir();
        let agent = start(&server(data.path()).config(&acl("new-root")));
        let mut restore = crate::program(&["snapshot", "restore", "-token=new-root"]);
        restore.arg(sample(format).with_extension("snap"));
        let restored = restore
            .env("CONSUL_HTTP_ADDR", agent.http.to_string())
            .output();
        assert!(restored.expect("it runs").status.success(), "{format}");
        check(&agent, format);
        check_tokens_and_history(&agent);
    }
}

fn sample(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/cluster/upgrades")
        .join(name)
}

fn acl(management: &str) -> String {
    format!("acl {{ enabled = true tokens {{ initial_management = {management:?} }} }}")
}

fn send(agent: &Agent, secret: &str, method: &str, path: &str, body: &str) -> Answer {
    let token = [("X-Consul-Token".to_owned(), secret.to_owned())];
    request(agent.http, method, path, &token, Some(body)).expect("an answer")
}

/// Sends a request with the management token. It must succeed.
fn manage(agent: &Agent, method: &str, path: &str, body: &str) -> Answer {
    let answer = send(agent, ROOT, method, path, body);
    assert_eq!(answer.status, 200, "{path}: {}", answer.text());
    answer
}

fn check_tokens_and_history(agent: &Agent) {
    let read = |secret, path: &str| -> Value {
        serde_json::from_str(&send(agent, secret, "GET", path, "").good().expect(path)).expect(path)
    };
    for (prefix, secret) in WRITERS {
        let token = read(secret, "/v1/acl/token/self");
        assert_eq!(token["Roles"][0]["Name"], prefix);
        assert_eq!(
            send(agent, secret, "GET", "/v1/kv/golden/cas", "").status,
            403
        );
        let limits = read(ROOT, "/v1/kv-limits/").to_string();
        assert!(
            limits.contains(&format!(r#""Prefix":"{prefix}/","History":7"#)),
            "{limits}"
        );

        let history = read(secret, &format!("/v1/kv/{prefix}/port?history"));
        let column = |name| {
            history
                .as_array()
                .into_iter()
                .flatten()
                .map(move |row| &row[name])
        };
        assert!(
            column("Reason").eq(["unused", "moved", "first"].iter()),
            "{history}"
        );
        assert!(
            column("Value").skip(1).eq(["ODE=", "ODA="].iter()),
            "{history}"
        );
        assert!(
            column("Author").all(|author| *author == token["AccessorID"]),
            "{history}"
        );
        let undo = format!("/v1/kv-undo/{prefix}/port?index={}", history[2]["Index"]);
        send(agent, secret, "PUT", &undo, "")
            .good()
            .expect("an undo");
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
        (
            "/v1/acl/token",
            json!({ "SecretID": secret, "Roles": link }),
        ),
        (
            &format!("/v1/kv-limits/{prefix}/?history=7&age={CENTURY}"),
            Value::Null,
        ),
    ] {
        manage(agent, "PUT", path, &body.to_string());
    }
    for (method, reason, value) in [
        ("PUT", "first", "80"),
        ("PUT", "moved", "81"),
        ("DELETE", "unused", ""),
    ] {
        let path = format!("/v1/kv/{prefix}/port?reason={reason}");
        send(agent, secret, method, &path, value)
            .good()
            .expect(&path);
    }
}

/// Checks the data of a golden directory.
fn check(agent: &Agent, format: &str) {
    check_first_rows(agent, format);
    if WITH_MESH.contains(&format) {
        let recorded = std::fs::read(sample(format).with_extension("json")).expect("the answers");
        mesh::check(agent, &serde_json::from_slice(&recorded).expect("JSON"));
    }
}

/// The TTL of its check is 1,000 hours in the samples before [`WITH_MESH`], so it may have expired.
fn check_local_service(agent: &Agent, format: &str) {
    let checks = agent.get("/v1/agent/checks").expect("the checks");
    let check = &serde_json::from_str::<Value>(&checks).expect("JSON")["service:golden-local"];
    let has_expired = !WITH_MESH.contains(&format) && check["Output"] == "TTL expired";
    assert_eq!(
        check["Status"],
        if has_expired { "critical" } else { "passing" },
        "{format}"
    );
}

/// The rows of a sample with their indexes, except those that a running agent keeps up to date.
fn rows(agent: &Agent) -> [String; 5] {
    let paths = [
        "/v1/kv/?recurse",
        "/v1/session/list",
        "/v1/catalog/node/golden",
        "/v1/health/node/golden",
        "/v1/query",
    ];
    paths.map(|path| agent.get(path).expect(path))
}

/// Checks what all formats contain.
fn check_first_rows(agent: &Agent, format: &str) {
    let mut client = agent.connect().expect("a connection");
    let mut read = |path| client.send("GET", path, b"").expect("an answer");
    let cas = read("/v1/kv/golden/cas?raw");
    assert_eq!(
        (cas.status, cas.text().as_str()),
        (200, "second"),
        "{format}"
    );
    assert!(cas.index() > 1, "{format}");
    assert_eq!(read("/v1/kv/golden/deleted").status, 404, "{format}");
    for (path, expected) in [
        ("/v1/session/list", "golden-session"),
        ("/v1/kv/golden/txn?raw", "x"),
        (
            "/v1/health/service/golden?passing",
            "\"Weights\":{\"Passing\":7,\"Warning\":2}",
        ),
        ("/v1/health/checks/golden", "\"Name\":\"c\""),
        ("/v1/catalog/service/golden", "\"ServicePort\":4321"),
        (
            "/v1/catalog/service/golden",
            "\"ServiceSocketPath\":\"/golden\"",
        ),
        (
            "/v1/catalog/service/late",
            "\"ServiceWeights\":{\"Passing\":3,\"Warning\":1}",
        ),
    ] {
        let found = read(path).text();
        assert!(found.contains(expected), "{format}: {found}");
    }
}

/// Creates the directory, the backup and the answers of a new format, and keeps them if
/// `GOLDEN_DIR` is set.
#[test]
fn a_golden_directory_is_made() {
    let data = temp_dir();
    let discarded = temp_dir();
    let target = std::env::var_os("GOLDEN_DIR").map_or(discarded.path().join("new"), PathBuf::from);
    let command = server(data.path()).config(&acl(ROOT));
    let agent = start(&command.clone().config("raft_snapshot_threshold = 40"));
    write_early_part(&agent);
    let last_early = manage(&agent, "GET", "/v1/kv/golden/cas", "").index();
    wait_until("a snapshot", || {
        manage(&agent, "PUT", "/v1/kv/golden/filler", &"x".repeat(200));
        ensure!(
            snapshot_index(data.path()) >= last_early,
            "it lacks some of the early part"
        );
        Ok(())
    })
    .expect("in time");
    stop(agent);

    let snapshot = snapshot_index(data.path());
    let agent = start(&command);
    write_late_part(&agent);
    check_first_rows(&agent, "the new directory");
    let answers = mesh::answers(&agent, WRITERS.map(|(part, _)| part));
    mesh::check(&agent, &answers);
    let lines = answers
        .iter()
        .map(|(path, body)| format!("{}: {body}", json!(path)));
    let text = format!("{{\n{}\n}}\n", Vec::from_iter(lines).join(",\n"));
    std::fs::write(target.with_extension("json"), text).expect("written");
    let save = format!(
        "snapshot save -token={ROOT} {}",
        target.with_extension("snap").display()
    );
    output(&agent, &save).expect("a backup");
    stop(agent);
    assert_eq!(
        snapshot_index(data.path()),
        snapshot,
        "the late part is only in the log"
    );
    copy_tree(data.path(), &target);
    for without_data in ["lock", "log/ballast"] {
        std::fs::remove_file(target.join(without_data)).expect(without_data);
    }
}

fn write_early_part(agent: &Agent) {
    manage(agent, "PUT", &format!("/v1/kv-limits/?age={CENTURY}"), "");
    write_token_and_history(agent, WRITERS[0]);
    let service = r#"{"Node": "golden", "Address": "127.0.0.1", "Service":
        {"Service": "golden", "Port": 4321, "SocketPath": "/golden",
         "Weights": {"Passing": 7, "Warning": 2}},
        "Check": {"Name": "c", "ServiceID": "golden", "Status": "passing"}}"#;
    manage(agent, "PUT", "/v1/catalog/register", service);
    manage(
        agent,
        "PUT",
        "/v1/session/create",
        r#"{"Name": "golden-session"}"#,
    );
    let local = json!({ "Name": "golden-local", "Port": 4322,
        "Check": { "TTL": CENTURY, "Status": "passing" } });
    manage(
        agent,
        "PUT",
        "/v1/agent/service/register",
        &local.to_string(),
    );
    mesh::write(agent, WRITERS[0].0);
    manage(agent, "PUT", "/v1/kv/golden/deleted", "");
    manage(agent, "PUT", "/v1/kv/golden/cas?cas=0", "first");
}

fn write_late_part(agent: &Agent) {
    manage(agent, "DELETE", "/v1/kv/golden/deleted", "");
    manage(agent, "PUT", "/v1/kv/golden/cas", "second");
    let txn = r#"[{"KV": {"Verb": "set", "Key": "golden/txn", "Value": "eA=="}}]"#;
    manage(agent, "PUT", "/v1/txn", txn);
    let late = r#"{"Node": "golden", "Address": "127.0.0.1", "Service":
        {"Service": "late", "Weights": {"Passing": 3, "Warning": 1}}}"#;
    manage(agent, "PUT", "/v1/catalog/register", late);
    write_token_and_history(agent, WRITERS[1]);
    mesh::write(agent, WRITERS[1].0);
}

/// The index of the newest snapshot, from its name `snap-INDEX-TERM`; 0 without one.
pub fn snapshot_index(data: &Path) -> u64 {
    let names = std::fs::read_dir(data.join("log"))
        .expect("the log")
        .flatten();
    let index = |name: &str| {
        let (index, term) = name.strip_prefix("snap-")?.split_once('-')?;
        term.parse::<u64>().and(index.parse()).ok()
    };
    names
        .filter_map(|file| index(file.file_name().to_str()?))
        .max()
        .unwrap_or(0)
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
