//! Peers that must be refused, and certificates that end.

use rcgen::{CertificateParams, Issuer, KeyPair, date_time_ymd};
use tribune_pki::keys::generate_p256;

use super::*;

/// Writes the certificate `expired`, which is that of a server.
fn make_expired(folder: &Path) {
    let ca = std::fs::read_to_string(folder.join("consul-agent-ca.pem")).expect("a file");
    let mut convert = command("openssl");
    convert
        .args(["pkey", "-in", "consul-agent-ca-key.pem"])
        .current_dir(folder);
    let pkcs8 = convert.output().expect("openssl").stdout;
    let ca_key = KeyPair::from_pem(&String::from_utf8_lossy(&pkcs8)).expect("a key");
    let issuer = Issuer::from_ca_cert_pem(&ca, ca_key).expect("a CA");
    let mut params = CertificateParams::new(["server.dc1.consul".to_owned()]).expect("a name");
    params.not_after = date_time_ymd(2020, 1, 1);
    let key = generate_p256().expect("a key");
    let certificate = params.signed_by(&key, &issuer).expect("a certificate");
    std::fs::write(folder.join("dc1-expired.pem"), certificate.pem()).expect("a file");
    std::fs::write(folder.join("dc1-expired-key.pem"), key.serialize_pem()).expect("a file");
}

fn server(folder: &Path, more: &str) -> AgentCommand {
    let config = format!("{}{STRICT}\nencrypt = {NEW_KEY:?}\n{more}", trust(folder));
    AgentCommand::server(program_path(), &folder.join("server")).config(&config)
}

#[test]
#[ignore = "needs openssl"]
fn both_sides_log_why_a_peer_is_refused() {
    let dir = temp_dir();
    let ca = dir.path();
    let other = &dir.path().join("other");
    [ca, other].into_iter().for_each(make_ca);
    make_expired(ca);
    let first = server(ca, &show(ca, "server-consul-0"));
    let mut running = crate::start(&first);
    let good = show(ca, "client-consul-0");
    let command = "tribune tls cert create -server -dc=dc1";
    let as_server = format!("{good} server = true {STRICT}");
    // The settings of the peer, and what it and the server log.
    let cases = [
        (
            show(other, "client-consul-0"),
            [
                "of this agent is from an unknown CA",
                "of the agent is from an unknown CA",
            ],
        ),
        (
            good.clone() + &trust(other),
            [
                "of the server is from an unknown CA",
                "of this server is from an unknown CA",
            ],
        ),
        (
            show(ca, "expired"),
            ["of this agent has expired", "of the agent has expired"],
        ),
        (
            format!("{good} domain = \"corp\""),
            [
                "of the server lacks the name server.dc1.corp",
                "of this server lacks the name",
            ],
        ),
        (
            as_server,
            ["of this agent lacks the name server.dc1.consul", command],
        ),
        (
            String::new(),
            [
                "this agent has no certificate",
                "the agent has no certificate",
            ],
        ),
        (
            "auto_encrypt { tls = true }".to_owned(),
            ["set auto_encrypt.allow_tls"; 2],
        ),
        (
            format!("{good} encrypt = {OLD_KEY:?}"),
            ["has a different gossip key"; 2],
        ),
    ];
    for (number, (config, [own_cause, servers_cause])) in cases.into_iter().enumerate() {
        let name = format!("peer{number}");
        let peer = AgentCommand::client(
            program_path(),
            &name,
            &ca.join(&name),
            std::slice::from_ref(&first),
        );
        let config = format!(
            "{}verify_server_hostname = true encrypt = {NEW_KEY:?}\n{config}",
            trust(ca)
        );
        let mut peer = peer.config(&config).spawn().unwrap();
        peer.process.wait_for_log(own_cause).unwrap();
        running.process.wait_for_log(servers_cause).unwrap();
        assert!(peer.get("/v1/kv/first?stale").is_err(), "{name}");
    }
    assert_eq!(
        running
            .get("/v1/status/peers")
            .unwrap()
            .matches(':')
            .count(),
        1
    );
}

#[test]
#[ignore = "a long wait: needs half a minute"]
fn a_certificate_needs_the_right_for_its_node_and_is_renewed_while_the_root_rotates() {
    let dir = temp_dir();
    let ca = dir.path();
    make_ca(ca);
    let signs = r#"auto_encrypt { allow_tls = true }
        connect { ca_config { leaf_cert_ttl = "10s" root_cert_ttl = "20s" } }"#;
    let first = server(
        ca,
        &format!("{}{CLOSED}\n{signs}", show(ca, "server-consul-0")),
    );
    let _running = first.start().unwrap();
    let token = json!({ "NodeIdentities": [{ "NodeName": "a", "Datacenter": "dc1" }] });
    let token = eventually(
        first.http(),
        "root",
        "PUT",
        "/v1/acl/token",
        &token.to_string(),
    );
    let client = |name: &str, more: &str| {
        let client = AgentCommand::client(
            program_path(),
            name,
            &temp_dir().path().join(name),
            std::slice::from_ref(&first),
        );
        let config = format!(
            "encrypt = {NEW_KEY:?} acl {{ tokens {{ agent = {} }} }}",
            token["SecretID"]
        );
        let client = client.arg(format!("-data-dir={}", ca.join(name).display()));
        client
            .config(&trust(ca))
            .config(&config)
            .config(&format!("auto_encrypt {{ tls = true {more} }}"))
    };
    let mut refused = client("b", "").spawn().unwrap();
    refused
        .process
        .wait_for_log("lacks permission 'node:write' on \"b\"")
        .unwrap();
    let allowed = client("a", "").start().unwrap();
    let issued = || {
        eventually(allowed.http, "root", "GET", "/v1/operator/certificates", "")["Certificates"][1]
            .take()
    };
    let before = issued();
    assert_eq!(
        (&before["Usage"], &before["Status"]),
        (&json!("auto_encrypt"), &json!("ok"))
    );
    wait_until_equal("a certificate of the next root", &false, || {
        Ok(issued()["Issuer"] == before["Issuer"])
    })
    .unwrap();
    // Neither the short life of the new root nor its backdating makes it overdue.
    let problems = eventually(first.http(), "root", "GET", "/v1/status/problems", "");
    assert!(!problems.to_string().contains("ca-expiring"), "{problems}");
    let issuer = before["Issuer"].as_str().unwrap();
    let is_trusted = || {
        Ok(
            send(first.http(), "root", "GET", "/v1/operator/certificates", "")?
                .text()
                .contains(issuer),
        )
    };
    wait_until_equal("the end of the overlap", &false, is_trusted).unwrap();
    crate::stop(allowed);
    eventually(
        client("a", "").start().unwrap().http,
        "root",
        "PUT",
        "/v1/kv/again",
        "1",
    );
}

#[test]
#[ignore = "needs openssl"]
fn a_certificate_that_ends_soon_is_shown_everywhere_until_it_is_replaced() {
    let dir = temp_dir();
    let ca = dir.path();
    make_ca(ca);
    run(ca, "tls cert create -server -days=7");
    let mut agent = crate::start(&server(ca, &show(ca, "server-consul-1")));
    agent
        .process
        .wait_for_log("a certificate expires in 7 days")
        .unwrap();
    await_text(
        agent.http,
        "",
        "/v1/health/node/node1",
        "reachable; a certificate expires on 2",
    );
    await_text(agent.http, "", "/v1/agent/metrics", "certificate.expiry");
    let list = || {
        run(
            ca,
            &format!("operator certificates -http-addr={}", agent.http),
        )
    };
    assert!(list().contains("expires soon"), "{}", list());

    std::fs::write(ca.join("dc1-server-consul-1.pem"), "damaged").unwrap();
    let refused = agent.put("/v1/agent/reload", "").unwrap_err();
    assert!(
        format!("{refused:#}").contains("dc1-server-consul-1.pem"),
        "{refused:#}"
    );
    assert!(list().contains("expires soon"), "the old one stays");
    // As an editor of Windows saves them.
    let reload_with = |name: &str| {
        for end in ["", "-key"] {
            let text = std::fs::read_to_string(ca.join(format!("dc1-{name}{end}.pem"))).unwrap();
            let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
            std::fs::write(ca.join(format!("dc1-server-consul-1{end}.pem")), text).unwrap();
        }
        agent.put("/v1/agent/reload", "")
    };
    make_expired(ca);
    assert!(format!("{:#}", reload_with("expired").unwrap_err()).contains("has expired"));
    reload_with("server-consul-0").unwrap();
    assert!(!list().contains("expires soon"));
    await_text(agent.http, "", "/v1/health/node/node1", "reachable\"");
}

#[test]
fn validate_warns_of_a_certificate_that_is_not_for_a_server() {
    let dir = temp_dir();
    make_ca(dir.path());
    for (role, warns) in [("server", false), ("client", true)] {
        let config = format!(
            r#"server = true bootstrap = true data_dir = "data" tls {{ defaults {{
            ca_file = "consul-agent-ca.pem" cert_file = "dc1-{role}-consul-0.pem"
            key_file = "dc1-{role}-consul-0-key.pem" }} }}"#
        );
        std::fs::write(dir.path().join("agent.hcl"), config).expect("a file");
        let output = run(dir.path(), "validate agent.hcl");
        assert_eq!(
            output.contains("lacks the name server.dc1.consul"),
            warns,
            "{output}"
        );
    }
}

#[test]
fn a_client_agent_that_comes_before_the_bootstrap_causes_no_warning() {
    let dir = temp_dir();
    let ca = dir.path();
    make_ca(ca);
    let secret = "5c1a0e52-7d0b-4a51-9f55-0d1f6f4b7c11";
    let closed = r#"acl { enabled = true default_policy = "deny" }"#;
    let signs = format!(
        "{}{closed}\nauto_encrypt {{ allow_tls = true }}",
        show(ca, "server-consul-0")
    );
    let first = server(ca, &signs);
    let mut running = first.start().unwrap();
    let config = format!(
        "{}{closed}\nencrypt = {NEW_KEY:?} acl {{ tokens {{ agent = {secret:?} }} }}\n\
         auto_encrypt {{ tls = true }}",
        trust(ca)
    );
    let client = AgentCommand::client(
        program_path(),
        "a",
        &ca.join("a"),
        std::slice::from_ref(&first),
    );
    let mut client = client.config(&config).spawn().unwrap();
    running
        .process
        .wait_for_log("waits for `tribune acl bootstrap`")
        .unwrap();
    client
        .process
        .wait_for_log("waits for its first certificate")
        .unwrap();
    running
        .put(
            "/v1/acl/bootstrap",
            &json!({ "BootstrapSecret": secret }).to_string(),
        )
        .unwrap();
    client.wait_until_ready().unwrap();
    assert!(
        !running.process.log().contains("refused a client"),
        "{}",
        running.process.log()
    );
    let log = client.process.log();
    let is_about_it =
        |line: &&str| line.contains("cannot get") || line.contains("No cluster leader");
    assert_eq!(Vec::from_iter(log.lines().filter(is_about_it)), [""; 0]);
}
