//! How a client agent notices that its node was removed, or that its token was deleted.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use serde_json::json;
use tribune_testkit::AgentCommand;

use super::{Observer, grant, register_web, secret};
use crate::support::calls::{CLOSED, await_text, eventually};
use crate::{program_path, temp_dir};

/// Far less than the pause between two regular runs of anti-entropy, which is at least a minute.
const NOTICE_TIME_MAX: Duration = Duration::from_secs(20);

/// A server and the client agent `c1`, which has the service `web`.
struct Agents<'a> {
    server: SocketAddr,
    client: SocketAddr,
    /// The accessor id of the client agent's token.
    accessor: &'a str,
}

/// Runs `test` with a client agent that has the additional configuration `hcl`.
fn with_client(hcl: &str, test: impl FnOnce(Agents<'_>)) {
    let data = temp_dir();
    let server = AgentCommand::server(program_path(), &data.path().join("server")).config(CLOSED);
    let server_agent = server.start().expect("a server");
    let http = server_agent.http;
    let rules = r#"node "c1" { policy = "write" } service_prefix "" { policy = "read" }"#;
    let token = grant(http, rules);
    let acl = format!(
        r#"acl {{ enabled = true tokens {{ agent = "{}" }} }}"#,
        secret(&token)
    );
    let servers = std::slice::from_ref(&server);
    let client = AgentCommand::client(program_path(), "c1", &data.path().join("c1"), servers);
    let client = client
        .config(&acl)
        .config(hcl)
        .start()
        .expect("a client agent");
    register_web(client.http, "root", 80, "passing");
    await_text(http, "root", "/v1/catalog/node/c1", "web");
    test(Agents {
        server: http,
        client: client.http,
        accessor: token["AccessorID"].as_str().expect("an id"),
    });
}

#[test]
fn a_removed_node_gets_its_services_back_once_a_write_is_rejected() {
    with_client("", |agents| {
        let http = agents.server;
        let db = json!({ "Name": "db", "Check": { "TTL": "1h" } }).to_string();
        eventually(
            agents.client,
            "root",
            "PUT",
            "/v1/agent/service/register",
            &db,
        );
        await_text(http, "root", "/v1/health/node/c1", "service:db");
        let node = json!({ "Node": "c1" }).to_string();
        eventually(http, "root", "PUT", "/v1/catalog/deregister", &node);
        let removed_at = Instant::now();
        eventually(
            agents.client,
            "root",
            "PUT",
            "/v1/agent/check/pass/service:db",
            "",
        );
        await_text(http, "root", "/v1/health/service/web?passing", "c1");
        assert!(removed_at.elapsed() < NOTICE_TIME_MAX);
    });
}

#[test]
fn a_deleted_token_is_reported_after_the_next_sync() {
    with_client(r#"ae_interval = "1s""#, |agents| {
        let Agents {
            server: http,
            accessor,
            ..
        } = agents;
        eventually(
            http,
            "root",
            "DELETE",
            &format!("/v1/acl/token/{accessor}"),
            "",
        );
        let deleted_at = Instant::now();
        Observer::at(http, "root").await_failure("anti-entropy", "token-not-found");
        assert!(deleted_at.elapsed() < NOTICE_TIME_MAX);
    });
}
