//! Sidecars on a client agent with TLS and access control, while the control plane fails.

use std::sync::Arc;

use tribune_testkit::http::Connection;

use super::*;

fn token_of(agent: SocketAddr, service: &str) -> String {
    let body = json!({ "ServiceIdentities": [{ "ServiceName": service }] }).to_string();
    eventually(agent, "root", "PUT", "/v1/acl/token", &body)["SecretID"]
        .as_str()
        .expect("a token")
        .to_owned()
}

/// Sends requests on new connections and on one that stays, until the result is called.
fn load(upstream: SocketAddr) -> impl FnOnce() -> anyhow::Result<()> {
    let running = Arc::new(());
    let is_running = Arc::downgrade(&running);
    let thread = std::thread::spawn(move || {
        let mut held = Connection::open(upstream)?;
        while is_running.strong_count() > 0 {
            held.send("GET", "/", b"")?.good()?;
            send(upstream, "", "GET", "/", "")?.good()?;
        }
        Ok(())
    });
    move || {
        drop(running);
        thread.join().expect("no panic")
    }
}

#[test]
fn traffic_outlasts_a_rotation_the_agent_and_the_servers_but_not_a_deny() {
    let folder = temp_dir();
    let path = folder.path();
    make_ca(path);
    let common = format!(
        "{}{STRICT}\n{CLOSED}\nacl {{ tokens {{ agent = \"root\" }} }}",
        trust(path)
    );
    let of_server = AgentCommand::server(program_path(), &path.join("server"))
        .config(&common)
        .config(&show(path, "server-consul-0"))
        .config("auto_encrypt { allow_tls = true }");
    let of_client = AgentCommand::client(
        program_path(),
        "client",
        &path.join("client"),
        std::slice::from_ref(&of_server),
    )
    .config(&common)
    .config("auto_encrypt { tls = true }");
    let start = || [&of_server, &of_client].map(|it| it.start().unwrap());
    let agents = start();
    let at = of_client.http();
    register(at, "db", json!({}));
    let upstream = register_web(at, "db");
    let [of_web, of_db] = ["web", "db"].map(|it| token_of(at, it));
    assert!(
        !proxy(at, &of_web, "-sidecar-for=db")
            .wait()
            .unwrap()
            .success()
    );
    let _web = proxy(at, &of_web, "-sidecar-for=web");
    await_output(at, "why connection", "web db", "Broken: sidecars");
    let mut db = proxy(at, &of_db, "-sidecar-for=db");
    await_output(at, "why connection", "web db", "the default policy denies");
    assert!(send(upstream, "", "GET", "/", "").is_err());
    cli(at, "intention create", "web db").unwrap();
    await_text(upstream, "", "/", "db\nGET ");
    let saved = path.join("saved").display().to_string();
    cli(at, "snapshot save", &saved).unwrap();

    let end_load = load(upstream);
    cli(at, "operator certificates", "-rotate").unwrap();
    for service in ["web", "db"] {
        await_text(
            at,
            "root",
            &format!("/v1/agent/connect/ca/leaf/{service}"),
            r"-----\n-----BEGIN CERTIFICATE",
        );
    }
    agents.into_iter().for_each(|agent| agent.process.kill());
    db.wait_for_log("the proxy gets no updates").unwrap();
    send(upstream, "", "GET", "/", "").unwrap().good().unwrap();
    let _agents = start();
    db.wait_for_log("connected to its agent again").unwrap();
    await_output(at, "why connection", "web db", "web can call db");
    end_load().unwrap();

    let mut held = Connection::open(upstream).unwrap();
    held.send("GET", "/", b"").unwrap();
    cli(at, "intention create", "-replace -deny web db").unwrap();
    db.wait_for_log(r#"closed a connection: source=web destination=db intention="web => db""#)
        .unwrap();
    assert!(held.send("GET", "/", b"").is_err());
    cli(of_server.http(), "snapshot restore", &saved).unwrap();
    await_text(upstream, "", "/", "db\nGET ");
}

#[test]
#[ignore = "waits for three renewals and an expiry: needs forty seconds"]
fn renewals_fail_no_request_and_no_connection_outlives_its_certificate() {
    let agent = AgentCommand::dev(program_path())
        .config(r#"connect { ca_config { leaf_cert_ttl = "10s" } }"#)
        .start()
        .unwrap();
    write_entry(agent.http, "service-defaults", "db", r#"Protocol = "http""#);
    register(agent.http, "db", json!({}));
    let upstream = register_web(agent.http, "db");
    let _proxies = ["web", "db"].map(|id| proxy(agent.http, "", &format!("-sidecar-for={id}")));
    await_text(upstream, "", "/", "db\nGET ");

    let end_load = load(upstream);
    let serial = || {
        eventually(agent.http, "", "GET", "/v1/agent/connect/ca/leaf/web", "")["SerialNumber"]
            .clone()
    };
    for _ in 0..3 {
        let earlier = serial();
        wait_until_equal("a renewal", &true, || Ok(serial() != earlier)).unwrap();
    }
    end_load().unwrap();

    agent.process.kill();
    let status = || Ok(send(upstream, "", "GET", "/", "")?.status);
    wait_until_equal("the status after the expiry", &503, status).unwrap();
}

#[test]
fn writes_through_all_servers_at_once_lose_no_intention() {
    let folder = temp_dir();
    let commands = AgentCommand::cluster(program_path().as_ref(), folder.path(), 3);
    let servers: Vec<_> = commands.iter().map(|it| it.spawn().unwrap()).collect();
    let allow = r#"{"Action":"allow"}"#;
    let path = |number| format!("/v1/connect/intentions/exact?source=s{number}&destination=db");
    servers
        .iter()
        .for_each(|it| drop(eventually(it.http, "", "PUT", &path(0), allow)));
    std::thread::scope(|scope| {
        for (number, server) in (0..24).zip(servers.iter().map(|it| it.http).cycle()) {
            scope.spawn(move || eventually(server, "", "PUT", &path(number), allow));
        }
    });
    assert_eq!(
        eventually(servers[0].http, "", "GET", "/v1/connect/intentions", "")
            .as_array()
            .unwrap()
            .len(),
        24
    );
}

#[test]
fn a_server_signs_no_faster_than_its_limit() {
    let agent = AgentCommand::dev(program_path()).start().unwrap();
    let config = r#"{"Provider":"consul","Config":{"CSRMaxPerSecond":5}}"#;
    eventually(
        agent.http,
        "",
        "PUT",
        "/v1/connect/ca/configuration",
        config,
    );
    let began = std::time::Instant::now();
    (0..12).for_each(|number| {
        drop(
            agent
                .get(&format!("/v1/agent/connect/ca/leaf/s{number}"))
                .unwrap(),
        )
    });
    assert!(began.elapsed().as_secs() >= 1);
}

#[test]
fn a_sidecar_that_was_deregistered_still_obeys_a_new_deny() {
    let agent = AgentCommand::dev(program_path()).start().unwrap();
    register(agent.http, "db", json!({}));
    let upstream = register_web(agent.http, "db");
    let [_web, mut db] =
        ["web", "db"].map(|it| proxy(agent.http, "", &format!("-sidecar-for={it}")));
    await_text(upstream, "", "/", "db\nGET ");
    let mut held = Connection::open(upstream).unwrap();
    held.send("GET", "/", b"").unwrap();
    cli(agent.http, "services deregister", "-id=db").unwrap();
    cli(agent.http, "intention create", "-deny web db").unwrap();
    db.wait_for_log("closed a connection").unwrap();
    assert!(held.send("GET", "/", b"").is_err());
}

#[test]
fn an_archive_for_consul_brings_the_mesh_back_and_does_not_reveal_the_key() {
    let folder = temp_dir();
    let [old, new] = [(); 2].map(|()| AgentCommand::dev(program_path()).start().unwrap());
    let saved = folder.path().join("saved").display().to_string();
    write_entry(
        old.http,
        "service-intentions",
        "db",
        r#"Sources = [{ Name = "web", Action = "deny" }]"#,
    );
    cli(
        old.http,
        "snapshot save",
        &format!("-format=consul {saved}"),
    )
    .unwrap();
    cli(new.http, "snapshot restore", &saved).unwrap();
    let [before, after] =
        [&old, &new].map(|it| eventually(it.http, "", "GET", "/v1/connect/ca/roots", ""));
    assert_eq!(before["ActiveRootID"], after["ActiveRootID"]);
    await_text(
        new.http,
        "",
        "/v1/connect/intentions/check?source=web&destination=db",
        "false",
    );
    assert!(
        !cli(new.http, "connect ca get-config", "")
            .unwrap()
            .contains("PrivateKey")
    );
    cli(new.http, "operator certificates", "-rotate").unwrap();
}
