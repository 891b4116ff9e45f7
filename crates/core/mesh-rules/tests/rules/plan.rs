//! Plans for small registrations.

use serde_json::{Value, json};
use tribune_api::service::NodeService;
use tribune_mesh_model::entry::Entry;
use tribune_mesh_model::plan::{Plan, Role};
use tribune_mesh_model::{EntryTables, Protocol};
use tribune_mesh_rules::discovery_chain::PLAN_BYTES_MAX;
use tribune_mesh_rules::proxy_plan::{CallPath, PlanInputs, build, callees, open_to_ipv6};

use crate::entries::with_http;

fn plan_of(service: Value, entries: &[Value]) -> Plan {
    plan_with(service, &with_http(entries))
}

fn plan_with(service: Value, entries: &EntryTables) -> Plan {
    plan_within(service, entries, 0)
}

fn plan_within(service: Value, entries: &EntryTables, agent_memory_bytes: usize) -> Plan {
    let service: NodeService = serde_json::from_value(service).unwrap();
    let inputs = PlanInputs {
        entries,
        datacenter: "dc1",
        domain: "consul.",
        allows_by_default: true,
        wildcard: &[],
        forbidden: &[],
        agent_memory_bytes,
    };
    build(&service.try_into().unwrap(), inputs)
}

fn sidecar(mut proxy: Value) -> Value {
    proxy["DestinationServiceName"] = "web".into();
    proxy["LocalServicePort"] = 80.into();
    json!({ "Kind": "connect-proxy", "Port": 21000, "Proxy": proxy })
}

#[test]
fn a_specific_setting_replaces_a_default_in_another_spelling() {
    let plan = plan_of(sidecar(json!({ "Config": { "PROTOCOL": "grpc" } })), &[]);
    assert_eq!(plan.listeners[0].sites[0].protocol, Protocol::Grpc);
    assert_eq!(plan.warnings, [""; 0]);
    let plan = plan_of(sidecar(json!({})), &[]);
    assert_eq!(plan.listeners[0].sites[0].protocol, Protocol::Http);
}

#[test]
fn hosts_and_subsets_multiply_a_plan_only_up_to_its_limit() {
    let names = |count| (0..count).map(|number| format!("n{number}"));
    let router = json!({ "Kind": "service-router", "Name": "a", "Routes": vec![json!({}); 100] });
    let services = json!([{ "Name": "b" }, { "Name": "a", "Hosts": Vec::from_iter(names(1000)) }]);
    let listeners = json!([{ "Port": 1, "Protocol": "http", "Services": services }]);
    let subsets = Value::from_iter(names(100).map(|name| (name, json!({}))));
    let source = |name| json!({ "Name": name, "Action": "allow" });
    let entries = with_http(&[
        router,
        json!({ "Kind": "ingress-gateway", "Name": "in", "Listeners": listeners }),
        json!({ "Kind": "service-resolver", "Name": "c", "Subsets": subsets }),
        crate::entries::intentions("c", names(3000).map(source).collect()),
        json!({ "Kind": "terminating-gateway", "Name": "out", "Services": [{ "Name": "c" }] }),
    ]);
    for (kind, name) in [("ingress-gateway", "in"), ("terminating-gateway", "out")] {
        let plan = plan_with(json!({ "Kind": kind, "Service": name }), &entries);
        assert!(tribune_mesh_model::size::of_plan(&plan) <= PLAN_BYTES_MAX);
        assert!(!plan.listeners[0].sites[0].routes.is_empty());
        assert!(
            matches!(&*plan.warnings, [why] if why.contains("33554432")),
            "{:?}",
            plan.warnings
        );
        let whole = plan_within(json!({ "Kind": kind, "Service": name }), &entries, 16 << 30);
        assert_eq!(whole.warnings, [""; 0]);
    }
}

#[test]
fn a_setting_for_another_kind_of_proxy_is_named() {
    let plan = plan_of(
        sidecar(json!({ "Config": { "trusted_proxies": "::1", "x": 1 } })),
        &[],
    );
    let expected =
        "these settings have no effect in this release: Config.trusted_proxies, Config.x";
    assert_eq!(plan.warnings, [expected]);
}

#[test]
fn an_exposed_path_opens_no_other_whatever_its_protocol() {
    for protocol in ["tcp", "https", "HTTP"] {
        let path =
            json!({ "ListenerPort": 1, "Path": "/a", "LocalPathPort": 2, "Protocol": protocol });
        let plan = plan_of(sidecar(json!({ "Expose": { "Paths": [path] } })), &[]);
        let exposed = &plan.listeners[1];
        assert_eq!(
            (exposed.role, exposed.sites[0].protocol),
            (Role::ExposedPath, Protocol::Http)
        );
    }
}

#[test]
fn the_callees_are_where_routers_and_failovers_lead() {
    let condition = json!({ "HTTP": { "PathPrefix": "/bills" } });
    let failover = json!({ "*": { "Service": "spare" } });
    let route = json!({ "Match": condition, "Destination": { "Service": "billing" } });
    let entries = [
        json!({ "Kind": "service-router", "Name": "api", "Routes": [route] }),
        json!({ "Kind": "service-resolver", "Name": "api", "Failover": failover }),
    ];
    let upstream = |protocol| {
        let config = json!({ "protocol": protocol });
        json!({ "DestinationName": "api", "LocalBindPort": 1, "Config": config })
    };
    for (protocol, expected) in [
        ("http", &["api", "billing", "spare"][..]),
        ("tcp", &["api", "spare"]),
    ] {
        let plan = plan_of(
            sidecar(json!({ "Upstreams": [upstream(protocol)] })),
            &entries,
        );
        let mut services: Vec<_> = callees(&plan).iter().map(|callee| callee.service).collect();
        services.dedup();
        assert_eq!(services, expected);
    }
}

#[test]
fn the_most_specific_host_of_a_gateway_comes_first() {
    let services = json!([
        { "Name": "a", "Hosts": ["*", "*.example"] },
        { "Name": "b" },
        { "Name": "c", "Hosts": ["c.example", "C.example:81"] },
    ]);
    let listener = json!({ "Port": 80, "Protocol": "http", "Services": services });
    let entry = json!({ "Kind": "ingress-gateway", "Name": "edge", "Listeners": [listener] });
    let plan = plan_of(
        json!({ "Kind": "ingress-gateway", "Service": "edge" }),
        &[entry],
    );
    let hosts: Vec<_> = plan.listeners[0].sites[0]
        .routes
        .iter()
        .map(|route| &route.host)
        .collect();
    assert_eq!(
        hosts,
        ["c.example:81", "c.example", "*.example", "b.ingress.*", "*"]
    );
}

#[test]
fn the_way_to_a_service_may_lead_through_one_without_instances() {
    let route =
        json!({ "Match": { "HTTP": { "PathPrefix": "/" } }, "Destination": { "Service": "shop" } });
    let listener = json!({ "Port": 80, "Protocol": "http", "Services": [{ "Name": "site" }] });
    let plan = plan_of(
        json!({ "Kind": "ingress-gateway", "Service": "edge" }),
        &[
            json!({ "Kind": "service-router", "Name": "site", "Routes": [route] }),
            json!({ "Kind": "ingress-gateway", "Name": "edge", "Listeners": [listener] }),
        ],
    );
    for (service, through) in [("site", None), ("shop", Some("site"))] {
        let way = CallPath::find(&plan, service).unwrap();
        let names: Vec<_> = way
            .choices
            .iter()
            .flatten()
            .map(|target| &target.source.name)
            .collect();
        assert_eq!((way.port, way.through.as_deref()), (80, through));
        assert_eq!(names, ["shop"]);
    }
    assert_eq!(CallPath::find(&plan, "other"), None);
}

/// Such entries are refused now, but an earlier version has ignored a protocol in another spelling.
#[test]
fn a_service_with_another_protocol_than_its_listener_is_named() {
    let listener = json!({ "Port": 80, "Protocol": "tcp", "Services": [{ "Name": "api" }] });
    let sent = json!({ "Kind": "ingress-gateway", "Name": "edge", "Listeners": [listener] });
    let mut entries = with_http(&[]);
    entries.put(Entry::decode(&sent).unwrap().to_row());
    let plan = plan_with(
        json!({ "Kind": "ingress-gateway", "Service": "edge" }),
        &entries,
    );
    assert!(
        plan.warnings[0].starts_with("port 80 does not serve \"api\""),
        "{:?}",
        plan.warnings
    );
}

#[test]
fn a_gateway_that_binds_all_addresses_binds_no_single_one_and_says_that_it_is_ready() {
    let config = json!({ "envoy_gateway_bind_addresses": { "all": { "Address": "0.0.0.0" } } });
    let mut gateway = json!({ "Kind": "ingress-gateway", "Address": "10.0.0.1", "Port": 80 });
    gateway["Proxy"] = json!({ "Config": config });
    let plan = plan_of(gateway, &[]);
    let [listener] = &*plan.listeners else {
        panic!("{plan:?}")
    };
    assert_eq!(
        (&*listener.address, listener.sites[0].routes[0].is_probe),
        ("0.0.0.0:80", true)
    );
}

#[test]
fn only_wildcards_that_other_nodes_call_are_opened_to_ipv6() {
    let upstream =
        json!({ "DestinationName": "db", "LocalBindAddress": "0.0.0.0", "LocalBindPort": 5432 });
    let mut plan = plan_of(sidecar(json!({ "Upstreams": [upstream] })), &[]);
    let mut with_sibling = plan.clone();
    open_to_ipv6(&mut plan);
    let addresses: Vec<_> = plan
        .listeners
        .iter()
        .map(|listener| &*listener.address)
        .collect();
    assert_eq!(addresses, ["[::]:21000", "0.0.0.0:5432"]);
    assert_eq!(plan.envoy.addresses_for_both_families, ["[::]:21000"]);

    with_sibling.listeners[1].address = "[fd00::1]:21000".into();
    open_to_ipv6(&mut with_sibling);
    assert_eq!(with_sibling.listeners[0].address, "0.0.0.0:21000");
}

#[test]
fn a_tcp_connection_is_hashed_only_by_its_source() {
    let policies = json!([{ "Field": "header", "FieldValue": "x-user" }, { "SourceIP": true }]);
    let balancing = json!({ "Policy": "ring_hash", "HashPolicies": policies });
    let resolver = json!({ "Kind": "service-resolver", "Name": "db", "LoadBalancer": balancing });
    for (protocol, expected) in [("http", 2), ("tcp", 1)] {
        let defaults = json!({ "Kind": "service-defaults", "Name": "db", "Protocol": protocol });
        let upstream = json!({ "DestinationName": "db", "LocalBindPort": 9191 });
        let service = sidecar(json!({ "Upstreams": [upstream] }));
        let plan = plan_of(service, &[defaults, resolver.clone()]);
        assert_eq!(
            plan.targets.last().unwrap().balancing.hash_policies.len(),
            expected
        );
    }
}

#[test]
fn the_tls_version_of_a_listener_replaces_that_of_its_gateway() {
    let services = json!([{ "Name": "db" }]);
    let own_tls = json!({ "TLSMinVersion": "TLSv1_2" });
    let listeners = json!([
        { "Port": 1, "Protocol": "http", "Services": services },
        { "Port": 2, "Protocol": "http", "Services": services, "TLS": own_tls },
    ]);
    let tls = json!({ "Enabled": true, "TLSMinVersion": "TLSv1_3" });
    let entry =
        json!({ "Kind": "ingress-gateway", "Name": "in", "TLS": tls, "Listeners": listeners });
    let plan = plan_of(
        json!({ "Kind": "ingress-gateway", "Service": "in" }),
        &[entry],
    );
    let needs_tls13: Vec<bool> = plan
        .listeners
        .iter()
        .map(|listener| listener.needs_tls13)
        .collect();
    assert_eq!(needs_tls13, [true, false]);
}

#[test]
fn a_running_gateway_is_warned_of_a_service_without_sni() {
    let services = json!([{ "Name": "db", "CAFile": "ca.pem" }]);
    let entry = json!({ "Kind": "terminating-gateway", "Name": "exit", "Services": services });
    let gateway = json!({ "Kind": "terminating-gateway", "Service": "exit", "Port": 8443 });
    let warnings = plan_of(gateway, &[entry]).warnings;
    assert!(
        matches!(&*warnings, [why] if why.starts_with("set SNI for \"db\"")),
        "{warnings:?}"
    );
}

#[test]
fn envoy_is_not_warned_of_settings_that_only_the_built_in_proxy_ignores() {
    let config = json!({ "local_idle_timeout_ms": 1 });
    let proxy = json!({ "DestinationServiceName": "web", "Mode": "transparent", "Config": config });
    let sidecar = json!({ "Kind": "connect-proxy", "Service": "web-proxy", "Proxy": proxy });
    let plan = plan_of(sidecar, &[]);
    let [for_all, for_built_in] = &*plan.warnings else {
        panic!("{:?}", plan.warnings)
    };
    assert!(
        for_built_in.contains("local_idle_timeout_ms"),
        "{for_built_in}"
    );
    assert_eq!(plan.warnings_for_envoy().collect::<Vec<_>>(), [for_all]);
}
