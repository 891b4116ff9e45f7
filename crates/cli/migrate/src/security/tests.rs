//! Running servers of both generations against files, and against each other.

use serde_json::{Value, json};
use tribune_cli_base::decode;
use tribune_config::keys_and_defaults as keys;
use tribune_config::keys_and_defaults::Guard;

use super::*;
use crate::plan::findings::Severity;
use crate::testing::{agent, client};

/// What Consul 1.8.7 shows with access control and TLS, and otherwise its defaults.
fn shown_by_consul(changes: &Value) -> Value {
    let mut config = json!({
        "ACLsEnabled": true, "ACLDefaultPolicy": "deny", "ACLDownPolicy": "extend-cache",
        "ACLEnableKeyListPolicy": false, "EnableRemoteScriptChecks": false, "EnableDebug": false,
        "EncryptKey": "hidden", "EncryptVerifyIncoming": true, "EncryptVerifyOutgoing": true,
        "SerfAllowedCIDRsLAN": ["10.0.0.0/8"], "SerfAllowedCIDRsWAN": [], "CAFile": "/old/ca.pem",
        "CertFile": "/old/cert.pem", "VerifyIncoming": false, "VerifyIncomingRPC": true,
        "VerifyOutgoing": true, "VerifyServerHostname": true, "TLSMinVersion": "tls12",
        "TLSCipherSuites": [], "AutoEncryptAllowTLS": false, "UnixSocketMode": "",
        "HTTPAddrs": ["tcp://127.0.0.1:8500"], "HTTPSAddrs": [], "GRPCAddrs": [],
        "DNSAddrs": ["udp://127.0.0.1:8600"], "AllowWriteHTTPFrom": [], "HTTPBlockEndpoints": [],
        "DisableHTTPUnprintableCharFilter": false, "HTTPMaxConnsPerClient": 200,
        "HTTPSHandshakeTimeout": "5s", "KVMaxValueSize": 524_288, "TxnMaxReqLen": 524_288,
    });
    config
        .as_object_mut()
        .unwrap()
        .extend(changes.as_object().unwrap().clone());
    json!({
        "Config": { "NodeName": "s1", "Version": "1.8.7" },
        "DebugConfig": config,
        "Stats": { "serf_lan": { "encrypted": "true" } },
    })
}

fn running(shown: Value) -> ServerSettings {
    let settings = SecuritySettings::of_server(decode::answer(&shown).unwrap());
    ServerSettings::from_iter([("s1".to_owned(), Ok(settings))])
}

/// The files that fit [`shown_by_consul`].
fn files(changes: &Value) -> ServerSettings {
    let same = json!({
        "acl.enabled": true, "acl.default_policy": "deny", "encrypt": "key",
        "serf_lan_allowed_cidrs": ["10.1.2.3/8"], "tls.defaults.ca_path": "/new",
        "tls.defaults.cert_file": "/new/cert.pem", "tls.defaults.verify_incoming": true,
        "tls.internal_rpc.verify_server_hostname": true,
    });
    let mut settings = default_settings();
    for (key, value) in same
        .as_object()
        .unwrap()
        .iter()
        .chain(changes.as_object().unwrap())
    {
        settings.replace(keys::find(key).unwrap().key, value.clone());
    }
    ServerSettings::from_iter([("t1".to_owned(), Ok(SecuritySettings::of_files(&settings)))])
}

fn texts(old: &ServerSettings, new: &ServerSettings, severity: Severity) -> Vec<String> {
    let found = compare(old, new, "")
        .into_iter()
        .filter(|finding| finding.severity == severity);
    found.map(|finding| finding.text).collect()
}

#[test]
fn a_network_with_leading_zeros_equals_the_one_that_consul_shows() {
    let old = running(shown_by_consul(&json!({})));
    let new = files(&json!({ "serf_lan_allowed_cidrs": ["010.001.2.3/08"] }));
    assert_eq!(texts(&old, &new, Severity::Change), [""; 0]);
}

#[test]
fn the_same_settings_in_another_form_are_no_obstacle() {
    let old = running(shown_by_consul(&json!({})));
    assert_eq!(texts(&old, &files(&json!({})), Severity::Change), [""; 0]);
    assert_eq!(
        old.get("s1").unwrap().as_ref().unwrap().unreadable_keys(),
        [""; 0]
    );
}

#[test]
fn a_setting_that_differs_in_either_direction_is_an_obstacle() {
    let https = json!({ "HTTPSAddrs": ["tcp://127.0.0.1:8501"], "VerifyIncomingHTTPS": true });
    for (in_consul, in_files, expected) in [
        (
            json!({}),
            json!({ "acl.default_policy": "allow" }),
            "is \"deny\" on s1",
        ),
        (
            json!({ "ACLDefaultPolicy": "allow" }),
            json!({}),
            "but \"deny\" on t1",
        ),
        (
            json!({ "ACLDownPolicy": "deny" }),
            json!({}),
            "acl.down_policy",
        ),
        (
            json!({ "ACLEnableKeyListPolicy": true }),
            json!({}),
            "enable_key_list_policy",
        ),
        (
            json!({}),
            json!({ "acl.tokens.default": "s3cret" }),
            "acl.tokens.default",
        ),
        (
            json!({}),
            json!({ "default_intention_policy": "allow" }),
            "default_intention_policy",
        ),
        (json!({}), json!({ "encrypt": "" }), "encrypt is set"),
        (
            json!({}),
            json!({ "encrypt_verify_incoming": false }),
            "encrypt_verify_incoming",
        ),
        (
            json!({}),
            json!({ "tls.internal_rpc.verify_incoming": false }),
            "rpc.verify_incoming",
        ),
        (
            https,
            json!({ "ports.https": 1, "tls.https.verify_incoming": false }),
            "https.verify",
        ),
        (
            json!({ "TLSMinVersion": "tls13" }),
            json!({}),
            "tls_min_version",
        ),
        (
            json!({ "AutoEncryptAllowTLS": true }),
            json!({}),
            "auto_encrypt.allow_tls",
        ),
        (
            json!({}),
            json!({ "enable_local_script_checks": true }),
            "enable_local_script_checks",
        ),
        (
            json!({ "AllowWriteHTTPFrom": ["10.0.0.0/8"] }),
            json!({}),
            "allow_write_http_from",
        ),
        (
            json!({ "HTTPBlockEndpoints": ["/v1/acl"] }),
            json!({}),
            "block_endpoints",
        ),
        (json!({ "HTTPAddrs": [] }), json!({}), "is closed"),
        (
            json!({}),
            json!({ "addresses.http": "{{ GetPrivateIP }}" }),
            "open to other machines",
        ),
        (
            json!({}),
            json!({ "limits.request_limits.mode": "enforcing" }),
            "request_limits.mode",
        ),
    ] {
        let old = running(shown_by_consul(&in_consul));
        let found = texts(&old, &files(&in_files), Severity::Change);
        assert!(
            matches!(&*found, [text, _advice] if text.contains(expected)),
            "{expected}: {found:?}"
        );
        assert!(!found[0].contains("s3cret"));
    }
}

#[test]
fn a_default_token_must_be_the_same_or_is_named_as_unreadable() {
    use DefaultToken::{Unknown, Unresolved};
    let known = |secret: &str| DefaultToken::Known(Token::new(secret));
    let with_token = |default_token| {
        let settings = SecuritySettings::of_files(&default_settings());
        let settings = SecuritySettings {
            default_token,
            ..settings
        };
        ServerSettings::from_iter([("a".to_owned(), Ok(settings))])
    };
    for (old, new, expected) in [
        (DefaultToken::None, DefaultToken::None, None),
        (known("dns"), known("dns"), None),
        (known("dns"), known("other"), Some(Severity::Change)),
        (known("dns"), DefaultToken::None, Some(Severity::Change)),
        (DefaultToken::None, Unresolved, Some(Severity::Change)),
        (known("dns"), Unresolved, Some(Severity::Unchecked)),
        (known("dns"), Unknown, Some(Severity::Unchecked)),
    ] {
        let found = compare(&with_token(old), &with_token(new), "");
        let of_token = found
            .iter()
            .find(|finding| finding.text.contains(DEFAULT_TOKEN_KEY));
        assert_eq!(
            of_token.map(|finding| finding.severity),
            expected,
            "{found:?}"
        );
    }
}

#[tokio::test]
async fn a_token_that_the_cluster_does_not_know_differs_from_none() {
    let token_if = async |node_answer: Value| {
        let answers = json!({ "/v1/acl/token/self": 403, "/v1/catalog/node/-": node_answer });
        default_token(&client(agent(answers))).await
    };
    assert!(matches!(token_if(json!({})).await, DefaultToken::None));
    assert!(matches!(
        token_if(json!(403)).await,
        DefaultToken::Unresolved
    ));
    assert!(matches!(token_if(json!(500)).await, DefaultToken::Unknown));
}

#[tokio::test]
async fn a_server_that_fails_to_show_its_default_token_may_have_one() {
    let answers = json!({ "/v1/acl/token/self": 500, "/v1/catalog/node/-": {} });
    let token = default_token(&client(agent(answers))).await;
    assert!(matches!(token, DefaultToken::Unknown));
}

#[test]
fn a_setting_that_a_version_should_show_but_does_not_is_named() {
    let mut shown = shown_by_consul(&json!({}));
    shown["Config"]["Version"] = "1.20.5".into();
    let found = texts(&running(shown), &files(&json!({})), Severity::Unchecked);
    assert!(found[0].contains("from s1") && found[0].contains("default_intention_policy"));
}

#[tokio::test]
async fn running_servers_are_read_with_their_default_token_or_named_as_unreadable() {
    let address = agent(json!({
        "/v1/agent/self": shown_by_consul(&json!({})),
        "/v1/acl/token/self": { "SecretID": "for-dns" },
    }));
    let routes = Routes::from_entry(client(address));
    let old = read(
        &routes,
        &[("s1".to_owned(), address), ("s2".to_owned(), address)].into(),
    )
    .await;
    let new = files(&json!({ "acl.tokens.default": "for-dns" }));
    assert_eq!(texts(&old, &new, Severity::Change), [""; 0]);
    assert!(texts(&old, &new, Severity::Unchecked)[0].contains("-server-addr=s2="));
}

#[test]
fn each_key_that_guards_an_agent_is_compared_or_has_a_reason() {
    let reasons: [(&str, &[&str]); 7] = [
        ("each port shows what it inherits", &["tls.defaults."]),
        (
            "it belongs to one machine",
            &[
                "bind_addr",
                "serf_lan",
                "serf_wan",
                "unix_sockets.",
                "addresses.grpc_tls",
            ],
        ),
        (
            "a port that needs the file does not open without it",
            &[".key_file", "https.c", "grpc.c", "grpc.use_auto_cert"],
        ),
        (
            "no known version shows it",
            &["hardened", "audit.", "tls_ecdh_curves"],
        ),
        (
            "it concerns only checks or client agents",
            &[
                "server_name",
                "enable_agent_tls_for_checks",
                "auto_encrypt.tls",
            ],
        ),
        ("Consul does not have it", &["eureka.", "nacos."]),
        (
            "the plan chooses it",
            &["disable_keyring_file", "disable_kv_key_validation"],
        ),
    ];
    let compared: Vec<&str> = table::all()
        .flat_map(|setting| setting.keys)
        .copied()
        .collect();
    for row in keys::rows().filter(|row| row.guard == Guard::Obeyed) {
        let has_reason = reasons
            .iter()
            .flat_map(|(_, parts)| *parts)
            .any(|part| row.key.contains(part));
        assert!(compared.contains(&row.key) || has_reason, "{}", row.key);
    }
}
