//! Which token an agent uses for each of its jobs.
//!
//! Source: docs/reference/details/access-control.md; Consul 2.1 documentation, "Agent HTTP API".

use std::fs;

use tempfile::TempDir;
use tribune_config::{RuntimeConfig, keys_and_defaults};
use tribune_state::Caller;
use tribune_state::acl::Resource;

use super::{client_config, server_config};
use crate::agent_tokens::{AgentAccess, TOKENS_FILE, TokenKind};

fn with_token(mut config: RuntimeConfig, kind: &str, secret: &str) -> RuntimeConfig {
    let key = keys_and_defaults::find(&format!("acl.tokens.{kind}"))
        .unwrap()
        .key;
    config.settings.replace(key, secret.into());
    config
}

fn set_default_by_api(access: &AgentAccess, secret: &str) {
    access
        .set(TokenKind::parse("default").unwrap(), secret.into())
        .unwrap();
}

fn describe(caller: Caller) -> String {
    match caller {
        Caller::Anonymous => "none".to_owned(),
        Caller::Server => "server".to_owned(),
        Caller::Token(secret) => secret.expose().to_owned(),
    }
}

/// Configures these kinds of tokens, each with its name as the secret. `expected` has the tokens
/// for requests without one, for the agent's node, and for DNS.
#[track_caller]
fn check(case: &str, config: &RuntimeConfig, kinds: &[&str], expected: [&str; 3]) {
    let mut config = config.clone();
    for kind in kinds {
        config = with_token(config, kind, kind);
    }
    let access = AgentAccess::open(&config).unwrap();
    let found = [
        access.default_token(),
        access.agent_token(),
        access.dns_token(),
    ];
    assert_eq!(found.map(describe), expected, "{case}");
}

#[test]
fn only_the_default_token_stands_in_for_others() {
    let client = client_config();
    let server = server_config();
    let others = [
        "agent_recovery",
        "config_file_service_registration",
        "initial_management",
        "replication",
    ];
    check("no tokens", &client, &[], ["none", "none", "none"]);
    check(
        "only the default",
        &client,
        &["default"],
        ["default", "default", "default"],
    );
    check(
        "only the agent's",
        &client,
        &["agent"],
        ["none", "agent", "none"],
    );
    check(
        "only that for DNS",
        &client,
        &["dns"],
        ["none", "none", "dns"],
    );
    check(
        "all three",
        &client,
        &["default", "agent", "dns"],
        ["default", "agent", "dns"],
    );
    check(
        "all other kinds",
        &client,
        &others,
        ["none", "none", "none"],
    );
    check(
        "a server without tokens",
        &server,
        &[],
        ["none", "server", "none"],
    );
    check(
        "a server with tokens",
        &server,
        &["default", "agent"],
        ["default", "server", "default"],
    );
}

/// A client agent that got its certificate and its token with `auto_encrypt.token`.
fn new_node_config(data_dir: &TempDir) -> RuntimeConfig {
    let mut config = client_config();
    config.role.data_dir = Some(data_dir.path().to_owned());
    config.security.gets_certificate = true;
    config
        .settings
        .replace("auto_encrypt.token", "may add nodes".into());
    config
}

#[test]
fn the_token_of_a_new_node_serves_the_node_and_dns_but_no_request() {
    let data_dir = TempDir::new().unwrap();
    fs::write(data_dir.path().join("node-token"), "node\n").unwrap();
    let config = new_node_config(&data_dir);
    check("no other tokens", &config, &[], ["none", "node", "node"]);
    check(
        "configured tokens",
        &config,
        &["agent", "dns"],
        ["none", "agent", "dns"],
    );
    check(
        "a default token",
        &config,
        &["default"],
        ["default", "node", "default"],
    );

    let mut without_auto_encrypt = config.clone();
    without_auto_encrypt.security.gets_certificate = false;
    check(
        "no auto_encrypt",
        &without_auto_encrypt,
        &[],
        ["none", "none", "none"],
    );
}

#[test]
fn a_new_node_chooses_its_secret_once() {
    let data_dir = TempDir::new().unwrap();
    let start = || {
        AgentAccess::open(&new_node_config(&data_dir))
            .unwrap()
            .agent_token()
    };
    let first = start();
    assert!(tribune_state::acl::is_uuid(first.expose()));
    assert_eq!(start(), first);
}

#[test]
fn a_token_from_the_api_wins_until_a_reload_finds_another_one() {
    for (case, of_api, after_reload, expected) in [
        ("set by the API", "api", None, "api"),
        ("the same configuration again", "api", Some("old"), "api"),
        ("a changed configuration", "api", Some("new"), "new"),
        ("removed from the configuration", "api", Some(""), "api"),
        ("emptied by the API", "", None, "none"),
        ("emptied, and then a reload", "", Some("old"), "old"),
    ] {
        let access = AgentAccess::open(&with_token(client_config(), "default", "old")).unwrap();
        set_default_by_api(&access, of_api);
        if let Some(secret) = after_reload {
            access
                .reload(&with_token(client_config(), "default", secret))
                .unwrap();
        }
        assert_eq!(describe(access.default_token()), expected, "{case}");
    }
}

fn persistent_config(data_dir: &TempDir) -> RuntimeConfig {
    let mut config = with_token(client_config(), "default", "configured");
    config.role.data_dir = Some(data_dir.path().to_owned());
    config.security.acl_token_persistence = true;
    config
}

#[test]
fn a_token_from_the_api_survives_a_restart_only_with_persistence() {
    for (case, has_persistence, is_dev, expected) in [
        ("with persistence", true, false, "api"),
        ("without persistence", false, false, "configured"),
        ("in development mode", true, true, "configured"),
    ] {
        let data_dir = TempDir::new().unwrap();
        let mut config = persistent_config(&data_dir);
        config.security.acl_token_persistence = has_persistence;
        config.dev = is_dev;
        set_default_by_api(&AgentAccess::open(&config).unwrap(), "api");
        let restarted = AgentAccess::open(&config).unwrap();
        assert_eq!(describe(restarted.default_token()), expected, "{case}");
    }
}

#[test]
fn a_damaged_file_of_tokens_stops_the_start_and_is_not_quoted() {
    let data_dir = TempDir::new().unwrap();
    fs::write(data_dir.path().join(TOKENS_FILE), r#""top secret""#).unwrap();
    let error = AgentAccess::open(&persistent_config(&data_dir))
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("it is damaged") && !error.contains("top secret"),
        "{error}"
    );
}

#[test]
fn only_the_recovery_token_manages_an_agent_without_servers() {
    for (case, has_acls, configured, sent, expected) in [
        ("the token", true, "rescue", "rescue", true),
        ("another token", true, "rescue", "other", false),
        ("the start of the token", true, "rescue", "res", false),
        ("no token", true, "rescue", "", false),
        ("no token, and none configured", true, "", "", false),
        ("no access control", false, "rescue", "rescue", false),
    ] {
        let mut config = with_token(client_config(), "agent_recovery", configured);
        config.security.acl_enabled = has_acls;
        let permissions = AgentAccess::open(&config)
            .unwrap()
            .recovery_permissions(&sent.into(), "node1");
        assert_eq!(permissions.is_some(), expected, "{case}");
    }
}

#[test]
fn the_recovery_token_may_only_manage_this_agent_and_read_nodes() {
    let access =
        AgentAccess::open(&with_token(client_config(), "agent_recovery", "rescue")).unwrap();
    let permissions = access
        .recovery_permissions(&"rescue".into(), "node1")
        .unwrap();
    for (case, need, expected) in [
        ("manage this agent", Resource::Agent.write("node1"), true),
        ("read any node", Resource::Node.read("node2"), true),
        ("read another agent", Resource::Agent.read("node2"), false),
        ("write its node", Resource::Node.write("node1"), false),
        ("read a key", Resource::Key.read("a"), false),
        ("read tokens", Resource::Acl.read(""), false),
    ] {
        assert_eq!(permissions.allows(need), expected, "{case}");
    }
}

#[test]
fn the_api_knows_each_token_by_its_current_and_its_earlier_names() {
    for (name, expected) in [
        ("default", Some("default")),
        ("acl_token", Some("default")),
        ("agent", Some("agent")),
        ("acl_agent_token", Some("agent")),
        ("agent_recovery", Some("agent_recovery")),
        ("agent_master", Some("agent_recovery")),
        ("acl_agent_master_token", Some("agent_recovery")),
        ("replication", Some("replication")),
        ("acl_replication_token", Some("replication")),
        ("dns", Some("dns")),
        (
            "config_file_service_registration",
            Some("config_file_service_registration"),
        ),
        ("initial_management", None),
        ("acl_master_token", None),
        ("Agent", None),
        ("", None),
    ] {
        assert_eq!(
            TokenKind::parse(name).map(TokenKind::name),
            expected,
            "{name:?}"
        );
    }
}
