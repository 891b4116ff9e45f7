//! Access control, with real processes.

mod agents;
mod apply;
mod audit;
mod feature_gates;
mod feed;
mod guards;
pub mod login;
mod matrix;
mod mutes;
mod refusals;
mod restore;
mod rollout;

use std::net::SocketAddr;

use serde_json::{Value, json};
use tribune_testkit::http::{Answer, request};
use tribune_testkit::{Agent, AgentCommand, wait_until_equal};

use crate::program_path;

const ROOT: &str = "secret-of-root";
const RECOVERY: &str = "secret-of-recovery";
const CLOSED: &str = r#"acl { enabled = true default_policy = "deny" token_ttl = "1s"
    tokens { initial_management = "secret-of-root" agent_recovery = "secret-of-recovery" } }"#;

/// A dev agent that denies by default, and its management token.
fn closed(config: &str) -> (Agent, User) {
    let agent = AgentCommand::dev(program_path())
        .config(CLOSED)
        .config(config)
        .start()
        .expect("an agent");
    let root = User::of(&agent, ROOT);
    (agent, root)
}

/// Sends requests to one agent with one token.
#[derive(Clone)]
struct User {
    http: SocketAddr,
    secret: String,
}

impl User {
    fn of(agent: &Agent, secret: &str) -> User {
        User {
            http: agent.http,
            secret: secret.to_owned(),
        }
    }

    fn with(&self, secret: &str) -> User {
        User {
            http: self.http,
            secret: secret.to_owned(),
        }
    }

    fn try_send(&self, method: &str, path: &str, body: &str) -> anyhow::Result<Answer> {
        request(
            self.http,
            method,
            path,
            &[("X-Consul-Token".into(), self.secret.clone())],
            Some(body),
        )
    }

    fn send(&self, method: &str, path: &str, body: &str) -> Answer {
        self.try_send(method, path, body).expect(path)
    }

    fn get(&self, path: &str) -> Answer {
        self.send("GET", path, "")
    }

    /// The status of a PUT.
    fn put(&self, path: &str, body: &Value) -> u16 {
        self.send("PUT", path, &body.to_string()).status
    }

    /// The answer to a PUT that must succeed.
    fn write(&self, path: &str, body: &Value) -> Value {
        parsed(&self.send("PUT", path, &body.to_string()))
    }

    /// The holder of a new token with these rules.
    fn grant(&self, rules: &str) -> User {
        let policy = json!({ "Name": uuid::Uuid::new_v4(), "Rules": rules });
        self.token(&json!({ "Policies": [{ "ID": self.write("/v1/acl/policy", &policy)["ID"] }] }))
    }

    fn token(&self, token: &Value) -> User {
        self.with(text(&self.write("/v1/acl/token", token)["SecretID"]))
    }

    fn accessor(&self) -> String {
        text(&parsed(&self.get("/v1/acl/token/self"))["AccessorID"]).to_owned()
    }

    /// Takes all policies from the token of another user.
    fn narrow(&self, other: &User) {
        self.write(&format!("/v1/acl/token/{}", other.accessor()), &json!({}));
    }

    /// Waits until a read has a string, or lacks it.
    fn await_text(&self, path: &str, text: &str, is_there: bool) {
        let has_it = || Ok(self.try_send("GET", path, "")?.text().contains(text));
        wait_until_equal(&format!("{text} in {path}"), &is_there, has_it).expect("in time");
    }
}

fn parsed(answer: &Answer) -> Value {
    serde_json::from_str(&answer.good().expect("success")).unwrap_or_default()
}

fn text(value: &Value) -> &str {
    value.as_str().expect("a text")
}
