//! Three servers form a cluster, and every one of them answers for all.

use tribune_testkit::{wait_until, wait_until_equal};

use super::Cluster;
use crate::agent::shutdown::{ask, get, queries_blocking};
use crate::program;

#[test]
fn a_write_through_any_server_can_be_read_on_all() {
    let cluster = Cluster::start("");
    for (writer, agent) in cluster.agents.iter().enumerate() {
        let path = format!("/v1/kv/by/{writer}");
        agent.put(&path, "v").expect("written");
        for reader in &cluster.agents {
            for mode in ["default", "consistent"] {
                let found = reader.get(&format!("{path}?raw&{mode}"));
                assert_eq!(found.expect("found"), "v", "{mode}");
            }
            let stale = || reader.get(&format!("{path}?raw&stale"));
            wait_until_equal("a stale read", &"v".to_owned(), stale).expect("in time");
        }
    }
}

#[test]
fn a_blocking_query_on_a_follower_sees_a_write_through_another_server() {
    let cluster = Cluster::start("");
    let leader = cluster.leader(&[0, 1, 2]);
    let asked = (leader + 1) % 3;
    let written = (leader + 2) % 3;
    let asked = &cluster.agents[asked];
    asked.put("/v1/kv/key", "old").expect("written");
    let (index, _) = get(asked, "/v1/kv/key");
    let waiting_before = queries_blocking(asked);
    let waiting = ask(asked, &format!("/v1/kv/key?raw&index={index}&wait=5m"));
    let waits = wait_until("it waits", || {
        anyhow::ensure!(queries_blocking(asked) > waiting_before);
        Ok(())
    });
    waits.expect("in time");
    cluster.agents[written]
        .put("/v1/kv/key", "new")
        .expect("written");
    let answer = waiting.join().expect("an end").expect("an answer");
    assert!(answer.index() > index, "{answer:?}");
    assert_eq!(answer.good().expect("200"), "new");
}

#[test]
fn every_server_shows_all_three() {
    let cluster = Cluster::start("");
    let mut addresses: Vec<_> = cluster
        .commands
        .iter()
        .map(|command| command.rpc())
        .collect();
    addresses.sort();
    for agent in &cluster.agents {
        let shown = wait_until("it shows all", || {
            let leader = cluster.leader(&[0, 1, 2]);
            let leader_address = format!("\"{}\"", cluster.commands[leader].rpc());
            anyhow::ensure!(agent.get("/v1/status/leader")? == leader_address);
            let mut peers: Vec<std::net::SocketAddr> =
                serde_json::from_str(&agent.get("/v1/status/peers")?)?;
            peers.sort();
            anyhow::ensure!(peers == addresses, "{peers:?}");
            for (path, text) in [
                ("/v1/catalog/nodes", "\"Node\":"),
                ("/v1/catalog/service/consul", "\"ServiceName\":\"consul\""),
                ("/v1/health/state/passing", "\"CheckID\":\"serfHealth\""),
            ] {
                let found = agent.get(path)?;
                anyhow::ensure!(found.matches(text).count() == 3, "{path}: {found}");
            }
            let members = program(&["members", &format!("-http-addr={}", agent.http)]).output()?;
            let members = String::from_utf8(members.stdout)?;
            anyhow::ensure!(members.matches(" alive ").count() == 3, "{members}");
            Ok(())
        });
        shown.expect("in time");
    }
}
