//! What a user is told about a limit, a setting without effect, and a dead application.

use super::*;

#[test]
fn a_refusal_names_its_limit_and_has_the_promised_status() {
    let agent = AgentCommand::dev(program_path()).start().unwrap();
    let entry = |meta| json!({ "Kind": "service-defaults", "Name": "a", "Meta": meta });
    let router =
        |count| json!({ "Kind": "service-router", "Name": "a", "Routes": vec![json!({}); count] });
    let query = |service| json!({ "Name": "a", "Service": service });
    let targets = json!({ "Service": "a", "Failover": { "Targets": vec![json!({}); 65] } });
    let nested = (0..102).fold(json!([]), |inner, _| json!([inner]));
    for (method, path, body, status, limit) in [
        (
            "PUT",
            "config",
            entry(json!({ "a": "a".repeat(500_000) })),
            400,
            "491520 bytes",
        ),
        ("PUT", "config", router(5000), 400, "4096 steps"),
        ("PUT", "config", router(50_000), 400, "50000 values"),
        ("PUT", "config", nested, 400, "depth of 100"),
        ("POST", "query", query(targets), 400, "64 Targets"),
        (
            "POST",
            "query",
            query(json!({ "Near": "a".repeat(70_000) })),
            413,
            "65536 bytes",
        ),
    ] {
        let answer = send(
            agent.http,
            "",
            method,
            &format!("/v1/{path}"),
            &body.to_string(),
        )
        .unwrap();
        assert!(
            answer.status == status && answer.text().contains(limit),
            "{}",
            answer.text()
        );
    }
}

#[test]
fn whoever_sets_a_value_without_effect_is_warned() {
    let agent = AgentCommand::dev(program_path()).start().unwrap();
    let routes = json!([{ "Destination": { "NumRetries": 11 } }]);
    let ca = json!({ "Provider": "consul", "Config": { "LeafCertTLL": "2h" } });
    write_entry(agent.http, "service-defaults", "a", r#"Protocol = "http""#);
    for (path, body, part) in [
        (
            "config",
            json!({ "Kind": "service-router", "Name": "a", "Routes": routes }),
            "use 10",
        ),
        (
            "connect/ca/configuration",
            ca.clone(),
            "no effect: LeafCertTLL",
        ),
        (
            "session/create",
            json!({ "LockDelay": "61s", "NodeChecks": [] }),
            "use 1m0s",
        ),
    ] {
        let answer = send(
            agent.http,
            "",
            "PUT",
            &format!("/v1/{path}"),
            &body.to_string(),
        )
        .unwrap();
        assert!(
            answer
                .header("X-Tribune-Warning")
                .is_some_and(|why| why.contains(part)),
            "{answer:?}"
        );
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, ca.to_string()).unwrap();
    let mut set = command(program_path());
    set.args([
        "connect",
        "ca",
        "set-config",
        &format!("-http-addr={}", agent.http),
        "-config-file",
    ]);
    let errors = String::from_utf8(set.arg(file.path()).output().unwrap().stderr).unwrap();
    assert!(
        errors.starts_with("Warning: ") && errors.contains("LeafCertTLL"),
        "{errors}"
    );
}

#[test]
fn a_gateway_cannot_have_the_name_of_a_server() {
    let agent = AgentCommand::dev(program_path())
        .config(r#"domain = "corp""#)
        .start()
        .unwrap();
    write_entry(
        agent.http,
        "service-defaults",
        "web",
        r#"Protocol = "http""#,
    );
    let write = |host: &str| {
        let services = json!([{ "Name": "web", "Hosts": [host] }]);
        let listeners = json!([{ "Port": 1, "Protocol": "http", "Services": services }]);
        let entry = json!({ "Kind": "ingress-gateway", "Name": "edge", "Listeners": listeners });
        agent.put("/v1/config", &entry.to_string())
    };
    for host in ["server.dc1.corp", "*.dc1.corp"] {
        let refusal = format!("{:#}", write(host).unwrap_err());
        assert!(refusal.contains("is the name of a server"), "{refusal}");
    }
    write("*.apps.corp").unwrap();
}

#[test]
fn suggest_says_that_callers_were_not_counted() {
    let agent = AgentCommand::dev(program_path()).start().unwrap();
    let calls = json!({ "requests": 1, "errors": 0, "denied": 0, "was_allowed": true });
    let sources: Vec<_> = (0..2001)
        .map(|number| json!([format!("s{number}"), calls]))
        .collect();
    agent
        .put(
            "/v1/agent/connect/report",
            &json!({ "Calls": ["db", sources] }).to_string(),
        )
        .unwrap();
    let mut suggest = command(program_path());
    suggest.args([
        "intention",
        "suggest",
        &format!("-http-addr={}", agent.http),
    ]);
    let errors = String::from_utf8(suggest.output().unwrap().stderr).unwrap();
    assert!(
        errors.starts_with("Warning: ") && errors.ends_with("the rest: db\n"),
        "{errors}"
    );
}

#[test]
fn why_connection_finds_a_dead_application_without_a_check_and_causes_no_warning() {
    let agent = AgentCommand::dev(program_path()).start().unwrap();
    let port = free_port();
    let application = TcpListener::bind(("127.0.0.1", port)).unwrap();
    register(agent.http, "db", json!({ "LocalServicePort": port }));
    register_web(agent.http, "db");
    let mut proxies =
        ["web", "db"].map(|name| proxy(agent.http, "", &format!("-sidecar-for={name}")));
    await_output(agent.http, "why connection", "web db", "web can call db");
    drop(application);
    // The sidecar keeps the result of its probe for some seconds.
    await_output(
        agent.http,
        "why connection",
        "web db",
        "Broken: application",
    );
    for proxy in &mut proxies {
        proxy.interrupt().unwrap();
        assert!(!proxy.log().contains("WARN"), "{}", proxy.log());
    }
}

#[test]
fn why_connection_blames_the_entry_that_redirects_to_nothing() {
    let agent = AgentCommand::dev(program_path()).start().unwrap();
    register_web(agent.http, "db");
    let _proxy = proxy(agent.http, "", "-sidecar-for=web");
    let typo =
        json!({ "Kind": "service-resolver", "Name": "db", "Redirect": { "Service": "dbb" } });
    agent.put("/v1/config", &typo.to_string()).unwrap();
    await_output(
        agent.http,
        "why connection",
        "web db",
        "service-resolver of db sends its calls",
    );
}
