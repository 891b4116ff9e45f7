//! Proxies report their own faults and the outcomes of their calls, each with its cause.

use tribune_testkit::Signal;

use super::*;

const WEB_CALLS: (&str, &str) = ("mesh-calls", "web");
const WEB_PROXY: (&str, &str) = ("proxy-updates", "web-sidecar-proxy");

fn await_quiet(agent: SocketAddr) {
    let failing = || Ok(failing_activities(agent));
    wait_until_equal("no failure", &Vec::new(), failing).expect("in time");
}

#[test]
#[ignore = "a long wait: needs fifteen seconds"]
fn a_proxy_whose_token_was_deleted_still_reports_that_and_its_failing_calls() {
    let folder = temp_dir();
    let command = AgentCommand::server(program_path(), folder.path()).config(CLOSED);
    let agent = command.start().unwrap();
    let at = agent.http;
    register(at, "db", json!({}));
    let upstream = register_web(at, "db");
    cli(at, "intention create", "web db").unwrap();
    let identity = json!({ "ServiceIdentities": [{ "ServiceName": "web" }] }).to_string();
    let token = eventually(at, "root", "PUT", "/v1/acl/token", &identity);
    let _web = proxy(at, token["SecretID"].as_str().unwrap(), "-sidecar-for=web");
    let db = proxy(at, "root", "-sidecar-for=db");
    await_text(upstream, "", "/", "db\nGET ");

    let path = format!("/v1/acl/token/{}", token["AccessorID"].as_str().unwrap());
    eventually(at, "root", "DELETE", &path, "");
    await_failing(at, WEB_PROXY, "token-not-found", || {});

    // The sidecar of web gets no new instances, so it keeps calling the one that has stopped.
    db.kill();
    let call = || drop(send(upstream, "", "GET", "/", ""));
    let error = await_failing(at, WEB_CALLS, "connection-refused", call);
    assert!(error.contains("calling db in dc1"), "{error}");
    await_output(at, "why connection", "web db", "web-sidecar-proxy on ");
}

#[test]
fn each_end_of_a_call_reports_what_it_has_seen() {
    let command = AgentCommand::dev(program_path()).config("connect { run_sidecars = true }");
    let agent = command.start().unwrap();
    register(agent.http, "db", json!({ "LocalServicePort": free_port() }));
    let upstream = register_web(agent.http, "db");

    let call = || drop(send(upstream, "", "GET", "/", ""));
    let error = await_failing(agent.http, WEB_CALLS, "connection-refused", call);
    assert!(error.contains("behind db-sidecar-proxy"), "{error}");
    let error = await_failing(agent.http, WEB_CALLS, "connection-lost", call);
    assert!(error.contains("calling db in dc1"), "{error}");

    let rows = failing_activities(agent.http);
    let is_inbound = |row: &&Value| row["Activity"]["IsInbound"] == true;
    assert_eq!(rows.iter().filter(is_inbound).count(), 1, "{rows:?}");
    assert!(
        rows.iter()
            .all(|row| row["Activity"]["Datacenter"].is_null())
    );
}

#[test]
fn a_sidecar_reports_an_address_that_its_machine_does_not_have() {
    let command = AgentCommand::dev(program_path()).config("connect { run_sidecars = true }");
    let agent = command.start().unwrap();
    let upstream = json!({
        "DestinationName": "db",
        "LocalBindAddress": "192.0.2.1",
        "LocalBindPort": free_port(),
    });
    register(agent.http, "web", json!({ "Upstreams": [upstream] }));
    await_failing(agent.http, WEB_PROXY, "address-not-local", || {});
}

#[test]
fn a_sidecar_in_the_agent_reports_a_port_in_use_until_it_is_free() {
    let command = AgentCommand::dev(program_path()).config("connect { run_sidecars = true }");
    let agent = command.start().unwrap();
    let port = free_port();
    let other_program = TcpListener::bind(local(port)).unwrap();
    let upstreams = json!([{ "DestinationName": "db", "LocalBindPort": port }]);
    register(agent.http, "web", json!({ "Upstreams": upstreams }));

    let error = await_failing(agent.http, WEB_PROXY, "port-in-use", || {});
    assert!(error.contains(&port.to_string()), "{error}");
    drop(other_program);
    await_quiet(agent.http);
}

#[test]
#[ignore = "waits a quarter of a minute for the proxy to count as hung"]
fn a_proxy_that_hangs_is_reported_until_it_continues() {
    let agent = AgentCommand::dev(program_path()).start().unwrap();
    register(agent.http, "db", json!({}));
    let upstream = register_web(agent.http, "db");
    let [web, _db] =
        ["web", "db"].map(|name| proxy(agent.http, "", &format!("-sidecar-for={name}")));
    await_text(upstream, "", "/", "db\nGET ");

    web.pause().unwrap();
    await_output(agent.http, "why connection", "web db", "Broken: ");
    await_failing(agent.http, WEB_PROXY, "process-hangs", || {});
    web.signal(Signal::CONT).unwrap();
    await_quiet(agent.http);
}

#[test]
fn the_debug_log_follows_a_request_through_both_sidecars() {
    let agent = AgentCommand::dev(program_path()).start().unwrap();
    write_entry(agent.http, "service-defaults", "db", r#"Protocol = "http""#);
    register(agent.http, "db", json!({}));
    let upstream = register_web(agent.http, "db");
    let start = |name| {
        proxy(
            agent.http,
            "",
            &format!("-log-level=debug -sidecar-for={name}"),
        )
    };
    let [mut web, mut db] = ["web", "db"].map(start);
    await_text(upstream, "", "/?password=secret", "db\nGET ");

    for line in [
        "the proxy accepted a connection",
        "the proxy chose a route and a target",
        "sending the request to an instance",
        "verified the certificate of an instance",
        "status=200",
    ] {
        web.wait_for_log(line).unwrap();
    }
    db.wait_for_log("caller=web").unwrap();
    db.wait_for_log("the proxy checked the intention").unwrap();
    assert!(!web.log().contains("secret") && !db.log().contains("secret"));
}
