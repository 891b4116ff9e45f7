//! What a newcomer sees after the usual first mistakes, with real agents.

use std::net::TcpListener;
use std::path::Path;
use std::process::Stdio;

use serde_json::Value;
use tribune_testkit::{Agent, AgentCommand, free_port, wait_until_equal};

use crate::locks::lock_and_run::on_terminal;
use crate::{program, program_path, temp_dir};

const HOW_TO_PASS_A_TOKEN: &str = "Set CONSUL_HTTP_TOKEN, or pass -token";

/// The result of a command.
#[derive(Debug)]
struct Ran {
    code: Option<i32>,
    output: String,
    errors: String,
}

/// Runs a command line in `directory`, against the agent at `address`.
fn run_at(directory: &Path, address: &str, line: &str) -> Ran {
    let done = program(&line.split(' ').collect::<Vec<_>>())
        .current_dir(directory)
        .env("TRIBUNE_HTTP_ADDR", address)
        .stderr(Stdio::piped())
        .output()
        .expect("it runs");
    Ran {
        code: done.status.code(),
        output: String::from_utf8_lossy(&done.stdout).into_owned(),
        errors: String::from_utf8_lossy(&done.stderr).into_owned(),
    }
}

fn run(agent: &Agent, line: &str) -> Ran {
    run_at(temp_dir().path(), &agent.http.to_string(), line)
}

fn start_dev(config: &str) -> Agent {
    let command = AgentCommand::dev(program_path()).config(config);
    command.start().expect("the agent starts")
}

/// Starts an agent that denies by default, and waits until its management token `root` works.
/// The key `a` then exists.
fn start_dev_with_acls() -> Agent {
    let agent = start_dev(
        r#"acl { enabled = true default_policy = "deny" tokens { initial_management = "root" } }"#,
    );
    wait_until_equal("the first token", &Some(0), || {
        Ok(run(&agent, "kv put -token=root a 1").code)
    })
    .expect("a write");
    agent
}

#[test]
fn a_command_that_needs_a_token_says_once_how_to_pass_one() {
    let agent = start_dev_with_acls();
    for (line, code) in [
        ("members", 2),
        ("catalog services", 0),
        ("kv get -recurse", 0),
        ("kv put a 2", 1),
        ("snapshot save backup", 1),
        ("status", 3),
    ] {
        let ran = run(&agent, line);
        assert_eq!(ran.code, Some(code), "{line}: {ran:?}");
        let hints = ran.errors.matches(HOW_TO_PASS_A_TOKEN).count();
        assert_eq!(hints, 1, "{line}: {ran:?}");
        assert!(!ran.output.contains("token"), "{line}: {ran:?}");
    }
    for line in [
        "kv get -token=root -recurse none/",
        "kv put -token=wrong a 2",
        "catalog datacenters",
    ] {
        let ran = run(&agent, line);
        assert!(!ran.errors.contains(HOW_TO_PASS_A_TOKEN), "{line}: {ran:?}");
    }
}

#[test]
fn a_token_that_the_cluster_does_not_know_gets_a_hint() {
    let agent = start_dev_with_acls();
    let hint = "SecretID, not its AccessorID, and check CONSUL_HTTP_TOKEN.";
    for line in ["kv put -token=wrong a 2", "members -token=wrong"] {
        let ran = run(&agent, line);
        assert_eq!(ran.errors.matches(hint).count(), 1, "{line}: {ran:?}");
    }

    // Here the caller's token is valid, and the one that it asks for does not exist.
    let absent = "11111111-1111-1111-1111-111111111111";
    let line = format!("acl token read -token=root -accessor-id={absent}");
    let ran = run(&agent, &line);
    assert!(ran.errors.contains("ACL not found"), "{ran:?}");
    assert!(!ran.errors.contains(hint), "{ran:?}");

    let ran = run(&agent, "acl set-agent-token -token=root default wrong");
    assert_eq!(ran.code, Some(0), "{ran:?}");
    let ran = run(&agent, "kv put a 2");
    assert!(ran.errors.contains("the agent's default token"), "{ran:?}");
}

#[test]
fn an_empty_list_needs_no_token_without_access_control() {
    assert_eq!(run(&start_dev(""), "kv get -recurse").errors, "");
}

#[test]
fn each_mistake_with_tls_names_the_flag_that_corrects_it() {
    let directory = temp_dir();
    let directory = directory.path();
    for line in ["tls ca create", "tls cert create -server"] {
        assert_eq!(run_at(directory, "", line).code, Some(0));
    }
    let port = free_port();
    let agent = start_dev(&format!(
        r#"ports {{ https = {port} }}
        tls {{ https {{
            ca_file = "{0}/consul-agent-ca.pem"
            cert_file = "{0}/dc1-server-consul-0.pem"
            key_file = "{0}/dc1-server-consul-0-key.pem"
        }} }}"#,
        directory.display()
    ));
    let tls_port = format!("{}:{port}", agent.http.ip());
    let https = format!("https://{tls_port}");
    for (address, line, advice) in [
        (&tls_port, "members", format!("-http-addr={https} ")),
        (
            &format!("https://{}", agent.http),
            "members",
            format!("-http-addr=http://{} ", agent.http),
        ),
        (&https, "members", "-ca-file=FILE".to_owned()),
        (
            &https,
            "members -ca-file=consul-agent-ca.pem -tls-server-name=other",
            "-tls-server-name=NAME".to_owned(),
        ),
    ] {
        let ran = run_at(directory, address, line);
        assert!(ran.errors.contains(&advice), "{address} {line}: {ran:?}");
        let page = "user/platforms/command-line";
        assert!(ran.errors.contains(page), "{address} {line}: {ran:?}");
    }
}

#[test]
fn flags_register_a_service_with_a_check() {
    let agent = start_dev("");
    let address = agent.http;
    for flags in [
        format!("-name=http -check-http=http://{address}/v1/status/leader"),
        format!("-name=tcp -check-tcp={address} -check-interval=1s -check-timeout=2s"),
        "-name=ttl -check-ttl=1m".to_owned(),
    ] {
        let ran = run(&agent, &format!("services register {flags}"));
        assert_eq!(ran.code, Some(0), "{ran:?}");
    }
    let checks = agent.get("/v1/agent/checks").expect("the checks");
    let checks: Value = serde_json::from_str(&checks).expect("JSON");
    for (id, field, expected) in [
        ("service:http", "Type", "http"),
        ("service:http", "Interval", "10s"),
        ("service:tcp", "Type", "tcp"),
        ("service:tcp", "Interval", "1s"),
        ("service:tcp", "Timeout", "2s"),
        ("service:ttl", "Type", "ttl"),
    ] {
        assert_eq!(checks[id][field], expected, "{checks}");
    }
}

#[test]
#[ignore = "needs script"]
fn status_points_to_the_manual_only_on_a_terminal() {
    let agent = start_dev("");
    run(&agent, "services register -name=web -check-ttl=1m");
    agent
        .put("/v1/agent/check/fail/service:web", "")
        .expect("the check fails");
    wait_until_equal("a problem", &true, || {
        Ok(run(&agent, "status").output.contains("web"))
    })
    .expect("a problem");
    assert_eq!(run(&agent, "status").errors, "");

    let program = program_path();
    let line = format!("{} status -http-addr={}", program.display(), agent.http);
    let shown = on_terminal("sh", &line)
        .wait_with_output()
        .expect("it ends");
    let shown = String::from_utf8_lossy(&shown.stdout);
    assert_eq!(shown.matches("reference/problems").count(), 1, "{shown}");
}

#[test]
fn child_processes_get_their_variables_under_both_names() {
    let agent = start_dev("");
    let directory = temp_dir();
    let directory = directory.path();
    // The script fails, because `watch` would otherwise keep running.
    std::fs::write(directory.join("child.sh"), "env > variables; exit 1").expect("a script");
    for (line, suffix) in [
        ("lock job sh child.sh", "LOCK_HELD"),
        ("watch -type=nodes sh child.sh", "INDEX"),
    ] {
        run_at(directory, &agent.http.to_string(), line);
        let variables = std::fs::read_to_string(directory.join("variables")).expect("a file");
        for prefix in ["CONSUL", "TRIBUNE"] {
            let name = format!("{prefix}_{suffix}=");
            assert!(variables.contains(&name), "{line}: {name}");
        }
    }
}

#[test]
fn configuration_errors_point_to_the_reference_once() {
    let directory = temp_dir();
    std::fs::write(directory.path().join("bad.hcl"), "a = 1\nb = 2").expect("a file");
    for line in ["validate bad.hcl", "agent -config-file=bad.hcl"] {
        let ran = run_at(directory.path(), "", line);
        assert_eq!(ran.code, Some(1));
        let links = ran.errors.matches("reference/configuration").count();
        assert_eq!(links, 1, "{line}: {ran:?}");
    }
}

/// Starts a client agent that joins `address`, and waits until its log gives `reason` for the
/// failure after the line that says that the agent is running.
fn await_join_warning(data: &Path, address: &str, reason: &str) -> Agent {
    let agent = AgentCommand::client(program_path(), "newcomer", data, &[])
        .arg("-log-level=debug")
        .arg(format!("-retry-join={address}"))
        .spawn()
        .expect("the agent starts");
    let is_warning =
        |line: &str| line.contains("[WARN]") && line.contains(address) && line.contains(reason);
    wait_until_equal("the warning", &true, || {
        let log = agent.process.log();
        let mut after_start = log.lines().skip_while(|line| !line.contains("running!"));
        Ok(after_start.any(is_warning))
    })
    .unwrap_or_else(|error| panic!("{error}: {}", agent.process.log()));
    agent
}

#[test]
fn a_refused_join_is_logged_after_the_agent_says_that_it_runs() {
    let data = temp_dir();
    await_join_warning(
        data.path(),
        &format!("127.0.0.1:{}", free_port()),
        "refused",
    );
}

#[test]
fn a_failed_join_at_another_port_names_the_gossip_port() {
    let advice = "an agent is joined at its gossip port, 8301 by default";
    let agent = start_dev("");
    let address = agent.http.to_string();
    let ran = run(&agent, &format!("join {address}"));
    assert_eq!(ran.code, Some(1), "{ran:?}");
    assert!(ran.errors.contains(advice), "{ran:?}");

    let ran = run(&agent, &format!("join -wan {address}"));
    assert!(ran.errors.contains("port, 8302 by default"), "{ran:?}");

    // Without an agent, nothing has tried the port.
    let data = temp_dir();
    let no_agent = format!("127.0.0.1:{}", free_port());
    let ran = run_at(data.path(), &no_agent, &format!("join {address}"));
    assert!(!ran.errors.contains(advice), "{ran:?}");

    await_join_warning(data.path(), &address, advice);
}

#[test]
fn a_join_without_an_answer_is_logged_before_it_times_out() {
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = silent.local_addr().expect("its address");
    let data = temp_dir();
    let agent = await_join_warning(
        data.path(),
        &address.to_string(),
        "no answer within 3 seconds",
    );

    // Closing the listener ends the attempt. That failure must not be a second warning.
    drop(silent);
    let count = |level: &str| {
        let log = agent.process.log();
        log.lines()
            .filter(|line| line.contains(level) && line.contains("cannot join an agent"))
            .count()
    };
    wait_until_equal("the failed attempt", &true, || Ok(count("[DEBUG]") > 0)).unwrap();
    assert_eq!(count("[WARN]"), 1, "{}", agent.process.log());
}

#[test]
fn a_tribune_variable_that_is_overridden_gets_a_warning() {
    let agent = start_dev("");
    let address = agent.http.to_string();
    for (tribune_address, is_warned) in [("127.0.0.1:1", true), (address.as_str(), false)] {
        let done = program(&["members"])
            .env("CONSUL_HTTP_ADDR", &address)
            .env("TRIBUNE_HTTP_ADDR", tribune_address)
            .stderr(Stdio::piped())
            .output()
            .expect("it runs");
        let errors = String::from_utf8_lossy(&done.stderr);
        assert!(done.status.success(), "{errors}");
        assert_eq!(
            errors.contains("TRIBUNE_HTTP_ADDR has no effect"),
            is_warned
        );
    }
}

#[test]
fn a_second_bootstrap_says_where_to_recover_a_lost_token() {
    let agent = start_dev(r#"acl { enabled = true default_policy = "deny" }"#);
    assert_eq!(run(&agent, "acl bootstrap").code, Some(0));

    let errors = run(&agent, "acl bootstrap").errors;
    assert!(errors.contains("If you have lost that token"), "{errors}");
    assert!(!errors.contains(HOW_TO_PASS_A_TOKEN), "{errors}");
}

#[test]
fn a_port_that_hangs_up_is_suspected_of_being_the_wrong_one() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("its address").to_string();
    std::thread::spawn(move || listener.incoming().for_each(drop));

    let errors = run_at(temp_dir().path(), &address, "members").errors;
    assert!(errors.contains("HTTP port, 8500 by default"), "{errors}");
}
