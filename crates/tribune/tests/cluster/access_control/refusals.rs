//! A refusal names its real cause, and correct tokens cause none.

use super::*;
use crate::temp_dir;

#[test]
fn a_secondary_datacenter_gives_no_management_token_away() {
    let config = r#"primary_datacenter = "east" acl { enabled = true }"#;
    let agent = AgentCommand::dev(program_path())
        .config(config)
        .start()
        .unwrap();
    let answer = User::of(&agent, "").send("PUT", "/v1/acl/bootstrap", "");
    assert!(
        answer.text().contains("primary_datacenter"),
        "{}",
        answer.text()
    );
}

#[test]
fn an_emptied_token_and_an_empty_file_hide_no_other_token() {
    let (agent, root) = closed(&format!("acl {{ tokens {{ default = {ROOT:?} }} }}"));
    root.write("/v1/agent/token/default", &json!({ "Token": "" }));
    assert_eq!(root.with("").put("/v1/kv/a", &json!(1)), 403);
    let file = tempfile::NamedTempFile::new().unwrap();
    let reload = |token: &str| {
        let mut command = crate::program(&["reload", &format!("-http-addr={}", agent.http)]);
        command
            .env("CONSUL_HTTP_TOKEN_FILE", file.path())
            .env("CONSUL_HTTP_TOKEN", token);
        String::from_utf8(
            command
                .stderr(std::process::Stdio::piped())
                .output()
                .unwrap()
                .stderr,
        )
        .unwrap()
    };
    assert!(reload("a\r").contains("line break"));
    assert_eq!(reload(ROOT), "");
    assert_eq!(root.with("").put("/v1/kv/a", &json!(1)), 200);
}

#[test]
fn a_client_agent_blames_no_valid_token() {
    let dir = temp_dir();
    let servers = [AgentCommand::server(program_path(), &dir.path().join("s")).config(CLOSED)];
    let server = servers[0].start().unwrap();
    let web =
        User::of(&server, ROOT).token(&json!({ "ServiceIdentities": [{ "ServiceName": "web" }] }));
    let client = AgentCommand::client(program_path(), "c", &dir.path().join("c"), &servers)
        .config(CLOSED)
        .config(&format!(
            r#"acl {{ down_policy = "deny" tokens {{ agent = {ROOT:?} }} }}"#
        ))
        .config(&format!(
            r#"service {{ name = "web" token = {:?} }}"#,
            web.secret
        ))
        .start()
        .unwrap();
    let root = User::of(&client, ROOT);
    root.await_text("/v1/catalog/services", "web", true);
    assert!(!client.process.log().contains("refuse a token"));

    let bootstrap = || root.send("PUT", "/v1/acl/bootstrap", "");
    let index = String::from_iter(bootstrap().text().chars().filter(char::is_ascii_digit));
    std::fs::write(dir.path().join("s/acl-bootstrap-reset"), index).unwrap();
    wait_until_equal("a new token", &200, || Ok(bootstrap().status)).unwrap();
    drop(server);
    root.await_text("/v1/agent/self", "acl.down_policy", true);
}

#[test]
fn an_invalid_rule_has_its_line_and_column() {
    let (_agent, root) = closed("");
    let policy = json!({ "Name": "p", "Rules": "\nacl = \"raed\"" });
    let answer = root.send("PUT", "/v1/acl/policy", &policy.to_string());
    assert_eq!(
        answer.header("x-tribune-acl-reason"),
        Some("the rule at 2:7 is invalid")
    );
}

#[test]
fn a_load_balancer_says_that_its_token_is_refused() {
    let listen = SocketAddr::from(([127, 0, 0, 1], tribune_testkit::free_port()));
    let (_agent, root) = closed(&format!(
        r#"acl {{ tokens {{ dns = "deleted" }} }}
        load_balancer {{ service = "web" listen = "{listen}" }}"#
    ));
    User {
        http: listen,
        ..root
    }
    .await_text("/", "token of the load balancer is refused", true);
}

#[test]
fn without_servers_a_token_sees_only_its_part_of_the_known_services() {
    const KNOWN: &str = "/v1/list/known-services";
    let dir = temp_dir();
    let servers = [AgentCommand::server(program_path(), &dir.path().join("s")).config(CLOSED)];
    let server = servers[0].start().unwrap();
    let root = User::of(&server, ROOT);
    let web = root.grant(r#"service "web" { policy = "read" } node "n" { policy = "read" }"#);
    let clients = [("closed", CLOSED), ("open", "")].map(|(name, config)| {
        AgentCommand::client(program_path(), name, &dir.path().join(name), &servers)
            .config(config)
            .start()
            .unwrap()
    });
    for name in ["vault", "web"] {
        root.write(
            "/v1/catalog/register",
            &json!({ "Node": "n", "Address": "a", "Service": { "Service": name } }),
        );
        for reader in clients.iter().map(|it| User::of(it, ROOT)) {
            reader.await_text(&format!("/v1/health/service/{name}?stale"), name, true);
            reader.await_text(KNOWN, name, true);
        }
    }
    let names =
        |client, secret| crate::kv::column(&parsed(&User::of(client, secret).get(KNOWN)), "Name");
    assert_eq!(names(&clients[0], &web.secret), ["web"]);
    let gone = User::of(&clients[0], &root.grant("").secret);
    assert_eq!(gone.get(KNOWN).status, 200);
    root.send("DELETE", &format!("/v1/acl/token/{}", gone.accessor()), "");
    wait_until_equal("a refusal", &403, || Ok(gone.get(KNOWN).status)).unwrap();
    drop(server);
    assert_eq!(names(&clients[0], ROOT), ["vault", "web"]);
    assert_eq!(names(&clients[0], &web.secret), ["web"]);
    assert!(names(&clients[1], "").is_empty());
    assert_eq!(User::of(&clients[0], "unknown").get(KNOWN).status, 500);
}

#[test]
fn validate_refuses_what_the_agent_refuses() {
    let dir = temp_dir();
    std::fs::write(dir.path().join("first"), "{").unwrap();
    for (config, why) in [
        ("verify_outgoing = true", "needs ca_file"),
        ("auto_encrypt { tls = true }", "needs ca_file"),
        ("ports { serf_lan = -1 }", "serf_lan is disabled"),
        (
            "acl { enabled = true msp_disable_bootstrap = true }",
            "anybody could bootstrap",
        ),
        (
            r#"http_config { block_endpoints = ["v1/kv"] }"#,
            "blocks nothing",
        ),
        (
            r#"http_config { block_endpoints = ["/v1/kv/*"] }"#,
            "blocks nothing",
        ),
        (
            r#"http_config { block_endpoints = ["/kv"] }"#,
            "blocks nothing",
        ),
        (
            r#"server = true bootstrap = true acl { initial_file = "first" }"#,
            "initial_file",
        ),
    ] {
        // An agent of the developer may have the usual ports of 127.0.0.1.
        let address = if cfg!(tribune_portable) {
            "127.0.0.1"
        } else {
            "127.0.41.9"
        };
        let common = format!(r#"data_dir = "data" bind_addr = "{address}""#);
        std::fs::write(dir.path().join("a.hcl"), format!("{common} {config}")).unwrap();
        for words in [["validate", "a.hcl"], ["agent", "-config-file=a.hcl"]] {
            let run = tribune_testkit::Process::spawn(
                config,
                crate::program(&words).current_dir(&dir),
                None,
            );
            crate::kv::assert_has(&crate::kv::finish(run.unwrap(), 1), why);
        }
    }
}
