//! Access control for the tested programs. The test itself sends the management token. A program
//! gets a token with only its policy from the users' page.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tribune_testkit::{Agent, AgentCommand, http};

use super::page;

/// Starts an agent that denies by default.
pub fn start(command: AgentCommand) -> Result<Agent> {
    let agent = command.config(&config()).start()?;
    let status = agent.connect()?.send("GET", "/v1/kv/any", b"")?.status;
    ensure!(status == 403, "a request without a token gets the status {status}");
    Ok(agent)
}

/// The configuration of an agent that denies by default.
pub fn config() -> String {
    format!(
        r#"acl {{
            enabled = true
            default_policy = "deny"
            tokens {{ initial_management = "{MANAGEMENT}", agent = "{MANAGEMENT}" }}
        }}"#
    )
}

/// Creates the policy of a program and a token with it. Returns the token's secret.
pub fn create_token(agent: &Agent, program: &str) -> Result<String> {
    let policy = json!({"Name": program, "Rules": page::policy(program)?});
    put(agent, "/v1/acl/policy", &policy.to_string())?;
    let token = put(agent, "/v1/acl/token", &json!({"Policies": [{"Name": program}]}).to_string())?;
    let token: Value = serde_json::from_str(&token)?;
    Ok(token["SecretID"].as_str().context("the token has no secret")?.to_owned())
}

/// Reads with the management token.
pub fn get(agent: &Agent, path: &str) -> Result<Value> {
    Ok(serde_json::from_str(&send(agent, "GET", path, None)?)?)
}

/// Writes with the management token. An agent without access control ignores the token.
pub fn put(agent: &Agent, path: &str, body: &str) -> Result<String> {
    send(agent, "PUT", path, Some(body))
}

/// Deletes with the management token.
pub fn delete(agent: &Agent, path: &str) -> Result<()> {
    send(agent, "DELETE", path, None).map(drop)
}

fn send(agent: &Agent, method: &str, path: &str, body: Option<&str>) -> Result<String> {
    let answer = http::request(agent.http, method, path, &[header(MANAGEMENT)], body);
    answer.and_then(|answer| answer.good()).with_context(|| format!("{method} {path}"))
}

/// The header that carries a token.
pub fn header(secret: &str) -> (String, String) {
    ("X-Consul-Token".to_owned(), secret.to_owned())
}

/// The secret of the management token.
pub const MANAGEMENT: &str = "11111111-2222-4333-8444-555555555555";
