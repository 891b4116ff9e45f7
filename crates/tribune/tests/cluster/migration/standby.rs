//! A cluster in standby, in a pool that Consul's agents could join.

use std::net::TcpStream;
use std::process::Stdio;
use std::slice::from_ref;

use serde_json::{Value, json};
use tribune_testkit::consul_agent::ConsulAgent;
use tribune_testkit::{Agent, AgentCommand, wait_until_equal};

use crate::client_agents::resolve;
use crate::{program, program_path, server, start, stop, temp_dir};

const MODE: &str = "/v1/operator/mode";
const NO_LABEL: &str = "gossip_label = \"\"";

fn set_mode(agent: &Agent, mode: &str) -> Value {
    let report = agent
        .put(MODE, &format!(r#"{{"Mode":"{mode}"}}"#))
        .expect("a change");
    serde_json::from_str(&report).expect("a report")
}

#[test]
fn a_standby_outlasts_a_restart_and_a_client_agent_ends_it() {
    let dir = temp_dir();
    let data = temp_dir();
    let command = server(dir.path()).config(NO_LABEL);
    let first = start(&command);
    assert_eq!(set_mode(&first, "withdrawn")["AcceptsWrites"], false);
    stop(first);

    let second = command.start().expect("the server starts");
    let refusal = format!("{:#}", second.put("/v1/kv/a", "1").expect_err("no write"));
    assert!(
        refusal.contains("No cluster leader: this cluster is in standby"),
        "{refusal}"
    );
    let client = AgentCommand::client(program_path(), "c1", data.path(), &[command]);
    let client = client
        .config(NO_LABEL)
        .start()
        .expect("the client agent starts");
    assert!(
        client
            .get("/v1/kv/first?raw&stale")
            .expect("a read")
            .starts_with('1')
    );

    let report = set_mode(&client, "serving");
    assert_eq!(
        report["Servers"][0]["Offered"], false,
        "no agent needs that"
    );
    assert_eq!(set_mode(&client, "serving")["Index"], report["Index"]);
    client.put("/v1/kv/a", "1").expect("a write");
    stop(client);
    stop(second);
}

#[test]
fn start_in_standby_holds_a_new_cluster_back_only_until_it_is_told_to_serve() {
    let dir = temp_dir();
    let own_data = r#"service { name = "metrics" }
        config_entries { bootstrap = [{ kind = "service-defaults" name = "web" }] }"#;
    let command = server(dir.path())
        .config(NO_LABEL)
        .config("start_in_standby = true")
        .config(own_data);
    let first = command.start().expect("the server starts");
    let refusal = format!("{:#}", first.put("/v1/kv/a", "1").expect_err("no write"));
    assert!(refusal.contains("this cluster is in standby"), "{refusal}");
    first
        .put(&format!("{MODE}?force"), r#"{"Mode":"serving"}"#)
        .expect("a change");
    stop(first);
    stop(start(&command));
}

#[test]
fn with_start_in_standby_a_server_answers_no_consul_agent_before_it_has_a_mode() {
    for starts_in_standby in [false, true] {
        let dir = temp_dir();
        // Its peers never start, so no leader can set a mode.
        let command = AgentCommand::cluster(&program_path(), dir.path(), 3).remove(0);
        let config = format!("serve_consul_agents = true start_in_standby = {starts_in_standby}");
        let command = command.config(&config);
        let _server = command.spawn().expect("the server starts");
        let is_open = || Ok(TcpStream::connect(command.rpc()).is_ok());
        wait_until_equal("its port", &true, is_open).expect("in time");
        let socket = TcpStream::connect(command.rpc()).expect("a connection");
        let mut agent = ConsulAgent::new(socket).expect("a session");
        let error = agent
            .call("Status.Ping", &json!({}))
            .expect("a reply")
            .err();
        assert_eq!(
            error.as_deref(),
            starts_in_standby.then_some("No cluster leader")
        );
    }
}

#[test]
fn a_restore_says_how_to_end_a_standby() {
    let dir = temp_dir();
    let data = temp_dir();
    let command = server(dir.path());
    let server = start(&command);
    let client = AgentCommand::client(program_path(), "c1", data.path(), from_ref(&command));
    let client = client.start().expect("the client agent starts");
    let snapshot = |verb: &str, agent: &Agent| {
        let address = format!("-http-addr={}", agent.http);
        let mut command = program(&["snapshot", verb, &address, "backup.snap"]);
        let output = command
            .current_dir(data.path())
            .stderr(Stdio::piped())
            .output()
            .expect("runs");
        assert!(output.status.success(), "{output:?}");
        [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).expect("text"))
    };
    snapshot("save", &server);
    for (mode, agent, warns) in [
        ("withdrawn", &server, true),
        ("withdrawn", &client, true),
        ("serving", &server, false),
    ] {
        set_mode(&server, mode);
        let [output, errors] = snapshot("restore", agent);
        assert_eq!(output, "Restored snapshot\n");
        assert_eq!(
            errors.contains("`tribune operator mode -set=serving`"),
            warns,
            "{errors}"
        );
    }
}

#[test]
fn after_a_move_a_server_that_knows_only_client_agents_keeps_joining() {
    let dir = temp_dir();
    let client = |name: &str| {
        AgentCommand::client(program_path(), name, &dir.path().join(name), &[]).config(NO_LABEL)
    };
    let early = client("early");
    let late = client("late");
    let command = server(&dir.path().join("server"))
        .config(NO_LABEL)
        .join(&late);
    let server = start(&command.clone().arg("-retry-interval=200ms"));
    set_mode(&server, "standby");
    let _early = early
        .join(&command)
        .start()
        .expect("the client agent starts");
    let _late = late.spawn().expect("the client agent starts");
    let has_late = || Ok(server.get("/v1/agent/members")?.contains(r#""late""#));
    wait_until_equal("the late agent", &true, has_late).expect("in time");
}

#[test]
fn a_cluster_that_has_stepped_back_stays_back_until_the_other_has_left() {
    let dir = temp_dir();
    let named = |name: &str| {
        let command = server(&dir.path().join(name)).arg(format!("-node={name}"));
        command.config("serve_consul_agents = true")
    };
    let offers = |agent: &Agent, name: &str| -> anyhow::Result<bool> {
        let report: Value = serde_json::from_str(&agent.get(MODE)?)?;
        let mut servers = report["Servers"].as_array().into_iter().flatten();
        Ok(servers.any(|server| server["Name"] == name && server["Offered"] == true))
    };
    let has_other_cluster = |agent: &Agent| -> anyhow::Result<bool> {
        Ok(agent
            .get("/v1/status/problems")?
            .contains("they use another cluster"))
    };
    let command = named("real");
    let real = start(&command);
    let mut stray = start(&named("stray"));
    set_mode(&real, "standby");
    // The answer may be a complaint about the other cluster.
    let _ = stray.put(&format!("/v1/agent/join/{}", command.gossip()), "");
    stray
        .process
        .wait_for_log("leaves Consul's agents to another cluster")
        .expect("in time");
    set_mode(&stray, "standby");

    // The real cluster no longer offers itself, as during a restart.
    set_mode(&real, "withdrawn");
    wait_until_equal("its offer", &false, || offers(&stray, "real")).expect("in time");
    set_mode(&stray, "serving");
    wait_until_equal("the problem", &true, || has_other_cluster(&stray)).expect("in time");
    assert!(!offers(&stray, "stray").expect("a report"));

    drop(real);
    let is_removed = || {
        stray.put("/v1/agent/force-leave/real", "")?;
        offers(&stray, "stray")
    };
    wait_until_equal("its offer", &true, is_removed).expect("in time");
}

#[test]
fn a_withdrawn_cluster_answers_only_stale_reads_of_user_data() {
    let dir = temp_dir();
    let data = temp_dir();
    let metrics = "telemetry { prometheus_retention_time = \"1m\" }";
    let command = server(dir.path()).config(metrics);
    let server = start(&command);
    let client = AgentCommand::client(program_path(), "c1", data.path(), from_ref(&command));
    let client = client.start().expect("the client agent starts");
    let expect_refusal = |agent: &Agent, path: &str| {
        let refusal = format!("{:#}", agent.get(path).expect_err(path));
        assert!(
            refusal.contains("Consul's servers may have newer data"),
            "{path}: {refusal}"
        );
    };
    set_mode(&server, "standby");
    client
        .get("/v1/kv/first?consistent")
        .expect("its data is still the newest");

    let before = blocking_queries(&server);
    std::thread::scope(|scope| {
        for agent in [&server, &client] {
            scope.spawn(move || expect_refusal(agent, "/v1/kv/first?index=999999&wait=10m"));
        }
        let are_waiting = || Ok(blocking_queries(&server) >= before + 2);
        wait_until_equal("both queries wait", &true, are_waiting).expect("in time");
        set_mode(&server, "withdrawn");
    });
    for agent in [&server, &client] {
        for path in [
            "kv/first",
            "kv/first?consistent",
            "session/list",
            "health/service/consul",
        ] {
            expect_refusal(agent, &format!("/v1/{path}"));
        }
        for path in [
            "kv/first?stale",
            "operator/raft/configuration",
            "status/problems",
        ] {
            agent.get(&format!("/v1/{path}")).expect(path);
        }
    }
    server.get("/v1/snapshot").expect("a snapshot");
    let failure = resolve(command.dns(), "consul.service.consul").expect_err("SERVFAIL");
    assert_eq!(failure.to_string(), "status 2");

    set_mode(&server, "serving");
    client.get("/v1/kv/first").expect("a read");
    resolve(command.dns(), "consul.service.consul").expect("an answer");
}

fn blocking_queries(server: &Agent) -> u32 {
    let metrics = server
        .get("/v1/agent/metrics?format=prometheus")
        .expect("the metrics");
    let line = metrics
        .lines()
        .find(|line| line.starts_with("consul_rpc_queries_blocking"));
    line.and_then(|line| line.rsplit(' ').next()?.parse().ok())
        .expect("the gauge")
}
