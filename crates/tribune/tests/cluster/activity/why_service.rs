//! `why service` next to real requests, and its probe.

use std::io::Write;
use std::net::{SocketAddr, TcpListener};
use std::process::Stdio;
use std::time::{Duration, Instant};

use serde_json::json;
use tribune_testkit::{AgentCommand, wait_until};

use super::{Observer, grant, register_web, secret, with_lookups, with_steady_client};
use crate::client_agents::resolve;
use crate::support::calls::{CLOSED, await_text, eventually, send};
use crate::{program, program_path, temp_dir};

/// Runs `why service` for `web`, and returns its exit code and its standard output.
fn why(http: SocketAddr, token: &str, flags: &[&str]) -> (Option<i32>, String) {
    let mut command = program(&["why", "service"]);
    command.args([format!("-http-addr={http}"), format!("-token={token}")]);
    let output = command.args(flags).arg("web").output().expect("it runs");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    (output.status.code(), text)
}

/// Waits until the output of `why service` contains `expected`, and returns it.
fn await_why(http: SocketAddr, token: &str, expected: &str) -> String {
    let mut text = String::new();
    let waited = wait_until(expected, || {
        (_, text) = why(http, token, &[]);
        anyhow::ensure!(text.contains(expected), "{text}");
        Ok(())
    });
    waited.expect("in time");
    text
}

#[test]
fn an_instance_is_not_in_dns_without_a_word_while_another_agent_fails_to_find_it() {
    let data = temp_dir();
    let server = AgentCommand::server(program_path(), &data.path().join("server"))
        .config(CLOSED)
        .config(r#"acl { tokens { dns = "root" } }"#);
    let servers = std::slice::from_ref(&server);
    let client = AgentCommand::client(program_path(), "c1", &data.path().join("c1"), servers)
        .config(r#"acl { enabled = true tokens { agent = "root" dns = "deleted" } }"#);
    let [server_agent, _client_agent] = [&server, &client].map(|command| command.start().unwrap());
    let http = server_agent.http;
    register_web(http, "root", 80, "passing");

    with_lookups(client.dns(), || {
        Observer::at(http, "root").await_failure("dns", "token-not-found");
        let text = await_why(http, "root", "but real lookups fail on c1: ");
        assert!(text.contains("DNS lookups on c1: "), "{text}");
        assert!(text.contains("web.service.consul: ACL not found"), "{text}");
    });
}

#[test]
fn the_probe_shows_the_step_that_fails() {
    let command = AgentCommand::dev(program_path()).config(CLOSED);
    let agent = command.start().unwrap();
    let http = agent.http;
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    register_web(http, "root", address.port(), "passing");
    await_why(http, "root", "passing: in");
    let probe = |expected_code, expected_line: &str| {
        let (code, text) = why(http, "root", &["-try"]);
        assert_eq!(code, Some(expected_code), "{text}");
        assert!(
            text.lines().last().unwrap().contains(expected_line),
            "{text}"
        );
    };

    probe(
        2,
        &format!("dns:  FAILED  web.service.consul at {}", command.dns()),
    );
    eventually(
        http,
        "root",
        "PUT",
        "/v1/agent/token/dns",
        r#"{"Token": "root"}"#,
    );
    probe(0, &format!("tcp:  ok  connected to {address}"));
    drop(listener);
    probe(
        2,
        &format!("tcp:  FAILED  cannot connect to {address}: Connection refused"),
    );
    let (code, text) = why(http, "root", &[]);
    assert_eq!(code, Some(0));
    assert!(!text.contains("DNS lookups"), "probes were counted: {text}");

    let reader = grant(http, r#"service "web" { policy = "read" }"#);
    let refused = send(
        http,
        secret(&reader),
        "GET",
        "/v1/agent/why/service/web?try",
        "",
    )
    .unwrap();
    assert_eq!(refused.status, 403);
    assert!(refused.text().contains("agent:read"));
}

#[test]
fn a_deleted_token_is_shown_as_the_cause_of_a_stale_check() {
    let data = temp_dir();
    let server = AgentCommand::server(program_path(), &data.path().join("server")).config(CLOSED);
    let servers = std::slice::from_ref(&server);
    let client = AgentCommand::client(program_path(), "c1", &data.path().join("c1"), servers)
        .config(r#"acl { enabled = true tokens { agent = "root" } }"#);
    let [server_agent, client_agent] = [&server, &client].map(|command| command.start().unwrap());
    let token = grant(server_agent.http, r#"service "web" { policy = "write" }"#);
    register_web(client_agent.http, secret(&token), 80, "critical");
    await_why(
        server_agent.http,
        "root",
        "passing: out: check service:web is critical",
    );

    let path = format!("/v1/acl/token/{}", token["AccessorID"].as_str().unwrap());
    eventually(server_agent.http, "root", "DELETE", &path, "");
    let passing = json!({ "Status": "passing" }).to_string();
    eventually(
        client_agent.http,
        "root",
        "PUT",
        "/v1/agent/check/update/service:web",
        &passing,
    );
    for http in [server_agent.http, client_agent.http] {
        let text = await_why(http, "root", "catalog: its agent cannot update the catalog");
        assert!(text.contains("ACL not found"), "{text}");
        assert!(
            text.contains("passing: out: the catalog is out of date"),
            "{text}"
        );
    }
    let (_, text) = why(client_agent.http, "root", &[]);
    let both_results = "check service:web is passing on its agent, and still critical in the";
    assert!(text.contains(both_results), "{text}");
}

#[test]
fn a_taken_node_name_is_shown_as_the_cause_of_a_missing_instance() {
    let data = temp_dir();
    let server = AgentCommand::server(program_path(), &data.path().join("server"));
    let client = |folder: &str| {
        let servers = std::slice::from_ref(&server);
        AgentCommand::client(program_path(), "twin", &data.path().join(folder), servers)
    };
    let server_agent = server.start().unwrap();
    let _first = client("first").start().unwrap();
    await_text(server_agent.http, "", "/v1/catalog/nodes", "twin");
    let clone = client("clone").spawn().unwrap();
    register_web(clone.http, "", 80, "passing");

    let text = await_why(clone.http, "", "same node name");
    assert!(
        text.contains("out: the agent cannot write it to the catalog"),
        "{text}"
    );
}

#[test]
fn failing_lookups_of_a_lost_tag_are_shown_but_not_blamed_on_the_instance() {
    let command = AgentCommand::dev(program_path());
    let agent = command.start().unwrap();
    let http = agent.http;
    let dns = command.dns();
    let register = |tag: &str| {
        let web = json!({ "Name": "web", "Port": 80, "Tags": [tag] }).to_string();
        eventually(http, "", "PUT", "/v1/agent/service/register", &web);
    };
    register("primary");
    await_why(http, "", "passing: in");

    let look_up = move || drop(resolve(dns, "primary.web.service.consul"));
    look_up();
    register("replica");
    with_steady_client(look_up, || {
        let text = await_why(http, "", "failing for");
        assert!(text.contains("DNS lookups with tag primary on "), "{text}");
        assert!(text.contains("DNS:     in"), "{text}");
        assert!(!text.contains("real lookups fail"), "{text}");
    });
}

#[test]
fn an_unknown_service_is_traced_to_the_node_that_has_left() {
    let data = temp_dir();
    let server = AgentCommand::server(program_path(), &data.path().join("server"));
    let agent = server.start().unwrap();
    let http = agent.http;
    let web = json!({ "Service": "web", "Port": 80 });
    let node = json!({ "Node": "c1", "Address": "127.0.0.1", "Service": web });
    eventually(http, "", "PUT", "/v1/catalog/register", &node.to_string());

    with_lookups(server.dns(), || {
        await_why(http, "", "DNS lookups on ");
        // The diagnosis remembers only the instances that it has seen.
        eventually(http, "", "GET", "/v1/status/problems", "");
        let node = json!({ "Node": "c1" }).to_string();
        eventually(http, "", "PUT", "/v1/catalog/deregister", &node);

        let expected = "Its last instance was on c1, which has left the cluster. Requests for it \
                        have failed since 2";
        let waited = wait_until(expected, || {
            let address = format!("-http-addr={http}");
            let mut command = program(&["why", "service", &address, "web"]);
            let output = command.stderr(Stdio::piped()).output()?;
            let text = String::from_utf8_lossy(&output.stderr);
            anyhow::ensure!(text.contains(expected), "{text}");
            Ok(())
        });
        waited.expect("in time");
    });
}

#[test]
fn a_url_without_a_route_points_to_a_mistyped_tag() {
    let block = format!(
        r#"load_balancer {{ routes_from_tags = true listen = "127.0.0.1:{}" }}"#,
        tribune_testkit::free_port()
    );
    let command = AgentCommand::dev(program_path()).config(&block);
    let agent = command.start().unwrap();
    let web = json!({ "Name": "web", "Port": 80, "Tags": ["url-prefix-/typo"] }).to_string();
    eventually(agent.http, "", "PUT", "/v1/agent/service/register", &web);

    let expected = r#"service "web" starts with "url-prefix-" instead of "urlprefix-""#;
    let waited = wait_until(expected, || {
        let address = format!("-http-addr={}", agent.http);
        let output = program(&["why", "url", &address, "http://example.org/typo"]).output()?;
        let text = String::from_utf8_lossy(&output.stdout);
        anyhow::ensure!(text.contains(expected), "{text}");
        Ok(())
    });
    waited.expect("in time");
}

#[test]
#[cfg_attr(
    tribune_portable,
    ignore = "needs /dev/stdin, which Linux lacks without procfs"
)]
fn the_token_may_come_from_a_pipe() {
    let command = AgentCommand::dev(program_path()).config(CLOSED);
    let agent = command.start().unwrap();
    register_web(agent.http, "root", 80, "passing");
    await_why(agent.http, "root", "passing: in");

    let address = format!("-http-addr={}", agent.http);
    for (subcommand, services, expected) in [
        ("service", &["web"][..], "passing: in"),
        ("connection", &["web", "db"], "Broken: "),
    ] {
        let mut command = program(&["why", subcommand, &address, "-token-file=/dev/stdin"]);
        command.args(services).stdin(Stdio::piped());
        let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(b"root").unwrap();
        let output = child.wait_with_output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(text.contains(expected), "{output:?}");
    }
}

#[test]
fn why_connection_does_not_wait_for_a_leader() {
    let hold_time = Duration::from_secs(60);
    let hold = format!(r#"performance {{ rpc_hold_timeout = "{hold_time:?}" }}"#);
    let data = temp_dir();
    let mut agents: Vec<_> = AgentCommand::cluster(&program_path(), data.path(), 2)
        .into_iter()
        .map(|server| server.config(&hold).spawn().unwrap())
        .collect();
    let http = agents[0].http;
    register_web(http, "", 80, "passing");
    await_why(http, "", "passing: in");
    drop(agents.pop());
    await_text(http, "", "/v1/status/leader", r#""""#);

    let start = Instant::now();
    let address = format!("-http-addr={http}");
    let mut command = program(&["why", "connection", &address, "web", "db"]);
    let output = command.output().unwrap();
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    assert!(start.elapsed() < hold_time, "{output:?}");
}

#[test]
fn the_probe_works_while_the_cluster_has_no_leader() {
    let data = temp_dir();
    let servers = AgentCommand::cluster(&program_path(), data.path(), 2);
    let mut agents: Vec<_> = servers
        .iter()
        .map(|server| server.spawn().unwrap())
        .collect();
    let http = agents[0].http;
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    register_web(http, "", listener.local_addr().unwrap().port(), "passing");
    await_why(http, "", "passing: in");

    drop(agents.pop());
    await_text(http, "", "/v1/status/leader", r#""""#);
    let (code, text) = why(http, "", &["-try"]);
    assert_eq!(code, Some(0), "{text}");
    assert!(text.contains("tcp:  ok  connected to"), "{text}");
}
