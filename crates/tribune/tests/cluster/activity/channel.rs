//! How the failures of one agent reach those who ask another, and who may see them.

use serde_json::json;
use tribune_testkit::{AgentCommand, Signal};

use super::{Observer, grant, register_web, secret, with_lookups, with_steady_client};
use crate::client_agents::{Clients, resolve};
use crate::support::calls::{CLOSED, await_text, eventually, send};
use crate::support::tls::OLD_KEY;
use crate::{program_path, temp_dir};

#[test]
fn a_failure_is_seen_through_every_agent_survives_a_new_leader_and_ends() {
    let clients = Clients::start(2);
    let failing = &clients.agents[0];
    let servers = &clients.cluster.agents;
    register_web(failing.http, "", 80, "critical");

    with_lookups(clients.commands[0].dns(), || {
        for agent in servers.iter().chain(&clients.agents) {
            let row = Observer::at(agent.http, "").await_failure("dns", "no-instance");
            assert_eq!(row["Node"], "client1");
            assert_eq!(row["Activity"]["Service"], "web");
        }

        let old_leader = clients.cluster.leader(&[0, 1, 2]);
        servers[old_leader].process.signal(Signal::KILL).unwrap();
        let mut survivors: Vec<_> = servers.iter().map(|server| server.http).collect();
        survivors.remove(old_leader);
        for http in &survivors {
            // The failure stays visible during the election, and the new leader then hears of it.
            let observer = Observer::at(*http, "");
            assert_eq!(observer.failing("dns").unwrap().len(), 1);
            eventually(*http, "", "PUT", "/v1/kv/elected", "");
            await_text(*http, "", "/v1/status/activity", r#""IsComplete":true"#);
            assert_eq!(observer.failing("dns").unwrap().len(), 1);
        }

        failing.put("/v1/agent/check/pass/service:web", "").unwrap();
        survivors.push(clients.agents[1].http);
        for http in survivors {
            Observer::at(http, "").await_recovery("dns");
        }
    });
}

#[test]
#[ignore = "a long wait: needs half a minute"]
fn a_removed_service_is_missing_for_an_api_client_and_an_invented_name_is_not_reported() {
    let clients = Clients::start(1);
    let client = clients.agents[0].http;
    let dns = clients.commands[0].dns();
    let server = clients.cluster.agents[0].http;
    register_web(server, "", 80, "critical");
    // Each server must have seen the service, because the client agent may ask any of them.
    for agent in &clients.cluster.agents {
        await_text(agent.http, "", "/v1/status/problems", "service-failing/web");
    }
    eventually(server, "", "PUT", "/v1/agent/service/deregister/web", "");

    // The invented names fail first, so they would be reported no later than the real one.
    let invented = move || {
        drop(resolve(dns, "example.com.service.consul"));
        drop(send(client, "", "GET", "/v1/health/service/typo", ""));
    };
    let lookups = move || {
        invented();
        drop(send(client, "", "GET", "/v1/health/service/web", ""));
    };
    with_steady_client(lookups, || {
        await_text(server, "", "/v1/status/problems", "service-missing/web");
        let observer = Observer::at(server, "");
        assert_eq!(observer.failing("api-lookups").unwrap().len(), 1);
        assert!(observer.failing("dns").unwrap().is_empty());

        register_web(server, "", 80, "passing");
        observer.await_recovery("api-lookups");
    });
}

#[test]
fn an_agent_without_servers_shows_its_own_failures() {
    let data = temp_dir();
    let server = AgentCommand::server(program_path(), &data.path().join("server"));
    let servers = std::slice::from_ref(&server);
    let client = AgentCommand::client(program_path(), "c1", &data.path().join("c1"), servers);
    let running_server = server.start().unwrap();
    let agent = client.start().unwrap();
    running_server.process.kill();

    let http = agent.http;
    let read = move || drop(send(http, "", "GET", "/v1/kv/a?stale", ""));
    with_lookups(client.dns(), || {
        with_steady_client(read, || {
            let observer = Observer::at(http, "");
            observer.await_failure("dns", "no-servers");
            let row = observer.await_failure("http-api", "no-servers");
            assert_eq!(row["Activity"]["Name"], "/v1/kv reads");
            assert_eq!(observer.list().unwrap()["IsComplete"], false);
        });
    });
}

#[test]
fn a_token_sees_only_the_activities_of_what_it_may_read() {
    let data = temp_dir();
    let server = AgentCommand::server(program_path(), &data.path().join("server")).config(CLOSED);
    let client = |name: &str, config: &str| {
        let servers = std::slice::from_ref(&server);
        AgentCommand::client(program_path(), name, &data.path().join(name), servers)
            .config(r#"acl { enabled = true default_policy = "deny" tokens { agent = "root" } }"#)
            .config(config)
    };
    let open = client("open", "");
    let blocked = client(
        "blocked",
        r#"http_config { block_endpoints = ["/v1/health/"] }"#,
    );
    let closed = client(
        "closed",
        r#"http_config { block_endpoints = ["/v1/status/activity"] }"#,
    );
    let agents = [&server, &open, &blocked, &closed].map(|command| command.start().unwrap());
    let [server_http, open_http, blocked_http, closed_http] =
        agents.each_ref().map(|agent| agent.http);
    register_web(open_http, "root", 80, "passing");

    let refused_read = move || drop(send(open_http, "", "GET", "/v1/kv/a", ""));
    with_lookups(open.dns(), || {
        with_steady_client(refused_read, || {
            let root = Observer::at(server_http, "root");
            let row = root.await_failure("dns", "permission-denied");
            assert_eq!(row["LastFailure"]["Failure"]["Cause"]["Token"], "dns");
            root.await_failure("api-access", "permission-denied");

            let counts = |http, token: &str| {
                ["dns", "api-access"]
                    .map(|part| Observer::at(http, token).failing(part).unwrap().len())
            };
            let node = r#"node "open" { policy = "read" } "#;
            let service = r#"service "web" { policy = "read" } "#;
            let operator = r#"operator = "read" "#;
            for (rules, expected) in [
                ([node, service].concat(), [1, 0]),
                ([node, operator].concat(), [0, 1]),
                ([service, operator].concat(), [0, 0]),
            ] {
                let token = grant(server_http, &rules);
                for http in [server_http, open_http] {
                    assert_eq!(counts(http, secret(&token)), expected, "{rules}");
                }
            }
            assert_eq!(counts(open_http, ""), [0, 0]);
            assert_eq!(counts(blocked_http, "root"), [0, 1]);

            let status = |http, token| {
                send(http, token, "GET", "/v1/status/activity", "")
                    .unwrap()
                    .status
            };
            assert_eq!(status(open_http, "nosuch"), 403);
            assert_eq!(status(closed_http, "root"), 403);
            let why = send(closed_http, "root", "GET", "/v1/agent/why/service/web", "");
            assert!(!why.unwrap().good().unwrap().contains("Activity"));
        });
    });
}

#[test]
#[ignore = "a long wait: needs fifteen seconds"]
fn another_datacenter_shows_its_own_activities_and_its_silence_is_counted_here() {
    let data = temp_dir();
    let server = |name: &str| {
        AgentCommand::server(program_path(), &data.path().join(name))
            .arg(format!("-datacenter={name}"))
            .arg(format!("-node={name}-1"))
            .arg(format!("-encrypt={OLD_KEY}"))
    };
    let east = server("east");
    let west = server("west").arg(format!(
        "-retry-join-wan=127.0.0.1:{}",
        east.ports["serf_wan"]
    ));
    let [east_agent, west_agent] = [&east, &west].map(|command| command.start().unwrap());
    let http = east_agent.http;
    await_text(http, "", "/v1/catalog/datacenters", "west");
    register_web(west_agent.http, "", 80, "critical");

    let here = Observer::at(http, "");
    with_lookups(west.dns(), || {
        let there = Observer {
            query: "dc=west&service=web",
            ..here
        };
        assert_eq!(there.await_failure("dns", "no-instance")["Node"], "west-1");
        assert!(here.failing("dns").unwrap().is_empty());
    });

    west_agent.process.kill();
    let dns = east.dns();
    let look_up = move || drop(resolve(dns, "web.service.west.consul"));
    with_steady_client(look_up, || {
        let row = here.await_failure("dns", "datacenter-unreachable");
        assert_eq!(
            row["Activity"],
            json!({ "Part": "dns", "Name": "datacenter west" })
        );
    });
}
