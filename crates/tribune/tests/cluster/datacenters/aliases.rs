//! DNS for addresses that are names in another datacenter, or prepared queries.

use super::*;
use crate::kv::assert_has;

fn register(sites: &Sites, datacenter: &str, host: u8, service: &str, address: &str) {
    let service = json!({ "Service": service, "Address": address, "Port": 80 });
    sites.register(datacenter, host, json!({ "Service": service }));
}

fn create_query(sites: &Sites, name: &str, service: &str, targets: Value) {
    let service = json!({ "Service": service, "Failover": { "Targets": targets } });
    let query = json!({ "Name": name, "Service": service });
    eventually(
        sites.client.http,
        "root",
        "POST",
        "/v1/query",
        &query.to_string(),
    );
}

#[test]
fn an_alias_has_the_address_that_its_own_datacenter_means() {
    let sites = Sites::start("dc2", "");
    register(&sites, "dc1", 1, "db", "");
    register(&sites, "dc2", 2, "db", "");
    register(&sites, "dc2", 3, "near", "db.service.consul");
    register(&sites, "dc2", 4, "back", "db.service.dc1.consul");
    register(&sites, "dc1", 5, "far", "db.service.dc2.dc.consul");
    register(&sites, "dc1", 6, "asks", "near.query.consul");
    create_query(&sites, "near", "near", json!([{ "Datacenter": "dc2" }]));

    let remote = "db.service.dc2.consul. 0 IN A 198.51.100.2";
    for (name, expected) in [
        (
            "far.service",
            "db.service.dc2.dc.consul. 0 IN A 198.51.100.2",
        ),
        (
            "back.service.dc2",
            "db.service.dc1.consul. 0 IN A 192.0.2.1",
        ),
        ("near.service.dc2", remote),
        ("near.service.all", remote),
        ("near.query", remote),
        ("asks.service", remote),
    ] {
        for kind in ["A", "ANY +tcp", "SRV"] {
            let found = sites.lookup(&format!("{name}.consul {kind}"));
            assert_has(&found, expected);
            assert!(!found.contains(" db.service.consul."), "{found}");
        }
    }
}

#[test]
fn a_silent_datacenter_is_not_taken_for_one_without_instances() {
    let sites = Sites::start("dc2", "");
    register(&sites, "dc2", 1, "db", "");
    register(&sites, "dc1", 2, "far", "db.service.dc2.consul");
    register(&sites, "dc1", 3, "asks", "db.query.consul");
    create_query(&sites, "db", "db", json!([{ "Datacenter": "dc2" }]));
    create_query(
        &sites,
        "none",
        "none",
        json!([{ "Service": "spare" }, { "Datacenter": "dc2" }]),
    );
    create_query(
        &sites,
        "here",
        "none",
        json!([{ "Service": "spare" }, { "Datacenter": "dc3" }]),
    );
    assert_has(&sites.lookup("asks.service.consul A"), "198.51.100.1");
    assert_has(&sites.lookup("none.query.consul A"), "NXDOMAIN");

    sites.far.process.pause().unwrap();
    // From now on, both agents know that dc2 is silent.
    std::thread::scope(|scope| {
        for agent in [sites.home.http, sites.client.http] {
            let ask = move || send(agent, "root", "GET", "/v1/catalog/nodes?dc=dc2", "");
            scope.spawn(move || assert_eq!(ask().unwrap().status, 500));
        }
    });
    for name in ["db.query", "none.query", "asks.service", "far.service"] {
        assert_has(&sites.lookup(&format!("{name}.consul A")), "SERVFAIL");
    }
    assert_has(&sites.lookup("here.query.consul A"), "NXDOMAIN");
    assert_has(
        &sites.lookup("far.service.consul SRV"),
        "80 db.service.dc2.consul.",
    );
    assert_has(
        &sites.ask("GET", "/v1/query/db/execute", "").good().unwrap(),
        r#""Nodes":[]"#,
    );
}
