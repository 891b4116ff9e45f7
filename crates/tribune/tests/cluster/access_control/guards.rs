//! What must be refused. Each test stands for a public fault of a system like this one, and has a
//! line in `crates/tools/sim/guards.txt` without which it fails.

use std::thread;

use tribune_http_api::route::Permission;

use super::login::Issuer;
use super::matrix::{answer, entries, example, has_rows, is_refusal, seed, status_line};
use super::*;

const WRITES_A: &str = r#"service_prefix "a" { policy = "write" }"#;

fn registration(field: &str, value: &Value) -> Value {
    json!({ "Node": "node1", "SkipNodeUpdate": true, field: value })
}

#[test]
fn no_route_gives_data_without_a_token() {
    let (_agent, root) = closed("");
    let session = seed(&root);
    root.write("/v1/event/fire/web", &json!(1));
    for (method, pattern, permission) in entries() {
        let text = answer(&root.with(""), method, &example(method, pattern, &session));
        // As recorded, this one names the servers to everybody.
        let is_public = pattern == "/v1/coordinate/datacenters";
        assert!(
            is_public || is_refusal(&text) || !has_rows(&text),
            "{pattern}, {permission:?}: {text}"
        );
    }
    // Nor does a filter tell what a hidden row has.
    let asked = root
        .grant("")
        .get("/v1/catalog/service/web?filter=ServicePort==7");
    assert_eq!(
        asked.header("X-Consul-Results-Filtered-By-ACLs"),
        Some("true")
    );
}

#[test]
fn a_proxy_needs_the_right_for_its_destination_in_every_way() {
    let secret = uuid::Uuid::new_v4().to_string();
    let (_agent, root) = closed(&format!(
        r#"service {{ name = "a-file" kind = "connect-proxy" port = 1 token = "{secret}"
               proxy {{ destination_service_name = "b" }} }}
           service {{ name = "a-plain" token = "{secret}" }}"#
    ));
    root.write("/v1/acl/policy", &json!({ "Name": "a", "Rules": WRITES_A }));
    let user = root.token(&json!({ "SecretID": secret, "Policies": [{ "Name": "a" }] }));
    for (destination, status) in [("b", 403), ("a", 200)] {
        let to = json!({ "DestinationServiceName": destination });
        let proxy =
            |field: &str| json!({ field: "a2", "Kind": "connect-proxy", "Port": 1, "Proxy": to });
        let sidecar = json!({ "Name": "a", "Connect": { "SidecarService": { "Proxy": to } } });
        let set = json!({ "Verb": "set", "Node": "node1", "Service": proxy("Service") });
        assert_eq!(
            user.put("/v1/agent/service/register", &proxy("Name")),
            status
        );
        assert_eq!(user.put("/v1/agent/service/register", &sidecar), status);
        assert_eq!(
            user.put(
                "/v1/catalog/register",
                &registration("Service", &proxy("Service"))
            ),
            status
        );
        assert_eq!(
            user.put("/v1/txn", &json!([{ "Service": set }])) == 200,
            status == 200
        );
    }
    root.await_text("/v1/catalog/services", "a-plain", true);
    assert!(!root.get("/v1/catalog/services").text().contains("a-file"));
}

#[test]
fn a_recursive_delete_needs_every_key_below() {
    let (_agent, root) = closed("");
    let user = root.grant(
        r#"key_prefix "a/" { policy = "write" } key "" { policy = "write" }
           key "a/b/kept" { policy = "read" }"#,
    );
    for (prefix, status) in [
        ("b", 403),
        ("", 403),
        ("a/", 403),
        ("a/b", 403),
        ("a/c", 200),
    ] {
        assert_eq!(
            user.send("DELETE", &format!("/v1/kv/{prefix}?recurse"), "")
                .status,
            status
        );
        let tree = json!([{ "KV": { "Verb": "delete-tree", "Key": prefix } }]);
        assert_eq!(user.put("/v1/txn", &tree) == 200, status == 200);
    }
}

#[test]
fn a_registration_leaves_the_rows_of_others_alone() {
    let (_agent, root) = closed("");
    seed(&root);
    let user = root.grant(WRITES_A);
    let before = root.get("/v1/health/service/web").text();
    user.write("/v1/agent/service/register", &json!({ "Name": "a" }));
    let check = |id: &str| json!({ "Node": "node1", "CheckID": id, "ServiceID": "a" });
    let service = json!({ "ID": "web", "Service": "a" });
    for (path, body) in [
        ("catalog/register", registration("Check", &check("web"))),
        (
            "catalog/register",
            registration("Check", &check("serfHealth")),
        ),
        ("catalog/register", registration("Service", &service)),
        (
            "catalog/deregister",
            json!({ "Node": "node1", "ServiceID": "web" }),
        ),
        (
            "catalog/deregister",
            json!({ "Node": "node1", "CheckID": "web" }),
        ),
        (
            "catalog/deregister",
            json!({ "Node": "node1", "ServiceID": "web", "PeerName": "a" }),
        ),
        (
            "txn",
            json!([{ "Check": { "Verb": "delete", "Check": check("web") } }]),
        ),
        (
            "txn",
            json!([{ "Service": { "Verb": "delete", "Node": "node1", "Service": service } }]),
        ),
        (
            "agent/service/register",
            json!({ "ID": "web", "Name": "a" }),
        ),
        (
            "agent/service/register",
            json!({ "Name": "a", "Check": { "CheckID": "web", "TTL": "1h" } }),
        ),
        (
            "agent/service/register",
            json!({ "Name": "a", "Check": { "CheckID": "serfHealth", "TTL": "1h" } }),
        ),
        (
            "agent/service/register",
            json!({ "ID": "consul", "Name": "a" }),
        ),
        (
            "agent/check/register",
            json!({ "Name": "web", "TTL": "1h", "ServiceID": "a" }),
        ),
        (
            "agent/check/register",
            json!({ "Name": "_node_maintenance", "TTL": "1h", "ServiceID": "a" }),
        ),
    ] {
        assert!(
            matches!(user.put(&format!("/v1/{path}"), &body), 400..500),
            "{path} {body}"
        );
    }
    assert_eq!(root.get("/v1/health/service/web").text(), before);
}

#[test]
fn only_a_secret_is_a_token() {
    let (_agent, root) = closed("");
    let listed = root
        .grant(r#"acl = "read""#)
        .get("/v1/acl/tokens")
        .good()
        .unwrap();
    assert!(listed.contains("hidden") && !listed.contains(ROOT));
    for secret in ["<hidden>", &root.accessor(), " ", "SECRET-OF-ROOT"] {
        assert_eq!(
            root.put("/v1/acl/token", &json!({ "SecretID": secret })),
            500,
            "{secret}"
        );
        assert_eq!(root.with(secret).get("/v1/kv/a").status, 403, "{secret}");
    }
    let leaked = root.grant("");
    let path = format!("/v1/acl/token/{}", leaked.secret);
    let update = root.send("PUT", &path, "{}");
    assert!(update.status == 500 && !update.text().contains(&leaked.secret));
    assert_eq!(
        [&leaked, &root, &root].map(|user| user.send("DELETE", &path, "").status),
        [403, 200, 404]
    );
}

#[test]
fn rights_end_at_their_datacenter() {
    let (_agent, root) = closed("");
    let identity = json!([{ "ServiceName": "a", "Datacenters": ["dc2"] }]);
    let user = root.token(&json!({ "Local": true, "ServiceIdentities": identity }));
    assert_eq!(
        user.put("/v1/agent/service/register", &json!({ "Name": "a" })),
        403
    );
    assert_eq!(
        user.get("/v1/catalog/services?dc=dc2").text(),
        "No path to datacenter"
    );
}

#[test]
fn a_lost_right_ends_waiting_queries_and_streams() {
    let (agent, root) = closed("");
    seed(&root);
    let reader = json!({ "Policies": [{ "Name": "builtin/global-read-only" }] });
    let user = root.token(&reader);
    let twin = root.token(&reader);
    let index = root.get("/v1/health/service/web").index();
    let blocking = || crate::agent::shutdown::gauge(&agent, ROOT, "rpc.queries_blocking");
    thread::scope(|scope| {
        let key = scope.spawn(|| user.get("/v1/kv/web?index=99999"));
        let list = scope.spawn(|| user.get("/v1/health/service/web?index=99999"));
        let log = scope.spawn(|| user.get("/v1/agent/monitor"));
        let of_twin = scope.spawn(|| twin.get(&format!("/v1/health/service/web?index={index}")));
        root.get("/v1/kv/web?index=99999&wait=500ms");
        // A query that begins after the change would wait for the next one.
        wait_until_equal("all wait", &true, || Ok(blocking() >= 3)).unwrap();
        root.narrow(&user);
        assert_eq!(key.join().unwrap().status, 403);
        assert_eq!(parsed(&list.join().unwrap()), json!([]));
        log.join().unwrap();
        root.write("/v1/agent/check/pass/web", &Value::Null);
        assert!(has_rows(&of_twin.join().unwrap().text()));
    });
    assert_eq!(
        parsed(&user.get("/v1/health/service/web?cached")),
        json!([])
    );
}

#[test]
fn a_reader_gets_no_private_key() {
    let (_agent, root) = closed("");
    let user = root.grant(r#"operator = "read" acl = "read""#);
    assert!(
        !user
            .get("/v1/connect/ca/roots")
            .good()
            .unwrap()
            .contains("PRIVATE KEY")
    );
    assert_eq!(user.get("/v1/connect/ca/configuration").status, 403);
    assert_eq!(user.get("/v1/snapshot").status, 403);
}

#[test]
fn every_spelling_of_a_path_gets_the_same_verdict() {
    let (_agent, root) = closed("");
    seed(&root);
    let user = root.grant(
        r#"key_prefix "" { policy = "write" } key "web" { policy = "deny" }
           service_prefix "" { policy = "read" } service "web" { policy = "deny" }
           node_prefix "" { policy = "read" }"#,
    );
    for path in [
        "kv/web",
        "kv//web",
        "kv/a/%2e%2e/web",
        "kv/a%2f..%2fweb",
        "k%76/w%65b",
        "KV/web",
    ] {
        for method in ["GET", "PUT", "DELETE"] {
            assert_ne!(
                user.send(method, &format!("/v1/{path}"), "").status,
                200,
                "{method} {path}"
            );
        }
    }
    for route in [
        "health/service",
        "health/checks",
        "catalog/service",
        "agent/why/service",
    ] {
        assert!(
            !has_rows(&user.get(&format!("/v1/{route}/WEB")).text()),
            "{route}"
        );
    }
}

#[test]
fn names_are_data() {
    let (_agent, root) = closed("");
    let issuer = Issuer::new();
    issuer.trust(&root);
    for name in [
        "a\" {} key_prefix \"",
        "a or b",
        "a\nb",
        ".*",
        "${value.user}",
        "",
    ] {
        assert_eq!(
            issuer.login(&root, &json!({ "user": name })).status,
            500,
            "{name}"
        );
        let identity = json!({ "ServiceIdentities": [{ "ServiceName": name }] });
        assert_eq!(root.put("/v1/acl/token", &identity), 500, "{name}");
    }
    assert_eq!(
        root.grant(r#"key ".*" { policy = "read" }"#)
            .get("/v1/kv/a")
            .status,
        403
    );
}

#[test]
fn a_long_body_is_refused_before_it_is_read() {
    let (_agent, root) = closed("");
    let session = seed(&root);
    for (user, is_known) in [(root.with("unknown"), false), (root.grant(""), true)] {
        for (method, pattern, permission) in entries().filter(|(method, ..)| *method != "GET") {
            if permission != Permission::Open && !(is_known && permission == Permission::Token) {
                let (path, _) = example(method, pattern, &session);
                let status = status_line(&user, &format!("{method} {path}"), 100_000);
                let expected = if pattern == "/v1/event/fire/" && !is_known {
                    "500"
                } else {
                    "403"
                };
                assert!(status.contains(expected), "{pattern}: {status}");
            }
        }
    }
}

#[test]
fn the_file_of_tokens_is_a_plain_file_and_in_no_error() {
    let dir = crate::temp_dir();
    let command = AgentCommand::server(program_path(), dir.path())
        .config("acl { enable_token_persistence = true }");
    crate::stop(command.start().unwrap());
    for (script, why) in [
        ("echo '\"hunter2\"' > $0", "damaged"),
        ("mv $0 other; ln -s other $0", "not a regular file"),
        ("rm $0; mkfifo $0", "not a regular file"),
        ("rm $0; mkdir $0", "not a regular file"),
    ] {
        let mut shell = std::process::Command::new("sh");
        assert!(
            shell
                .args(["-c", script, "acl-tokens.json"])
                .current_dir(&dir)
                .status()
                .unwrap()
                .success()
        );
        let mut agent = command.spawn().unwrap();
        assert!(!agent.process.wait().unwrap().success());
        let log = agent.process.log();
        assert!(log.contains(why) && !log.contains("hunter2"), "{log}");
    }
}

#[test]
fn a_file_for_tls_is_a_plain_file_and_in_no_error() {
    let dir = crate::temp_dir();
    let file = dir.path().join("ca.pem");
    let config = format!("enable_agent_tls_for_checks = true\nca_file = {file:?}");
    let command = AgentCommand::dev(program_path()).config(&config);
    for (script, why) in [
        (
            "echo '-----BEGIN PRIVATE KEY----- hunter2' > $0",
            "not in PEM form",
        ),
        ("rm $0; mkfifo $0", "not a regular file"),
        ("rm $0; ln -s /dev/zero $0", "not a regular file"),
    ] {
        let mut shell = std::process::Command::new("sh");
        assert!(
            shell
                .args(["-c", script])
                .arg(&file)
                .status()
                .unwrap()
                .success()
        );
        let mut agent = command.spawn().unwrap();
        assert!(!agent.process.wait().unwrap().success());
        let log = agent.process.log();
        // 104 and 117 are the first bytes of the key.
        assert!(
            log.contains(why) && !log.contains("hunter2") && !log.contains("104, 117"),
            "{log}"
        );
    }
}

#[test]
fn a_leaf_certificate_needs_the_right_each_time() {
    let (_agent, root) = closed("");
    let writer = root.grant(WRITES_A);
    let reader = root.grant(r#"service "a" { policy = "read" }"#);
    let statuses =
        [&writer, &reader, &writer].map(|user| user.get("/v1/agent/connect/ca/leaf/a").status);
    assert_eq!(statuses, [200, 403, 200]);
}

#[test]
fn no_secret_is_in_a_log_a_metric_or_an_error() {
    let (agent, root) =
        closed(r#"log_level = "trace" service { name = "a" token = "secret-of-a" }"#);
    let session = seed(&root);
    root.write("/v1/agent/token/dns", &json!({ "Token": "secret-of-dns" }));
    let mut all = String::new();
    for (method, pattern, _) in entries() {
        let (path, body) = example(method, pattern, &session);
        if method == "GET"
            && !["/v1/acl/token", "/v1/snapshot"]
                .iter()
                .any(|of| pattern.starts_with(of))
        {
            all += &answer(
                &root,
                method,
                &(path.clone() + "&a=1;token=secret-of-b", Value::Null),
            );
        }
        let request = (path + "&token=secret-of-nobody", body);
        all += &answer(&root, method, &request);
    }
    for path in [
        "self",
        "metrics",
        "services",
        "checks",
        "service/web",
        "why/service/web",
    ] {
        all += &root.get(&format!("/v1/agent/{path}")).good().unwrap();
    }
    for name in ["cmdline", "heap?debug=1", "goroutine?debug=1"] {
        all += &root.get(&format!("/debug/pprof/{name}")).good().unwrap();
    }
    all += &agent.process.log();
    assert!(all.contains("Request finished"));
    assert_eq!(all.lines().find(|line| line.contains("secret-of")), None);
}
