//! The warnings about settings that a proxy ignores or changes.

use serde_json::{Value, json};
use tribune_mesh_model::entry::Entry;
use tribune_mesh_rules::warnings::{
    ONLY_ENVOY, ONLY_OWN_PROXY, for_writer, of_entry, of_hidden_protocols, of_missing_sni_for,
    of_service, related_kind,
};

use crate::entries::{with_http, write};

fn warnings(sent: &Value) -> Vec<String> {
    for_writer(&Entry::decode(sent).unwrap())
}

#[test]
fn a_variable_that_a_proxy_does_not_fill_in_gets_a_warning() {
    let values = json!({ "a": "%HOSTNAME% 5%", "b": "%UPSTREAM_HOST%", "c": "to %CLIENT_IP%" });
    let routes = json!([{ "Destination": { "ResponseHeaders": { "Add": values } } }]);
    let found = warnings(&json!({ "Kind": "service-router", "Name": "db", "Routes": routes }));
    let [of_envoy, unknown] = &*found else {
        panic!("{found:?}")
    };
    assert!(of_envoy.ends_with("does not: %UPSTREAM_HOST%"));
    assert!(unknown.starts_with("%CLIENT_IP% "));
}

#[test]
fn a_value_that_proxies_replace_gets_a_warning() {
    let retries = |count: u32| {
        let route = json!({ "Destination": { "NumRetries": count } });
        json!({ "Kind": "service-router", "Routes": [route] })
    };
    let balancing = |settings| json!({ "Kind": "service-resolver", "LoadBalancer": settings });
    let ring = |sizes| balancing(json!({ "RingHashConfig": sizes }));
    let check = json!({ "PassiveHealthCheck": { "MaxEjectionPercent": 101 } });
    assert_eq!(warnings(&retries(10)), [""; 0]);
    for (sent, end) in [
        (
            retries(11),
            "Routes[0].Destination.NumRetries is 11, but proxies use 10",
        ),
        (ring(json!({ "MaximumRingSize": 9_000_000 })), "use 8388608"),
        (
            ring(json!({ "MinimumRingSize": 9, "MaximumRingSize": 8 })),
            "9, but proxies use 8",
        ),
        (
            balancing(json!({ "LeastRequestConfig": { "ChoiceCount": 1 } })),
            "use 2",
        ),
        (
            json!({ "Kind": "ingress-gateway", "Defaults": check }),
            "use 100",
        ),
        (
            json!({ "Kind": "service-resolver", "RequestTimeout": "99999h" }),
            "ten years",
        ),
    ] {
        let found = warnings(&sent);
        assert!(found[0].ends_with(end), "{found:?}");
    }
}

#[test]
fn a_value_that_a_proxy_ignores_gets_a_warning() {
    let router = |route: Value| json!({ "Kind": "service-router", "Routes": [route] });
    let gateway = |service| json!({ "Kind": "terminating-gateway", "Services": [service] });
    let mesh = |tls: Value| json!({ "Kind": "mesh", "TLS": { "Incoming": tls } });
    let host = json!({ "RequestHeaders": { "Set": { "Host": "%REQ(x-host)%" } } });
    let path = json!({ "HTTP": { "PathRegex": "/a.*", "CaseInsensitive": true } });
    let header = json!({ "Name": "a", "Regex": "b", "IgnoreCase": true });
    let source = json!({ "Name": "web", "Permissions": [{ "HTTP": { "Header": [header] } }] });
    for (sent, end) in [
        (
            json!({ "Kind": "proxy-defaults", "Config": { "idle_timeout_ms": 5000 } }),
            "but Envoy does not: Config.idle_timeout_ms",
        ),
        (
            router(json!({ "Destination": host })),
            "Envoy does not: variables in the header Host",
        ),
        (
            router(json!({ "Destination": { "RetryOn": ["envoy-ratelimited"] } })),
            "own proxy does not: RetryOn envoy-ratelimited",
        ),
        (
            router(json!({ "Match": path })),
            "on a PathRegex: begin the expression with (?i)",
        ),
        (
            json!({ "Kind": "service-intentions", "Sources": [source] }),
            "on a Regex: begin the expression with (?i)",
        ),
        (
            gateway(json!({ "Name": "db", "SNI": "db.example" })),
            "connects without TLS",
        ),
        (
            gateway(json!({ "Name": "db", "CAFile": "ca.pem" })),
            "any certificate from the CA",
        ),
        (
            mesh(json!({ "TLSMinVersion": "TLSv1_0" })),
            "but proxies use TLSv1_2",
        ),
        (
            mesh(json!({ "CipherSuites": ["a"] })),
            "the list is ignored, and proxies require TLS 1.3",
        ),
    ] {
        let found = warnings(&sent);
        assert!(matches!(&*found, [why] if why.ends_with(end)), "{found:?}");
    }
}

#[test]
fn a_gateway_without_sni_is_not_an_unsupported_feature() {
    let services = json!([{ "Name": "db", "CAFile": "ca.pem" }]);
    let sent = json!({ "Kind": "terminating-gateway", "Services": services });
    assert_eq!(of_entry(&Entry::decode(&sent).unwrap()), [""; 0]);
}

#[test]
fn the_warning_about_sni_concerns_only_the_services_that_lack_it() {
    let services = json!([
        { "Name": "db", "CAFile": "ca.pem", "SNI": "db.example" },
        { "Name": "*", "CAFile": "ca.pem" },
    ]);
    let sent = json!({ "Kind": "terminating-gateway", "Services": services });
    let Entry::TerminatingGateway(entry) = Entry::decode(&sent).unwrap() else {
        panic!()
    };
    assert_eq!(of_missing_sni_for(&entry, "db"), None);
    assert!(
        of_missing_sni_for(&entry, "api")
            .unwrap()
            .starts_with("set SNI for \"*\": ")
    );
}

#[test]
fn the_writer_of_a_service_learns_what_a_proxy_ignores() {
    let warnings = |config: Value| {
        let sidecar = json!({ "Proxy": { "Config": config } });
        let service = json!({ "Name": "web", "Connect": { "SidecarService": sidecar } });
        of_service(&serde_json::from_value(service).unwrap())
    };
    assert_eq!(
        warnings(json!({ "bind_port": 8443, "envoy_stats_tags": ["a=b"] })),
        [""; 0]
    );
    let found = warnings(json!({ "local_idle_timeout_ms": 1, "max_streams": 7 }));
    let expected = [
        format!("{ONLY_ENVOY}: Config.local_idle_timeout_ms"),
        format!("{ONLY_OWN_PROXY}: Config.max_streams"),
    ];
    assert_eq!(found, expected);
}

#[test]
fn a_duration_without_a_unit_gets_a_warning() {
    let sent = json!({ "Kind": "service-resolver", "ConnectTimeout": 5, "RequestTimeout": "1ms" });
    let found = warnings(&sent);
    assert!(
        matches!(&*found, [why] if why.starts_with("ConnectTimeout is less")),
        "{found:?}"
    );
}

#[test]
fn defaults_that_hide_the_global_protocol_get_a_warning() {
    let entry = |sent: Value| Entry::decode(&sent).unwrap();
    let global = entry(json!({ "Kind": "proxy-defaults", "Config": { "protocol": "http" } }));
    let of_db =
        |protocol| entry(json!({ "Kind": "service-defaults", "Name": "db", "Protocol": protocol }));
    for (written, related) in [(global.clone(), of_db("")), (of_db(""), global.clone())] {
        assert_eq!(related_kind(&written), Some(related.kind()));
        assert!(
            of_hidden_protocols(&written, [related])
                .unwrap()
                .contains("of \"db\" have")
        );
    }
    assert_eq!(of_hidden_protocols(&global, [of_db("tcp")]), None);
    assert_eq!(of_hidden_protocols(&of_db(""), []), None);
}

#[test]
fn a_setting_without_effect_is_named_and_one_that_restricts_is_refused() {
    let mut sent = json!({ "Kind": "service-defaults", "Name": "db", "Mode": "transparent" });
    assert!(warnings(&sent)[0].ends_with(": Mode"));
    sent["EnvoyExtensions"] = json!([{ "Name": "builtin/ext-authz" }]);
    let expected = "the Envoy extension \"builtin/ext-authz\" may restrict access, and \
                    Tribune cannot enforce it";
    assert_eq!(
        write(&mut with_http(&[]), &sent).unwrap_err().to_string(),
        expected
    );
}
