//! `why connection` shows what happens to real calls, and sends probes along their path.

use super::*;

/// Returns the stage and the result of each step of the first probe, such as `tcp:passed`.
fn probe(agent: SocketAddr, destination: &str) -> anyhow::Result<String> {
    let words = format!("-try -format=json web {destination}");
    let (Ok(text) | Err(text)) = cli(agent, "why connection", &words);
    let json = text
        .get(text.find('{').unwrap_or_default()..)
        .unwrap_or_default();
    let report: Value = serde_json::from_str(json)?;
    let steps = report["Probes"][0]["Steps"]
        .as_array()
        .into_iter()
        .flatten();
    let steps: Vec<String> = steps
        .map(|step| format!("{}:{}", step["Stage"], step["Result"]).replace('"', ""))
        .collect();
    Ok(steps.join(" "))
}

fn await_probe(agent: SocketAddr, destination: &str, expected: &str) {
    let look = || probe(agent, destination);
    wait_until_equal("the probe", &expected.to_owned(), look).expect("in time");
}

#[test]
fn a_probe_stops_at_the_stage_that_fails_and_sends_the_application_nothing() {
    let agent = AgentCommand::dev(program_path()).start().unwrap();
    let at = agent.http;
    register_web(at, "db");
    let _web = proxy(at, "", "-sidecar-for=web");
    await_probe(at, "db", "listener:passed instance:failed");
    let text = cli(at, "why connection", "web db").unwrap_err();
    assert!(text.contains("it is not registered"), "{text}");

    let port = free_port();
    register(at, "db", json!({ "LocalServicePort": port }));
    let _db = proxy(at, "", "-sidecar-for=db");
    let up_to_tls = "listener:passed instance:passed tcp:passed tls:passed";
    let allowed = format!("{up_to_tls} intention:passed");
    await_probe(at, "db", &format!("{allowed} application:failed"));
    let text = cli(at, "why connection", "web db").unwrap_err();
    let dialled = format!("cannot connect to its application at 127.0.0.1:{port}");
    assert!(text.contains(&dialled), "{text}");

    let application = TcpListener::bind(local(port)).unwrap();
    await_probe(at, "db", &format!("{allowed} application:passed"));
    let (connection, _) = application.accept().unwrap();
    assert_eq!(BufReader::new(connection).lines().count(), 0);

    cli(at, "intention create", "-deny web db").unwrap();
    await_probe(at, "db", &format!("{up_to_tls} intention:failed"));
}

#[test]
fn calls_that_fail_behind_a_gateway_are_broken_although_every_step_passes() {
    let agent = AgentCommand::dev(program_path()).start().unwrap();
    let at = agent.http;
    write_entry(at, "service-defaults", "legacy", r#"Protocol = "http""#);
    write_entry(
        at,
        "terminating-gateway",
        "exit",
        r#"services { name = "legacy" }"#,
    );
    let stopped = json!({ "Name": "legacy", "Address": "localhost", "Port": free_port() });
    agent
        .put("/v1/agent/service/register", &stopped.to_string())
        .unwrap();
    let upstream = register_web(at, "legacy");
    let flags = format!(
        "-gateway=terminating -service=exit -register -listen=:{}",
        free_port()
    );
    let _proxies = [proxy(at, "", &flags), proxy(at, "", "-sidecar-for=web")];

    let call = || drop(send(upstream, "", "GET", "/", ""));
    await_failing(at, ("mesh-calls", "web"), "connection-refused", call);
    let text = cli(at, "why connection", "web legacy").unwrap_err();
    assert!(text.contains("Broken: calls"), "{text}");
    assert!(
        text.contains("tribune why connection -try web legacy"),
        "{text}"
    );
    let text = cli(at, "why connection", "-try web legacy").unwrap_err();
    assert!(
        text.contains(r#"fails at the step "application""#),
        "{text}"
    );
}

#[test]
fn a_probe_from_another_node_needs_the_permission_to_act_for_the_source() {
    let folder = temp_dir();
    let config = format!("{CLOSED}\nacl {{ tokens {{ agent = \"root\" }} }}");
    let of_server =
        AgentCommand::server(program_path(), &folder.path().join("server")).config(&config);
    let servers = std::slice::from_ref(&of_server);
    let of_client = AgentCommand::client(
        program_path(),
        "client",
        &folder.path().join("client"),
        servers,
    )
    .config(&config);
    let (server, client) = (of_server.start().unwrap(), of_client.start().unwrap());
    register(client.http, "db", json!({}));
    register_web(client.http, "db");
    cli(client.http, "intention create", "web db").unwrap();
    let _proxies =
        ["web", "db"].map(|name| proxy(client.http, "root", &format!("-sidecar-for={name}")));
    await_output(
        server.http,
        "why connection",
        "-try web db",
        "reached the application",
    );

    let identity = json!({ "ServiceIdentities": [{ "ServiceName": "other" }] }).to_string();
    let reader = eventually(server.http, "root", "PUT", "/v1/acl/token", &identity);
    let reader = reader["SecretID"].as_str().unwrap();
    let path = "/v1/node/connection/client?service-id=web-sidecar-proxy&destination=db";
    let inspection = eventually(server.http, reader, "GET", path, "");
    assert_eq!(inspection["Upstreams"][0]["Targets"][0]["Instances"], 1);
    assert_eq!(
        send(server.http, reader, "POST", path, "").unwrap().status,
        403
    );

    let token_with = |name: &str, rules: &str| {
        let policy = json!({ "Name": name, "Rules": rules }).to_string();
        eventually(server.http, "root", "PUT", "/v1/acl/policy", &policy);
        let token = json!({ "Policies": [{ "Name": name }] }).to_string();
        let token = eventually(server.http, "root", "PUT", "/v1/acl/token", &token);
        token["SecretID"].as_str().unwrap().to_owned()
    };
    let inspect = |token: &str| eventually(server.http, token, "GET", path, "");
    let all_nodes = r#"node_prefix "" { policy = "read" }"#;
    let web = r#"service_prefix "web" { policy = "write" }"#;
    let db = r#"service "db" { policy = "read" }"#;
    let one_node = r#"node "client" { policy = "read" }"#;
    let only_sidecar = r#"service "web-sidecar-proxy" { policy = "write" }"#;
    let no_intentions = r#"service "db" { policy = "read" intentions = "deny" }"#;
    for (name, rules) in [
        ("one-node", [one_node, web, db]),
        ("only-sidecar", [all_nodes, only_sidecar, db]),
        ("no-intentions", [all_nodes, web, no_intentions]),
    ] {
        let token = token_with(name, &rules.join("\n"));
        assert_eq!(inspect(&token)["Upstreams"], json!([]), "{name}");
        let probe = send(server.http, &token, "POST", path, "").unwrap();
        assert_eq!(probe.status, 403, "{name}");
    }

    // Calls to `db` now go to a service that the token may not read.
    let token = token_with("enough", &[all_nodes, web, db].join("\n"));
    let target_of = |token: &str| inspect(token)["Upstreams"][0]["Targets"][0]["Service"].clone();
    assert_eq!(target_of(&token), "db");
    let redirect =
        json!({ "Kind": "service-resolver", "Name": "db", "Redirect": { "Service": "secret" } });
    eventually(
        server.http,
        "root",
        "PUT",
        "/v1/config",
        &redirect.to_string(),
    );
    wait_until_equal("the redirect", &json!("secret"), || Ok(target_of("root"))).unwrap();
    assert_eq!(target_of(&token), Value::Null);
}
