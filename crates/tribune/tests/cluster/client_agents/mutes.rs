//! Muting a problem through a client agent.

use serde_json::Value;
use tribune_testkit::{Agent, wait_until_equal};

use super::Clients;
use crate::commands::output;

fn mutes(agent: &Agent) -> Vec<Value> {
    let listed = output(agent, "status mutes -format=json").expect("the mutes");
    serde_json::from_str(&listed).expect("a list")
}

#[test]
fn a_mute_is_known_everywhere_until_it_is_ended_or_expires() {
    let clients = Clients::start(1);
    let client = &clients.agents[0];
    let run = |line: &str| output(client, line).expect(line);

    let confirmation = run("status mute -for=2h -reason=planned node-lost/c1");
    assert!(confirmation.starts_with("Muted node-lost/c1 until 2"));
    let listed = mutes(client);
    assert_eq!(listed[0]["Reason"], "planned");
    assert_ne!(listed[0]["By"], "");
    for server in &clients.cluster.agents {
        assert_eq!(mutes(server), listed);
    }
    assert!(run("status mutes").contains("node-lost/c1"));

    assert_eq!(run("status unmute node-lost/c1"), "Unmuted node-lost/c1\n");
    assert_eq!(output(client, "status unmute node-lost/c1"), None);
    assert_eq!(run("status mutes"), "No problem is muted.\n");

    run("status mute -for=2s -reason=planned node-lost");
    wait_until_equal("the expiry", &0, || Ok(mutes(client).len())).expect("in time");
}
