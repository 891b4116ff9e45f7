//! What an agent says about itself: its health, its metrics and its settings.

use bytes::Bytes;
use hyper::Method;
use hyper::header::{ACCEPT, HeaderValue};
use serde_json::{Value, json};
use tribune_api::messages;
use tribune_config::keys_and_defaults::{Row, find, rows};
use tribune_http_api::{Call, answer};

use super::memory::{Agent, api, ask, send};

/// Consul's `DebugConfig`, and in the same form the key that each value comes from.
const DEFAULTS: &str = include_str!("../../src/agent/debug_config.json");
const KEYS: &str = include_str!("../../src/agent/debug_config_keys.json");

#[tokio::test]
async fn maintenance_is_the_worst_status_and_a_warning_returns_429() {
    let agent = Agent::start().await;
    let service = r#"{"Name":"a","Check":{"CheckID":"c","TTL":"10m"}}"#;
    assert_eq!(
        ask(&agent.api, "PUT /v1/agent/service/register", service)
            .await
            .0,
        200
    );
    // The agent starts with the check `t`, which would count too.
    assert_eq!(
        ask(&agent.api, "PUT /v1/agent/check/deregister/t", "")
            .await
            .0,
        200
    );
    for (change, code, status) in [
        ("check/pass/c", 200, "passing"),
        ("check/warn/c", 429, "warning"),
        ("check/fail/c", 503, "critical"),
        ("service/maintenance/a?enable=true", 503, "maintenance"),
    ] {
        assert_eq!(
            ask(&agent.api, &format!("PUT /v1/agent/{change}"), "")
                .await
                .0,
            200
        );
        let health = ask(
            &agent.api,
            "GET /v1/agent/health/service/id/a?format=text",
            "",
        )
        .await;
        assert_eq!(health, (code, status.to_owned()), "{change}");
    }
    agent.stop().await;
}

#[tokio::test]
async fn the_accept_header_selects_the_prometheus_format() {
    let api = api("");
    for (accept, is_prometheus) in [
        ("application/openmetrics-text", true),
        (
            "application/openmetrics-text;version=1.0.0,text/plain;q=0.5",
            true,
        ),
        ("text/plain;version=0.4.0,*/*;q=0.1", true),
        ("text/plain; version=0.0.4", true),
        ("text/plain", false),
        ("application/json", false),
        ("*/*", false),
    ] {
        let mut call = Call::in_process(Method::GET, "", Bytes::new());
        call.headers
            .insert(ACCEPT, HeaderValue::from_static(accept));
        let reply = answer(&api, "/v1/agent/metrics", call).await;
        assert_eq!(reply.status, 200, "{accept}");
        if is_prometheus {
            // The format is off by default, which the agent says only to those who ask for it.
            assert_eq!(
                reply.headers["x-consul-reason"],
                messages::PROMETHEUS_OFF,
                "{accept}"
            );
        } else {
            assert!(
                serde_json::from_slice::<Value>(&reply.body).is_ok(),
                "{accept}"
            );
        }
    }
}

#[tokio::test]
async fn the_current_settings_are_shown() {
    let api = api(
        r#"log_level = "WARN" node_meta { rack = "r7" } enable_local_script_checks = true
           dns_config { node_ttl = "30s" only_passing = true service_ttl { web = "5s" } }
           limits { kv_max_value_size = 7 } telemetry { prefix_filter = ["+a", "-b"] }
           tls { defaults { ca_file = "ca.pem" tls_cipher_suites = "A, B" } }
           performance { raft_multiplier = 3 } encrypt = "pUqJrVyVRj5jsiYEkM/tFQ=="
           locality { region = "r" }
           service { name = "web" port = 80 token = "s3cret" check { ttl = "5s" } }
           check { name = "x" ttl = "5s" token = "s3cret" }
           watches = [{ type = "nodes" args = ["true"] token = "s3cret" }]"#,
    );
    let (_, text) = ask(&api, "GET /v1/agent/self", "").await;
    let shown = text.parse::<Value>().unwrap()["DebugConfig"].take();
    for (path, expected) in [
        ("/Logging/LogLevel", json!("WARN")),
        ("/NodeMeta", json!({ "rack": "r7" })),
        ("/EnableLocalScriptChecks", json!(true)),
        ("/DNSNodeTTL", json!("30s")),
        ("/DNSOnlyPassing", json!(true)),
        ("/DNSServiceTTL", json!({ "web": "5s" })),
        ("/KVMaxValueSize", json!(7)),
        ("/Telemetry/AllowedPrefixes", json!(["a"])),
        ("/Telemetry/BlockedPrefixes", json!(["b"])),
        ("/TLS/HTTPS/CAFile", json!("ca.pem")),
        ("/TLS/HTTPS/CipherSuites", json!(["A", "B"])),
        ("/EncryptKey", json!("hidden")),
        ("/ConsulRaftElectionTimeout", json!("3s")),
        ("/Locality/Region", json!("r")),
        ("/Services/0/Name", json!("web")),
        ("/Services/0/Token", json!("hidden")),
        ("/Checks/0/TTL", json!("5s")),
        ("/Watches/0/type", json!("nodes")),
    ] {
        assert_eq!(shown.pointer(path), Some(&expected), "{path}");
    }
    let text = shown.to_string();
    assert!(
        !text.contains("s3cret") && !text.contains("pUqJr"),
        "{text}"
    );
}

/// The keys of the configuration in [`KEYS`], with their paths.
fn leaves(keys: &Value, path: &str, found: &mut Vec<(String, String)>) {
    match keys {
        Value::String(key) => found.push((path.to_owned(), key.clone())),
        Value::Object(keys) => {
            keys.iter()
                .for_each(|(name, keys)| leaves(keys, &format!("{path}/{name}"), found));
        }
        other => panic!("{path}: {other}"),
    }
}

#[test]
fn every_setting_with_an_effect_is_shown() {
    let defaults = DEFAULTS.parse::<Value>().unwrap();
    let keys = KEYS.parse().unwrap();
    let mut found = Vec::new();
    leaves(&keys, "", &mut found);
    for (path, key) in &found {
        assert!(defaults.pointer(path).is_some(), "Consul has no {path}");
        assert!(find(key).is_some(), "the table lacks {key}");
    }
    let is_shown = |row: &&Row| {
        found.iter().any(|(_, key)| key == row.key)
            || OTHERWISE.iter().any(|prefix| row.key.starts_with(prefix))
    };
    let current = rows().filter(|row| row.used && row.alias_of.is_none());
    let missing: Vec<&str> = current
        .filter(|row| !is_shown(row))
        .map(|row| row.key)
        .collect();
    assert_eq!(missing, Vec::<&str>::new());
}

/// The beginnings of keys that are computed, that may hold a secret, or that Consul lacks.
const OTHERWISE: &[&str] = &[
    "acl.initial_file",
    "audit.",
    "auto_encrypt.token",
    "connect.ca_config",
    "eureka.",
    "nacos.",
    "hardened",
    "keeper",
    "kv_replication",
    "dns_config.prefer_zone",
    "paths_relative_to_file",
    "addresses.",
    "advertise_addr",
    "backup.",
    "bind_addr",
    "client_addr",
    "ports.",
    "serf_",
    "node_name",
    "node_id",
    "datacenter",
    "primary_datacenter",
    "locality.",
    "tagged_addresses",
    "recursors",
    "server",
    "bootstrap",
    "leave_on_terminate",
    "skip_leave_on_interrupt",
    "feature_gates.",
    "domain",
    "alt_domain",
    "service",
    "check",
    "tls.",
    "telemetry.prefix_filter",
    "connect.enabled",
    "connect.run_sidecars",
    "config_entries.bootstrap",
    "ui_config.content_path",
    "ui_config.read_only",
    "flap.",
    "load_balancer",
    "sync",
    "watches",
    "performance.raft_multiplier",
    "gossip_label",
    "serve_consul_agents",
    "start_in_standby",
    "limits.request_limits.mode",
];

#[tokio::test]
async fn a_registration_names_the_settings_that_have_no_effect() {
    let agent = Agent::start().await;
    let check = json!({ "Name": "c", "TTL": "10m" });
    let with_shell = json!({ "Name": "c", "TTL": "10m", "Shell": "/bin/bash" });
    let proxy = json!({
        "Kind": "connect-proxy", "Name": "p", "Port": 21000, "Check": with_shell,
        "Proxy": { "DestinationServiceName": "a", "Config": { "protocl": "http" } },
    });
    let shell = "shell has no effect";
    for (kind, body, expected) in [
        ("check", check.clone(), vec![]),
        ("check", with_shell.clone(), vec![shell]),
        ("service", json!({ "Name": "a", "Check": check }), vec![]),
        (
            "service",
            json!({ "Name": "a", "Checks": [with_shell] }),
            vec![shell],
        ),
        ("service", proxy, vec!["Config.protocl", shell]),
    ] {
        let path = format!("/v1/agent/{kind}/register");
        let reply = send(&agent.api, Method::PUT, &path, body.to_string().as_bytes()).await;
        assert_eq!(reply.status, 200, "{body}");
        let warning = reply.headers.get("x-tribune-warning");
        assert_eq!(warning.is_none(), expected.is_empty(), "{body}");
        for part in expected {
            assert!(warning.unwrap().to_str().unwrap().contains(part), "{body}");
        }
    }
    agent.stop().await;
}
