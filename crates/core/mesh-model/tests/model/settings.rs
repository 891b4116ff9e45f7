//! The `Config` of a proxy, in all its spellings.

use std::time::Duration;

use serde_json::{Value, json};
use tribune_balancer_core::limits::Limits;
use tribune_mesh_model::Protocol;
use tribune_mesh_model::settings::{Binding, Findings, ProxySettings};

fn read(config: Value) -> (ProxySettings, Findings) {
    let mut findings = Findings::default();
    (
        ProxySettings::read(config.as_object().unwrap(), &mut findings),
        findings,
    )
}

#[test]
fn keys_have_any_case_and_numbers_any_form() {
    let (settings, findings) = read(json!({
        "Protocol": "HTTP", "MAX_INBOUND_CONNECTIONS": 100.0, "bind_port": "8443",
        "Idle_Timeout_Ms": "1500", "max_streams": 7.0, "trusted_proxies": "10.0.0.0/8",
        "envoy_gateway_bind_addresses": [{ "lan": [{ "address": "::", "port": 1.0 }] }],
    }));
    assert_eq!(findings, Findings::default());
    let ProxySettings {
        config,
        limits,
        trusted_networks,
    } = settings;
    assert_eq!(config.protocol, Protocol::Http);
    assert_eq!(
        (config.max_inbound_connections, config.bind_port),
        (100, 8443)
    );
    assert_eq!(
        config.gateway_bindings["lan"],
        Binding {
            address: "::".into(),
            port: 1
        }
    );
    let idle_timeout = Duration::from_millis(1500);
    assert_eq!(
        limits,
        Limits {
            idle_timeout,
            max_streams: 7,
            ..Limits::default()
        }
    );
    assert_eq!(trusted_networks, ["10.0.0.0/8".parse().unwrap()]);
}

#[test]
fn a_value_that_cannot_be_used_is_named() {
    for (key, value) in [
        ("send_timeout_ms", json!("1s")),
        ("max_connections", json!(0)),
        ("trusted_proxies", json!(["edge"])),
        ("local_request_timeout_ms", json!("5s")),
        ("max_inbound_connections", json!(-1)),
        ("bind_port", json!(70_000)),
        ("bind_address", json!(["127.0.0.1"])),
        ("protocol", json!("udp")),
    ] {
        let (_, findings) = read(json!({ key: value }));
        assert!(
            matches!(&*findings.invalid, [why] if why.contains(key)),
            "{findings:?}"
        );
    }
}

#[test]
fn a_zero_that_only_envoy_obeys_is_named() {
    let (_, findings) = read(json!({ "local_idle_timeout_ms": 0 }));
    assert_eq!(findings.only_for_envoy, ["Config.local_idle_timeout_ms"]);
}

#[test]
fn of_two_spellings_the_documented_one_counts() {
    let (settings, findings) = read(json!({ "Protocol": "grpc", "protocol": "http" }));
    assert_eq!(settings.config.protocol, Protocol::Http);
    assert!(findings.invalid[0].contains("several spellings"));
}
