//! The hosts and services that an ingress gateway may serve.

use serde_json::json;
use tribune_mesh_model::EntryTables;
use tribune_mesh_model::entry::Entry;
use tribune_mesh_rules::gateway::{check_hosts, services};

use crate::entries::with_http;

#[test]
fn a_gateway_cannot_gain_the_name_of_a_server() {
    let row = |host: &str| {
        let services = json!([{ "Name": "web", "Hosts": [host] }]);
        let listeners = json!([{ "Port": 1, "Protocol": "http", "Services": services }]);
        let sent = json!({ "Kind": "ingress-gateway", "Name": "edge", "Listeners": listeners });
        Entry::decode(&sent).unwrap().to_row()
    };
    let mut entries = EntryTables::default();
    entries.put(row("server.old.consul"));
    for (host, is_allowed) in [
        ("server.dc1.consul", false),
        ("SERVER.dc2.consul.:443", false),
        ("n1.server.dc1.consul", false),
        ("*.dc1.consul", false),
        ("*.west.consul", false),
        ("*.server.new.consul", false),
        ("*.apps.consul", true),
        ("server.old.consul", true),
        ("server.example.com", true),
        ("server.ingress.consul", true),
        ("*.ingress.dc1.consul", true),
    ] {
        let known = ["dc1", "west"].map(str::to_owned).into();
        let checked = check_hosts(&entries, &row(host), "consul.", &known);
        assert_eq!(checked.is_ok(), is_allowed, "{host}");
    }
}

#[test]
fn a_wildcard_lists_only_the_services_that_the_listener_routes_to() {
    let entries = with_http(&[
        json!({ "Kind": "service-defaults", "Name": "http", "Protocol": "http" }),
        json!({ "Kind": "service-defaults", "Name": "no-protocol" }),
    ]);
    let listeners = json!([{ "Port": 1, "Protocol": "http", "Services": [{ "Name": "*" }] }]);
    let sent = json!({ "Kind": "ingress-gateway", "Name": "edge", "Listeners": listeners });
    let row = Entry::decode(&sent).unwrap().to_row();
    let wildcard = ["http", "no-entry", "no-protocol"].map(str::to_owned);

    let listed = services(&entries, &row, &wildcard, |_| Ok::<(), ()>(())).unwrap();
    let names: Vec<_> = listed.iter().map(|link| &link.service.name).collect();
    assert_eq!(names, ["http", "no-entry"]);
}
