//! One server of three continues after the data of the others is lost.

use std::path::PathBuf;
use std::process::Stdio;

use serde_json::{Value, json};
use tribune_testkit::{wait_until, wait_until_equal};

use super::{Cluster, QUICK_PROMOTION};
use crate::agent::shutdown::get;
use crate::program;
use crate::support::write_history::{History, load_until};

impl Cluster {
    /// Runs `recover` on the data of a server. Returns its output, or its error.
    fn recover(&self, server: usize, flags: &[&str]) -> Result<String, String> {
        let data = format!("-data-dir={}", self.data_of(server).display());
        let words = [&["recover", data.as_str()], flags].concat();
        let said = program(&words)
            .stderr(Stdio::piped())
            .output()
            .expect("its end");
        let text = |bytes| String::from_utf8(bytes).expect("text");
        if said.status.success() {
            Ok(text(said.stdout))
        } else {
            Err(text(said.stderr))
        }
    }
}

/// The file that names the Raft id.
struct Identity(PathBuf);

impl Identity {
    fn read(&self) -> Value {
        serde_json::from_slice(&std::fs::read(&self.0).expect("read")).expect("JSON")
    }

    /// Writes the plan to take another Raft id.
    fn plan(&self, identity: &Value, incarnation: &Value) {
        let mut identity = identity.clone();
        identity["recovered"] = incarnation.clone();
        std::fs::write(&self.0, identity.to_string()).expect("written");
    }
}

#[test]
fn one_of_three_servers_continues_and_the_others_join_again() {
    let mut cluster = Cluster::start(QUICK_PROMOTION);
    let leader = cluster.leader(&[0, 1, 2]);
    let survivor = (leader + 1) % 3;
    let third = (leader + 2) % 3;
    let mut history = History::default();
    load_until(&mut history, cluster.agents[leader].http, 300, || {});
    cluster.agents[leader]
        .put("/v1/kv/kept", "v")
        .expect("written");
    let kept = || cluster.agents[survivor].get("/v1/kv/kept?raw&stale");
    wait_until_equal("the survivor has all", &"v".to_owned(), kept).expect("in time");
    let refused = cluster.recover(survivor, &[]).expect_err("it runs");
    assert!(refused.contains("is in use by process"), "{refused}");

    // The other two acknowledge writes that the survivor never gets.
    cluster.agents[survivor].process.pause().expect("it runs");
    for number in 0..50 {
        cluster.agents[leader]
            .put(&format!("/v1/kv/lost/{number}"), "v")
            .expect("written");
    }
    let (shown, _) = get(&cluster.agents[leader], "/v1/kv/lost/?keys");
    cluster.agents.clear();
    std::fs::remove_dir_all(cluster.data_of(leader)).expect("deleted");

    let described = cluster.recover(survivor, &[]).expect("described");
    assert!(described.contains("Nothing has changed."), "{described}");
    for name in ["node1", "node2", "node3"] {
        assert!(described.contains(name), "{described}");
    }
    // An earlier attempt ended before it wrote the new state.
    let identity = Identity(cluster.data_of(survivor).join("identity.json"));
    let before = identity.read();
    identity.plan(&before, &json!("00000000-0000-0000-0000-000000000001"));
    assert_eq!(
        cluster.recover(survivor, &[]).expect("described"),
        described
    );
    assert_eq!(identity.read(), before);
    cluster.recover(survivor, &["-lead"]).expect("recovered");
    // As if the process had ended directly after it wrote the new state.
    let after = identity.read();
    assert_ne!(after["incarnation"], before["incarnation"]);
    identity.plan(&before, &after["incarnation"]);
    let refused = cluster
        .recover(survivor, &["-lead"])
        .expect_err("it leads alone");
    assert!(refused.contains("the only one in its cluster"), "{refused}");
    let mut first = cluster.commands[survivor]
        .spawn()
        .expect("the agent starts");
    first.first_write().expect("a write");
    assert_eq!(history.lost(&first), 0);
    assert_eq!(first.get("/v1/kv/kept?raw").expect("read"), "v");
    let (index, _) = get(&first, "/v1/kv/kept");
    assert!(index > shown, "the index went back from {shown} to {index}");
    assert!(first.get("/v1/kv/lost/1").is_err());

    // The third server comes back with its old data.
    let mut old = cluster.commands[third].spawn().expect("the agent starts");
    assert_eq!(old.process.wait().expect("its end").code(), Some(1));
    let said = old.process.log();
    assert!(
        said.contains("recovered from the data of another server"),
        "{said}"
    );
    first
        .process
        .wait_for_log("refused a server")
        .expect("reported");
    std::fs::remove_dir_all(cluster.data_of(third)).expect("deleted");

    let others = [leader, third].map(|server| cluster.commands[server].spawn().expect("starts"));
    first
        .process
        .wait_for_log("voters=\"node1, node2, node3\"")
        .expect("all have votes");
    drop(first);
    let written = wait_until("they go on", || others[0].put("/v1/kv/key", "v").map(drop));
    written.expect("in time");
    assert_eq!(others[1].get("/v1/kv/kept?raw").expect("read"), "v");
    assert_eq!(history.lost(&others[1]), 0);
}
