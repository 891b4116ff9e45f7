//! A cluster in standby, in a pool that Consul's agents could join.

use serde_json::Value;
use tribune_testkit::{Agent, AgentCommand};

use crate::{program_path, server, start, stop, temp_dir};

const MODE: &str = "/v1/operator/mode";
const NO_LABEL: &str = "gossip_label = \"\"";

fn set_mode(agent: &Agent, mode: &str) -> Value {
    let report = agent.put(MODE, &format!(r#"{{"Mode":"{mode}"}}"#)).expect("a change");
    serde_json::from_str(&report).expect("a report")
}

#[test]
fn a_standby_outlasts_a_restart_and_a_client_agent_ends_it() {
    let (dir, data) = (temp_dir(), temp_dir());
    let command = server(dir.path()).config(NO_LABEL);
    let first = start(&command);
    assert_eq!(set_mode(&first, "withdrawn")["AcceptsWrites"], false);
    stop(first);

    let second = command.start().expect("the server starts");
    let refusal = format!("{:#}", second.put("/v1/kv/a", "1").expect_err("no write"));
    assert!(refusal.contains("No cluster leader: this cluster is in standby"), "{refusal}");
    let client = AgentCommand::client(program_path(), "c1", data.path(), &[command]);
    let client = client.config(NO_LABEL).start().expect("the client agent starts");
    assert!(client.get("/v1/kv/first?raw").expect("a read").starts_with('1'));

    let report = set_mode(&client, "serving");
    assert_eq!(report["Servers"][0]["Offered"], false, "no agent needs that");
    assert_eq!(set_mode(&client, "serving")["Index"], report["Index"]);
    client.put("/v1/kv/a", "1").expect("a write");
    stop(client);
    stop(second);
}
