//! A proxy recovers soon after an operator has repaired a token.

use super::*;

/// Starts a server, and a client agent that caches permissions for this long.
fn start(folder: &Path, token_ttl: &str) -> (Agent, Agent) {
    let acl = format!(r#"acl {{ token_ttl = "{token_ttl}" tokens {{ agent = "root" }} }}"#);
    let common = format!("{CLOSED}\n{acl}");
    let of_server = AgentCommand::server(program_path(), &folder.join("server")).config(&common);
    let servers = std::slice::from_ref(&of_server);
    let of_client = AgentCommand::client(program_path(), "client", &folder.join("client"), servers)
        .config(&common);
    (
        of_server.start().expect("a server"),
        of_client.start().expect("a client agent"),
    )
}

/// Returns the secret of a new token with these policies.
fn new_token(agent: SocketAddr, policies: &Value) -> String {
    let body = json!({ "Policies": policies }).to_string();
    let token = eventually(agent, "root", "PUT", "/v1/acl/token", &body);
    token["SecretID"].as_str().expect("a secret").to_owned()
}

#[test]
#[ignore = "waits several seconds for a client agent and its proxies"]
fn a_repaired_token_works_before_its_cached_permissions_expire() {
    let folder = temp_dir();
    let (server, client) = start(folder.path(), "1h");
    let at = client.http;
    register(at, "db", json!({}));
    let upstream = register_web(at, "db");
    cli(at, "intention create", "web db").unwrap();
    let _db = proxy(at, "root", "-sidecar-for=db");

    let policy = eventually(at, "root", "PUT", "/v1/acl/policy", r#"{"Name":"web"}"#);
    let path = format!("/v1/acl/policy/{}", policy["ID"].as_str().unwrap());
    let set_rules = |rules: &str| {
        let body = json!({ "Name": "web", "Rules": rules }).to_string();
        eventually(server.http, "root", "PUT", &path, &body);
    };
    let token = new_token(at, &json!([{ "Name": "web" }]));
    let own_service = r#"service_prefix "web" { policy = "write" }"#;
    set_rules(own_service);
    let _web = proxy(at, &token, "-sidecar-for=web");
    await_output(at, "why connection", "web db", "without the permission");
    let upstreams = r#"service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }"#;
    set_rules(&format!("{own_service} {upstreams}"));
    await_text(upstream, "", "/", "db\nGET ");
}

#[test]
#[ignore = "waits several seconds for a client agent and its proxies"]
fn a_proxy_starts_and_finds_hidden_instances_as_soon_as_its_token_may_read_them() {
    let folder = temp_dir();
    let (server, client) = start(folder.path(), "1h");
    let at = client.http;
    register(at, "db", json!({}));
    let upstream = register_web(at, "db");
    cli(at, "intention create", "web db").unwrap();
    let _db = proxy(at, "root", "-sidecar-for=db");
    await_text(
        at,
        "root",
        "/v1/health/connect/db?passing",
        "db-sidecar-proxy",
    );

    let policy = eventually(at, "root", "PUT", "/v1/acl/policy", r#"{"Name":"web"}"#);
    let path = format!("/v1/acl/policy/{}", policy["ID"].as_str().unwrap());
    let set_rules = |rules: &str| {
        let body = json!({ "Name": "web", "Rules": rules }).to_string();
        eventually(server.http, "root", "PUT", &path, &body);
    };
    let token = new_token(at, &json!([{ "Name": "web" }]));
    let mut refused = proxy(at, &token, "-sidecar-for=web");
    refused
        .wait_for_log("or the token may not read it")
        .unwrap();

    let services = r#"service_prefix "" { policy = "write" }"#;
    set_rules(services);
    let mut web = proxy(at, &token, "-sidecar-for=web");
    web.wait_for_log("its sidecars, or their nodes").unwrap();

    set_rules(&format!(
        r#"{services} node_prefix "" {{ policy = "read" }}"#
    ));
    await_text(upstream, "", "/", "db\nGET ");
}

#[test]
#[ignore = "waits several seconds for the agent to notice each token"]
fn a_proxy_without_a_token_gets_a_deny_once_its_agent_has_a_token_that_may_read_it() {
    let folder = temp_dir();
    let (_server, client) = start(folder.path(), "1s");
    let at = client.http;
    register(at, "db", json!({}));
    let upstream = register_web(at, "db");
    cli(at, "intention create", "web db").unwrap();
    let of_db = new_token(at, &json!([{ "Name": "global-management" }]));
    let _web = proxy(at, "root", "-sidecar-for=web");
    let mut db = proxy(at, &of_db, "-sidecar-for=db");
    await_text(upstream, "", "/", "db\nGET ");

    let powerless = new_token(at, &json!([]));
    cli(at, "acl set-agent-token", &format!("agent {powerless}")).unwrap();
    let own = eventually(at, &of_db, "GET", "/v1/acl/token/self", "");
    let accessor = own["AccessorID"].as_str().unwrap();
    cli(at, "acl token delete", &format!("-accessor-id={accessor}")).unwrap();
    db.wait_for_log("restart the proxy with a valid token")
        .unwrap();
    db.wait_for_log("cannot get the configuration").unwrap();
    cli(at, "intention create", "-replace -deny web db").unwrap();
    cli(at, "acl set-agent-token", "agent root").unwrap();
    let is_denied = || Ok(send(upstream, "", "GET", "/", "").is_err());
    wait_until_equal("the deny", &true, is_denied).unwrap();
}
