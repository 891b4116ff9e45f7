//! A setting that is to keep others out is obeyed or refused, under each of its names. The agent
//! never starts as if it were not there.

use super::used::fragment;
use super::{agent, to_hcl};
use crate::keys_and_defaults::{Guard, KeyType, Row, find, rows};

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
    assert_eq!(
        unsaid.map(|row| row.key).collect::<Vec<_>>(),
        Vec::<&str>::new()
    );
}

#[test]
fn a_key_that_keeps_others_out_is_obeyed_or_refused() {
    for row in rows() {
        match row.alias_of.and_then(find).unwrap_or(row).guard {
            Guard::None => {}
            // Another test shows that a used key has a reader.
            Guard::Obeyed => assert!(
                row.used || row.alias_of.is_some(),
                "{} is not used",
                row.key
            ),
            Guard::Idle(reason) => assert!(!reason.is_empty() && !row.used, "{}", row.key),
            Guard::Refused(advice) => {
                assert!(
                    advice.contains("Remove it, and "),
                    "{} says not what to do",
                    row.key
                );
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
    loaded
        .map(|loaded| loaded.warnings)
        .expect_err(hcl)
        .to_string()
}

const FILES: &str = "ca_file = \"ca\" cert_file = \"cert\" key_file = \"key\"";

#[test]
fn tls_between_agents_is_obeyed_in_every_spelling_and_needs_its_files() {
    for (spelling, expected) in [
        ("verify_incoming = true", [true, false, false]),
        ("verify_incoming_rpc = true", [true, false, false]),
        ("verify_outgoing = true", [false, true, false]),
        ("verify_server_hostname = true", [false, true, true]),
        (
            "tls { defaults { verify_incoming = true } }",
            [true, false, false],
        ),
        (
            "tls { defaults { verify_outgoing = true } }",
            [false, true, false],
        ),
        (
            "tls { internal_rpc { verify_incoming = true } }",
            [true, false, false],
        ),
        (
            "tls { internal_rpc { verify_outgoing = true } }",
            [false, true, false],
        ),
        (
            "tls { internal_rpc { verify_server_hostname = true } }",
            [false, true, true],
        ),
    ] {
        let rpc = agent(&["-dev", "-hcl", FILES, "-hcl", spelling], &[])
            .unwrap()
            .config
            .rpc_tls;
        let found = [
            rpc.files.verify_incoming,
            rpc.verify_outgoing,
            rpc.verify_server_hostname,
        ];
        assert_eq!(found, expected, "{spelling}");
        let refusal = refusal("server = true bootstrap_expect = 3", spelling);
        let key = spelling.replace(" { ", ".");
        assert!(
            refusal.starts_with(&format!("{} at c.hcl:2:", key.split(' ').next().unwrap())),
            "{refusal}"
        );
        assert!(refusal.contains("needs ca_file"), "{refusal}");
        // A single server needs no connections with others.
        let alone = agent(&["-dev", "-hcl", spelling], &[]).unwrap();
        assert!(
            alone.warnings.concat().contains("works alone"),
            "{spelling}"
        );
    }
    assert!(refusal("", "auto_encrypt { tls = true }").contains("needs ca_file"));
}

#[test]
fn hardened_closes_the_agent_and_refuses_what_would_open_it() {
    let closed = format!("hardened = true {FILES} encrypt = \"pUqJrVyVRj5jsiYEkM/tFQ==\"");
    let config = agent(&["-dev", "-enable-script-checks", "-hcl", &closed], &[])
        .unwrap()
        .config;
    assert_eq!(crate::open_parts(&config, true), [""; 0]);
    assert!(config.checks.enable_local_scripts);
    assert_eq!(
        crate::open_parts(&agent(&["-dev"], &[]).unwrap().config, false).len(),
        6
    );
    for opening in [
        "acl { enabled = false }",
        "acl_default_policy = \"allow\"",
        "acl { down_policy = \"allow\" }",
        "verify_outgoing = false",
        "verify_incoming_rpc = false",
        "encrypt_verify_incoming = false",
        "client_addr = \"0.0.0.0\"",
    ] {
        assert!(
            refusal(&closed, opening).contains("with hardened"),
            "{opening}"
        );
    }
    assert!(refusal(FILES, "hardened = true").contains("needs a gossip key"));
}

#[test]
fn a_mistake_in_the_audit_block_is_an_error() {
    let block = |keys| format!("audit {{ enabled = true sink \"a\" {{ path = \"a\" {keys} }} }}");
    let good = block("type = \"file\" mode = \"0640\" delivery_guarantee = \"enforced\"");
    let sink = agent(&["-dev", "-hcl", &good], &[])
        .unwrap()
        .config
        .audit
        .sinks
        .remove(0);
    assert!(sink.is_enforced && sink.mode == 0o640);
    for keys in [
        "type = \"tcp\"",
        "mode = 600",
        "rotate_bytes = -1",
        "rotate_duration = \"1\"",
        "x = 1",
    ] {
        assert!(
            refusal("", &block(keys)).starts_with("audit.sink \"a\": "),
            "{keys}"
        );
    }
}

#[test]
fn a_file_can_let_its_paths_begin_at_its_folder() {
    let own =
        "paths_relative_to_file = true data_dir = \"data\" ca_file = \"/ca\" key_file = \"k\"";
    let files = [("d/a.hcl", own), ("d/b.hcl", "cert_file = \"c\"")];
    let config = agent(&["-config-file=d/a.hcl", "-config-file=d/b.hcl"], &files)
        .unwrap()
        .config;
    let tls = config.rpc_tls.files;
    let paths = [
        config.role.data_dir,
        tls.ca_file,
        tls.key_file,
        tls.cert_file,
    ];
    assert_eq!(
        paths,
        ["d/data", "/ca", "d/k", "c"].map(|path| Some(path.into()))
    );
}

#[test]
fn acls_deny_in_every_spelling() {
    for spelling in [
        "acl { enabled = true default_policy = \"deny\" }",
        "acl_datacenter = \"dc1\" acl_default_policy = \"deny\"",
        "acl_datacenter = \"dc1\" acl { default_policy = \"deny\" }",
        "# a comment\racl { enabled = true }\racl_default_policy = \"deny\"",
    ] {
        let found = agent(&["-dev", "-hcl", spelling], &[])
            .unwrap()
            .config
            .security;
        assert!(
            found.acl_enabled && found.acl_default_policy == "deny",
            "{spelling}"
        );
    }
}

#[test]
fn an_unusable_secret_is_refused_and_not_shown() {
    for secret in [
        "\"anonymous\"",
        "\"5ec2\\n\"",
        "aaaaaaaa-aaaa-5ec2-aaaa-aaaaaaaaaaaa",
    ] {
        let hcl = format!("acl {{ enabled = true tokens {{ initial_management = {secret} }} }}");
        assert!(!refusal("", &hcl).contains("5ec2"));
    }
}

/// Consul has no ACLs with them either, or allows every request.
#[test]
fn acls_that_allow_or_are_off_are_accepted() {
    let warnings = |hcl: &str| {
        agent(&["-dev", "-hcl", hcl], &[])
            .unwrap()
            .warnings
            .join("\n")
    };
    for (hcl, warning) in [
        ("acl { enabled = false }", ""),
        ("acl { enabled = false default_policy = \"deny\" }", ""),
        (
            "acl_datacenter = \"dc1\" acl { enabled = false default_policy = \"deny\" }",
            "deprecated",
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

#[test]
fn a_deny_policy_without_access_control_stops_the_start() {
    for hcl in [
        r#"acl_datacenter = "" acl_default_policy = "deny""#,
        r#"acl_default_policy = "deny""#,
        r#"primary_datacenter = "dc1" acl { default_policy = "deny" }"#,
    ] {
        let error = agent(&["-dev", "-hcl", hcl], &[]).unwrap_err().to_string();
        assert!(error.contains("acl.enabled is not set"), "{hcl}: {error}");
    }
}
