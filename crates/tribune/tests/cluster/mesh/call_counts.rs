//! The counts of calls, from real sidecars and from reports, as `/v1/connect/traffic` shows them.

use super::limits::{LISTENERS, XdsStreams, xds_request};
use super::*;

const CONFIG: &str = r#"connect { run_sidecars = true }
    config_entries { bootstrap { kind = "proxy-defaults" config { protocol = "http" } } }"#;

fn traffic(agent: SocketAddr, token: &str, query: &str) -> Value {
    eventually(
        agent,
        token,
        "GET",
        &format!("/v1/connect/traffic{query}"),
        "",
    )
}

/// The fields of a value, or null for those that it lacks.
fn fields(value: &Value, names: &str) -> Value {
    names.split(' ').map(|name| value[name].clone()).collect()
}

/// Waits until the pair of a caller and a destination has these fields.
fn await_pair(agent: SocketAddr, destination: &str, names: &str, expected: &Value) {
    let found = || {
        Ok(fields(
            &traffic(agent, "", &format!("?service={destination}"))["Pairs"][0],
            names,
        ))
    };
    wait_until_equal(destination, expected, found).expect("in time");
}

#[test]
fn calls_that_fail_at_either_sidecar_count_once_and_have_their_cause() {
    let agent = AgentCommand::dev(program_path())
        .config(CONFIG)
        .start()
        .unwrap();
    let at = agent.http;
    await_text(at, "", "/v1/discovery-chain/db", r#""http""#);
    write_entry(at, "service-defaults", "queue", r#"Protocol = "tcp""#);
    write_entry(
        at,
        "service-resolver",
        "slow",
        r#"RequestTimeout = "100ms""#,
    );
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    register(at, "db", json!({}));
    register(at, "dead", json!({ "LocalServicePort": free_port() }));
    register(
        at,
        "slow",
        json!({ "LocalServicePort": silent.local_addr().unwrap().port() }),
    );
    let names = ["db", "dead", "slow", "missing", "queue"];
    let ports = names.map(|_| free_port());
    let upstream = |(name, port)| json!({ "DestinationName": name, "LocalBindPort": port });
    let upstreams: Vec<_> = names.into_iter().zip(ports).map(upstream).collect();
    register(at, "web", json!({ "Upstreams": upstreams }));
    let status = |port| {
        send(local(port), "", "GET", "/", "")
            .ok()
            .map(|answer| answer.status)
    };

    // Until its sidecars are ready, a destination has no instance. Those calls fail too.
    let mut calls = [0; 3];
    for (position, text) in ["db\nGET ", "the application", "no answer within"]
        .iter()
        .enumerate()
    {
        let call = || {
            let answer = send(local(ports[position]), "", "GET", "/", "")?;
            calls[position] += 1;
            anyhow::ensure!(answer.text().contains(text), "{}", answer.text());
            Ok(())
        };
        wait_until(text, call).unwrap();
    }
    let statuses = [Some(200), Some(503), Some(504), Some(503), None];
    for _ in 0..3 {
        assert_eq!(ports.map(status), statuses);
    }

    let names = "Requests Errors Observed";
    await_pair(at, "missing", names, &json!([3, 3, false]));
    await_pair(at, "queue", names, &json!([3, 3, false]));
    await_pair(
        at,
        "dead",
        names,
        &json!([calls[1] + 3, calls[1] + 3, true]),
    );
    await_pair(at, "slow", "Errors", &json!([calls[2] + 3]));
    await_pair(at, "db", "Errors Observed", &json!([calls[0] - 1, true]));
    let of_dead = traffic(at, "", "?service=dead");
    let pair = &of_dead["Pairs"][0];
    assert!(pair["P50Ms"].as_f64().unwrap() <= pair["P99Ms"].as_f64().unwrap());
    assert_eq!(
        fields(&pair["Hour"], "Requests Errors"),
        fields(pair, "Requests Errors")
    );
    assert!(pair["Points"][0]["Time"].as_u64().unwrap() <= of_dead["Now"].as_u64().unwrap());
    assert_eq!(
        fields(&of_dead["Services"]["dead"], "Status IsCounted"),
        json!(["passing", true])
    );
    assert_eq!(
        fields(&of_dead["Services"]["web"], "IsCounted Reporting"),
        json!([true, "all"])
    );
    let suggested = cli(at, "intention suggest", "").unwrap();
    assert!(suggested.contains("create web db\n") && !suggested.contains("create web missing"));

    // A pair is failing only while its calls go on.
    let causes = || {
        assert_eq!(ports.map(status), statuses);
        let pairs = traffic(at, "", "")["Pairs"].take();
        let cause = |pair: &Value| fields(pair, "Destination Cause");
        Ok(Value::from_iter(
            pairs.as_array().into_iter().flatten().skip(1).map(cause),
        ))
    };
    let expected = json!([
        ["dead", "its proxy cannot reach the application"],
        ["missing", "no healthy instance"],
        ["queue", "no healthy instance"],
        ["slow", "no response in time"],
    ]);
    wait_until_equal("the causes", &expected, causes).unwrap();
}

#[test]
fn a_call_fails_if_its_client_gives_up_or_its_body_breaks_or_grpc_says_so() {
    let agent = AgentCommand::dev(program_path())
        .config(CONFIG)
        .start()
        .unwrap();
    let at = agent.http;
    await_text(at, "", "/v1/discovery-chain/db", r#""http""#);
    let application = TcpListener::bind("127.0.0.1:0").unwrap();
    register(
        at,
        "db",
        json!({ "LocalServicePort": application.local_addr().unwrap().port() }),
    );
    let upstream = register_web(at, "db");
    std::thread::spawn(move || {
        let mut hanging = Vec::new();
        for stream in application.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head = String::from_iter(lines.take_while(|line| !line.is_empty()));
            let rest = match head.split(' ').nth(1) {
                Some("/hang") => {
                    hanging.push(stream);
                    continue;
                }
                Some("/cut") => "content-length: 9\r\n\r\nhalf",
                Some("/grpc") => "grpc-status: 14\r\ncontent-length: 0\r\n\r\n",
                _ => "content-length: 2\r\n\r\nok",
            };
            let _ = write!(&stream, "HTTP/1.1 200 OK\r\nconnection: close\r\n{rest}");
        }
    });
    let mut early_errors = 0;
    let is_ready = || {
        let answer = send(upstream, "", "GET", "/", "")?;
        early_errors += u64::from(answer.status != 200);
        answer.good().map(drop)
    };
    wait_until("db", is_ready).unwrap();
    // The time of an upload is the client's own, so only the second request fails.
    for (head, rest) in [
        ("POST /hang HTTP/1.1\r\ncontent-length: 1", "x"),
        ("GET /hang HTTP/1.1", ""),
    ] {
        let mut hung = std::net::TcpStream::connect(upstream).unwrap();
        hung.set_read_timeout(Some(std::time::Duration::from_secs(1)))
            .unwrap();
        write!(hung, "{head}\r\nhost: db\r\n\r\n").unwrap();
        std::io::Read::read(&mut hung, &mut [0]).unwrap_err();
        write!(hung, "{rest}").unwrap();
    }
    assert!(send(upstream, "", "GET", "/cut", "").is_err());
    assert_eq!(send(upstream, "", "GET", "/grpc", "").unwrap().status, 200);
    await_pair(at, "db", "Errors", &json!([early_errors + 3]));
}

#[test]
fn a_token_reports_only_for_its_service_and_sees_only_its_pairs() {
    let agent = AgentCommand::dev(program_path())
        .config(CLOSED)
        .start()
        .unwrap();
    let at = agent.http;
    let rules = r#"service "web" { policy = "write" } service "db" { policy = "read" }
        node_prefix "" { policy = "read" }"#;
    let policy = json!({ "Name": "web", "Rules": rules }).to_string();
    eventually(at, "root", "PUT", "/v1/acl/policy", &policy);
    let token = eventually(
        at,
        "root",
        "PUT",
        "/v1/acl/token",
        r#"{"Policies":[{"Name":"web"}]}"#,
    );
    let token = token["SecretID"].as_str().unwrap();
    let report = |service: &str, destination: &str| {
        let sent = json!({ "destination": destination, "datacenter": "dc1",
            "calls": 9, "error_responses": 0, "unreached": 4, "unanswered": 0 });
        let report = json!({ "Traffic": { "service": service, "received": [], "sent": [sent] } });
        send(
            at,
            token,
            "PUT",
            "/v1/agent/connect/report",
            &report.to_string(),
        )
        .unwrap()
        .status
    };
    assert_eq!(
        [
            report("web", "db"),
            report("web", "vault"),
            report("db", "web")
        ],
        [200, 200, 403]
    );

    let get = |token, query| send(at, token, "GET", &format!("/v1/connect/traffic{query}"), "");
    for query in ["", "?service=web"] {
        let answer = get(token, query).unwrap();
        assert!(answer.header("X-Consul-Results-Filtered-By-ACLs").is_some());
        assert!(!answer.good().unwrap().contains("vault"));
        let pair = &traffic(at, token, query)["Pairs"][0];
        assert_eq!(
            fields(pair, "Destination Requests Errors Observed"),
            json!(["db", 9, 4, false])
        );
    }
    assert_eq!(get(token, "?service=vault").unwrap().status, 403);
    assert_eq!(traffic(at, "root", "")["Pairs"][1]["Destination"], "vault");
    assert_eq!(traffic(at, "", "")["Pairs"], json!([]));

    // The token may read db, but not its sidecar, nor that of web.
    let node = json!({ "Node": "n", "Address": "127.0.0.1" });
    let sidecar = |of: &str| {
        let upstreams = json!([{ "DestinationName": "db", "LocalBindPort": 9191 }]);
        let proxy = json!({ "DestinationServiceName": of, "Upstreams": upstreams });
        let name = format!("hidden-{of}");
        json!({ "Kind": "connect-proxy", "Service": name, "Port": 1, "Proxy": proxy })
    };
    for service in [json!({ "Service": "db" }), sidecar("db"), sidecar("web")] {
        let mut body = node.clone();
        body["Service"] = service;
        eventually(at, "root", "PUT", "/v1/catalog/register", &body.to_string());
    }
    for (path, sign) in [
        ("/v1/list/services?fold", "\"Sidecars\""),
        ("/v1/agent/why/service/db?fold", "hidden-db"),
        ("/v1/internal/ui/service-topology/web?kind=", "\"db\""),
    ] {
        let shows = |token| {
            send(at, token, "GET", path, "")
                .unwrap()
                .good()
                .unwrap()
                .contains(sign)
        };
        assert_eq!(["root", token].map(shows), [true, false], "{path}");
    }
}

#[test]
fn a_service_has_the_callers_whose_chains_lead_to_it() {
    let agent = AgentCommand::dev(program_path()).start().unwrap();
    let at = agent.http;
    register_web(at, "old");
    register(at, "db", json!({}));
    let topology = |wait: &str| format!("/v1/internal/ui/service-topology/db?kind={wait}");
    await_text(at, "", "/v1/connect/traffic?service=old", r#""web""#);
    await_text(at, "", "/v1/catalog/services", "db-sidecar-proxy");
    assert_eq!(traffic(at, "", "?service=db")["Pairs"], json!([]));
    let index = send(at, "", "GET", &topology(""), "").unwrap().index();
    write_entry(
        at,
        "service-resolver",
        "old",
        r#"redirect { service = "db" }"#,
    );
    let changed = eventually(at, "", "GET", &topology(&format!("&index={index}")), "");
    assert_eq!(changed["Downstreams"][0]["Name"], "web");
    let pair = &traffic(at, "", "?service=db")["Pairs"][0];
    assert_eq!(
        fields(pair, "Source Declared Points"),
        json!(["web", true, []])
    );
    let via = json!([{ "Source": "web", "Targets": ["db"] }]);
    assert_eq!(traffic(at, "", "?service=old")["Via"], via);

    write_entry(
        at,
        "service-resolver",
        "old",
        r#"redirect { service = "db" datacenter = "dc2" }"#,
    );
    assert_eq!(traffic(at, "", "?service=db")["Pairs"], json!([]));
    let of_web = traffic(at, "", "?service=web");
    assert_eq!(
        fields(&of_web["Pairs"][0], "Destination Datacenter"),
        json!(["db", "dc2"])
    );
    assert_eq!(of_web["Services"].get("db"), None);
    let remote = json!([{ "Service": "db", "Datacenter": "dc2" }]);
    let via = json!([{ "Source": "web", "Targets": [], "RemoteTargets": remote }]);
    assert_eq!(traffic(at, "", "?service=old")["Via"], via);

    // This caller does not ask for the local service.
    let upstream =
        json!({ "DestinationName": "db", "Datacenter": "dc2", "LocalBindPort": free_port() });
    register(at, "far", json!({ "Upstreams": [upstream] }));
    await_text(at, "", "/v1/connect/traffic?service=far", r#""dc2""#);
    assert_eq!(traffic(at, "", "?service=db").get("Via"), None);
}

#[test]
fn a_tcp_connection_that_the_callee_rejects_fails_at_both_ends_unless_it_is_denied() {
    let config = "connect { run_sidecars = true }";
    let agent = AgentCommand::dev(program_path())
        .config(config)
        .start()
        .unwrap();
    let at = agent.http;
    write_entry(at, "service-defaults", "full", "MaxInboundConnections = 1");
    cli(at, "intention create", "-deny web vault").unwrap();
    register(at, "dead", json!({ "LocalServicePort": free_port() }));
    register(at, "full", json!({}));
    register(at, "vault", json!({}));
    for name in ["dead", "full", "vault"] {
        await_text(at, "", &format!("/v1/health/connect/{name}?passing"), name);
    }
    let names = ["dead", "full", "vault"];
    let ports = names.map(|_| free_port());
    let metrics = local(free_port());
    let upstream = |(name, port)| json!({ "DestinationName": name, "LocalBindPort": port });
    let upstreams: Vec<_> = names.into_iter().zip(ports).map(upstream).collect();
    let config = json!({ "envoy_prometheus_bind_addr": metrics.to_string() });
    register(
        at,
        "web",
        json!({ "Upstreams": upstreams, "Config": config }),
    );
    await_text(at, "", "/v1/health/connect/web?passing", "web");

    let mut held = std::net::TcpStream::connect(local(ports[1])).unwrap();
    write!(held, "GET / HTTP/1.1\r\n\r\n").unwrap();
    assert_eq!(std::io::Read::read(&mut held, &mut [0]).unwrap(), 1);
    for port in ports.repeat(3) {
        assert!(send(local(port), "", "GET", "/", "").is_err());
    }
    for (name, errors) in [("dead", 3), ("full", 3), ("vault", 0)] {
        let labels = format!(r#"listener="upstream",source="",destination="{name}""#);
        await_text(
            metrics,
            "",
            "/metrics",
            &format!("errors_total{{{labels}}} {errors}"),
        );
    }
    let names = "Requests Errors Cause";
    await_pair(
        at,
        "dead",
        names,
        &json!([3, 3, "its proxy cannot reach the application"]),
    );
    await_pair(at, "full", "Requests Errors", &json!([4, 3]));
    await_pair(at, "vault", names, &json!([0, 0, null]));
}

#[tokio::test]
async fn an_envoy_is_told_from_an_idle_sidecar_on_its_node() {
    let folder = temp_dir();
    let server = crate::server(folder.path());
    let agent = crate::start(&server);
    let at = agent.http;
    let upstream = json!({ "DestinationName": "db", "LocalBindPort": free_port() });
    let ids = ["db", "web", "web-envoy", "shop-envoy"];
    for id in ids {
        let name = id.split('-').next().unwrap();
        let upstreams = Vec::from_iter((name != "db").then_some(&upstream));
        let sidecar = json!({
            "Kind": "connect-proxy", "ID": id, "Name": format!("{name}-proxy"), "Port": free_port(),
            "Proxy": { "DestinationServiceName": name, "Upstreams": upstreams },
        });
        for service in [
            json!({ "ID": format!("{name}-app"), "Name": name }),
            sidecar,
        ] {
            agent
                .put("/v1/agent/service/register", &service.to_string())
                .unwrap();
        }
    }
    let _built_in = ["db", "web"].map(|id| proxy(at, "", &format!("-proxy-id={id}")));
    let mut envoys = XdsStreams::connect(&server).await.unwrap();
    for id in ["web-envoy", "shop-envoy"] {
        envoys
            .open(&xds_request(id, LISTENERS, std::iter::empty()))
            .await
            .unwrap();
    }
    let reporting = || {
        let services = traffic(at, "", "")["Services"].take();
        Ok(json!(["db", "web", "shop"].map(|name| fields(
            &services[name],
            "IsCounted Reporting"
        ))))
    };
    let expected = json!([[true, "all"], [false, "some"], [false, "none"]]);
    wait_until_equal("which proxies report", &expected, reporting).unwrap();
}

#[test]
fn the_status_names_an_upstream_whose_port_is_taken_until_it_is_free() {
    let agent = AgentCommand::dev(program_path()).start().unwrap();
    let at = agent.http;
    let upstream = register_web(at, "db");
    let other_program = TcpListener::bind(upstream).unwrap();
    let _sidecar = proxy(at, "", "-sidecar-for=web");
    let fault = format!("cannot listen on {upstream} (upstream db)");
    await_output(at, "status", "", &fault);
    await_text(at, "", "/v1/status/problems", "proxy-failing/web");
    drop(other_program);
    let is_named = || {
        Ok(cli(at, "status", "")
            .unwrap_or_else(|text| text)
            .contains(&fault))
    };
    wait_until_equal("the fault", &false, is_named).unwrap();
}
