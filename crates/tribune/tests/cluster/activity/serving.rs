//! The failures of the ports that serve programs: the HTTP API, and the port for Consul's agents.

use std::net::TcpStream;

use serde_json::json;
use tribune_testkit::AgentCommand;
use tribune_testkit::consul_agent::ConsulAgent;

use super::{Observer, error_of, grant, register_web, secret, with_steady_client};
use crate::program_path;
use crate::support::calls::{CLOSED, send};

#[test]
fn one_refused_program_is_noticed_among_many_that_work() {
    let agent = AgentCommand::dev(program_path())
        .config(CLOSED)
        .start()
        .unwrap();
    let http = agent.http;
    let token = grant(http, r#"key_prefix "" { policy = "read" }"#);
    let requests = || {
        for _ in 0..20 {
            assert_eq!(
                send(http, "root", "PUT", "/v1/kv/a", "").unwrap().status,
                200
            );
        }
        assert_eq!(
            send(http, secret(&token), "PUT", "/v1/kv/a", "")
                .unwrap()
                .status,
            403
        );
        assert_eq!(
            send(http, secret(&token), "GET", "/v1/agent/self", "")
                .unwrap()
                .status,
            403
        );
    };
    with_steady_client(requests, || {
        let observer = Observer::at(http, "root");
        let row = observer.await_failure("api-access", "permission-denied");
        let error = error_of(&row);
        assert_eq!(
            error,
            "a write to /v1/kv/ from 127.0.0.1 got status 403: \
             the request needs the permission 'key:write'"
        );
        assert_eq!(observer.failing("api-access").unwrap().len(), 1);
        assert!(observer.failing("http-api").unwrap().is_empty());
    });
}

#[test]
fn a_lookup_that_its_token_empties_is_a_refusal() {
    let agent = AgentCommand::dev(program_path())
        .config(CLOSED)
        .start()
        .unwrap();
    let http = agent.http;
    register_web(http, "root", 80, "passing");
    let token = grant(http, r#"service "web" { policy = "read" }"#);
    let lookup = || {
        drop(send(
            http,
            secret(&token),
            "GET",
            "/v1/health/service/web",
            "",
        ))
    };
    with_steady_client(lookup, || {
        let row = Observer::at(http, "root").await_failure("api-access", "permission-denied");
        assert_eq!(
            error_of(&row),
            "a request from 127.0.0.1 got an empty list of instances, \
             because its token may not read any node"
        );
    });
}

#[test]
fn connections_over_the_limit_are_failures() {
    let limit = "limits { http_max_conns_per_client = 5 }";
    let agent = AgentCommand::dev(program_path())
        .config(limit)
        .start()
        .unwrap();
    let http = agent.http;
    let mut watching = agent.connect().unwrap();
    watching.send("GET", "/v1/status/leader", b"").unwrap();
    let _idle: Vec<_> = (0..5).map(|_| TcpStream::connect(http).unwrap()).collect();

    with_steady_client(
        move || drop(TcpStream::connect(http)),
        || {
            let waited = tribune_testkit::wait_until("a lasting refusal", || {
                let list = watching.send("GET", "/v1/status/activity", b"")?.good()?;
                let is_reported =
                    list.contains("http_max_conns_per_client") && list.contains("Failing");
                anyhow::ensure!(is_reported, "{list}");
                Ok(())
            });
            waited.unwrap();
        },
    );
}

#[test]
fn the_refused_calls_of_a_consul_agent_are_failures() {
    let command = AgentCommand::dev(program_path())
        .config(CLOSED)
        .config("serve_consul_agents = true");
    let agent = command.start().unwrap();
    let rpc = command.rpc();
    let call = move || {
        let mut consul = ConsulAgent::new(TcpStream::connect(rpc).unwrap()).unwrap();
        let arguments = json!({ "Key": "a", "Token": "nosuch" });
        drop(consul.call("KVS.Get", &arguments));
    };
    with_steady_client(call, || {
        let row = Observer::at(agent.http, "root").await_failure("api-access", "token-not-found");
        assert_eq!(row["Activity"]["Name"], "127.0.0.1");
        assert_eq!(
            error_of(&row),
            "a call from the Consul agent at 127.0.0.1: KVS.Get: ACL not found"
        );
    });
}
