//! Operating a real agent: reload, the log as a stream, HTTPS and unix sockets.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

use tempfile::TempDir;
use tribune_testkit::http::Connection;
use tribune_testkit::{
    Agent, AgentCommand, Signal, WAIT_MAX, free_port, uninterrupted, wait_until,
};

use crate::{program, program_path, server, start, stop, temp_dir};

/// A folder for one test, with a configuration file.
struct Folder(TempDir);

impl Folder {
    fn new() -> Folder {
        Folder(temp_dir())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, text: &str) {
        std::fs::write(self.path("agent.hcl"), text).expect("the configuration");
    }

    /// The command with the same ports each time.
    fn command(&self) -> AgentCommand {
        let file = format!("-config-file={}", self.path("agent.hcl").display());
        server(&self.path("data")).arg(file)
    }

    fn start(&self) -> Agent {
        start(&self.command())
    }
}

fn get(agent: &Agent, path: &str) -> String {
    agent.get(path).expect("an answer")
}

fn reload(agent: &Agent) {
    assert_eq!(agent.put("/v1/agent/reload", "").expect("reloaded"), "");
}

/// Repeats a request until the answer is as expected, or fails with the last one.
fn eventually(agent: &Agent, path: &str, wanted: impl Fn(&str) -> bool) {
    let waited = wait_until(path, || {
        let body = agent.get(path)?;
        anyhow::ensure!(wanted(&body), "{body}");
        Ok(())
    });
    waited.expect("in time");
}

#[test]
fn a_reload_applies_a_valid_file_and_ignores_an_invalid_one() {
    let folder = Folder::new();
    folder.write("service { name = \"early\" port = 1 }");
    let agent = folder.start();
    eventually(&agent, "/v1/agent/services", |body| {
        body.contains("\"early\"")
    });

    folder.write("service { name = \"late\" port = 2 }");
    reload(&agent);
    let services = get(&agent, "/v1/agent/services");
    assert!(
        services.contains("\"late\"") && !services.contains("\"early\""),
        "{services}"
    );

    folder.write("service { name = \"never\" port = 3 }\nnonsense = true");
    let refused = format!(
        "{:#}",
        agent.put("/v1/agent/reload", "").expect_err("refused")
    );
    assert!(
        refused.contains(" 500 ") && refused.contains("key nonsense"),
        "{refused}"
    );
    let services = get(&agent, "/v1/agent/services");
    assert!(
        services.contains("\"late\"") && !services.contains("\"never\""),
        "{services}"
    );

    folder.write("service { name = \"by_signal\" port = 4 }");
    agent.process.signal(Signal::HUP).expect("it runs");
    eventually(&agent, "/v1/agent/services", |body| {
        body.contains("\"by_signal\"")
    });
}

#[test]
fn register_prints_the_warning_of_the_agent() {
    let folder = Folder::new();
    folder.write("");
    let agent = folder.start();
    let path = folder.path("web.definition.json");
    let service = r#"{"service": {"name": "web", "check": {"ttl": "1h", "shell": "/bin/sh"}}}"#;
    std::fs::write(&path, service).unwrap();

    let mut command = tribune_testkit::command(program_path());
    command.args([
        "services",
        "register",
        &format!("-http-addr={}", agent.http),
    ]);
    let output = command.arg(path).output().expect("it runs");
    assert_eq!(output.stdout, b"Registered service: web\n", "{output:?}");
    let errors = String::from_utf8_lossy(&output.stderr).to_lowercase();
    assert!(errors.starts_with("warning: "), "{errors}");
    assert!(errors.contains("shell"), "{errors}");
    stop(agent);
}

/// Runs the `reload` command of the program at `path`, which must succeed with Consul's output.
/// Returns what the command prints to standard error.
fn reload_warnings(path: &Path, agent: &Agent) -> String {
    let mut command = tribune_testkit::command(path);
    command.args(["reload", &format!("-http-addr={}", agent.http)]);
    let output = command.output().expect("it runs");
    assert!(output.status.success(), "{output:?}");
    assert_eq!(output.stdout, b"Configuration reload triggered\n");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn reload_names_the_changed_keys_that_need_a_restart() {
    let folder = Folder::new();
    let tribune = program_path();
    let consul = folder.path("consul");
    std::os::unix::fs::symlink(&tribune, &consul).unwrap();
    folder.write("");
    let agent = folder.start();

    folder.write("service { name = \"web\" }");
    assert_eq!(reload_warnings(&tribune, &agent), "");

    folder.write("domain = \"example\"\nenable_local_script_checks = true");
    let warning = reload_warnings(&tribune, &agent);
    let keys = warning
        .strip_prefix("Warning: restart the agent to apply the changes to these keys: ")
        .expect(&warning);
    let keys: BTreeSet<&str> = keys.trim_end().split(", ").collect();
    assert_eq!(
        keys,
        BTreeSet::from(["domain", "enable_local_script_checks"])
    );
    // The keys still need a restart at the next reload.
    assert_eq!(reload_warnings(&tribune, &agent), warning);
    assert_eq!(reload_warnings(&consul, &agent), "");
    reload(&agent);

    folder.write("");
    assert_eq!(reload_warnings(&tribune, &agent), "");
}

#[test]
fn an_unknown_key_of_a_proxy_gets_a_warning_at_the_start_and_at_a_reload() {
    let with_key = |key: &str| {
        format!(
            r#"service {{
                 name = "web-proxy"
                 kind = "connect-proxy"
                 port = 21000
                 proxy {{ destination_service_name = "web" config {{ {key} = "http" }} }}
               }}"#
        )
    };
    let folder = Folder::new();
    folder.write(&with_key("protocl"));
    let mut agent = folder.start();
    agent.process.wait_for_log("Config.protocl").unwrap();

    folder.write(&with_key("protokol"));
    reload(&agent);
    agent.process.wait_for_log("Config.protokol").unwrap();
}

/// Reads the list of services every millisecond. Returns the number of answers, or what was
/// missing.
struct Poller {
    stop: mpsc::Sender<()>,
    thread: JoinHandle<Result<usize, String>>,
}

impl Poller {
    /// The answer must have this many services with this prefix.
    fn start(address: SocketAddr, begins: &'static str, expected: usize) -> Poller {
        let (stop, stopped) = mpsc::channel();
        let thread = std::thread::spawn(move || {
            let mut client = None;
            let mut answers = 0;
            while stopped.recv_timeout(Duration::from_millis(1)) == Err(RecvTimeoutError::Timeout) {
                let open = client.take().or_else(|| Connection::open(address).ok());
                let Some(mut open) = open else { continue };
                // An agent that stops does not answer any more: try the next one.
                let answer = open.send("GET", "/v1/catalog/services", b"");
                let Some(body) = answer.ok().and_then(|answer| answer.good().ok()) else {
                    continue;
                };
                let found = body.matches(begins).count();
                if found != expected {
                    return Err(format!(
                        "answer {answers} has {found} of {expected} services"
                    ));
                }
                client = Some(open);
                answers += 1;
            }
            Ok(answers)
        });
        Poller { stop, thread }
    }

    fn end(self) -> Result<usize, String> {
        drop(self.stop);
        self.thread.join().expect("the poller ends")
    }
}

#[test]
#[ignore = "needs root"]
fn a_reload_keeps_the_name_of_the_node_after_the_host_has_got_another() {
    let ports = AgentCommand::dev(program_path());
    let settings = ports
        .ports
        .iter()
        .map(|(name, port)| format!("{name} = {port} "));
    let mut laptop = tribune_testkit::command("unshare");
    laptop
        .arg("--uts")
        .arg(program_path())
        .args(["agent", "-dev", "-hcl"]);
    laptop.arg(format!("ports {{ {} }}", String::from_iter(settings)));
    let mut agent = Agent::spawn("laptop", &mut laptop, ports.http(), None).unwrap();
    agent.wait_until_ready().unwrap();
    wait_until("a session", || {
        agent.put("/v1/session/create", "").map(drop)
    })
    .unwrap();

    let mut rename = tribune_testkit::command("nsenter");
    rename.arg(format!("--target={}", agent.process.pid()));
    assert!(
        rename
            .args(["--uts", "hostname", "dhcp-7.example"])
            .status()
            .unwrap()
            .success()
    );
    reload(&agent);
    agent.put("/v1/session/create", "").unwrap();
    stop(agent);
}

/// The rows of the node's services and checks with their indexes, except the server's own rows.
fn rows(agent: &Agent) -> Vec<serde_json::Value> {
    let services = get(agent, "/v1/catalog/node-services/node1");
    let mut services: serde_json::Value = serde_json::from_str(&services).expect("JSON");
    let checks = get(agent, "/v1/health/node/node1");
    let mut checks: serde_json::Value = serde_json::from_str(&checks).expect("JSON");
    let services = services["Services"]
        .as_array_mut()
        .expect("a list")
        .drain(..);
    let checks = checks.as_array_mut().expect("a list").drain(..);
    services
        .chain(checks)
        .filter(|row| row["ID"] != "consul")
        .collect()
}

#[test]
#[ignore = "a load test: needs TRIBUNE_PROGRAM=target/release/tribune"]
fn a_service_of_a_file_never_leaves_the_catalog_at_a_reload_or_a_restart() {
    const SERVICES: usize = 1000;
    let folder = Folder::new();
    let check = "check = { ttl = \"10h\" status = \"passing\" }";
    let service = |at| format!("service {{ name = \"web-{at}\" port = 80 {check} }}\n");
    let services: String = (0..SERVICES).map(service).collect();
    folder.write(&services);
    let command = folder.command();
    let agent = start(&command);
    let before = rows(&agent);
    assert_eq!(before.len(), 2 * SERVICES + 1);
    let poller = Poller::start(agent.http, "\"web-", SERVICES);

    folder.write(&format!("{services}service {{ name = \"more\" }}"));
    reload(&agent);
    let with_more = rows(&agent);
    assert!(
        before.iter().all(|row| with_more.contains(row)),
        "a reload changed a row"
    );
    assert_eq!(with_more.len(), before.len() + 1);

    stop(agent);
    let agent = start(&command);
    assert!(rows(&agent) == with_more, "a restart changed a row");
    agent.process.kill();
    let agent = start(&command);
    assert!(
        rows(&agent) == with_more,
        "a restart after a kill changed a row"
    );
    assert!(poller.end().expect("no service is missing") > 0);
}

#[test]
fn a_reload_applies_node_meta_and_dns_settings() {
    let folder = Folder::new();
    let service =
        "service { name = \"web\" port = 1 check = { ttl = \"60s\" status = \"warning\" } }";
    folder.write(&format!("{service}\nnode_meta {{ rack = \"a\" }}"));
    let agent = folder.start();
    eventually(&agent, "/v1/catalog/service/web", |body| {
        body.contains("\"rack\":\"a\"")
    });
    let why = get(&agent, "/v1/agent/why/service/web");
    assert!(why.contains("\"DnsOnlyPassing\":false"), "{why}");

    folder.write(&format!(
        "{service}\nnode_meta {{ rack = \"b\" }}\ndns_config {{ only_passing = true }}\n\
         discard_check_output = true"
    ));
    reload(&agent);
    let found = get(&agent, "/v1/catalog/nodes?node-meta=rack:b");
    assert!(found.contains("\"rack\":\"b\""), "{found}");
    let itself = get(&agent, "/v1/agent/self");
    assert!(itself.contains("\"rack\":\"b\""), "{itself}");
    let why = get(&agent, "/v1/agent/why/service/web");
    assert!(why.contains("\"DnsOnlyPassing\":true"), "{why}");
    agent
        .put("/v1/agent/check/warn/service:web?note=words", "")
        .expect("noted");
    let checks = get(&agent, "/v1/agent/checks");
    assert!(!checks.contains("words"), "{checks}");
}

#[test]
fn the_command_line_filters_the_catalog() {
    let folder = Folder::new();
    folder.write("service { name = \"web\" port = 1 tags = [\"v2\"] meta = { version = \"2\" } }");
    let agent = folder.start();
    eventually(&agent, "/v1/catalog/service/web", |body| {
        body.contains("\"ServiceName\":\"web\"")
    });
    let run = |words: &[&str]| {
        let mut command = program(words);
        command
            .env("CONSUL_HTTP_ADDR", agent.http.to_string())
            .stderr(Stdio::piped());
        let done = command.output().expect("the program runs");
        String::from_utf8_lossy(&done.stdout).into_owned() + &String::from_utf8_lossy(&done.stderr)
    };
    assert_eq!(
        run(&["catalog", "services", "-filter=ServiceMeta.version == 2"]),
        "web\n"
    );
    assert_eq!(
        run(&["catalog", "services", "-tags", "-filter=v2 in ServiceTags"]),
        "web      v2\n"
    );
    let nothing = "No services match the given query - try expanding your search.\n";
    assert_eq!(
        run(&["catalog", "services", "-filter=ServiceMeta.version == 3"]),
        nothing
    );
    let of_node = ["catalog", "services", "-node=", "-filter=Meta.version == 2"];
    let node = get(&agent, "/v1/agent/self");
    let node: serde_json::Value = serde_json::from_str(&node).expect("JSON");
    let name = format!(
        "-node={}",
        node["Config"]["NodeName"].as_str().expect("a name")
    );
    let of_node = of_node.map(|word| {
        if word == "-node=" {
            name.as_str()
        } else {
            word
        }
    });
    assert_eq!(run(&of_node), "web\n");
    assert!(run(&["catalog", "services", "-filter=Nope==1"]).contains("Selector \"Nope\""));
    let nodes = run(&[
        "catalog",
        "nodes",
        "-service=web",
        "-filter=ServicePort == 1",
    ]);
    assert_eq!(nodes.lines().count(), 2, "{nodes}");
    assert!(run(&["catalog", "nodes", "-filter=Meta.x == 1"]).starts_with("No nodes match"));
}

#[test]
fn commands_reach_an_agent_by_https_if_they_trust_it() {
    let folder = Folder::new();
    let address = "127.0.0.1";
    let port = free_port();
    let names = [address.to_owned(), "agent".to_owned()];
    let made = rcgen::generate_simple_self_signed(names).expect("a certificate");
    let cert = folder.path("cert.pem");
    let key = folder.path("key.pem");
    std::fs::write(&cert, made.cert.pem()).expect("written");
    std::fs::write(&key, made.signing_key.serialize_pem()).expect("written");
    folder.write(&format!(
        "ports {{ https = {port} }}\naddresses {{ https = \"{address}\" }}\n\
         tls {{ https {{ cert_file = {cert:?} key_file = {key:?} }} }}"
    ));
    let _agent = folder.start();
    let run = |variables: &[(&str, &str)], flags: &[&str]| {
        let mut command = program(&["kv", "get"]);
        command.args(flags).arg("first").stderr(Stdio::piped());
        command.env("CONSUL_HTTP_ADDR", format!("https://{address}:{port}"));
        command
            .env("SSL_CERT_FILE", folder.path("none.pem"))
            .envs(variables.iter().copied());
        let done = command.output().expect("the program runs");
        String::from_utf8_lossy(&done.stdout).into_owned() + &String::from_utf8_lossy(&done.stderr)
    };
    let trusted = cert.to_str().expect("a path");
    assert_eq!(run(&[("CONSUL_CACERT", trusted)], &[]), "1\n");
    assert_eq!(
        run(&[], &["-ca-file", trusted, "-tls-server-name=agent"]),
        "1\n"
    );
    assert_eq!(run(&[("CONSUL_HTTP_SSL_VERIFY", "false")], &[]), "1\n");
    let plain = [("CONSUL_HTTP_ADDR", &*format!("{address}:{port}"))];
    let switched = [
        plain[0],
        ("CONSUL_HTTP_SSL", "true"),
        ("CONSUL_CACERT", trusted),
    ];
    assert_eq!(run(&switched, &[]), "1\n");
    let other_name = run(
        &[("CONSUL_CACERT", trusted)],
        &["-tls-server-name=elsewhere"],
    );
    assert!(
        other_name.contains("tls: invalid peer certificate"),
        "{other_name}"
    );
    let doubted = run(&[], &[]);
    assert!(
        doubted.contains("https://127.0.0.1:") && doubted.contains("tls: "),
        "{doubted}"
    );
    let no_file = run(&[], &["-ca-file=nosuch.pem"]);
    assert!(no_file.contains("nosuch.pem"), "{no_file}");
}

#[test]
fn a_watch_of_a_file_runs_until_the_file_is_removed() {
    let folder = Folder::new();
    let output = folder.path("output");
    folder.write(&format!(
        "watches = [{{ type = \"key\" key = \"w\" args = [\"/bin/sh\", \"-c\", \"cat >> {}\"] }}]",
        output.display()
    ));
    let agent = folder.start();
    agent.put("/v1/kv/w", "1").expect("written");
    let waited = wait_until("the watch runs its program", || {
        let output = std::fs::read_to_string(&output)?;
        anyhow::ensure!(output.contains("\"Value\":\"MQ==\""), "{output}");
        Ok(())
    });
    waited.expect("in time");
}

/// Test containers in many languages wait for this line, and then send requests at once.
#[test]
fn the_ready_line_is_logged_once_after_the_ports_are_open() {
    const READY: &str = "[INFO]  agent: Consul agent running!\n";
    let folder = Folder::new();
    folder.write("");
    let command = folder.command();
    let mut agent = command.spawn().expect("the agent starts");
    agent.process.wait_for_log(READY).expect("ready");
    get(&agent, "/v1/agent/self");
    TcpStream::connect(command.dns()).expect("DNS listens");
    reload(&agent);
    assert_eq!(agent.process.log().matches(READY).count(), 1);
}

#[test]
fn the_log_is_streamed_at_the_requested_level() {
    let folder = Folder::new();
    folder.write("log_level = \"ERROR\"");
    let agent = folder.start();
    let mut stream = TcpStream::connect(agent.http).expect("a connection");
    stream.set_read_timeout(Some(WAIT_MAX)).expect("a time-out");
    let request = "GET /v1/agent/monitor?loglevel=info HTTP/1.1\r\nHost: t\r\n\r\n";
    stream.write_all(request.as_bytes()).expect("sent");
    let mut text = String::new();
    let mut read_until = |stream: &mut TcpStream, wanted: &str| {
        let mut buffer = [0; 4096];
        while !text.contains(wanted) {
            let bytes = uninterrupted(|| stream.read(&mut buffer)).expect("more of the log");
            assert!(bytes > 0, "the stream ended: {text}");
            text.push_str(&String::from_utf8_lossy(&buffer[..bytes]));
        }
    };
    read_until(&mut stream, "\r\n\r\n");
    reload(&agent);
    read_until(&mut stream, "[INFO]  agent.reload: configuration reloaded");
}

#[test]
fn a_unix_socket_is_removed_when_the_agent_stops() {
    let folder = Folder::new();
    let socket = folder.path("http.sock");
    folder.write(&format!(
        "addresses {{ http = \"127.0.0.1 unix://{}\" }}\nunix_sockets {{ mode = \"700\" }}",
        socket.display()
    ));
    let agent = folder.start();
    let mut stream = UnixStream::connect(&socket).expect("a connection");
    let request = "GET /v1/kv/first?raw HTTP/1.1\r\nHost: t\r\nConnection: close\r\n\r\n";
    stream.write_all(request.as_bytes()).expect("sent");
    let mut text = String::new();
    stream.read_to_string(&mut text).expect("an answer");
    assert!(
        text.starts_with("HTTP/1.1 200") && text.ends_with("\r\n1"),
        "{text}"
    );
    stop(agent);
    assert!(!socket.exists(), "the socket was left behind");
}

/// The output of a command line, which must succeed.
fn command(agent: &Agent, words: &[&str]) -> String {
    let mut program = program(words);
    program
        .env("CONSUL_HTTP_ADDR", agent.http.to_string())
        .stderr(Stdio::piped());
    let done = program.output().expect("it runs");
    assert!(
        done.status.success(),
        "{words:?}: {}",
        String::from_utf8_lossy(&done.stderr)
    );
    String::from_utf8_lossy(&done.stdout).into_owned()
}

#[test]
fn commands_reach_the_key_and_the_datacenter_that_they_name() {
    let folder = Folder::new();
    folder.write("datacenter = \"EU-West\"");
    let agent = folder.start();
    for key in ["a/b", "a//b", "a/../b"] {
        command(&agent, &["kv", "put", key, key]);
    }
    command(&agent, &["kv", "delete", "a/b"]);
    assert_eq!(
        command(&agent, &["kv", "get", "-recurse", "a"]),
        "a/../b:a/../b\na//b:a//b\n"
    );
    assert_eq!(command(&agent, &["kv", "get", "a//b"]), "a//b\n");
    let services = ["catalog", "services", "-datacenter=EU-West"];
    assert_eq!(command(&agent, &services), "consul\n");
}

#[test]
fn a_blocking_query_of_an_empty_prefix_ends_with_a_change_outside_it() {
    let folder = Folder::new();
    folder.write("");
    let agent = folder.start();
    command(&agent, &["kv", "put", "config/app/data", "1"]);
    let mut client = agent.connect().expect("a connection");
    let path = "/v1/kv/config/app,default/?recurse";
    let empty = client.send("GET", path, b"").expect("an answer");
    assert_eq!(empty.status, 404);
    let index = empty.index();
    let (sender, answered) = mpsc::channel();
    std::thread::spawn(move || {
        let path = format!("{path}&index={index}&wait=10m");
        // The receiver is gone if the test has failed.
        let _ = sender.send(client.send("GET", &path, b""));
    });
    // The write may come before or during the wait: both end it.
    command(&agent, &["kv", "put", "config/app/data", "2"]);
    let later = answered
        .recv_timeout(WAIT_MAX)
        .expect("in time")
        .expect("an answer");
    assert!(later.status == 404 && later.index() > index, "{later:?}");
}

#[test]
fn a_setting_decides_when_the_agent_writes_its_coordinate() {
    let with_interval = |interval: &str| {
        let setting = format!(r#"-hcl=sync_coordinate_interval_min = "{interval}""#);
        start(&AgentCommand::dev(program_path()).arg(setting))
    };
    let slow = with_interval("1h");
    let quick = with_interval("0s");

    wait_until("the quick agent has a coordinate", || {
        let nodes = quick.get("/v1/coordinate/nodes")?;
        anyhow::ensure!(nodes.contains("Vec"), "the coordinates are {nodes}");
        Ok(())
    })
    .unwrap();

    assert_eq!(slow.get("/v1/coordinate/nodes").unwrap().trim(), "[]");
}
