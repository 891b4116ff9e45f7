//! Load balancers report what happens to real requests, and any agent can ask about their routes.

use anyhow::ensure;

use super::*;
use crate::support::calls::{eventually, send};

/// Sends requests until the servers know of a failing activity for `service`, and returns it with
/// its reporter.
fn await_failure(server: &Agent, address: SocketAddr, service: &str) -> (Value, Value) {
    let mut found = None;
    let waited = wait_until("a reported failure", || {
        let _ = get(address, &format!("/{service}"));
        let text = server.get(&format!("/v1/status/activity?service={service}"))?;
        let list: Value = serde_json::from_str(&text)?;
        let report = &list["Reports"][0]["Report"];
        ensure!(report["Activities"][0]["Failing"].is_object(), text);
        found = Some((report["Reporter"].clone(), report["Activities"][0].clone()));
        Ok(())
    });
    waited.expect("in time");
    found.expect("a failure")
}

fn cause(activity: &Value) -> &Value {
    &activity["LastFailure"]["Failure"]["Cause"]["Code"]
}

/// Starts a server, and the client agent `edge` with this configuration.
fn server_and_edge(dir: &std::path::Path, config: &str) -> (Agent, Agent) {
    let servers = [server(&dir.join("server"))];
    let edge = AgentCommand::client(program_path(), "edge", &dir.join("edge"), &servers);
    (start(&servers[0]), start(&edge.config(config)))
}

#[test]
fn a_wrong_port_behind_a_front_door_is_explained_on_another_node() {
    let dir = temp_dir();
    let address = new_address();
    let (server, edge) = server_and_edge(dir.path(), &from_tags(address));
    register(
        &edge,
        &definition("shop", free_port(), &["urlprefix-/shop"]),
    );
    register(
        &edge,
        &definition("web", instance("web"), &["urlprefix-/web"]),
    );
    let closed = ["urlprefix-/blog auth=staff"];
    register(&edge, &definition("blog", free_port(), &closed));
    await_answer(address, "/web", "web /web");

    let (reporter, activity) = await_failure(&server, address, "shop");
    assert_eq!(reporter["Node"], "edge");
    assert_eq!(cause(&activity), "connection-refused");

    let at = format!("-http-addr={}", server.http);
    for (path, expected_code, expected) in [
        ("shop", 2, "instance:    FAILED  503"),
        ("shop", 2, "requests for shop: "),
        ("blog", 2, "route:  FAILED  503"),
        ("web", 0, "instance:    ok  200"),
    ] {
        let (code, why) = run(&["why", "url", &at, "-try", &format!("http://t/{path}")]);
        assert!(
            code == Some(expected_code) && why.contains(expected),
            "{why}"
        );
    }
    let (code, routes) = run(&["lb", "routes", &at, "-node=edge"]);
    assert!(code == Some(0) && routes.contains("Node: edge"), "{routes}");

    let text = server.get("/v1/load-balancers/routes?service=blog");
    let list: Value = serde_json::from_str(&text.expect("the routes")).expect("JSON");
    let reason = list["FrontDoors"][0]["Routes"][0]["ClosedReason"].as_str();
    assert!(
        reason.is_some_and(|reason| reason.contains("staff")),
        "{list}"
    );

    let waited = wait_until("the refused tag", || {
        let problems = server.get("/v1/status/problems")?;
        ensure!(problems.contains("balancer-tags/blog"), problems);
        Ok(())
    });
    waited.expect("in time");
    let keys = get(server.http, "/v1/kv/tribune/?keys").expect("a response");
    assert_eq!(keys, "404", "a current cluster needs no keys for reports");
}

#[test]
fn a_front_door_in_use_is_missed_after_a_restart_without_it() {
    let dir = temp_dir();
    let address = new_address();
    let without_door = server(dir.path());
    let settings = format!(r#"routes_from_tags = true, listen = "{address}""#);
    let door = format!("load_balancer {{ {settings}, allow_on_server = true }}");
    let agent = start(&without_door.clone().config(&door));
    register(
        &agent,
        &definition("web", instance("web"), &["urlprefix-/web"]),
    );
    await_answer(address, "/web", "web /web");
    let waited = wait_until("the saved address", || {
        let saved = std::fs::read_to_string(dir.path().join("balancers-in-use.json"))?;
        ensure!(saved.contains(&address.to_string()), saved);
        Ok(())
    });
    waited.expect("in time");
    stop(agent);

    let agent = start(&without_door);
    let summary =
        format!("The load balancer at {address} on node1 was removed while it was in use.");
    let waited = wait_until("the warning", || {
        let report: Value = serde_json::from_str(&agent.get("/v1/status/problems")?)?;
        let problem = &report["Problems"][0];
        ensure!(problem["Summary"] == summary, "{report}");
        assert_eq!(problem["Reason"]["Code"], "not-configured");
        assert_eq!(report["Status"], "warning");
        Ok(())
    });
    waited.expect("in time");
}

#[test]
fn a_plain_balancer_reports_a_missing_service_and_nothing_else() {
    let dir = temp_dir();
    let address = new_address();
    let block = format!(r#"load_balancer {{ service = "shop", listen = "{address}" }}"#);
    let (server, _edge) = server_and_edge(dir.path(), &block);
    let (_, activity) = await_failure(&server, address, "shop");
    assert_eq!(cause(&activity), "no-instance");
    assert_eq!(activity["Activity"]["Name"], address.to_string());
    let all = server.get("/v1/status/activity").expect("the reports");
    assert!(!all.contains("Balancers"), "{all}");
}

#[test]
fn a_separate_balancer_reports_through_its_agent_until_it_stops() {
    let dir = temp_dir();
    let address = new_address();
    let (server, edge) = server_and_edge(dir.path(), "");
    register(
        &edge,
        &definition("shop", free_port(), &["urlprefix-/shop"]),
    );
    let mut lb = start_lb(
        edge.http,
        &["-routes-from-tags", &format!("-listen={address}")],
    );

    let (reporter, _) = await_failure(&server, address, "shop");
    assert_eq!(reporter["Kind"], "balancer");
    assert_eq!(reporter["Node"], "edge");
    let (code, routes) = run(&["lb", "routes", &format!("-http-addr={}", server.http)]);
    assert!(
        code == Some(0) && routes.contains("`tribune lb` on") && routes.contains("urlprefix-/shop"),
        "{routes}"
    );

    lb.interrupt().expect("an orderly end");
    let is_known = || {
        Ok(server
            .get("/v1/status/activity")?
            .contains(&address.to_string()))
    };
    wait_until_equal("the report", &false, is_known).expect("its end");
}

#[test]
fn a_separate_balancer_that_cannot_open_its_status_port_withdraws_its_report() {
    let agent = start(&AgentCommand::dev(program_path()));
    let address = new_address();
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let listen = format!("-listen={address}");
    let status = format!("-status-listen={}", taken.local_addr().expect("an address"));
    let flags = ["-service=web", "-drain-timeout=1s", &listen, &status];
    let mut lb = start_lb(agent.http, &flags);
    let is_known = || {
        let reports = agent.get("/v1/status/activity")?;
        Ok(reports.contains(&address.to_string()))
    };
    wait_until_equal("the report", &true, is_known).expect("its arrival");
    lb.wait_for_log("cannot listen on").expect("the error");
    wait_until_equal("the report", &false, is_known).expect("its end");
}

#[test]
fn a_report_cannot_speak_for_an_agent_or_be_of_any_size() {
    let agent = start(&AgentCommand::dev(program_path()));
    let path = "/v1/agent/load-balancers/report";
    let report = |address: &str| {
        let reporter = json!({ "Kind": "agent", "Node": "other", "ID": "made-up" });
        json!({ "Reporter": reporter, "Balancers": [{ "Address": address }] }).to_string()
    };
    assert!(agent.put(path, &report(&"x".repeat(50_000))).is_err());
    let waited = wait_until("the report", || {
        agent.put(path, &report(":80"))?;
        let list: Value = serde_json::from_str(&agent.get("/v1/status/activity")?)?;
        let known = list["Reports"].as_array().into_iter().flatten();
        let mut reporters = known.map(|known| &known["Report"]["Reporter"]);
        let found = reporters.find(|reporter| reporter["ID"] == "made-up");
        ensure!(
            found.is_some_and(|found| found["Kind"] == "balancer" && found["Node"] != "other"),
            "{list}"
        );
        Ok(())
    });
    waited.expect("in time");
}

#[test]
fn a_separate_balancer_says_which_permission_its_reports_need() {
    let acl = r#"acl { enabled = true, default_policy = "deny" }"#;
    let agent = AgentCommand::dev(program_path()).config(acl).start();
    let agent = agent.expect("the agent starts");
    let listen = format!("-listen={}", new_address());
    let mut lb = start_lb(agent.http, &["-service=web", "-log-level=debug", &listen]);
    for line in [
        "write the key prefix tribune/certificate-reports/",
        "sent a report of outcomes",
    ] {
        lb.wait_for_log(line).expect("a line");
    }
}

#[test]
fn a_separate_balancer_names_the_setting_that_refuses_its_reports() {
    for setting in [
        r#"allow_write_http_from = ["127.0.0.2/32"]"#,
        r#"block_endpoints = ["/v1/agent/load-balancers"]"#,
    ] {
        let config = format!("http_config {{ {setting} }}");
        let agent = AgentCommand::dev(program_path()).config(&config).start();
        let agent = agent.expect("the agent starts");
        let listen = format!("-listen={}", new_address());
        let mut lb = start_lb(agent.http, &["-service=web", &listen]);
        let (name, _) = setting.split_once(' ').expect("a name");
        let named = lb.wait_for_log(&format!("the agent's http_config.{name}"));
        named.expect("a line");
    }
}

#[test]
fn a_report_needs_a_write_permission_and_a_deleted_token_can_only_say_that_it_is_gone() {
    let acl = r#"acl {
        enabled = true
        default_policy = "deny"
        tokens { initial_management = "root" }
    }"#;
    let agent = AgentCommand::dev(program_path()).config(acl).start();
    let agent = agent.expect("the agent starts");
    let as_root =
        |method, path: &str, body: &str| eventually(agent.http, "root", method, path, body);
    let token_with = |name: &str, rules: &str| {
        let policy = json!({ "Name": name, "Rules": rules });
        as_root("PUT", "/v1/acl/policy", &policy.to_string());
        let token = json!({ "Policies": [{ "Name": name }] });
        as_root("PUT", "/v1/acl/token", &token.to_string())
    };
    let report_with = |token: &Value, id: &str| {
        let secret = token["SecretID"].as_str().expect("a secret");
        let report = json!({ "Reporter": { "ID": id }, "Balancers": [{ "Address": ":80" }] });
        let path = "/v1/agent/load-balancers/report";
        let answer = send(agent.http, secret, "PUT", path, &report.to_string());
        answer.expect("an answer").status
    };
    let await_status = |token: &Value, status: u16, pointer: &str, expected: &str| {
        let waited = wait_until(expected, || {
            ensure!(report_with(token, "edge") == status);
            let diagnosis = as_root("GET", "/v1/status/problems", "");
            ensure!(
                diagnosis.pointer(pointer) == Some(&json!(expected)),
                "{diagnosis}"
            );
            Ok(())
        });
        waited.expect("in time");
    };

    let reader = token_with("reader", r#"node_prefix "" { policy = "read" }"#);
    await_status(&reader, 403, "/Caveats/0/Reason", "reports-refused");
    assert_eq!(as_root("GET", "/v1/status/problems", "")["Status"], "well");

    let rules = r#"key_prefix "tribune/certificate-reports/" { policy = "write" }"#;
    let writer = token_with("writer", rules);
    assert_eq!(report_with(&writer, "edge"), 200);
    let accessor = writer["AccessorID"].as_str().expect("an accessor");
    as_root("DELETE", &format!("/v1/acl/token/{accessor}"), "");
    await_status(&writer, 200, "/Problems/0/Kind", "balancer-failing");
    assert_eq!(report_with(&writer, "another"), 403);
}

#[test]
fn the_debug_log_follows_one_request_through_each_decision() {
    let address = new_address();
    let command = AgentCommand::dev(program_path()).config(&from_tags(address));
    let mut agent = start(&command.arg("-log-level=debug"));
    let tags = ["urlprefix-/web strip=/web"];
    register(&agent, &definition("web", instance("web"), &tags));
    await_answer(
        address,
        "/web/a?password=hunter2",
        "web /a?password=hunter2",
    );
    for line in [
        "a load balancer received a request",
        "found the route of the request",
        "sending the request to an instance",
        "the instance responded",
        "sending the response to the client",
    ] {
        agent.process.wait_for_log(line).expect("a line");
    }
    assert!(!agent.process.log().contains("hunter2"));
}
