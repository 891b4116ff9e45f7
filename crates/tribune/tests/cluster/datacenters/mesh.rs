//! The mesh across two datacenters.

use super::*;
use crate::kv::assert_has;
use crate::mesh::{cli, proxy, register, register_web, write_entry};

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
