//! How agents start: after a kill, without a server, and with the name of another agent. Also one
//! whose data directory is removed.

use std::path::Path;
use std::time::{Duration, Instant};

use tribune_testkit::{Agent, AgentCommand, Signal, wait_until_equal};

use crate::{program, program_path, server, start, stop, temp_dir};

fn get(agent: &Agent, path: &str) -> String {
    agent.get(path).unwrap_or_else(|error| format!("{error:#}"))
}

#[test]
fn an_agent_starts_while_the_killed_one_still_ends() {
    let dir = temp_dir();
    let command = server(dir.path());
    let mut agent = start(&command);
    for _ in 0..5 {
        agent.process.signal(Signal::KILL).expect("it runs");
        let mut next = command.spawn().expect("the agent starts");
        next.first_write().expect("a write");
        agent = next;
    }
}

#[test]
fn a_client_agent_is_ready_once_it_uses_a_server() {
    let dir = temp_dir();
    let data = temp_dir();
    let command = server(dir.path());
    let client = AgentCommand::client(
        program_path(),
        "c1",
        data.path(),
        std::slice::from_ref(&command),
    );
    let mut client = client
        .config("retry_interval = \"1s\"")
        .spawn()
        .expect("the agent starts");
    let waits = client.next_notice().expect("a notice");
    assert!(waits.starts_with("STATUS=waiting for a server"), "{waits}");
    // Its own API answers meanwhile.
    assert!(get(&client, "/v1/agent/self").contains("\"c1\""));
    let server = start(&command);
    client.wait_until_ready().expect("ready");
    assert!(get(&client, "/v1/kv/first?raw").starts_with('1'));
    let session = client.put("/v1/session/create", "{}").expect("a session");
    assert!(session.contains("\"ID\""), "{session}");
    stop(client);
    stop(server);
}

#[test]
fn the_end_of_a_duplicate_leaves_the_first_agent_alone() {
    let dir = temp_dir();
    let first = temp_dir();
    let second = temp_dir();
    let command = server(dir.path());
    let server = start(&command);
    let client = |data| {
        let command = std::slice::from_ref(&command);
        AgentCommand::client(program_path(), "c1", data, command)
            .start()
            .expect("an agent")
    };
    let first = client(first.path());
    first
        .put("/v1/agent/service/register", r#"{"Name": "web"}"#)
        .expect("registered");
    let mut duplicate = client(second.path());
    duplicate
        .process
        .wait_for_log("have the same node name")
        .expect("a warning");
    duplicate.process.signal(Signal::TERM).expect("it runs");
    duplicate.process.wait().expect("its end");
    let mut index = 0;
    let until = Instant::now() + Duration::from_secs(5);
    let mut connection = server.connect().expect("a connection");
    while Instant::now() < until {
        // Any change ends the wait.
        let path = format!("/v1/health/service/web?passing&index={index}&wait=5s");
        let answer = connection.send("GET", &path, b"").expect("an answer");
        index = answer.index();
        assert!(
            answer.good().expect("good").contains("\"web\""),
            "the service is gone"
        );
    }
    assert!(!server.process.log().contains("node left the gossip pool"));
    stop(first);
    stop(server);
}

#[test]
fn a_server_without_its_data_directory_refuses_writes() {
    let dir = temp_dir();
    let data = dir.path().join("data");
    let mut agent = start(&server(&data));
    let aside = dir.path().join("aside");
    std::fs::rename(&data, &aside).expect("renamed");
    agent
        .process
        .wait_for_log("data directory was removed")
        .expect("what to do");
    let write = || Ok(agent.connect()?.send("PUT", "/v1/kv/a", b"1")?.status);
    wait_until_equal("a refused write", &507, write).expect("refused");
    assert!(get(&agent, "/v1/kv/first?raw").starts_with('1'));
    std::fs::rename(&aside, &data).expect("renamed");
    wait_until_equal("a write", &200, write).expect("written");
    stop(agent);
}

#[test]
fn a_first_server_that_lost_its_disk_returns_as_a_member_with_its_service() {
    let dir = temp_dir();
    let commands = AgentCommand::cluster(&program_path(), dir.path(), 2);
    let mut others: Vec<_> = commands
        .iter()
        .map(|one| one.spawn().expect("a server"))
        .collect();
    others[0].first_write().expect("a write");
    let lost = server(&dir.path().join("lost")).arg("-node=lost");
    let own_data = r#"service { name = "metrics" }
        config_entries { bootstrap = [
            { kind = "proxy-defaults" name = "global" config { protocol = "http" } },
            { kind = "service-router" name = "web" routes = [{ destination { service = "db" } }] },
            { kind = "service-intentions" name = "db" sources = [{ name = "*" action = "deny" }] },
            { kind = "service-intentions" name = "invalid" sources = "web" },
            { kind = "service-defaults" name = "web" protocol = "HTTP" },
        ] }"#;
    let agent = lost.clone().config(own_data).start().expect("a server");
    let has_entry = || Ok(agent.get("/v1/config/service-defaults/web").is_ok());
    wait_until_equal("the entry", &true, has_entry).expect("in its own cluster");
    let has_service = |at: &Agent| Ok(get(at, "/v1/catalog/services").contains("metrics"));
    wait_until_equal("the service", &true, || has_service(&agent)).expect("in its own cluster");
    // The answer may come before the server has given way.
    let _ = others[0].put(&format!("/v1/agent/join/{}", lost.gossip()), "");
    wait_until_equal("the service", &true, || has_service(&others[0])).expect("in the cluster");
    let has_key = || Ok(get(&agent, "/v1/kv/first?raw").starts_with('1'));
    wait_until_equal("the key", &true, has_key).expect("the data of the cluster");
}

/// Whether the configuration is valid with the data directory `data`, and the complaints.
fn validate(dir: &Path, hcl: &str) -> (bool, String) {
    std::fs::write(dir.join("agent.hcl"), format!("data_dir = \"data\"\n{hcl}")).expect("a file");
    let mut command = program(&["validate", "agent.hcl"]);
    command
        .current_dir(dir)
        .stderr(std::process::Stdio::piped());
    let output = command.output().expect("it runs");
    (
        output.status.success(),
        String::from_utf8(output.stderr).expect("text"),
    )
}

#[test]
fn validate_refuses_a_label_that_would_cut_off_other_datacenters() {
    const SERVES: &str = "server = true bootstrap = true serve_consul_agents = true";
    let dir = temp_dir();
    let data = dir.path().join("data");
    std::fs::create_dir(&data).unwrap();
    assert!(validate(dir.path(), SERVES).0);
    let known = r#"[{"name": "s1.dc2", "address": "127.0.7.1:8302", "tags": {}}]"#;
    std::fs::write(data.join("known-wan-servers.json"), known).unwrap();
    let (is_valid, said) = validate(dir.path(), SERVES);
    assert!(!is_valid && said.contains("other datacenters"), "{said}");
    assert!(validate(dir.path(), &format!("{SERVES} gossip_label = \"\"")).0);
}

#[test]
fn validate_and_the_start_name_what_the_servers_will_not_sign() {
    const ADVICE: &str = r#"remove ["*.example", "server.example"] from auto_encrypt.dns_san"#;
    let dir = temp_dir();
    let made = program(&["tls", "ca", "create"])
        .current_dir(dir.path())
        .output()
        .unwrap();
    assert!(made.status.success());
    let hcl = r#"ca_file = "consul-agent-ca.pem"
        auto_encrypt { tls = true dns_san = ["*.example", "web.example", "server.example"] }"#;
    let (is_valid, said) = validate(dir.path(), hcl);
    assert!(is_valid && said.contains(ADVICE), "{said}");
    let client = AgentCommand::client(program_path(), "c1", &dir.path().join("data"), &[]);
    let mut client = client.folder(dir.path()).config(hcl).spawn().unwrap();
    client
        .process
        .wait_for_log("this agent will get no certificate")
        .unwrap();
}

#[test]
fn validate_and_the_start_name_an_unknown_key_in_the_config_of_a_proxy() {
    const WARNING: &str =
        r#"service "web": these settings have no effect in this release: Config.protocl"#;
    let with_key = |key: &str| {
        let proxy = format!(r#"proxy {{ config {{ {key} = "http" }} }}"#);
        format!(
            r#"service {{ name = "web" port = 80 connect {{ sidecar_service {{ {proxy} }} }} }}"#
        )
    };
    let dir = temp_dir();
    let (is_valid, said) = validate(dir.path(), &with_key("protocol"));
    assert!(is_valid && !said.contains("no effect"), "{said}");

    let misspelled = with_key("protocl");
    let (is_valid, said) = validate(dir.path(), &misspelled);
    assert!(is_valid && said.contains(WARNING), "{said}");
    let client = AgentCommand::client(program_path(), "c1", &dir.path().join("data"), &[]);
    let mut client = client.config(&misspelled).spawn().unwrap();
    client.process.wait_for_log("Config.protocl").unwrap();
}

#[test]
fn validate_warns_where_start_in_standby_has_no_effect() {
    for (hcl, warns) in [
        ("server = true", true),
        ("serve_consul_agents = true", true),
        ("server = true serve_consul_agents = true", false),
    ] {
        let (_, said) = validate(temp_dir().path(), &format!("start_in_standby = true {hcl}"));
        assert_eq!(
            said.contains("start_in_standby has no effect"),
            warns,
            "{hcl}: {said}"
        );
    }
}

#[test]
fn validate_refuses_what_would_stop_the_start() {
    let dir = temp_dir();
    let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).unwrap();
    write("file", "text");
    std::fs::create_dir(dir.path().join("directory")).unwrap();
    let audit = |path| format!(r#"audit {{ enabled = true sink "a" {{ path = "{path}" }} }}"#);
    let validate = |hcl: &str| {
        validate(
            dir.path(),
            &format!("server = true\nbootstrap = true\n{hcl}"),
        )
    };
    let balancer = r#"load_balancer { service = "web" listen = "127.0.0.1:1" allow_on_server = true
        cert_file = "file" key_file = "file" }"#;
    let checks = r#"enable_agent_tls_for_checks = true cert_file = "file" key_file = "file""#;
    let port = tribune_testkit::free_port();
    let balancer_at = |host| {
        format!(
            r#"load_balancer {{ service = "a" listen = "{host}:{port}" allow_on_server = true }} "#
        )
    };
    for (hcl, cause) in [
        (&*audit("file/audit.json"), r#""file" is not a directory"#),
        (&audit("directory"), "it is a directory"),
        (
            r#"log_file = "file/deeper/""#,
            r#""file" is not a directory"#,
        ),
        (r#"pid_file = "directory""#, "it is a directory"),
        (r#"addresses { http = "unix://file" }"#, "is not a socket"),
        (
            &format!(r#"addresses {{ http = "unix://{}" }}"#, "x".repeat(120)),
            "too long",
        ),
        (
            r#"enable_syslog = true syslog_facility = "LOCAL9""#,
            "invalid facility",
        ),
        (checks, "it contains no certificate"),
        (balancer, "it contains no certificate"),
        (
            &format!("gossip_label = {:?}", "x".repeat(256)),
            "the label of the pool",
        ),
        (
            &(balancer_at("127.0.0.1") + &balancer_at("0.0.0.0")),
            "collides with",
        ),
    ] {
        let (is_valid, said) = validate(hcl);
        assert!(!is_valid && said.contains(cause), "{hcl}: {said}");
        let command = server(&dir.path().join("data"))
            .folder(dir.path())
            .config(hcl);
        assert!(
            !command.spawn().unwrap().process.wait().unwrap().success(),
            "{hcl}"
        );
    }
    assert!(validate(&audit("missing/deeper/audit.json")).0);
    assert!(!dir.path().join("missing").exists());
    let (is_valid, said) = validate(r#"addresses { http = "unix://missing/socket" }"#);
    assert!(
        is_valid && said.contains("of a socket is missing"),
        "{said}"
    );
    for fields in ["", r#"name = "web" protocol = []"#] {
        let entry = format!(r#"{{ kind = "service-defaults" {fields} }}"#);
        let (is_valid, said) = validate(&format!("config_entries {{ bootstrap = [{entry}] }}"));
        assert!(
            is_valid && said.contains("bootstrap[0]: it would not be written"),
            "{said}"
        );
    }
    let intentions = r#"{ kind = "service-intentions" name = "web" sourcse = [] }"#;
    let (_, said) = validate(&format!("config_entries {{ bootstrap = [{intentions}] }}"));
    assert!(said.contains("all its callers are denied"), "{said}");
    assert!(
        said.contains(r#"1 error occurred: * invalid config key "sourcse""#),
        "{said}"
    );
    // The data directory shows that the agent runs on this machine.
    let (is_valid, said) = validate(r#"client_addr = "192.0.2.1""#);
    assert!(
        is_valid && said.contains("it has no address 192.0.2.1"),
        "{said}"
    );
}

#[test]
fn an_agent_that_has_no_token_yet_logs_no_warning_for_it() {
    let dir = temp_dir();
    let data = temp_dir();
    let closed = r#"acl { enabled = true default_policy = "deny" }"#;
    let command = server(dir.path()).config(closed);
    let _server = command.start().unwrap();
    let client = AgentCommand::client(
        program_path(),
        "c1",
        data.path(),
        std::slice::from_ref(&command),
    );
    let mut client = client.config(closed).start().unwrap();
    client
        .process
        .wait_for_log("once it has a valid token")
        .unwrap();
    let log = client.process.log();
    assert!(
        !log.contains("refuse a token") && !log.contains("keeps an old state"),
        "{log}"
    );
}

#[test]
fn the_wildcard_address_serves_an_advertised_ipv6_address() {
    if std::net::UdpSocket::bind("[::1]:0").is_err() {
        // The unit tests of the sockets cover a machine without IPv6.
        return;
    }
    let dir = temp_dir();
    let data = temp_dir();
    let everywhere = |command: AgentCommand, advertised: &str| {
        command
            .arg("-bind=0.0.0.0")
            .arg("-client=0.0.0.0")
            .arg(format!("-advertise={advertised}"))
    };
    let allowed = r#"http_config { allow_write_http_from = ["127.0.0.0/8"] }
        serf_lan_allowed_cidrs = ["127.0.0.0/8", "::1/128"]"#;
    let command = everywhere(server(dir.path()), "::1").config(allowed);
    let server = start(&command);
    let client = AgentCommand::client(
        program_path(),
        "c1",
        data.path(),
        std::slice::from_ref(&command),
    );
    let client = everywhere(client, "127.0.0.1").start().unwrap();
    client.put("/v1/kv/through-ipv6", "1").unwrap();
    assert!(get(&client, "/v1/status/leader").contains("[::1]:"));
    assert!(get(&server, "/v1/agent/members").contains(r#""Addr":"127.0.0.1""#));
    std::net::TcpStream::connect(("::1", command.dns().port())).unwrap();
    let at = format!("-http-addr=[::1]:{}", command.http().port());
    assert!(
        program(&["kv", "put", &at, "from-localhost", "1"])
            .status()
            .unwrap()
            .success()
    );
    for address in ["::1", "127.0.0.1"] {
        let to = (
            address.parse::<std::net::IpAddr>().unwrap(),
            command.dns().port(),
        );
        let answer = tribune_testkit::recording::dig(to.into(), "consul.service.consul AAAA");
        assert!(answer.unwrap().join("\n").contains("AAAA ::1"), "{address}");
    }
}
