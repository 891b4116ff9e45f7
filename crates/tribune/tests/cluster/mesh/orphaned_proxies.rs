//! Proxies that keep running without their token or their registration.

use std::io::Read as _;
use std::net::TcpStream;

use super::*;

/// Starts a server with access control, at which web and db are registered and web may call db.
fn start(folder: &Path, config: &str) -> (AgentCommand, Agent, SocketAddr) {
    let command = AgentCommand::server(program_path(), folder)
        .config(CLOSED)
        .config(config);
    let agent = command.start().expect("an agent");
    register(agent.http, "db", json!({}));
    let upstream = register_web(agent.http, "db");
    cli(agent.http, "intention create", "web db").expect("an intention");
    (command, agent, upstream)
}

struct Token {
    accessor: String,
    secret: String,
}

impl Token {
    fn of(agent: SocketAddr, service: &str) -> Token {
        let identity = json!({ "ServiceIdentities": [{ "ServiceName": service }] }).to_string();
        let token = eventually(agent, "root", "PUT", "/v1/acl/token", &identity);
        let text = |key| token[key].as_str().expect("a token").to_owned();
        Token {
            accessor: text("AccessorID"),
            secret: text("SecretID"),
        }
    }

    fn delete(&self, agent: SocketAddr) {
        cli(
            agent,
            "acl token delete",
            &format!("-accessor-id={}", self.accessor),
        )
        .expect("a deletion");
    }
}

fn await_deny(agent: SocketAddr, upstream: SocketAddr) {
    cli(agent, "intention create", "-replace -deny web db").expect("an intention");
    let is_denied = || Ok(send(upstream, "", "GET", "/", "").is_err());
    wait_until_equal("the deny", &true, is_denied).expect("in time");
}

#[test]
fn a_proxy_without_a_token_gets_only_new_intentions_even_after_a_restart_of_the_agent() {
    let folder = temp_dir();
    let (command, agent, upstream) = start(folder.path(), "");
    let at = agent.http;
    let tokens = ["web", "db", "admin"].map(|service| Token::of(at, service));
    let described = local(free_port());
    let flags = format!("-service=admin -service-addr=127.0.0.1:1 -listen={described}");
    let mut proxies = [(0, "-sidecar-for=web"), (1, "-sidecar-for=db"), (2, &flags)]
        .map(|(position, flags)| proxy(at, &tokens[position].secret, flags));
    await_text(upstream, "", "/", "db\nGET ");
    proxies[2].wait_for_log("the proxy is listening").unwrap();
    await_text(at, "root", "/v1/connect/traffic", r#""all""#);

    tokens.iter().for_each(|token| token.delete(at));
    for proxy in &mut proxies {
        proxy
            .wait_for_log("restart the proxy with a valid token")
            .unwrap();
    }
    let of_db = || {
        let db = &eventually(at, "root", "GET", "/v1/connect/traffic", "")["Services"]["db"];
        Ok(json!([db["IsCounted"], db["Reporting"]]))
    };
    wait_until_equal("the reports of db", &json!([false, "none"]), of_db).unwrap();
    await_output(at, "why connection", "web db", "needs a new token");
    assert!(
        !proxy(at, &tokens[1].secret, "-sidecar-for=db")
            .wait()
            .unwrap()
            .success()
    );
    write_entry(
        at,
        "service-resolver",
        "db",
        r#"redirect { service = "elsewhere" }"#,
    );

    let saved = || std::fs::read_to_string(folder.path().join("proxies.json"));
    wait_until_equal("the saved tokens", &3, || {
        Ok(saved()?.matches("digest").count())
    })
    .unwrap();
    agent.process.kill();
    let _agent = command.start().unwrap();
    for proxy in &mut proxies {
        proxy.wait_for_log("connected to its agent again").unwrap();
    }
    let stream = "/v1/agent/connect/updates?id=web-sidecar-proxy&format=3&running=true";
    let mut connection = TcpStream::connect(at).unwrap();
    write!(
        connection,
        "GET {stream} HTTP/1.0\r\nX-Consul-Token: {}\r\n\r\n",
        tokens[0].secret
    )
    .unwrap();
    let mut lines = BufReader::new(connection).lines().map(Result::unwrap);
    let plan = lines.find(|line| line.contains(r#"{"Plan""#)).unwrap();
    assert!(
        plan.contains("is_partial") && !plan.contains("elsewhere"),
        "{plan}"
    );
    await_text(upstream, "", "/", "db\nGET ");
    await_deny(at, upstream);
}

#[test]
fn a_proxy_follows_the_default_token_only_to_one_that_may_run_it() {
    let folder = temp_dir();
    let (_, agent, upstream) = start(folder.path(), "");
    let at = agent.http;
    let set_default = |token: &Token| {
        cli(
            at,
            "acl set-agent-token",
            &format!("default {}", token.secret),
        )
        .unwrap()
    };
    let [first, second, foreign] = ["db", "db", "other"].map(|service| Token::of(at, service));
    set_default(&first);
    let _web = proxy(at, "root", "-sidecar-for=web");
    let mut db = proxy(at, "", "-sidecar-for=db");
    await_text(upstream, "", "/", "db\nGET ");
    set_default(&second);
    db.wait_for_log("connected to its agent again").unwrap();
    set_default(&foreign);
    db.wait_for_log("restart the proxy with a valid token")
        .unwrap();
    await_deny(at, upstream);
}

#[test]
fn a_deregistered_sidecar_closes_its_port_and_keeps_it_from_others() {
    let port = free_port();
    let config = format!("ports {{ sidecar_min_port = {port} sidecar_max_port = {port} }}");
    let agent = AgentCommand::dev(program_path())
        .config(&config)
        .start()
        .unwrap();
    let register = |name: &str| {
        let service = json!({ "Name": name, "Port": 1, "Connect": { "SidecarService": {} } });
        agent.put("/v1/agent/service/register", &service.to_string())
    };
    let await_port = |is_open| {
        wait_until_equal("the port", &is_open, || {
            Ok(TcpStream::connect(local(port)).is_ok())
        })
        .unwrap();
    };
    register("db").unwrap();
    let _db = proxy(agent.http, "", "-sidecar-for=db");
    await_port(true);
    cli(agent.http, "services deregister", "-id=db").unwrap();
    await_port(false);
    let refusal = format!("{:#}", register("bank").unwrap_err());
    assert!(refusal.contains("no free port"), "{refusal}");
    register("db").unwrap();
    await_port(true);
}

#[test]
fn a_deregistered_sidecar_in_the_agent_obeys_a_new_deny_and_returns_with_its_service() {
    let agent = AgentCommand::dev(program_path())
        .config("connect { run_sidecars = true }")
        .start()
        .unwrap();
    register(agent.http, "db", json!({}));
    let upstream = register_web(agent.http, "db");
    await_text(upstream, "", "/", "db\nGET ");
    let mut held = TcpStream::connect(upstream).unwrap();
    held.write_all(b"GET /hold HTTP/1.1\r\n\r\n").unwrap();
    held.read_exact(&mut [0; 12]).unwrap();
    cli(agent.http, "services deregister", "-id=db").unwrap();
    cli(agent.http, "intention create", "-deny web db").unwrap();
    let mut process = agent.process;
    process.wait_for_log("closed a connection").unwrap();
    cli(agent.http, "intention delete", "web db").unwrap();
    register(agent.http, "db", json!({}));
    await_text(upstream, "", "/", "db\nGET ");
}

#[test]
fn an_id_that_goes_to_another_service_gets_the_token_of_that() {
    let folder = temp_dir();
    let (_, agent, upstream) = start(folder.path(), "connect { run_sidecars = true }");
    let at = agent.http;
    let register = |name: &str| {
        let sidecar = json!({ "SidecarService": { "Port": free_port() } });
        let service =
            json!({ "ID": "db", "Name": name, "Port": application("new"), "Connect": sidecar });
        let secret = Token::of(at, name).secret;
        eventually(
            at,
            &secret,
            "PUT",
            "/v1/agent/service/register",
            &service.to_string(),
        );
        await_text(
            at,
            "root",
            &format!("/v1/health/connect/{name}?passing"),
            "db-sidecar",
        );
    };
    await_text(upstream, "", "/", "db\nGET ");
    // This keeps the first sidecar running.
    let mut held = TcpStream::connect(upstream).unwrap();
    held.write_all(b"GET /hold HTTP/1.1\r\n\r\n").unwrap();
    held.read_exact(&mut [0; 12]).unwrap();
    for name in ["shop", "db"] {
        cli(at, "services deregister", "-id=db").unwrap();
        register(name);
    }
    await_text(upstream, "", "/", "new\nGET ");
}
