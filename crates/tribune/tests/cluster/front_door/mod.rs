//! A front door follows the tags of the catalog, in an agent and as `tribune lb`.

mod load_balancer;
mod lost_servers;
mod outcomes;
mod restart;

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{scope, spawn};

use serde_json::{Value, json};
use tribune_testkit::http::{Connection, request};
use tribune_testkit::{
    Agent, AgentCommand, Process, Signal, free_port, wait_until, wait_until_equal,
};

use crate::{program, program_path, server, start, stop, temp_dir};

/// Answers each request with its name and the path. Returns its port.
fn instance(name: &'static str) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("an address").port();
    let serve = move |stream: std::net::TcpStream| {
        let mut lines = BufReader::new(&stream).lines().map_while(Result::ok);
        while let Some(first) = lines.next() {
            lines.by_ref().find(String::is_empty);
            let body = format!("{name} {}", first.split(' ').nth(1).unwrap_or_default());
            let answer = format!(
                "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}",
                body.len()
            );
            let _ = (&stream).write_all(answer.as_bytes());
        }
    };
    spawn(move || {
        listener
            .incoming()
            .flatten()
            .for_each(|stream| drop(spawn(move || serve(stream))))
    });
    port
}

fn new_address() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], free_port()))
}

fn definition(name: &str, port: u16, tags: &[&str]) -> Value {
    json!({ "Name": name, "Address": "127.0.0.1", "Port": port, "Tags": tags })
}

fn register(agent: &Agent, service: &Value) {
    agent
        .put("/v1/agent/service/register", &service.to_string())
        .expect("a registration");
}

fn from_tags(address: SocketAddr) -> String {
    format!(r#"load_balancer {{ routes_from_tags = true, listen = "{address}" }}"#)
}

/// The body of a good response, or else its status.
fn get(address: SocketAddr, path: &str) -> anyhow::Result<String> {
    let answer = Connection::open(address)?.send("GET", path, b"")?;
    Ok(if answer.status == 200 {
        answer.text()
    } else {
        answer.status.to_string()
    })
}

#[track_caller]
fn await_answer(address: SocketAddr, path: &str, expected: &str) {
    wait_until_equal(path, &expected.to_owned(), || get(address, path)).expect("the route");
}

/// The exit code and the output of a command.
fn run(words: &[&str]) -> (Option<i32>, String) {
    let output = program(words)
        .stderr(Stdio::piped())
        .output()
        .expect("the command");
    let text = [output.stdout, output.stderr].concat();
    (
        output.status.code(),
        String::from_utf8_lossy(&text).into_owned(),
    )
}

fn start_lb(agent: SocketAddr, flags: &[&str]) -> Process {
    let mut command = program(&[&["lb", &format!("-http-addr={agent}")], flags].concat());
    let mut process = Process::spawn("lb", &mut command, None).expect("the balancer starts");
    process.wait_for_log(" is at ").expect("its port");
    process
}

/// Runs `changes` while a connection asks for a path all the time. Its argument waits for further
/// answers.
fn under_load(address: SocketAddr, path: &str, changes: impl FnOnce(&dyn Fn())) {
    /// Also ends the load if a change fails.
    struct End<'a>(&'a AtomicBool);
    impl Drop for End<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let answered = AtomicUsize::new(0);
    let is_over = AtomicBool::new(false);
    scope(|threads| {
        let load = threads.spawn(|| {
            let mut connection = Connection::open(address).expect("a connection");
            while !is_over.load(Ordering::Relaxed) {
                connection
                    .send("GET", path, b"")
                    .and_then(|it| it.good())
                    .expect("an answer");
                answered.fetch_add(1, Ordering::Relaxed);
            }
        });
        let _end = End(&is_over);
        changes(&|| {
            answered.store(0, Ordering::Relaxed);
            let goes_on = || Ok(answered.load(Ordering::Relaxed) > 5 || load.is_finished());
            wait_until_equal("answers", &true, goes_on).expect("the connection goes on");
        });
    });
}

#[test]
fn a_tag_becomes_a_route_that_the_commands_explain() {
    let address = new_address();
    let agent = start(&AgentCommand::dev(program_path()).config(&from_tags(address)));
    let rule = "traefik.http.routers.api.rule=PathPrefix(`/api`)";
    register(
        &agent,
        &definition("api", instance("api"), &["traefik.enable=true", rule]),
    );
    let tags = [
        "urlprefix-/$DC strip=/dc1",
        "urlprefix-/dc1/admin auth=staff",
        "urlprefix-/",
    ];
    let mut web = definition("web", instance("web"), &tags);
    web["Check"] = json!({ "TTL": "1h", "Status": "passing" });
    register(&agent, &web);
    await_answer(address, "/dc1/a", "web /a");
    await_answer(address, "/api/b", "api /api/b");
    assert_eq!(get(address, "/dc1/admin").expect("a response"), "503");

    let at = format!("-http-addr={}", agent.http);
    let (code, routes) = run(&["lb", "routes", &at]);
    assert!(
        code == Some(0) && routes.contains(r#"router "api" of "api""#),
        "{routes}"
    );
    assert!(
        routes.contains(r#"has no "staff"; the route is closed"#),
        "{routes}"
    );
    let (_, found) = run(&["lb", "routes", &at, "-search=ROUTER", "-format=json"]);
    let found: Value = serde_json::from_str(&found).expect("JSON");
    assert_eq!(
        (&found[0]["RouteCount"], &found[0]["Routes"][0]["Service"]),
        (&json!(1), &json!("api"))
    );
    let (code, why) = run(&["why", "url", &at, "http://t/dc1/a"]);
    assert!(
        code == Some(0) && why.contains("becomes /a") && why.contains("web on "),
        "{why}"
    );

    agent
        .put("/v1/agent/check/fail/service:web", "")
        .expect("a failure");
    await_answer(address, "/dc1/a", "503");
    let (code, why) = run(&["why", "url", &at, "http://t/dc1/a"]);
    assert!(
        code == Some(1) && why.contains("service:web is critical"),
        "{why}"
    );
    agent
        .put("/v1/agent/service/deregister/web", "")
        .expect("a deregistration");
    await_answer(address, "/dc1/a", "404");
}

#[test]
fn the_commands_show_a_listeners_middlewares_and_missing_error_pages() {
    let address = new_address();
    let block = format!(
        r#"load_balancer {{
             middlewares "pages" {{ error_pages = {{ statuses = [503], service = "erors" }} }}
             listeners = [
               {{ name = "web", listen = "{address}", protocol = "http", middlewares = ["pages"] }}
             ]
             routes = [{{ service = "web" }}]
           }}"#
    );
    let agent = start(&AgentCommand::dev(program_path()).config(&block));
    register(&agent, &definition("web", instance("web"), &[]));
    await_answer(address, "/a", "web /a");

    let at = format!("-http-addr={}", agent.http);
    let problem = "no error pages are shown, because erors has no instance";
    let (_, routes) = run(&["lb", "routes", &at]);
    let steps = "Before each route on web: replace 503 with a page from erors";
    assert!(
        routes.contains(steps) && routes.contains(problem),
        "{routes}"
    );
    let (_, why) = run(&["why", "url", &at, &format!("http://{address}/a")]);
    assert!(why.contains(problem), "{why}");

    register(&agent, &definition("erors", instance("erors"), &[]));
    let has_problem = || Ok(run(&["lb", "routes", &at]).1.contains(problem));
    wait_until_equal("the problem", &false, has_problem).expect("it ends");
}

#[test]
fn why_url_finds_the_instances_of_the_service_that_a_host_names() {
    let address = new_address();
    let block =
        format!(r#"load_balancer {{ service = "*", request_id = true, listen = "{address}" }}"#);
    let agent = start(&AgentCommand::dev(program_path()).config(&block));
    register(&agent, &definition("web", instance("web"), &[]));
    let path = "/v1/catalog/service/web";
    wait_until_equal(path, &true, || Ok(agent.get(path)?.contains("web"))).expect("web");
    for (url, expected_code, expected) in [
        ("http://web/", 0, "web on "),
        ("http://missing/", 1, "no instance can take it"),
        ("http://web.example.org/", 1, "404"),
    ] {
        let (code, why) = run(&["why", "url", &format!("-http-addr={}", agent.http), url]);
        assert!(
            code == Some(expected_code) && why.contains(expected),
            "{why}"
        );
    }
}

#[test]
fn no_request_fails_while_tags_and_settings_change() {
    let dir = temp_dir();
    let agent = start(&AgentCommand::dev(program_path()));
    let [address, second, status] = [(); 3].map(|()| new_address());
    let file = dir.path().join("door.hcl");
    let configure = |keys: &str| {
        let text = format!("load_balancer {{\nlisten = \"{address}\"\n{keys}\n}}");
        std::fs::write(&file, text).expect("a file");
    };
    let port = instance("web");
    register(&agent, &definition("web", port, &["urlprefix-/web"]));
    configure("");
    let config = format!("-config-file={}", file.display());
    let flags = [
        &config,
        "-routes-from-tags",
        &format!("-status-listen={status}"),
    ];
    let mut lb = start_lb(agent.http, &flags);
    await_answer(address, "/web", "web /web");
    under_load(address, "/web", |goes_on| {
        for path in ["/a", "/b"] {
            let tags = ["urlprefix-/web", &format!("urlprefix-{path}")];
            register(&agent, &definition("web", port, &tags));
            await_answer(address, path, &format!("web {path}"));
            goes_on();
        }
        assert_eq!(get(address, "/a").expect("a response"), "404");
        configure(&format!(
            r#"retries = 1
            traefik_prefix = "other"
            listeners {{ name = "second", listen = "{second}" }}
            routes {{ path = "/fixed", respond {{ status = 200, body = "fixed" }} }}"#
        ));
        lb.signal(Signal::HUP).expect("a reload");
        await_answer(second, "/fixed", "fixed");
        goes_on();
        lb.wait_for_log("has reloaded its configuration")
            .expect("a log line");
        lb.signal(Signal::USR1).expect("a signal of logrotate");
        configure("retrys = 1");
        lb.signal(Signal::HUP).expect("a reload");
        lb.wait_for_log("Keeping the old configuration")
            .expect("a refusal");
        goes_on();
        let (code, why) = run(&[
            "why",
            "url",
            &format!("-status-addr={status}"),
            "http://t/fixed",
        ]);
        assert!(
            code == Some(0) && why.contains("setting routes[0]"),
            "{why}"
        );
        configure("");
        lb.signal(Signal::HUP).expect("a reload");
        wait_until_equal("a closed port", &true, || {
            Ok(Connection::open(second).is_err())
        })
        .expect("the second listener ends");
        goes_on();
    });
    assert!(get(status, "/").expect("the page").contains("urlprefix-/b"));
    lb.interrupt().expect("an orderly end");
}

#[test]
fn a_reload_turns_a_plain_balancer_into_a_front_door_and_back_on_the_same_port() {
    let dir = temp_dir();
    let address = new_address();
    let file = dir.path().join("door.hcl");
    let configure = |keys: &str| {
        let text = format!(r#"load_balancer {{ service = "web", listen = "{address}", {keys} }}"#);
        std::fs::write(&file, text).expect("a file");
    };
    configure("retries = 1");
    let command = AgentCommand::dev(program_path());
    let agent = start(&command.arg(format!("-config-file={}", file.display())));
    register(&agent, &definition("web", instance("web"), &[]));
    register(
        &agent,
        &definition("api", instance("api"), &["urlprefix-/api"]),
    );
    await_answer(address, "/api", "web /api");
    for (keys, expected) in [
        ("routes_from_tags = true", "api /api"),
        ("retries = 1", "web /api"),
    ] {
        configure(keys);
        agent.put("/v1/agent/reload", "").expect("a reload");
        let answer = || Ok(get(address, "/api").expect("the port stays open"));
        wait_until_equal("the new balancer", &expected.to_owned(), answer).expect("the reload");
        await_answer(address, "/other", "web /other");
    }
    stop(agent);
}

#[test]
fn routes_outlast_the_servers_and_the_agent_and_follow_a_restore() {
    let dir = temp_dir();
    let [own, separate, status] = [(); 3].map(|()| new_address());
    let servers = [server(&dir.path().join("server"))];
    let client = AgentCommand::client(program_path(), "c1", &dir.path().join("c1"), &servers);
    let mut server = start(&servers[0]);
    let client = client.config(&from_tags(own));
    let mut agent = start(&client);
    let flags = [
        &format!("-listen={separate}"),
        "-routes-from-tags",
        &format!("-status-listen={status}"),
    ];
    let _lb = start_lb(agent.http, &flags);
    let add = |server: &Agent, name: &'static str| {
        let tags = [format!("urlprefix-/{name}")];
        let service = json!({ "Service": name, "Port": instance(name), "Tags": tags });
        let row = json!({ "Node": "outside", "Address": "127.0.0.1", "Service": service });
        server
            .put("/v1/catalog/register", &row.to_string())
            .expect("a registration");
        for address in [own, separate] {
            await_answer(address, &format!("/{name}"), &format!("{name} /{name}"));
        }
    };
    add(&server, "web");
    let at = format!("-http-addr={}", server.http);
    let backup = dir.path().join("backup");
    let backup = backup.to_string_lossy();
    assert_eq!(run(&["snapshot", "save", &at, &backup]).0, Some(0));

    server.process.kill();
    assert_eq!(get(own, "/web").expect("a response"), "web /web");
    agent.process.kill();
    wait_until("the problem", || {
        let (_, routes) = run(&["lb", "routes", &format!("-status-addr={status}")]);
        anyhow::ensure!(
            routes.contains("Problem: ") && routes.contains("urlprefix-/web"),
            routes
        );
        Ok(())
    })
    .expect("the balancer notices");
    assert_eq!(get(separate, "/web").expect("a response"), "web /web");

    server = start(&servers[0]);
    agent = start(&client);
    add(&server, "api");
    assert_eq!(run(&["snapshot", "restore", &at, &backup]).0, Some(0));
    for address in [own, separate] {
        await_answer(address, "/api", "404");
        assert_eq!(get(address, "/web").expect("a response"), "web /web");
    }
    drop(agent);
}

#[test]
fn a_front_door_routes_what_its_token_may_read_and_says_if_that_is_nothing() {
    const ROOT: &str = "0b7c1a52-7d4e-4f0a-9c55-3f1e6a2d8b90";
    let address = new_address();
    let acl = format!(
        r#"acl {{ enabled = true, default_policy = "deny"
            tokens {{ initial_management = "{ROOT}", agent = "{ROOT}" }} }}"#
    );
    let command = AgentCommand::dev(program_path())
        .config(&acl)
        .config(&from_tags(address));
    let mut agent = command.start().expect("the agent starts");
    let http = agent.http;
    let call = |method, path: &str, body: Value| {
        let token = [("X-Consul-Token".to_owned(), ROOT.to_owned())];
        request(http, method, path, &token, Some(&body.to_string()))?.good()
    };
    let rules = r#"service "web" { policy = "read" } node_prefix "" { policy = "read" }"#;
    let policy = json!({ "Name": "door", "Rules": rules });
    wait_until("a policy", || {
        call("PUT", "/v1/acl/policy", policy.clone()).map(drop)
    })
    .expect("ACLs");
    for name in ["api", "web"] {
        let service = definition(name, instance(name), &[&format!("urlprefix-/{name}")]);
        call("PUT", "/v1/agent/service/register", service).expect("a registration");
    }
    agent
        .process
        .wait_for_log("its token needs to read the services")
        .expect("a warning");
    assert_eq!(get(address, "/web").expect("a response"), "404");
    for path in ["/v1/agent/load-balancers/routes", "/v1/agent/why/url?url=t"] {
        assert_eq!(get(http, path).expect("a response"), "403");
    }

    let token = call(
        "PUT",
        "/v1/acl/token",
        json!({ "Policies": [{ "Name": "door" }] }),
    );
    let token: Value = serde_json::from_str(&token.expect("a token")).expect("JSON");
    call(
        "PUT",
        "/v1/agent/token/dns",
        json!({ "Token": token["SecretID"] }),
    )
    .expect("a change");
    await_answer(address, "/web", "web /web");
    assert_eq!(get(address, "/api").expect("a response"), "404");

    let accessor = token["AccessorID"].as_str().expect("an id");
    call("DELETE", &format!("/v1/acl/token/{accessor}"), Value::Null).expect("a deletion");
    await_answer(address, "/web", "503");
    call("PUT", "/v1/agent/token/dns", json!({ "Token": ROOT })).expect("a change");
    await_answer(address, "/api", "api /api");
    await_answer(address, "/web", "web /web");
}

#[test]
fn validate_checks_the_file_of_a_balancer() {
    let dir = temp_dir();
    let file = dir.path().join("front-door.hcl");
    let not_pem = dir.path().join("empty.pem");
    std::fs::write(&not_pem, "").unwrap();
    let certificate = format!("cert_file = {not_pem:?}\nkey_file = {not_pem:?}");
    for (setting, expected_code, expected_text) in [
        ("", 0, "Configuration is valid!"),
        ("proxy_protocol = true", 1, "`proxy_protocol_from`"),
        (&certificate, 1, "empty.pem"),
    ] {
        // An agent could not use this address, because its own API is there.
        let listen = "listen = \"127.0.0.1:8500\"";
        let block = format!("load_balancer {{\n{listen}\nroutes_from_tags = true\n{setting}\n}}");
        std::fs::write(&file, block).unwrap();
        let (code, said) = run(&["validate", file.to_str().unwrap()]);
        assert_eq!(code, Some(expected_code), "{said}");
        assert!(said.contains(expected_text), "{said}");
    }
}

#[test]
fn a_ca_file_without_a_certificate_causes_a_warning() {
    let agent = start(&AgentCommand::dev(program_path()));
    let dir = temp_dir();
    let file = dir.path().join("front-door.hcl");
    let ca_file = dir.path().join("ca.pem");
    std::fs::write(&ca_file, "not a certificate").unwrap();
    let warning = "ca.pem\" contains no certificate";
    for kind in ["routes_from_tags = true", "service = \"web\""] {
        let address = new_address();
        let tls = format!("instance_tls = true, instance_ca_file = {ca_file:?}");
        let block = format!("load_balancer {{ listen = \"{address}\", {kind}, {tls} }}");
        std::fs::write(&file, block).unwrap();
        let (code, said) = run(&["validate", file.to_str().unwrap()]);
        assert!(code == Some(0) && said.contains(warning), "{said}");
        let mut lb = start_lb(agent.http, &[&format!("-config-file={}", file.display())]);
        lb.wait_for_log("contains no certificate")
            .expect("a warning");
    }
}

#[test]
fn validate_names_the_block_of_a_mistake_once() {
    let dir = temp_dir();
    let file = dir.path().join("front-door.hcl");
    let ca_file = dir.path().join("damaged.pem");
    let pem = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
    std::fs::write(&ca_file, pem).unwrap();
    let acme = format!(
        "acme {{ directory = \"https://127.0.0.1:1/dir\", email = \"ops@example.org\", \
         accept_terms = true, ca_file = {ca_file:?} }}"
    );
    let listener = r#"listeners = [{ name = "https", listen = ":443", protocol = "https" }]"#;
    let routes = r#"routes_from_tags = true, allowed_hosts = ["*.example.org"]"#;
    let block = format!("load_balancer {{\n{listener}\n{routes}\n{acme}\n}}");
    std::fs::write(&file, block).unwrap();
    let (code, said) = run(&["validate", file.to_str().unwrap()]);
    assert_eq!(code, Some(1), "{said}");
    assert!(
        said.contains("failed: load_balancer: acme.ca_file"),
        "{said}"
    );
    assert_eq!(said.matches("load_balancer:").count(), 1, "{said}");
}
