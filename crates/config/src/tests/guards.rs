//! A setting that is to keep others out is obeyed or refused, under each of its names. The agent
//! never starts as if it were not there.

use super::super::table::{Guard, KeyType, Row, find, rows};
use super::used::fragment;
use super::{agent, to_hcl};

/// Parts of the names of keys that keep others out.
const WORDS: &[&str] = &[
    "verify",
    "deny",
    "cidr",
    "policy",
    "allow",
    "encrypt",
    "tls.",
    "authorization",
    "auto_config.",
    "block",
    "limits.",
    "acl.enable",
    "remote_exec",
    "script",
];

/// The beginnings of keys with such a name that keep nobody out, or that count only with another
/// one.
const OTHERS: &[&str] = &[
    "acl.policy_ttl",
    "acl.enable_token_",
    "auto_encrypt.",
    "auto_config.",
    "peering.test_allow_peer_registrations",
    "dns_config.allow_stale",
    "limits.rpc_",
];

#[test]
fn each_key_says_whether_it_keeps_others_out() {
    let current = rows().filter(|row| row.alias_of.is_none());
    let unsaid = current.filter(|row| {
        row.guard == Guard::None
            && WORDS.iter().any(|word| row.key.contains(word))
            && !OTHERS.iter().any(|start| row.key.starts_with(start))
    });
    assert_eq!(unsaid.map(|row| row.key).collect::<Vec<_>>(), Vec::<&str>::new());
}

#[test]
fn a_key_that_keeps_others_out_is_obeyed_or_refused() {
    for row in rows() {
        match row.alias_of.and_then(find).unwrap_or(row).guard {
            Guard::None => {}
            // Another test shows that a used key has a reader.
            Guard::Obeyed => assert!(row.used || row.alias_of.is_some(), "{} is not used", row.key),
            Guard::Idle(reason) => assert!(!reason.is_empty() && !row.used, "{}", row.key),
            Guard::Refused(advice) => {
                assert!(advice.contains("Remove it, and "), "{} says not what to do", row.key);
                for role in ["server = true bootstrap_expect = 1", "server = false"] {
                    let refusal = refusal(role, &asking(row));
                    let start = format!("{} at c.hcl:2:", row.key);
                    assert!(refusal.starts_with(&start), "{role} {}: {refusal}", row.key);
                    assert!(refusal.ends_with(advice), "{refusal}");
                }
            }
        }
    }
}

/// A line of HCL in which a key asks for protection.
fn asking(row: &Row) -> String {
    match row.kind {
        KeyType::Cidrs => to_hcl(row.key, "[\"10.0.0.0/8\"]"),
        KeyType::Text if !row.choices.is_empty() => {
            let last = row.choices.rsplit(", ").next().unwrap();
            to_hcl(row.key, &format!("{last:?}"))
        }
        _ => fragment(row),
    }
}

/// Why an agent with these settings does not start. The second line is the one that matters.
fn refusal(role: &str, hcl: &str) -> String {
    let file = format!("data_dir = \"data\" {role}\n{hcl}");
    let loaded = agent(&["-config-file=c.hcl"], &[("c.hcl", &file)]);
    loaded.map(|loaded| loaded.warnings).expect_err(hcl).to_string()
}

#[test]
fn agents_refuse_tls_among_them_in_every_spelling() {
    for spelling in [
        "verify_incoming = true",
        "verify_incoming_rpc = true",
        "verify_outgoing = true",
        "verify_server_hostname = true",
        "tls { defaults { verify_incoming = true } }",
        "tls { defaults { verify_outgoing = true } }",
        "tls { internal_rpc { verify_incoming = true } }",
        "tls { internal_rpc { verify_outgoing = true } }",
        "tls { internal_rpc { verify_server_hostname = true } }",
        "tls { internal_rpc { ca_file = \"ca.pem\" } }",
    ] {
        for role in [
            "",
            "server = false",
            "server = true bootstrap_expect = 3",
            "server = true",
            "server = true bootstrap = true retry_join = [\"10.9.9.9\"]",
        ] {
            let refusal = refusal(role, spelling);
            let key = spelling.replace(" { ", ".");
            let key = key.split(' ').next().unwrap();
            let start = format!("{key} at c.hcl:2:");
            assert!(refusal.starts_with(&start), "{role} {spelling}: {refusal}");
            assert!(refusal.contains("no TLS between agents"), "{refusal}");
        }
    }
}

/// It needs no connections with others, so it has none without TLS.
#[test]
fn a_single_server_that_asks_for_tls_has_no_connections_without_it() {
    let found = |hcl: &str| {
        let file = format!("data_dir = \"data\" server = true bootstrap_expect = 1 {hcl}");
        let loaded = agent(&["-config-file=c.hcl"], &[("c.hcl", &file)]).unwrap();
        let plain_text = loaded.config.plain_text;
        assert_eq!(
            loaded.warnings.iter().any(|text| text.contains("no TLS between agents")),
            !(plain_text.accepts && plain_text.sends)
        );
        (plain_text.accepts, plain_text.sends)
    };
    assert_eq!(found(""), (true, true));
    assert_eq!(found("verify_incoming = true"), (false, true));
    assert_eq!(found("verify_incoming_rpc = true"), (false, true));
    assert_eq!(found("verify_incoming_https = true"), (true, true));
    assert_eq!(found("verify_outgoing = true"), (true, false));
    assert_eq!(found("verify_server_hostname = true"), (true, false));
    assert_eq!(found("verify_incoming = false verify_outgoing = false"), (true, true));
    let rpc =
        "tls { defaults { verify_incoming = true } internal_rpc { verify_incoming = false } }";
    assert_eq!(found(rpc), (true, true));
}

#[test]
fn acls_deny_in_every_spelling() {
    for spelling in [
        "acl { enabled = true default_policy = \"deny\" }",
        "acl_datacenter = \"dc1\" acl_default_policy = \"deny\"",
        "acl_datacenter = \"dc1\" acl { default_policy = \"deny\" }",
        "# a comment\racl { enabled = true }\racl_default_policy = \"deny\"",
    ] {
        let found = agent(&["-dev", "-hcl", spelling], &[]).unwrap().config.security;
        assert!(found.acl_enabled && found.acl_default_policy == "deny", "{spelling}");
    }
}

#[test]
fn an_unusable_secret_is_refused_and_not_shown() {
    for secret in ["\"anonymous\"", "\"5ec2\\n\"", "aaaaaaaa-aaaa-5ec2-aaaa-aaaaaaaaaaaa"] {
        let hcl = format!("acl {{ enabled = true tokens {{ initial_management = {secret} }} }}");
        assert!(!refusal("", &hcl).contains("5ec2"));
    }
}

/// Consul has no ACLs with them either, or allows every request.
#[test]
fn acls_that_allow_or_are_off_are_accepted() {
    let warnings = |hcl: &str| agent(&["-dev", "-hcl", hcl], &[]).unwrap().warnings.join("\n");
    for (hcl, warning) in [
        ("acl { enabled = false }", ""),
        ("acl { enabled = false default_policy = \"deny\" }", ""),
        (
            "acl_datacenter = \"dc1\" acl { enabled = false default_policy = \"deny\" }",
            "deprecated",
        ),
        ("acl_datacenter = \"\" acl_default_policy = \"deny\"", "acl.enabled is not set"),
        ("acl_default_policy = \"deny\"", "acl.enabled is not set: every request is allowed"),
        (
            "primary_datacenter = \"dc1\" acl { default_policy = \"deny\" }",
            "acl.enabled is not set",
        ),
        ("acl { enabled = true }", ""),
        ("acl_datacenter = \"dc1\"", "deprecated"),
        ("acl { default_policy = \"allow\" }", ""),
    ] {
        let found = warnings(hcl);
        assert!(
            found.contains(warning) && found.is_empty() == warning.is_empty(),
            "{hcl}: {found}"
        );
    }
}
