//! The hosts that an ingress gateway may serve.

use serde_json::json;
use tribune_mesh_model::EntryTables;
use tribune_mesh_model::entry::Entry;
use tribune_mesh_rules::gateway::check_hosts;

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
