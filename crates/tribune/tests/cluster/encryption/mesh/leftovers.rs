//! Proxies that keep running without their token or their registration.

use std::net::TcpStream;

use super::*;

#[test]
fn a_proxy_without_a_token_gets_new_denies_even_after_a_restart_of_the_agent() {
    let folder = temp_dir();
    let command = AgentCommand::server(program_path(), folder.path())
        .config(&format!("{CLOSED}\nacl {{ tokens {{ agent = \"root\" }} }}"));
    let agent = command.start().unwrap();
    let at = agent.http;
    register(at, "db", json!({}));
    let upstream = register_web(at, "db");
    let identity = json!({ "ServiceIdentities": [{ "ServiceName": "db" }] }).to_string();
    let token = eventually(at, "root", "PUT", "/v1/acl/token", &identity);
    let secret = token["SecretID"].as_str().unwrap();
    let _web = proxy(at, "root", "-sidecar-for=web");
    let mut db = proxy(at, secret, "-sidecar-for=db");
    cli(at, "intention create", "web db").unwrap();
    await_text(upstream, "", "/", "db\nGET ");

    cli(at, "acl token delete", &format!("-accessor-id={}", token["AccessorID"].as_str().unwrap()))
        .unwrap();
    db.wait_for_log("restart the proxy with a valid token").unwrap();
    await_output(at, "why connection", "web db", "needs a new token");
    await_text(upstream, "", "/", "db\nGET ");
    assert!(!proxy(at, secret, "-sidecar-for=db").wait().unwrap().success());

    let is_saved =
        || Ok(std::fs::read_to_string(folder.path().join("proxies.json"))?.contains("db-sidecar"));
    wait_until_equal("the list of proxies", &true, is_saved).unwrap();
    agent.process.kill();
    let _agent = command.start().unwrap();
    db.wait_for_log("connected to its agent again").unwrap();
    await_text(upstream, "", "/", "db\nGET ");
    cli(at, "intention create", "-replace -deny web db").unwrap();
    wait_until_equal("the deny", &true, || Ok(send(upstream, "", "GET", "/", "").is_err()))
        .unwrap();
}

#[test]
fn a_deregistered_sidecar_closes_its_port_and_keeps_it_from_others() {
    let port = free_port();
    let config = format!("ports {{ sidecar_min_port = {port} sidecar_max_port = {port} }}");
    let agent = AgentCommand::dev(program_path()).config(&config).start().unwrap();
    let register = |name: &str| {
        let service = json!({ "Name": name, "Port": 1, "Connect": { "SidecarService": {} } });
        agent.put("/v1/agent/service/register", &service.to_string())
    };
    let await_port = |is_open| {
        wait_until_equal("the port", &is_open, || Ok(TcpStream::connect(local(port)).is_ok()))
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
