//! Two clusters with one datacenter name in the WAN pool.

use super::plain::PlainSites;
use super::*;
use crate::kv::assert_has;

const CONFLICT: &str = "2 separate clusters are named \"west\": one has west-1.west at 127.0.0.1; \
                        another has west-2.west at 127.0.0.1";

#[test]
fn two_clusters_with_one_name_are_reported_and_get_no_requests_until_one_leaves() {
    let (sites, mut east) = PlainSites::start();
    let data = sites.folder.path().join("client");
    let servers = [sites.east_command.clone()];
    let client = AgentCommand::client(program_path(), "client", &data, &servers);
    let client = client
        .arg("-datacenter=east")
        .arg(format!("-encrypt={OLD_KEY}"))
        .start()
        .unwrap();
    let west = sites.west("west-1").start().unwrap();
    for agent in [&east, &client] {
        eventually(agent.http, "", "PUT", "/v1/kv/a?dc=west", "first");
    }
    assert!(!east.process.log().contains("separate clusters"));

    let mut namesake = sites.west("west-2").start().unwrap();
    for agent in [&mut east, &mut namesake] {
        agent.process.wait_for_log(CONFLICT).unwrap();
    }
    for agent in [&east, &client] {
        await_text(agent.http, "", "/v1/kv/a?dc=west", CONFLICT);
        await_text(
            agent.http,
            "",
            "/v1/status/problems",
            "datacenter-name-shared/west",
        );
        assert_eq!(
            send(agent.http, "", "PUT", "/v1/kv/a?dc=west", "")
                .unwrap()
                .status,
            500
        );
    }
    for (agent, other) in [(&east, "west"), (&client, "west"), (&namesake, "east")] {
        let table = sites.command(agent, "operator datacenters", "").unwrap();
        assert_has(
            table.lines().find(|row| row.starts_with("west")).unwrap(),
            CONFLICT,
        );
        let why = sites.command(agent, "why datacenter", other).unwrap_err();
        [CONFLICT, "Broken: gossip from east to west"]
            .iter()
            .for_each(|it| assert_has(&why, it));
    }
    assert_eq!(west.get("/v1/kv/a?raw").unwrap(), "first");

    // What remains is a datacenter that was rebuilt.
    namesake.put("/v1/kv/a", "second").unwrap();
    sites.command(&west, "leave", "").unwrap();
    for agent in [&east, &client] {
        await_text(agent.http, "", "/v1/kv/a?dc=west&raw", "second");
    }
    east.process
        .wait_for_log("only one cluster has this name again")
        .unwrap();
    sites.command(&east, "why datacenter", "west").unwrap();
}
