//! Servers that join a cluster with data, lose theirs, or return with another address.

use tribune_testkit::wait_until;

use super::{Cluster, QUICK_PROMOTION};
use crate::support::write_history::{History, load_until};
use crate::upgrades::snapshot_index;
use crate::{server, start, stop, temp_dir};

#[test]
#[cfg_attr(
    tribune_portable,
    ignore = "needs loopback addresses besides 127.0.0.1"
)]
fn a_server_returns_with_another_address() {
    let mut cluster = Cluster::start("");
    let leader = cluster.leader(&[0, 1, 2]);
    let moved = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    let earlier = cluster.commands[moved].rpc();
    cluster.commands[moved] = cluster.commands[moved].clone().arg("-bind=127.0.0.2");
    cluster.restart(moved);
    let address = format!("\"127.0.0.2:{}\"", earlier.port());
    let known = wait_until("the other servers know its address", || {
        let peers = cluster.agents[other].get("/v1/status/peers")?;
        anyhow::ensure!(
            peers.contains(&address) && !peers.contains(&earlier.to_string()),
            "{peers}"
        );
        Ok(())
    });
    known.expect("in time");
    // Now the other two need each other.
    cluster.agents.remove(leader).process.kill();
    let written = wait_until("they go on", || {
        cluster.agents[0].put("/v1/kv/key", "v").map(drop)
    });
    written.expect("in time");
    for agent in &cluster.agents {
        assert_eq!(agent.get("/v1/kv/key?raw").expect("read"), "v");
    }
}

#[test]
fn a_single_server_grows_to_three_and_is_replaced() {
    let data = temp_dir();
    let command = |name: &str| server(&data.path().join(name)).arg(format!("-node={name}"));
    let mut history = History::default();
    let first = command("node1")
        .config("raft_snapshot_threshold = 1000")
        .config(QUICK_PROMOTION);
    let join = |name: &str, other| command(name).arg("-bootstrap-expect=0").join(other);
    let others = ["node2", "node3"].map(|name| join(name, &first));
    let mut agents = vec![start(&first)];
    let first_http = agents[0].http;
    load_until(&mut history, first_http, 500, || {
        agents.extend(
            others
                .iter()
                .map(|other| other.spawn().expect("the agent starts")),
        );
        let voters = "voters=\"node1, node2, node3\"";
        agents[0]
            .process
            .wait_for_log(voters)
            .expect("all are voters");
        let has_snapshot = wait_until("a snapshot under load", || {
            anyhow::ensure!(
                snapshot_index(&data.path().join("node1")) > 0,
                "there is none"
            );
            Ok(())
        });
        has_snapshot.expect("in time");
    });
    for agent in &mut agents[1..] {
        agent.first_write().expect("a write");
        assert_eq!(history.lost(agent), 0);
    }

    stop(agents.remove(0));
    std::fs::remove_dir_all(data.path().join("node1")).expect("deleted");
    let replaced = wait_until("the others go on", || {
        agents[0].put("/v1/kv/key", "v").map(drop)
    });
    replaced.expect("in time");
    let again = join("node1", &others[0]).start().expect("ready");
    let replaced = agents[0]
        .process
        .wait_for_log("voters=\"node2, node3\" learners=node1");
    replaced.expect("it replaces its earlier self");
    assert_eq!(history.lost(&again), 0);
    assert_eq!(again.get("/v1/kv/key?raw").expect("read"), "v");
    // The catalog still has the node of the earlier server, with the same name and another id.
    again
        .put("/v1/agent/service/register", r#"{"Name":"web"}"#)
        .expect("registered");
    let listed = wait_until("the catalog has the service", || {
        let services = agents[0].get("/v1/catalog/service/web")?;
        anyhow::ensure!(services.contains("node1"), "{services}");
        Ok(())
    });
    listed.expect("in time");
}
