//! What the background jobs of a real agent report, and that a repair ends the report.

use std::fs;
use std::net::{SocketAddr, TcpListener};

use serde_json::{Value, json};
use tribune_testkit::{Agent, AgentCommand, free_port, wait_until_equal};

use crate::support::loop_disk::run;
use crate::support::network::Network;
use crate::{program_path, server, start, stop, temp_dir};

/// Lists the failing activities that `agent` knows, each as "node part cause".
fn failing(agent: &Agent) -> anyhow::Result<Vec<String>> {
    let list: Value = serde_json::from_str(&agent.get("/v1/status/activity")?)?;
    let mut found = Vec::new();
    for known in list["Reports"].as_array().into_iter().flatten() {
        let report = &known["Report"];
        let activities = report["Activities"].as_array().into_iter().flatten();
        for activity in activities.filter(|activity| activity["Failing"].is_object()) {
            let words = [
                &report["Reporter"]["Node"],
                &activity["Activity"]["Part"],
                &activity["LastFailure"]["Failure"]["Cause"]["Code"],
            ];
            found.push(words.map(|word| word.as_str().unwrap_or("?")).join(" "));
        }
    }
    Ok(found)
}

#[track_caller]
fn await_failing(agent: &Agent, expected: &[&str]) {
    let expected: Vec<String> = expected.iter().map(|line| (*line).to_owned()).collect();
    wait_until_equal("the failing activities", &expected, || failing(agent)).expect("in time");
}

#[test]
fn a_failed_reload_stands_until_one_succeeds() {
    let dir = temp_dir();
    let file = dir.path().join("agent.hcl");
    fs::write(&file, "").unwrap();
    let command = server(&dir.path().join("data")).arg(format!("-config-file={}", file.display()));
    let agent = start(&command);

    fs::write(&file, "no_such_key = 1").unwrap();
    assert!(agent.put("/v1/agent/reload", "").is_err());
    await_failing(&agent, &["node1 reload invalid-configuration"]);

    fs::write(&file, "").unwrap();
    agent.put("/v1/agent/reload", "").unwrap();
    await_failing(&agent, &[]);
}

#[test]
fn a_reload_knows_that_a_certificate_file_is_missing() {
    let dir = temp_dir();
    let file = dir.path().join("agent.hcl");
    fs::write(&file, "").unwrap();
    let command = server(&dir.path().join("data")).arg(format!("-config-file={}", file.display()));
    let agent = start(&command);

    let missing = dir.path().join("missing.pem");
    let tls = format!("tls {{ internal_rpc {{ ca_file = {missing:?} verify_outgoing = true }} }}");
    fs::write(&file, format!("enable_agent_tls_for_checks = true\n{tls}")).unwrap();
    assert!(agent.put("/v1/agent/reload", "").is_err());
    await_failing(&agent, &["node1 reload file-missing"]);
}

#[test]
fn a_watch_whose_program_is_missing_is_reported() {
    let dir = temp_dir();
    let watch = r#"watches = [{ type = "key" key = "a" args = ["/no/such/program"] }]"#;
    let agent = start(&server(dir.path()).config(watch));
    let mut value = 0;
    let expected = vec!["node1 watch file-missing".to_owned()];
    wait_until_equal("the failing activities", &expected, || {
        value += 1;
        agent.put("/v1/kv/a", &value.to_string())?;
        failing(&agent)
    })
    .unwrap();
}

#[test]
#[ignore = "a long wait: needs twenty seconds"]
fn a_client_agent_reports_its_lost_directory_and_says_when_it_stops() {
    let dir = temp_dir();
    let servers = [server(&dir.path().join("server"))];
    let server = start(&servers[0]);
    let data = dir.path().join("client");
    let client = start(&AgentCommand::client(
        program_path(),
        "web1",
        &data,
        &servers,
    ));

    let elsewhere = dir.path().join("elsewhere");
    fs::rename(&data, &elsewhere).unwrap();
    await_failing(&server, &["web1 disk file-missing"]);
    fs::rename(&elsewhere, &data).unwrap();
    await_failing(&server, &[]);

    fs::remove_file(data.join("identity.json")).unwrap();
    await_failing(&server, &["web1 disk file-missing"]);
    stop(client);
    await_failing(&server, &[]);
}

#[test]
fn a_check_whose_program_is_missing_is_reported_unlike_one_that_fails() {
    let dir = temp_dir();
    let agent = start(&server(dir.path()).arg("-enable-script-checks"));
    for (name, program) in [("fails", "false"), ("missing", "/no/such/program")] {
        let check = format!(r#"{{"Name":"{name}","Args":["{program}"],"Interval":"1s"}}"#);
        agent.put("/v1/agent/check/register", &check).unwrap();
    }
    await_failing(&agent, &["node1 checks file-missing"]);
}

#[test]
#[ignore = "a long wait: needs twenty seconds"]
fn an_agent_that_cannot_join_knows_why_it_has_no_server() {
    let dir = temp_dir();
    let nobody = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let command = AgentCommand::client(program_path(), "web1", dir.path(), &[]);
    let client = command
        .arg(format!("-retry-join={nobody}"))
        .spawn()
        .unwrap();
    await_failing(
        &client,
        &[
            "web1 server-connection no-servers",
            "web1 join connection-refused",
        ],
    );

    fs::remove_file(dir.path().join("identity.json")).unwrap();
    let problems = || -> anyhow::Result<Vec<Value>> {
        let mut diagnosis: Value = serde_json::from_str(&client.get("/v1/status/problems")?)?;
        Ok(serde_json::from_value(diagnosis["Problems"].take())?)
    };
    let kinds = || Ok(problems()?.iter().map(|row| row["Kind"].clone()).collect());
    wait_until_equal(
        "the problems",
        &json!(["no-servers", "disk-failing"]),
        kinds,
    )
    .unwrap();
    let error = problems().unwrap()[0]["Error"].to_string();
    assert!(error.contains(&format!("cannot join {nobody}")), "{error}");
}

#[test]
fn the_end_of_an_outage_brings_no_report_about_it() {
    let dir = temp_dir();
    let servers = [server(&dir.path().join("server"))];
    let first_run = start(&servers[0]);
    let data = dir.path().join("client");
    let command = AgentCommand::client(program_path(), "web1", &data, &servers);
    let mut client = start(&command.arg("-log-level=debug"));
    let is_reported = "failing=0 delivery=Accepted";
    client.process.wait_for_log(is_reported).unwrap();

    first_run.process.kill();
    let is_held_back = "failing=1 delivery=Failed";
    client.process.wait_for_log(is_held_back).unwrap();
    let _server = start(&servers[0]);
    await_failing(&client, &[]);
    assert!(!client.process.log().contains("failing=1 delivery=Accepted"));
}

#[test]
fn a_grpc_port_that_another_program_has_is_reported() {
    let dir = temp_dir();
    let command = server(dir.path());
    let _other_program = TcpListener::bind(("127.0.0.1", command.ports["grpc"])).unwrap();
    let agent = start(&command);
    await_failing(&agent, &["node1 listener port-in-use"]);
}

#[test]
#[ignore = "a long wait: needs fifteen seconds"]
fn a_sync_block_without_keys_reports_that_it_cannot_write() {
    let dir = temp_dir();
    let template = dir.path().join("template");
    fs::write(&template, "text").unwrap();
    let obstacle = dir.path().join("out");
    fs::write(&obstacle, "not a directory").unwrap();
    let file = obstacle.join("file");
    let block = format!("sync {{ template = {template:?} file = {file:?} }}");
    let agent = start(&server(&dir.path().join("data")).config(&block));
    await_failing(&agent, &["node1 file-sync unknown"]);

    fs::remove_file(&obstacle).unwrap();
    fs::create_dir(&obstacle).unwrap();
    await_failing(&agent, &[]);
}

#[test]
#[ignore = "needs root, ip and nft"]
fn a_firewall_in_front_of_the_dns_port_is_reported() {
    let network = Network::make(1).expect("a network");
    let dir = temp_dir();
    let command = server(dir.path()).on_host(&network.namespace(0), network.address(0));
    let agent = command.spawn().unwrap();
    await_failing(&agent, &[]);
    for protocol in ["udp", "tcp"] {
        let port = command.dns().port();
        let rule = format!("add rule ip faults input {protocol} dport {port} drop");
        let namespace = format!("--net={}", network.namespace(0));
        run("nsenter", &[&namespace, "nft", &rule]).expect("a rule");
        await_failing(&agent, &["node1 listener port-blocked"]);
        network.heal();
        await_failing(&agent, &[]);
    }
}
