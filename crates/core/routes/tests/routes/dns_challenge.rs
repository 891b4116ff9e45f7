//! The `dns` blocks and the wildcards of an `acme` block.

use serde_json::{Value, json};
use tribune_routes::settings::{DnsProvider, DnsSettings, Settings, SettingsError, TsigAlgorithm};

fn read(acme: &Value) -> Result<Vec<DnsSettings>, SettingsError> {
    let mut block = json!({ "listen_https": ":443", "routes_from_tags": true, "acme": acme });
    block["acme"]["accept_terms"] = true.into();
    block["allowed_hosts"] = json!(["*"]);
    let settings = Settings::split(&block)?.front_door.unwrap();
    Ok(settings.tls.acme.unwrap().dns)
}

fn program(domain: &str) -> Value {
    json!({ "domains": [domain], "provider": "exec", "command": "hook" })
}

#[test]
fn the_longest_domain_that_contains_a_name_chooses_the_block() {
    let dns = [program("lab.example.org"), program("Example.org.")];
    let blocks = read(&json!({ "dns": dns })).unwrap();
    for (name, expected) in [
        ("example.org", Some("example.org")),
        ("*.example.org", Some("example.org")),
        ("a.b.example.org", Some("example.org")),
        ("lab.example.org", Some("lab.example.org")),
        ("*.lab.example.org", Some("lab.example.org")),
        ("slab.example.org", Some("example.org")),
        ("myexample.org", None),
    ] {
        let found = DnsSettings::find(&blocks, name).map(|block| block.domains[0].as_str());
        assert_eq!(found, expected, "{name}");
    }
}

#[test]
fn a_server_gets_port_53_unless_it_has_a_port() {
    for (server, expected) in [
        ("10.0.0.1", Some("10.0.0.1:53")),
        ("::1", Some("[::1]:53")),
        ("[::1]:5353", Some("[::1]:5353")),
        ("ns.example.org", Some("ns.example.org:53")),
        ("ns:5353", Some("ns:5353")),
        ("dns://ns", None),
        (":53", None),
    ] {
        let dns = json!({
            "domains": ["a.org"], "provider": "rfc2136", "server": server, "tsig_key_file": "key",
        });
        let found = read(&json!({ "dns": dns }))
            .ok()
            .map(|blocks| match &blocks[0].provider {
                DnsProvider::Rfc2136(settings) => settings.server.clone(),
                _ => panic!("another provider"),
            });
        assert_eq!(found.as_deref(), expected, "{server}");
    }
}

#[test]
fn the_name_of_an_algorithm_may_have_a_final_dot_and_capitals() {
    for (name, expected) in [
        ("hmac-sha256", Some(TsigAlgorithm::HmacSha256)),
        ("hmac-sha256.", Some(TsigAlgorithm::HmacSha256)),
        ("HMAC-SHA512.", Some(TsigAlgorithm::HmacSha512)),
        ("hmac-md5.sig-alg.reg.int.", None),
    ] {
        let dns = json!({
            "domains": ["a.org"], "provider": "rfc2136", "server": "ns", "tsig_key_file": "key",
            "tsig_algorithm": name,
        });
        let found = read(&json!({ "dns": dns }))
            .ok()
            .map(|blocks| match &blocks[0].provider {
                DnsProvider::Rfc2136(settings) => settings.algorithm.unwrap(),
                _ => panic!("another provider"),
            });
        assert_eq!(found, expected, "{name}");
    }
}

#[test]
fn a_propagation_delay_may_be_zero() {
    let mut dns = program("a.org");
    dns["propagation_delay"] = "0s".into();
    let blocks = read(&json!({ "dns": dns })).unwrap();
    assert!(blocks[0].propagation.delay.is_zero());
}

#[test]
fn a_mistake_names_its_key() {
    let with = |key: &str, value: Value| {
        let mut block = program("example.org");
        block[key] = value;
        json!({ "dns": block })
    };
    let with_wildcard = |name: &str| json!({ "dns": program("a.org"), "wildcards": name });
    for (acme, expected) in [
        (with("domains", json!([])), "dns[0].domains must list"),
        (with("domains", json!("*.a.org")), "use acme.wildcards"),
        (with("provider", json!("ovh")), "use exec"),
        (
            with("provider", json!("cloudflare")),
            "token_file is missing",
        ),
        (with("command", json!([])), "command must name a program"),
        (with("token_file", json!("t")), "token_file is unknown"),
        (
            with("resolvers", json!("dns.test")),
            "must be an IP address",
        ),
        (with("propagation_delay", json!("3h")), "at most 2h"),
        (
            json!({ "dns": [program("a.org"), program("A.org")] }),
            "dns[1].domains repeats \"a.org\"",
        ),
        (with_wildcard("a.org"), "write a name like"),
        (with_wildcard("*.*.a.org"), "write a name like"),
        (with_wildcard("*.b.org"), "needs a dns block"),
    ] {
        let error = read(&acme).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}
