//! Makes the configuration of Tribune's servers from that of a Consul server. `OldConfig` holds the
//! settings in Consul's files, and `Survey` what the running Consul cluster has reported.
//!
//! The new cluster starts empty, yet must accept the operator's token in order to restore Consul's
//! snapshot. Unless Consul's configuration already contains that token, it goes into a file that
//! the server deletes once it has stored the token. The restore then replaces it with Consul's
//! record of the same token.
//!
//! Invariant: the move adds no token. It writes a secret into the configuration only if that secret
//! is not a UUID.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde_json::{Value as Json, json};
use tribune_api::visible;
use tribune_cli_base::Failure;
use tribune_cli_base::output::indented;
use tribune_config::keys_and_defaults::{Guard, Row};
use tribune_config::{AgentArgs, Machine};
use tribune_sorted::{SortedMap, SortedSet};

use super::findings::Finding;
use super::old_config::OldConfig;
use super::survey::{NewToken, Survey};
use crate::consul::Member;
use crate::directory::{Directory, EXTRA_FILE};
use crate::listed;
use crate::security::SecuritySettings;

/// Prefixes of the configuration keys whose old values do not apply, because the new servers get
/// their own.
const REPLACED_PREFIXES: &[&str] = &[
    "advertise_addr",
    "bind_addr",
    "bootstrap",
    "data_dir",
    "disable_keyring_file",
    "leave_on_terminate",
    "node_id",
    "node_name",
    "rejoin_after_leave",
    "retry_",
    "skip_leave_on_interrupt",
];
/// Prefixes of the Consul configuration keys that are not copied to Tribune's configuration. These
/// keys are specific to the Consul server's machine, or tune Consul's Raft.
const LEFT_OUT_PREFIXES: &[&str] = &[
    "auto_config.",
    "log_file",
    "performance.raft_multiplier",
    "pid_file",
    "raft_",
    "tagged_addresses",
    "ui_config.dir",
];
/// Exact configuration keys that are not copied because they describe that one Consul server, such
/// as the services and checks that are registered on it.
const OLD_NODE_KEYS: &[&str] = &[
    "check", "checks", "serf_lan", "serf_wan", "service", "services", "watches",
];
const MANAGEMENT_KEY: &str = "acl.tokens.initial_management";

/// The inputs for the new servers' configuration that do not come from Consul's files.
pub(super) struct Layout<'a> {
    /// The address of each new server, by its name.
    pub servers: &'a BTreeMap<String, IpAddr>,
    pub data_dir: &'a str,
    /// The secret of the operator's token.
    pub token: Option<&'a str>,
    /// Whether Consul's KV store contains keys that Tribune's key validation would refuse.
    pub has_invalid_keys: bool,
}

/// Generates the files for the new servers, and returns their contents by file name.
pub(super) fn files(
    old: &OldConfig,
    survey: &Survey,
    layout: &Layout,
) -> Result<BTreeMap<String, String>, Failure> {
    let consul_has_acls = survey.token.is_some();
    if consul_has_acls && !old.is_on("acl.enabled") {
        return Err(Failure::text(
            "Consul has access control, but the files of -consul-config do not turn it on. Give \
             all configuration files of a server",
        ));
    }
    let mut files = BTreeMap::new();
    for (name, ip) in layout.servers {
        refuse_name_or_address_in_use(survey, name, *ip)?;

        let mut settings = server_settings(old, survey, layout, name, *ip);
        if let Some((accessor, secret)) = token_to_add(old, survey, layout) {
            if uuid::Uuid::try_parse(secret).is_ok() {
                let file = format!("{name}.token");
                settings.insert("acl.initial_file", json!(file));
                settings.insert("paths_relative_to_file", json!(true));
                let tokens = [NewToken::management(accessor, secret)];
                let content = indented(&json!({ "Policies": [], "Tokens": tokens }), "  ")?;
                files.insert(file, content);
            } else {
                // The operator's ACL token is not a UUID, which `acl.initial_file` requires. So
                // write the token into the configuration itself.
                settings.insert(MANAGEMENT_KEY, json!(secret));
            }
        }
        files.insert(format!("{name}.json"), indented(&nested(settings), "  ")?);
    }
    Ok(files)
}

/// Returns the accessor id and the secret of the operator's ACL token, if the new servers must be
/// given that token. They need not if Consul has no access control, or if the copied configuration
/// already has the token as its initial management token.
fn token_to_add<'a>(
    old: &OldConfig,
    survey: &'a Survey,
    layout: &Layout<'a>,
) -> Option<(&'a str, &'a str)> {
    let accessor = survey.token.as_ref()?.accessor.as_str();
    let secret = layout.token?;
    let is_missing = old
        .get(MANAGEMENT_KEY)
        .is_none_or(|configured| configured != secret);
    is_missing.then_some((accessor, secret))
}

/// Fails if a new server would have the name of a Consul agent, or the address of a Consul server.
fn refuse_name_or_address_in_use(survey: &Survey, name: &str, ip: IpAddr) -> Result<(), Failure> {
    if survey
        .agents()
        .any(|member| member.name.eq_ignore_ascii_case(name))
    {
        return Err(Failure::text(format!(
            "A Consul agent has the name {name}: choose another"
        )));
    }
    let mut old_servers = survey.agents().filter(|member| member.is_server());
    if let Some(server) = old_servers.find(|member| member.addr.parse() == Ok(ip)) {
        return Err(Failure::text(format!(
            "Consul's server {} has the address {ip}. Tribune's servers must run at the same \
             time as Consul's, so give {name} another address",
            server.name
        )));
    }
    Ok(())
}

/// Returns the settings of the new server `name`, by their dotted keys.
fn server_settings(
    old: &OldConfig,
    survey: &Survey,
    layout: &Layout,
    name: &str,
    ip: IpAddr,
) -> SortedMap<&'static str, Json> {
    let mut settings = shared_settings(old, survey);
    let consul_servers: Vec<_> = survey
        .agents()
        .filter(|member| member.is_server())
        .collect();
    for (key, value) in &mut settings {
        let is_listen_address = *key == "client_addr" || key.starts_with("addresses.");
        if is_listen_address && let Json::String(addresses) = value {
            *addresses = replace_old_addresses(addresses, &consul_servers, ip);
        }
    }
    let old_addresses = consul_servers
        .iter()
        .filter_map(|member| member.gossip_address());
    let peer_ips = layout.servers.values().filter(|other| **other != ip);
    let retry_join: Vec<_> = old_addresses
        .map(|address| address.to_string())
        .chain(peer_ips.map(IpAddr::to_string))
        .collect();
    settings.extend([
        ("server", json!(true)),
        ("serve_consul_agents", json!(true)),
        ("start_in_standby", json!(true)),
        ("datacenter", json!(survey.entry.config.datacenter)),
        ("node_name", json!(name)),
        ("bind_addr", json!(ip)),
        ("data_dir", json!(layout.data_dir)),
        ("bootstrap_expect", json!(layout.servers.len())),
        ("retry_join", json!(retry_join)),
    ]);
    if layout.has_invalid_keys {
        settings.insert("disable_kv_key_validation", json!(true));
    }
    settings
}

/// In a space-separated list of addresses, replaces each address of a Consul server with `new_ip`.
fn replace_old_addresses(addresses: &str, consul_servers: &[&Member], new_ip: IpAddr) -> String {
    let mut replaced = Vec::new();
    for address in addresses.split(' ') {
        if consul_servers.iter().any(|server| server.addr == address) {
            replaced.push(new_ip.to_string());
        } else {
            replaced.push(address.to_owned());
        }
    }
    replaced.join(" ")
}

/// Returns the settings that all new servers inherit from Consul's datacenter.
fn shared_settings(old: &OldConfig, survey: &Survey) -> SortedMap<&'static str, Json> {
    let kept = old
        .of_operator()
        .rows()
        .filter(|(row, _)| !is_replaced(row) && !is_left_out(row));
    let mut settings: SortedMap<&str, Json> =
        kept.map(|(row, value)| (row.key, value.clone())).collect();
    // Use the running cluster's gossip key. The files have only its initial key, which may have
    // been rotated since.
    settings.remove("encrypt");
    if let Some(key) = survey.gossip_keys.first() {
        settings.insert("encrypt", json!(key));
    }
    settings
}

/// The security settings that each new server would have.
pub(super) fn security(old: &OldConfig, survey: &Survey) -> SecuritySettings {
    let mut settings = crate::security::default_settings();
    for (key, value) in shared_settings(old, survey) {
        settings.replace(key, value);
    }
    SecuritySettings::of_files(&settings)
}

fn is_replaced(row: &Row) -> bool {
    REPLACED_PREFIXES
        .iter()
        .any(|prefix| row.key.starts_with(prefix))
}

fn is_left_out(row: &Row) -> bool {
    // Leave out the configuration keys that Tribune accepts but ignores. As a precaution, this
    // never applies to a key that is marked as a security setting (`Guard::Obeyed`).
    let has_no_effect = !row.used && row.guard != Guard::Obeyed;
    has_no_effect
        || OLD_NODE_KEYS.contains(&row.key)
        || LEFT_OUT_PREFIXES
            .iter()
            .any(|prefix| row.key.starts_with(prefix))
}

/// Turns dotted keys such as `acl.enabled` into nested JSON objects.
fn nested(settings: SortedMap<&'static str, Json>) -> Json {
    let mut root = json!({});
    for (key, value) in settings {
        let mut target = &mut root;
        for name in key.split('.') {
            target = &mut target[name];
        }
        *target = value;
    }
    root
}

/// Returns notes for the operator about the configuration files generated for Tribune's servers,
/// such as which of Consul's settings they leave out.
pub(super) fn findings(old: &OldConfig) -> Vec<Finding> {
    let left_out: Vec<_> = old
        .rows()
        .filter(|(row, _)| !is_replaced(row) && is_left_out(row))
        .map(|(row, _)| row.key)
        .chain(old.unknown.iter().map(String::as_str))
        .collect();
    let tls_files = old.rows().filter(|(row, _)| {
        let is_path = row.key.ends_with("_file") || row.key.ends_with("_path");
        row.key.starts_with("tls.") && is_path
    });
    let paths: SortedSet<&str> = tls_files.filter_map(|(_, path)| path.as_str()).collect();
    let mut notes = Vec::new();
    if !left_out.is_empty() {
        let keys = left_out.join(", ");
        notes.push(Finding::note(format!(
            "The new files leave out these settings: {keys}."
        )));
    }
    if old.has_rollback_file() {
        notes.push(Finding::note(format!(
            "The new servers inherit nothing from {EXTRA_FILE}, so they use the gossip port that \
             Consul's servers had before the rollback."
        )));
    }
    if !paths.is_empty() {
        notes.push(Finding::note(format!(
            "Copy these to each new server: {}.",
            listed(paths)
        )));
    }
    notes
}

/// Writes the files, validates their settings, and returns their paths. Unless `overwrite` is set,
/// nothing is written if one of the files already exists with different content.
pub(super) fn write(
    directory: &Directory,
    files: &BTreeMap<String, String>,
    overwrite: bool,
) -> Result<Vec<String>, Failure> {
    let path = |name: &str| directory.path(name).display().to_string();
    for (name, content) in files {
        if !overwrite
            && directory
                .read(name)?
                .is_some_and(|old| old != content.as_bytes())
        {
            return Err(Failure::text(format!(
                "{} exists with other content. Add -force to replace it",
                path(name)
            )));
        }
    }
    for (name, content) in files {
        directory.write(name, content.as_bytes())?;
    }
    for name in files.keys().filter(|name| name.ends_with(".json")) {
        let args = AgentArgs {
            config_paths: vec![path(name)],
            ..AgentArgs::default()
        };
        if let Err(errors) = tribune_config::validate(&args, &Machine) {
            return Err(Failure::multiline(format!(
                "Tribune does not accept all of Consul's settings. Edit {}: {errors}",
                visible::line(&path(name))
            )));
        }
    }
    Ok(files.keys().map(|name| path(name)).collect())
}

#[cfg(test)]
mod tests {
    use tribune_cli_base::decode;

    use super::*;
    use crate::plan::survey::OwnToken;

    const SECRET: &str = "11111111-2222-3333-4444-555555555555";

    fn written(master: &str) -> BTreeMap<String, String> {
        let mut old = OldConfig::default();
        old.add("bind_addr = \"10.0.0.1\"\r\nclient_addr = \"127.0.0.1 10.0.0.1\"\r\n")
            .unwrap();
        old.add(r#"encrypt = "first" verify_incoming = true retry_join = ["x"] no_such = 1"#)
            .unwrap();
        let acl = json!({ "acl": { "enabled": true, "tokens": { "master": master } } });
        old.add(&acl.to_string()).unwrap();
        let server = json!({ "Addr": "10.0.0.1", "Port": 8301, "Tags": { "role": "consul" } });
        let survey = Survey {
            entry: decode::answer(&json!({ "Config": { "Datacenter": "east" } })).unwrap(),
            leader: Err(crate::plan::survey::LeaderError::NoLeader),
            raft: Default::default(),
            members: vec![decode::answer(&server).unwrap()],
            datacenters: Vec::new(),
            is_healthy: true,
            token: Some(OwnToken::default()),
            auth_methods: Vec::new(),
            gossip_keys: vec!["current".to_owned()],
        };
        let servers = BTreeMap::from([("t1".to_owned(), "10.0.0.9".parse().unwrap())]);
        let layout = Layout {
            servers: &servers,
            data_dir: "/d",
            token: Some(SECRET),
            has_invalid_keys: true,
        };
        files(&old, &survey, &layout).unwrap()
    }

    #[test]
    fn a_new_server_gets_the_settings_of_the_datacenter_and_its_own_identity() {
        let files = written(SECRET);
        let expected = json!({
            "acl": { "enabled": true, "tokens": { "initial_management": SECRET } },
            "bind_addr": "10.0.0.9", "bootstrap_expect": 1, "client_addr": "127.0.0.1 10.0.0.9",
            "data_dir": "/d", "datacenter": "east", "encrypt": "current", "node_name": "t1",
            "retry_join": ["10.0.0.1:8301"], "serve_consul_agents": true, "server": true,
            "start_in_standby": true,
            "tls": { "defaults": { "verify_incoming": true } }, "disable_kv_key_validation": true,
        });
        assert_eq!(
            serde_json::from_slice::<Json>(files["t1.json"].as_bytes()).unwrap(),
            expected
        );
        assert_eq!(files.len(), 1);
    }

    #[test]
    fn a_token_that_consuls_files_lack_stays_out_of_the_configuration() {
        let files = written("another");
        assert!(!files["t1.json"].contains(SECRET) && files["t1.json"].contains("t1.token"));
        assert!(files["t1.token"].contains(SECRET));
    }

    #[test]
    fn settings_that_are_not_accepted_are_listed_on_lines_of_their_own() {
        let temporary = tempfile::tempdir().unwrap();
        let words = [format!("-dir={}", temporary.path().display())];
        let flags = tribune_cli_base::flags::parse(&crate::plan::COMMAND.all_flags(), &words);
        let directory = Directory::open(&flags.unwrap()).unwrap();
        let settings = json!({ "data_dir": "data", "unknown": 1 }).to_string();
        let files = BTreeMap::from([("server.json".to_owned(), settings)]);
        let error = write(&directory, &files, false).unwrap_err().text.unwrap();
        assert!(
            error.contains("\n\t* invalid config key unknown"),
            "{error}"
        );
    }
}
