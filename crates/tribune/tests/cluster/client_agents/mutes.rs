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

#[test]
fn a_mute_changes_the_verdict_at_once_and_the_problem_stays_listed() {
    let clients = Clients::start(1);
    let client = &clients.agents[0];
    let run = |line: &str| output(client, line).expect(line);
    let diagnosis = || -> Value {
        let json = client.get("/v1/status/problems").expect("a diagnosis");
        serde_json::from_str(&json).expect("JSON")
    };
    run("maint -enable -reason=kernel");
    wait_until_equal("only the maintenance", &true, || {
        let found = diagnosis();
        let is_complete = found["Unchecked"].as_array().is_some_and(Vec::is_empty);
        Ok(
            is_complete
                && found["Total"] == 1
                && found["Problems"][0]["Kind"] == "node-maintenance",
        )
    })
    .expect("in time");

    for id in ["node-maintenance/client1", "node-maintenance"] {
        assert_eq!(diagnosis()["Status"], "warning");
        run(&format!("status mute -for=1h -reason=planned {id}"));
        let muted = diagnosis();
        assert_eq!(muted["Status"], "well");
        let listed = &mutes(client)[0];
        let is_one_problem = muted["Problems"][0]["ID"] == listed["ID"];
        assert_eq!(listed["WarningsOnly"], is_one_problem);
        for field in ["Reason", "Until", "By"] {
            assert_eq!(muted["Problems"][0]["Mute"][field], listed[field]);
        }
        assert!(run("status").contains("[muted warning]"));
        run(&format!("status unmute {id}"));
    }
    assert_eq!(output(client, "status"), None);
}
