//! The mesh across two datacenters.

use tribune_testkit::free_port;

use super::*;
use crate::kv::assert_has;
use crate::mesh::{await_failing, await_output, cli, proxy, register, register_web, write_entry};

#[test]
fn a_secondary_shares_the_entries_and_the_root_and_signs_without_the_primary() {
    let sites = Sites::start("dc2", SECONDARY);
    let home = sites.client.http;
    let far = sites.far.http;
    register(far, "db", json!({}));
    let upstream = register_web(home, "db");
    let _proxies = [
        proxy(home, "root", "-sidecar-for=web"),
        proxy(far, "root", "-sidecar-for=db"),
    ];
    eventually(
        far,
        "root",
        "PUT",
        "/v1/connect/intentions/exact?source=web&destination=db",
        r#"{"Action":"allow"}"#,
    );
    cli(home, "intention check", "web db").unwrap();
    write_entry(
        home,
        "service-resolver",
        "db",
        r#"failover "*" { datacenters = ["dc9", "dc2"] }"#,
    );
    await_text(upstream, "", "/", "db\n");

    cli(home, "operator certificates", "-rotate").unwrap();
    let certificates = |service: &str| {
        let leaf = send(
            far,
            "root",
            "GET",
            &format!("/v1/agent/connect/ca/leaf/{service}"),
            "",
        )?;
        Ok(leaf.good()?.matches("BEGIN CERTIFICATE").count())
    };
    wait_until_equal("a leaf, the intermediate and the new root", &3, || {
        certificates("db")
    })
    .unwrap();
    await_text(
        home,
        "root",
        "/v1/health/connect/web?passing",
        "web-sidecar-proxy",
    );
    assert_has(
        &sites.command("why connection", "web db").unwrap(),
        "2 verified\n",
    );
    sites.home.process.pause().unwrap();
    assert_eq!(certificates("new").unwrap(), 3);
    send(upstream, "", "GET", "/", "").unwrap().good().unwrap();
    assert!(
        cli(far, "intention create", "a b")
            .unwrap_err()
            .contains(r#"primary datacenter "dc1""#)
    );
}

#[test]
fn a_local_token_is_named_as_the_reason_why_the_second_upstream_fails() {
    let sites = Sites::start("dc2", SECONDARY);
    let home = sites.client.http;
    let far = sites.far.http;
    write_entry(home, "service-defaults", "db", r#"Protocol = "http""#);
    cli(home, "intention create", "web db").unwrap();
    register(home, "db", json!({}));
    register(far, "db", json!({}));
    let [near_port, far_port] = [free_port(), free_port()];
    let upstreams = json!([
        { "DestinationName": "db", "LocalBindPort": near_port },
        { "DestinationName": "db", "LocalBindPort": far_port, "Datacenter": "dc2" },
    ]);
    register(home, "web", json!({ "Upstreams": upstreams }));
    let local_token = json!({ "ServiceIdentities": [{ "ServiceName": "web" }], "Local": true });
    let token = eventually(
        home,
        "root",
        "PUT",
        "/v1/acl/token",
        &local_token.to_string(),
    );
    let mut proxies = [
        proxy(
            home,
            token["SecretID"].as_str().unwrap(),
            "-sidecar-for=web",
        ),
        proxy(home, "root", "-sidecar-for=db"),
        proxy(far, "root", "-sidecar-for=db"),
    ];

    let advice = "needs a global token";
    await_text(([127, 0, 0, 1], near_port).into(), "", "/", "db\nGET ");
    await_text(([127, 0, 0, 1], far_port).into(), "", "/", advice);
    proxies[0].wait_for_log(advice).unwrap();
    let activity = ("proxy-updates", "web-sidecar-proxy");
    assert_has(
        &await_failing(home, activity, "token-not-found", || {}),
        advice,
    );
    await_output(home, "why connection", "web db", "Broken: proxy");
    let text = sites.command("why connection", "web db").unwrap_err();
    assert_has(&text, &format!("port {far_port}: the proxy cannot read"));
    assert_has(&text, &format!("sidecars (port {near_port}):"));
}
