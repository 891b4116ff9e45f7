//! HTTP through sidecars that the agent runs, and through gateways.

use std::io::Read as _;

use tribune_testkit::recording::dig;

use super::*;

fn start() -> (Agent, AgentCommand) {
    let command = AgentCommand::dev(program_path()).config(
        r#"connect { run_sidecars = true }
        config_entries { bootstrap { kind = "proxy-defaults" config { protocol = "http" } } }"#,
    );
    let agent = command.start().expect("an agent");
    await_text(agent.http, "", "/v1/discovery-chain/db", r#""http""#);
    (agent, command)
}

fn get(to: SocketAddr, path: &str) -> Answer {
    send(to, "", "GET", path, "").expect("a response")
}

#[test]
fn requests_follow_routers_splitters_and_resolvers() {
    let (agent, _) = start();
    let at = agent.http;
    let upstream = register_web(agent.http, "db");
    ["db-1", "db-2", "admin"]
        .into_iter()
        .for_each(|id| register(at, id, json!({})));
    write_entry(
        at,
        "service-resolver",
        "db",
        r#"subsets "one" { filter = "Service.Meta.id == `db-1`" }
        subsets "two" { filter = "Service.Meta.id == `db-2`" }
        failover "two" { service = "admin" }"#,
    );
    write_entry(
        at,
        "service-splitter",
        "db",
        r#"splits { weight = 0 service_subset = "one" }
        splits { weight = 100 service_subset = "two" response_headers { set { v = "2" } } }"#,
    );
    write_entry(
        at,
        "service-router",
        "db",
        r#"routes {
          match { http { path_prefix = "/admin/" } }
          destination { service = "admin" prefix_rewrite = "/" }
        }
        routes { destination { retry_on = ["5xx"] } }"#,
    );
    await_text(upstream, "", "/admin/a?b", "admin\nGET /a?b ");
    await_text(upstream, "", "/", "db-2\nGET ");
    for answer in ["/", "/flaky", "/", "/flaky"].map(|path| get(upstream, path)) {
        assert!(answer.good().unwrap().starts_with("db-2\n") && answer.header("v") == Some("2"));
        assert!(
            answer.text().contains("/ns/default/dc/dc1/svc/web\r\n"),
            "{}",
            answer.text()
        );
    }
    agent
        .put("/v1/agent/service/maintenance/db-2?enable=true", "")
        .unwrap();
    await_text(upstream, "", "/", "admin\nGET ");
    await_output(at, "why connection", "web db", "by failover");
    await_output(at, "why connection", "web admin", "by way of db");
    await_output(at, "intention suggest", "", " intention create web admin\n");
}

#[test]
fn permissions_see_normalized_paths_and_end_open_requests() {
    let (agent, _) = start();
    let at = agent.http;
    let upstream = register_web(agent.http, "db");
    let metrics = local(free_port());
    register(
        at,
        "db",
        json!({ "Config": { "envoy_prometheus_bind_addr": metrics } }),
    );
    let deny = |path: &str| {
        let rule = format!(r#"action = "deny" http {{ path_prefix = {path:?} }}"#);
        write_entry(
            at,
            "service-intentions",
            "db",
            &format!("sources {{ name = \"web\" permissions {{ {rule} }} }}"),
        );
    };
    deny("/admin");
    await_text(upstream, "", "/admin", "RBAC: access denied");
    for path in ["//admin", "/a/../admin", "/%61dmin", "/a/..%2Fadmin"] {
        assert_eq!(get(upstream, path).status, 403, "{path}");
    }
    let mut claim = std::net::TcpStream::connect(upstream).unwrap();
    let head = "GET / HTTP/1.0\r\nX_Forwarded_Client.Cert: admin\r\n\r\n";
    claim.write_all(head.as_bytes()).unwrap();
    let seen = std::io::read_to_string(claim).unwrap();
    assert!(
        seen.contains("/svc/web") && !seen.contains("admin"),
        "{seen}"
    );
    assert!(
        get(upstream, "/a//b/../c")
            .text()
            .starts_with("db\nGET /a//c ")
    );
    await_text(
        metrics,
        "",
        "/metrics",
        r#"denied_total{listener="inbound",source="web",destination="db"} 5"#,
    );

    let mut held = std::net::TcpStream::connect(upstream).unwrap();
    held.set_read_timeout(Some(std::time::Duration::from_secs(60)))
        .unwrap();
    held.write_all(b"GET /hold HTTP/1.1\r\nhost: db\r\n\r\n")
        .unwrap();
    held.read_exact(&mut [0; 12]).unwrap();
    deny("/hold");
    held.read_to_end(&mut Vec::new()).unwrap();
}

#[test]
fn an_exposed_path_and_a_check_need_no_certificate() {
    let ports = [free_port(), free_port()];
    let config = format!(
        "connect {{ run_sidecars = true }} ports {{ expose_min_port = {0} expose_max_port = {0} }}",
        ports[1]
    );
    let agent = AgentCommand::dev(program_path())
        .config(&config)
        .start()
        .unwrap();
    let port = application("db");
    let paths = json!([{ "Path": "/open", "ListenerPort": ports[0], "LocalPathPort": port }]);
    register(
        agent.http,
        "db",
        json!({ "Expose": { "Checks": true, "Paths": paths } }),
    );
    let url = format!("http://127.0.0.1:{port}/health");
    let check = json!({ "Name": "c", "ServiceID": "db", "HTTP": url, "Interval": "1s" });
    agent
        .put("/v1/agent/check/register", &check.to_string())
        .unwrap();
    await_text(
        agent.http,
        "",
        "/v1/health/state/passing",
        &format!(":{}/health", ports[1]),
    );
    await_text(local(ports[0]), "", "/open", "db\nGET ");
    assert_eq!(
        ports.map(|port| get(local(port), "/open/../other").status),
        [404, 404]
    );
}

#[test]
fn calls_avoid_a_drained_instance_although_its_sidecar_is_healthy() {
    let (agent, _) = start();
    let at = agent.http;
    let upstream = register_web(at, "db");
    for id in ["db-1", "db-2", "standby"] {
        register(at, id, json!({}));
    }
    write_entry(
        at,
        "service-resolver",
        "db",
        r#"failover "*" { service = "standby" }"#,
    );
    await_text(upstream, "", "/", "db-1\nGET ");
    let self_report = eventually(at, "", "GET", "/v1/agent/self", "");
    let node = self_report["Config"]["NodeName"].as_str().unwrap();
    let drain = |id: &str, enable: bool| {
        agent
            .put(
                &format!("/v1/node/drain/{node}?service-id={id}&enable={enable}"),
                "",
            )
            .unwrap();
    };
    drain("db-1", true);
    drain("db-2", true);
    await_text(upstream, "", "/", "standby\nGET ");
    await_output(at, "why connection", "web db", "standby in dc1 by failover");
    drain("db-2", false);
    await_text(upstream, "", "/", "db-2\nGET ");
    for _ in 0..4 {
        assert!(get(upstream, "/").text().starts_with("db-2\n"));
    }
}

#[test]
fn calls_fail_over_when_the_service_behind_a_healthy_gateway_fails() {
    let (agent, _) = start();
    let at = agent.http;
    let upstream = register_web(at, "legacy");
    register(at, "standby", json!({}));
    let legacy = json!({ "Name": "legacy", "Port": application("legacy") });
    agent
        .put("/v1/agent/service/register", &legacy.to_string())
        .unwrap();
    write_entry(
        at,
        "service-resolver",
        "legacy",
        r#"failover "*" { service = "standby" }"#,
    );
    write_entry(
        at,
        "terminating-gateway",
        "exit",
        r#"services { name = "legacy" }"#,
    );
    let flags = format!(
        "-gateway=terminating -service=exit -register -listen=:{}",
        free_port()
    );
    let _gateway = proxy(at, "", &flags);
    await_text(upstream, "", "/", "legacy\nGET ");
    agent
        .put("/v1/agent/service/maintenance/legacy?enable=true", "")
        .unwrap();
    await_output(
        at,
        "why connection",
        "web legacy",
        "standby in dc1 by failover",
    );
    await_text(upstream, "", "/", "standby\nGET ");
    agent
        .put("/v1/agent/service/maintenance/legacy?enable=false", "")
        .unwrap();
    await_text(upstream, "", "/", "legacy\nGET ");
}

#[test]
fn calls_fail_over_when_the_last_instance_behind_a_running_sidecar_is_deregistered() {
    let (agent, _) = start();
    let at = agent.http;
    let upstream = register_web(at, "db");
    register(at, "standby", json!({}));
    let port = application("db");
    let proxy = json!({
        "DestinationServiceName": "db", "DestinationServiceID": "db", "LocalServicePort": port,
    });
    for service in [
        json!({ "Name": "db", "Port": port }),
        json!({ "Name": "db-proxy", "Kind": "connect-proxy", "Port": free_port(), "Proxy": proxy }),
    ] {
        agent
            .put("/v1/agent/service/register", &service.to_string())
            .unwrap();
    }
    write_entry(
        at,
        "service-resolver",
        "db",
        r#"failover "*" { service = "standby" }"#,
    );
    await_text(upstream, "", "/", "db\nGET ");
    agent.put("/v1/agent/service/deregister/db", "").unwrap();
    await_text(upstream, "", "/", "standby\nGET ");
    await_output(at, "why connection", "web db", "standby in dc1 by failover");
}

#[test]
#[ignore = "waits several times for the agent to run the query again"]
fn the_upstream_of_a_prepared_query_fails_over_in_the_order_of_a_resolver() {
    let (agent, _) = start();
    let at = agent.http;
    let legacy = json!({ "Name": "legacy", "Port": application("legacy") });
    agent
        .put("/v1/agent/service/register", &legacy.to_string())
        .unwrap();
    write_entry(
        at,
        "terminating-gateway",
        "exit",
        r#"services { name = "legacy" }"#,
    );
    let flags = format!(
        "-gateway=terminating -service=exit -register -listen=:{}",
        free_port()
    );
    let _gateway = proxy(at, "", &flags);
    register(at, "second", json!({}));
    register(at, "third", json!({}));
    let failover = json!({ "Targets": [{ "Service": "second" }, { "Service": "third" }] });
    let query =
        json!({ "Name": "legacy", "Service": { "Service": "legacy", "Failover": failover } });
    eventually(at, "", "POST", "/v1/query", &query.to_string());
    let port = free_port();
    let upstream = json!({
        "DestinationType": "prepared_query", "DestinationName": "legacy", "LocalBindPort": port,
    });
    register(at, "web", json!({ "Upstreams": [upstream] }));
    await_text(local(port), "", "/", "legacy\nGET ");

    let self_report = eventually(at, "", "GET", "/v1/agent/self", "");
    let node = self_report["Config"]["NodeName"].as_str().unwrap();
    agent
        .put(
            &format!("/v1/node/drain/{node}?service-id=second&enable=true"),
            "",
        )
        .unwrap();
    agent
        .put("/v1/agent/service/maintenance/legacy?enable=true", "")
        .unwrap();
    await_text(local(port), "", "/", "third\nGET ");
    // A drained instance comes before a gateway whose service fails.
    agent
        .put("/v1/agent/service/maintenance/third?enable=true", "")
        .unwrap();
    await_text(local(port), "", "/", "second\nGET ");
    // Clients of the API still get what they would get from Consul.
    let result = eventually(at, "", "GET", "/v1/query/legacy/execute?connect=true", "");
    assert_eq!(result["Service"], "legacy");
}

#[test]
fn a_request_enters_and_leaves_through_gateways() {
    let (agent, command) = start();
    let at = agent.http;
    let edge = local(free_port());
    for name in ["other", "legacy"] {
        agent
            .put(
                "/v1/agent/service/register",
                &json!({ "Name": name, "Port": application(name) }).to_string(),
            )
            .unwrap();
    }
    let _gateways = ["ingress -service=edge", "terminating -service=exit"].map(|it| {
        proxy(
            at,
            "",
            &format!("-gateway={it} -register -listen=:{}", free_port()),
        )
    });
    let flags = "-ingress-gateway=edge -service=legacy -protocol=http -host=*";
    cli(
        at,
        "connect expose",
        &format!("{flags} -port={}", edge.port()),
    )
    .unwrap();
    await_text(edge, "", "/", "no instance of legacy");
    write_entry(
        at,
        "terminating-gateway",
        "exit",
        r#"services { name = "*" }"#,
    );
    await_text(edge, "", "/", "legacy\nGET ");
    assert!(get(edge, "/").text().contains("x-forwarded-for: 127.0.0.1"));
    await_text(at, "", "/v1/health/ingress/legacy?passing", "edge");
    assert!(
        dig(command.dns(), "legacy.ingress.consul A")
            .unwrap()
            .concat()
            .contains("127.0.0.1")
    );
    await_output(at, "why connection", "edge legacy", "edge can call legacy");
    let gateway = &eventually(at, "", "GET", "/v1/catalog/service/edge", "")[0]["ServicePort"];
    await_text(
        local(gateway.to_string().parse().unwrap()),
        "",
        "/ready",
        "LIVE",
    );
    cli(at, "intention create", "-replace -deny edge legacy").unwrap();
    await_text(edge, "", "/", "RBAC: access denied");
}
