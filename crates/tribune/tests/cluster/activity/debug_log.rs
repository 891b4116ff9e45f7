//! Follows one request through the debug log.

use tribune_testkit::{Agent, AgentCommand, wait_until};

use super::register_web;
use crate::client_agents::resolve;
use crate::program_path;
use crate::support::calls::{await_text, eventually};

const SECRET: &str = "5c1d9e1e-6f0a-4b58-9c53-2f6f1b0e7a11";

/// Returns the log lines that share the field `request` with the first line that contains `start`.
/// Waits until one of them contains `end`.
fn lines_of_request(agent: &Agent, start: &str, end: &str) -> String {
    let mut found = String::new();
    let waited = wait_until(end, || {
        let log = agent.process.log();
        let first = log.lines().find(|line| line.contains(start));
        let mut fields = first.unwrap_or_default().split(' ');
        let id = fields.find(|field| field.starts_with("request="));
        let has_id = |line: &&str| line.split(' ').any(|field| Some(field) == id);
        found = log.lines().filter(has_id).collect::<Vec<_>>().join("\n");
        anyhow::ensure!(found.contains(end), "{log}");
        Ok(())
    });
    waited.expect("in time");
    found
}

#[test]
fn the_lines_of_one_request_share_a_field_and_never_show_its_token() {
    let tokens = format!(r#"initial_management = "{SECRET}" dns = "{SECRET}""#);
    let command = AgentCommand::dev(program_path())
        .config(&format!("acl {{ enabled = true tokens {{ {tokens} }} }}"))
        .arg("-log-level=debug");
    let agent = command.start().unwrap();
    register_web(agent.http, SECRET, 80, "passing");
    await_text(agent.http, SECRET, "/v1/catalog/services", "web");

    // A filter moves the work to another thread.
    let path = "/v1/health/service/web?filter=Service.Port==80";
    eventually(agent.http, SECRET, "GET", path, "");
    let lines = lines_of_request(&agent, path, "Request finished");
    for expected in [
        "sent with the request",
        "is_filtered_by_token=false",
        "status=200",
    ] {
        assert!(lines.contains(expected), "{lines}");
    }
    assert!(!lines.contains("/v1/catalog/services"), "{lines}");

    resolve(command.dns(), "web.service.consul").unwrap();
    let lines = lines_of_request(&agent, "name=web.service.consul", "answered a DNS question");
    for expected in ["dns or default token", "healthy=1", "is_from_memory=true"] {
        assert!(lines.contains(expected), "{lines}");
    }
    assert!(!agent.process.log().contains(SECRET));
}

#[test]
fn the_lines_of_a_dns_question_do_not_name_a_prepared_query() {
    let command = AgentCommand::dev(program_path()).arg("-log-level=debug");
    let agent = command.start().unwrap();
    let _ = resolve(command.dns(), &format!("{SECRET}.query.consul"));
    lines_of_request(&agent, "a prepared query", "answered a DNS question");
    assert!(!agent.process.log().contains(SECRET));
}
