//! What really happens to requests: `/v1/status/activity`, `why service` and the debug log.

mod channel;
mod debug_log;
mod own_node;
mod serving;
mod why_service;

use std::net::SocketAddr;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use serde_json::{Value, json};
use tribune_testkit::wait_until;

use crate::client_agents::resolve;
use crate::support::calls::{eventually, send};

/// The pause between two requests of a steady client.
const CLIENT_PAUSE: Duration = Duration::from_millis(100);

/// Makes `request` again and again, for as long as `watch` runs.
fn with_steady_client<T>(request: impl Fn() + Send, watch: impl FnOnce() -> T) -> T {
    let (running, ended) = channel::<()>();
    std::thread::scope(move |scope| {
        scope.spawn(move || {
            while ended.recv_timeout(CLIENT_PAUSE) == Err(RecvTimeoutError::Timeout) {
                request();
            }
        });
        let _running = running;
        watch()
    })
}

/// Looks `web` up again and again, for as long as `watch` runs.
fn with_lookups<T>(dns: SocketAddr, watch: impl FnOnce() -> T) -> T {
    with_steady_client(move || drop(resolve(dns, "web.service.consul")), watch)
}

/// Registers `web` with a TTL check, which has the given status.
fn register_web(http: SocketAddr, token: &str, port: u16, status: &str) {
    let check = json!({ "TTL": "1h", "Status": status });
    let web = json!({ "Name": "web", "Address": "127.0.0.1", "Port": port, "Check": check });
    eventually(
        http,
        token,
        "PUT",
        "/v1/agent/service/register",
        &web.to_string(),
    );
}

/// Creates a token with these rules, and returns it.
fn grant(http: SocketAddr, rules: &str) -> Value {
    let policy = json!({ "Name": uuid::Uuid::new_v4(), "Rules": rules });
    let policy = eventually(http, "root", "PUT", "/v1/acl/policy", &policy.to_string());
    let token = json!({ "Policies": [{ "ID": policy["ID"] }] });
    eventually(http, "root", "PUT", "/v1/acl/token", &token.to_string())
}

fn secret(token: &Value) -> &str {
    token["SecretID"].as_str().expect("a secret")
}

/// Asks one agent for its list of activities.
#[derive(Clone, Copy)]
struct Observer<'a> {
    http: SocketAddr,
    token: &'a str,
    query: &'a str,
}

impl<'a> Observer<'a> {
    fn at(http: SocketAddr, token: &'a str) -> Observer<'a> {
        Observer {
            http,
            token,
            query: "",
        }
    }

    fn list(self) -> anyhow::Result<Value> {
        let path = format!("/v1/status/activity?{}", self.query);
        let answer = send(self.http, self.token, "GET", &path, "")?.good()?;
        Ok(serde_json::from_str(&answer)?)
    }

    /// Returns the failing activities of a part, each with its node in the added field `Node`.
    fn failing(self, part: &str) -> anyhow::Result<Vec<Value>> {
        let list = self.list()?;
        let mut found = Vec::new();
        for known in list["Reports"].as_array().into_iter().flatten() {
            let report = &known["Report"];
            for row in report["Activities"].as_array().into_iter().flatten() {
                if row["Activity"]["Part"] == part && row.get("Failing").is_some() {
                    let mut row = row.clone();
                    row["Node"] = report["Reporter"]["Node"].clone();
                    found.push(row);
                }
            }
        }
        Ok(found)
    }

    /// Waits until an activity of `part` fails with the cause `code`, and returns it.
    fn await_failure(self, part: &str, code: &str) -> Value {
        let mut found = None;
        let waited = wait_until(&format!("{part} fails with {code}"), || {
            let rows = self.failing(part)?;
            let has_cause = |row: &&Value| row["LastFailure"]["Failure"]["Cause"]["Code"] == code;
            found = rows.iter().find(has_cause).cloned();
            anyhow::ensure!(found.is_some(), "{rows:?}");
            Ok(())
        });
        waited.expect("in time");
        found.expect("a failure")
    }

    fn await_recovery(self, part: &str) {
        let waited = wait_until(&format!("{part} works"), || {
            let rows = self.failing(part)?;
            anyhow::ensure!(rows.is_empty(), "{rows:?}");
            Ok(())
        });
        waited.expect("in time");
    }
}

fn error_of(row: &Value) -> &str {
    let error = &row["LastFailure"]["Failure"]["Error"];
    error.as_str().expect("an error")
}
