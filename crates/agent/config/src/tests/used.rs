//! Every key that the table marks as used has an effect: another value changes a field of
//! `RuntimeConfig` that code outside of this crate reads. The agent and `validate` must warn of
//! keys without an effect.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use super::{agent, to_hcl};
use crate::keys_and_defaults::{KeyType, Row, rows};

/// Settings for keys that need others to have an effect, or that do not accept any value.
const VALUES: &[(&str, &str)] = &[
    ("kv_replication", r#"kv_replication = { "app/" = "east" }"#),
    (
        "ports.load_balancer",
        "server = false bootstrap_expect = 0 ports { load_balancer = 9 }",
    ),
    (
        "load_balancer",
        "load_balancer { service = \"web\" listen = \":1\" allow_on_server = true }",
    ),
    ("acl.down_policy", "acl { down_policy = \"deny\" }"),
    (
        "http_config.block_endpoints",
        "http_config { block_endpoints = [\"/v1/kv\"] }",
    ),
    (
        "acl.default_policy",
        "acl { enabled = false default_policy = \"deny\" }",
    ),
    (
        "node_id",
        "node_id = \"4ab4b2a7-99a0-4a4c-8d3c-3a4b4b2a799a\"",
    ),
    (
        "tagged_addresses",
        "tagged_addresses { lan = \"10.0.0.1\" }",
    ),
    ("bind_addr", "bind_addr = \"127.0.0.9\""),
    ("client_addr", "client_addr = \"127.0.0.9\""),
    ("addresses.dns", "addresses { dns = \"127.0.0.9\" }"),
    ("recursors", "recursors = [\"192.0.2.53\"]"),
    (
        "dns_config.recursor_strategy",
        "dns_config { recursor_strategy = \"random\" }",
    ),
    (
        "addresses.grpc",
        "addresses { grpc = \"127.0.0.9\" } ports { grpc = 8502 }",
    ),
    (
        "addresses.grpc_tls",
        "addresses { grpc_tls = \"127.0.0.9\" }",
    ),
    ("eureka.address", "eureka { address = \"127.0.0.9\" }"),
    ("nacos.address", "nacos { address = \"127.0.0.9\" }"),
    ("ports.grpc", "ports { grpc = 8502 }"),
    ("addresses.http", "addresses { http = \"127.0.0.9\" }"),
    (
        "addresses.https",
        "addresses { https = \"127.0.0.9\" } ports { https = 8501 }",
    ),
    ("advertise_addr", "advertise_addr = \"10.0.0.9\""),
    ("advertise_addr_ipv4", "advertise_addr_ipv4 = \"10.0.0.9\""),
    ("advertise_addr_ipv6", "advertise_addr_ipv6 = \"fd00::9\""),
    ("advertise_addr_wan", "advertise_addr_wan = \"10.0.0.9\""),
    (
        "advertise_addr_wan_ipv4",
        "advertise_addr_wan_ipv4 = \"10.0.0.9\"",
    ),
    (
        "advertise_addr_wan_ipv6",
        "advertise_addr_wan_ipv6 = \"fd00::9\"",
    ),
    ("unix_sockets.mode", "unix_sockets { mode = \"0600\" }"),
    ("retry_join", "retry_join = [\"127.0.0.1\"]"),
    ("serf_lan", "serf_lan = \"127.0.0.9\""),
    ("serf_wan", "serf_wan = \"127.0.0.9\""),
    ("ports.serf_wan", "ports { serf_wan = 8312 }"),
    ("ports.serf_lan", "ports { serf_lan = 8311 }"),
    ("encrypt", "encrypt = \"pUqJrVyVRj5jsiYEkM/tFQ==\""),
    ("ports.server", "ports { server = 8310 }"),
    ("ports.https", "ports { https = 8501 }"),
    (
        "ports.sidecar_min_port",
        "ports { sidecar_min_port = 21001 }",
    ),
    ("skip_leave_on_interrupt", "skip_leave_on_interrupt = false"),
    ("bootstrap", "bootstrap = true bootstrap_expect = 0"),
    ("log_level", "log_level = \"WARN\""),
    (
        "tls.defaults.tls_min_version",
        "tls { defaults { tls_min_version = \"TLSv1_3\" } }",
    ),
    (
        "tls.https.tls_min_version",
        "tls { https { tls_min_version = \"TLSv1_3\" } }",
    ),
    (
        "http_config.allow_write_http_from",
        "http_config { allow_write_http_from = [\"10.0.0.0/8\"] }",
    ),
    (
        "dns_config.service_ttl",
        "dns_config { service_ttl { web = \"5s\" } }",
    ),
    (
        "feature_gates.bootstrap",
        "feature_gates { bootstrap { \"consul-ai\" = true } }",
    ),
    ("flap.enabled", "flap { enabled = true }"),
    ("flap.penalty", "flap { enabled = true penalty = 7 }"),
    (
        "flap.half_life",
        "flap { enabled = true half_life = \"7s\" }",
    ),
    ("flap.ceiling", "flap { enabled = true ceiling = 9000 }"),
    (
        "flap.suppress_threshold",
        "flap { enabled = true suppress_threshold = 2600 }",
    ),
    (
        "flap.reuse_threshold",
        "flap { enabled = true reuse_threshold = 1100 }",
    ),
    (
        "serf_lan_allowed_cidrs",
        "serf_lan_allowed_cidrs = [\"10.0.0.0/8\"]",
    ),
    (
        "serf_wan_allowed_cidrs",
        "serf_wan_allowed_cidrs = [\"10.0.0.0/8\"]",
    ),
    (
        "limits.request_limits.mode",
        "limits { request_limits { mode = \"enforcing\" } }",
    ),
    (
        "tls.internal_rpc.tls_min_version",
        "tls { internal_rpc { tls_min_version = \"TLSv1_3\" } }",
    ),
    (
        "tls.grpc.tls_min_version",
        "tls { grpc { tls_min_version = \"TLSv1_3\" } }",
    ),
    (
        "default_intention_policy",
        "default_intention_policy = \"deny\"",
    ),
    (
        "connect.ca_config",
        "connect { ca_config { leaf_cert_ttl = \"1h\" } }",
    ),
    ("audit.sink", "audit { sink \"a\" { path = \"a\" } }"),
    (
        "hardened",
        "hardened = true encrypt = \"pUqJrVyVRj5jsiYEkM/tFQ==\"",
    ),
    (
        "ui_config.dashboard_url_templates",
        "ui_config { dashboard_url_templates { service = \"http://a\" } }",
    ),
    (
        "ui_config.content_path",
        "ui_config { content_path = \"/pages/\" }",
    ),
];

/// Settings that a key needs to have an effect. They are set in both configurations.
const REQUIRED: &[(&str, &str)] = &[
    ("advertise_addr_ipv6", "bind_addr = \"::1\""),
    ("advertise_addr_wan_ipv6", "bind_addr = \"::1\""),
    ("backup.interval", BACKUP),
    ("backup.keep", BACKUP),
    ("backup.keep_for", BACKUP),
    ("backup.timeout", BACKUP),
    ("server_name", CHECK_TLS),
    ("audit.reads", AUDIT),
    ("eureka.address", EUREKA),
    ("eureka.port", EUREKA),
    ("eureka.tls", EUREKA),
    ("nacos.address", NACOS),
    ("nacos.port", NACOS),
    ("nacos.tls", NACOS),
    ("audit.sink", AUDIT),
];

const EUREKA: &str = "eureka { enabled = true }";
const NACOS: &str = "nacos { enabled = true }";
const AUDIT: &str = "audit { enabled = true }";
const BACKUP: &str = "backup { directory = \"b\" }";
const CHECK_TLS: &str = "enable_agent_tls_for_checks = true";

/// Used keys without a reader.
const WITHOUT_READER: &[&str] = &[
    // The rules use them.
    "server",
    "bootstrap_expect",
    "paths_relative_to_file",
    // The agent reads it by its key.
    "auto_encrypt.token",
];

/// Keys without an effect whose values the agent only shows.
const SHOWN: &[&str] = &[
    "autopilot.disable_upgrade_migration",
    "autopilot.redundancy_zone_tag",
    "autopilot.upgrade_version_tag",
];

/// Keys whose values are secret, so that this test cannot see a change; each with its field.
const HIDDEN: &[(&str, &str)] = &[
    ("service", "declared"),
    ("services", "declared"),
    ("check", "declared"),
    ("checks", "declared"),
    ("watches", "watches"),
    ("sync", "syncs"),
    ("encrypt", "encrypt"),
    ("config_entries.bootstrap", "bootstrap_entries"),
];

#[test]
fn every_used_key_has_a_reader_outside_of_this_crate() {
    let crates = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut sources = agent_sources();
    let others = [
        "agent/config/src/local_services.rs",
        "agent/config/src/tls.rs",
        "core/agent-core/src/settings.rs",
    ];
    for used in others {
        sources.push(Source::new(fs::read_to_string(crates.join(used)).unwrap()));
    }
    let mut unread = BTreeMap::new();
    let mut baselines = BTreeMap::new();
    for row in rows().filter(|row| row.used && row.alias_of.is_none()) {
        // The agent reads its tokens by their keys.
        if WITHOUT_READER.contains(&row.key) || row.key.starts_with("acl.tokens.") {
            continue;
        }
        let changed = match HIDDEN.iter().find(|(key, _)| *key == row.key) {
            Some((_, name)) => BTreeSet::from([Field::new("config", "RuntimeConfig", name)]),
            None => {
                let required = REQUIRED.iter().find(|(key, _)| *key == row.key);
                let required = required.map_or("", |(_, hcl)| hcl);
                let both = format!("{required}\n{}", fragment(row));
                let baseline = baselines
                    .entry(required)
                    .or_insert_with(|| fields(required));
                difference(baseline, &fields(&both))
            }
        };
        if !changed
            .iter()
            .any(|field| sources.iter().any(|source| field.is_read_in(source)))
        {
            unread.insert(row.key, changed);
        }
    }
    assert!(
        unread.is_empty(),
        "marked as used, but without a reader: {unread:#?}"
    );
}

#[test]
fn a_key_without_effect_changes_nothing_that_the_agent_reads() {
    let sources = agent_sources();
    let defaults = fields("");
    let mut effective = BTreeMap::new();
    for row in rows().filter(|row| !row.used && row.alias_of.is_none()) {
        let accepts_few =
            matches!(row.kind, KeyType::Object | KeyType::Objects) || !row.choices.is_empty();
        if accepts_few || SHOWN.contains(&row.key) {
            continue;
        }
        // Nor is there anything to compare if the value is refused.
        let Some(changed) = try_fields(&fragment(row)) else {
            continue;
        };
        let read = difference(&defaults, &changed);
        let read = read
            .into_iter()
            .find(|field| sources.iter().any(|source| field.is_read_in(source)));
        effective.extend(read.map(|field| (row.key, field)));
    }
    assert!(
        effective.is_empty(),
        "the agent wrongly warns of keys: {effective:#?}"
    );
}

#[test]
fn is_read_in_finds_readers_of_a_field() {
    let raft = Field::new("raft", "RaftConfig", "trailing_logs");
    for (source, expected) in [
        ("let kept = config.raft.trailing_logs;", true),
        ("fn f(own: &RaftConfig) { own.trailing_logs.into() }", true),
        ("fn f(own: &AutopilotConfig) { own.trailing_logs }", false),
        ("config.raft.trailing_logs_max", false),
        ("config.raft.max_trailing_logs", false),
        ("config.raft.trailing_logs()", false),
        ("let raft: RaftConfig = Default::default();", false),
    ] {
        assert_eq!(
            raft.is_read_in(&Source::new(source.to_owned())),
            expected,
            "{source}"
        );
    }
}

/// A field of the configuration: the field and the type of the struct it is in, and its name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Field {
    parent: String,
    parent_type: String,
    name: String,
}

impl Field {
    fn new(parent: &str, parent_type: &str, name: &str) -> Field {
        let [parent, parent_type, name] = [parent, parent_type, name].map(str::to_owned);
        Field {
            parent,
            parent_type,
            name,
        }
    }

    /// Whether a file that knows the struct reads a field of this name.
    fn is_read_in(&self, source: &Source) -> bool {
        source.fields.contains(&self.name)
            && (source.has_word(&format!(".{}", self.parent)) || source.has_word(&self.parent_type))
    }
}

/// A file of Rust code.
struct Source {
    text: String,
    /// The names that follow a dot and are not called. They are collected once, because searching
    /// all files for each key takes seconds.
    fields: BTreeSet<String>,
}

impl Source {
    fn new(text: String) -> Source {
        let mut fields = BTreeSet::new();
        for after_dot in text.split('.').skip(1) {
            let name_bytes = after_dot.find(|symbol| !is_in_word(symbol));
            let (name, rest) = after_dot.split_at(name_bytes.unwrap_or(after_dot.len()));
            if !rest.starts_with('(') {
                fields.insert(name.to_owned());
            }
        }
        Source { text, fields }
    }

    /// True if the file contains the word, and not just as the start of a longer one.
    fn has_word(&self, word: &str) -> bool {
        self.text
            .split(word)
            .skip(1)
            .any(|after| !after.starts_with(is_in_word))
    }
}

fn is_in_word(symbol: char) -> bool {
    symbol.is_ascii_alphanumeric() || symbol == '_'
}

fn agent_sources() -> Vec<Source> {
    let crates = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let parts = [
        "agent/agent",
        "agent/auth",
        "agent/backup",
        "agent/certificates",
        "agent/dns",
        "agent/http-api",
        "agent/http-endpoints",
        "agent/http-server",
        "agent/log",
        "agent/membership",
        "agent/operations",
        "agent/telemetry",
    ];
    parts
        .iter()
        .flat_map(|name| sources(&crates.join(name).join("src")))
        .collect()
}

/// The fields that differ between the two.
fn difference(base: &FieldValues, other: &FieldValues) -> BTreeSet<Field> {
    let fields = base
        .symmetric_difference(other)
        .filter_map(|(path, _)| path.last().cloned());
    // The agent shows all settings, which is no effect.
    fields.filter(|field| field.name != "settings").collect()
}

/// A line of HCL that gives the key a value other than its default.
pub fn fragment(row: &Row) -> String {
    if let Some((_, hcl)) = VALUES.iter().find(|(key, _)| *key == row.key) {
        return (*hcl).to_owned();
    }
    let value = match row.kind {
        KeyType::Bool => (row.default != "true").to_string(),
        KeyType::Int | KeyType::Count | KeyType::Bytes => {
            (row.default.parse().unwrap_or(0_i64) + 1).to_string()
        }
        KeyType::Float => "7.5".to_owned(),
        KeyType::Duration => "\"77s\"".to_owned(),
        KeyType::Text | KeyType::Path | KeyType::Level | KeyType::Secret => "\"other\"".to_owned(),
        KeyType::List | KeyType::Cidrs => "[\"other\"]".to_owned(),
        KeyType::Map | KeyType::Durations => "{ other = \"value\" }".to_owned(),
        KeyType::Object | KeyType::Objects | KeyType::Services | KeyType::Checks => {
            panic!("{} needs a value of its own", row.key)
        }
    };
    to_hcl(row.key, value.as_str())
}

#[test]
fn copied_prefixes_are_whole_and_apart() {
    for (prefixes, is_valid) in [
        (r#""a/" = "East" "a.b/" = "west""#, true),
        (r#""a" = "east""#, false),
        (r#""/a/" = "east""#, false),
        (r#""a/" = """#, false),
        (r#""a/" = "east" "a/b/" = "west""#, false),
        (r#""tribune/" = "east""#, false),
    ] {
        let loaded = try_fields(&format!("kv_replication = {{ {prefixes} }}"));
        assert_eq!(loaded.is_some(), is_valid, "{prefixes}");
    }
}

/// The path of each field, with its value as it is shown.
type FieldValues = BTreeSet<(Vec<Field>, String)>;

/// Every field of a durable server's configuration.
fn fields(hcl: &str) -> FieldValues {
    try_fields(hcl).unwrap_or_else(|| panic!("refused: {hcl}"))
}

/// The same; none if the configuration is refused.
fn try_fields(hcl: &str) -> Option<FieldValues> {
    let fixed = "server = true data_dir = \"data\" bootstrap_expect = 1";
    let loaded = agent(&["-hcl", fixed, "-hcl", hcl], &[]).ok()?;
    let shown = format!("{:#?}", loaded.config);
    let mut fields = BTreeMap::<Vec<Field>, String>::new();
    // The structs around the line, by the field that holds each, and the field whose value it is.
    let mut within: Vec<(Field, &str)> = Vec::new();
    let mut value_of: Option<(usize, Vec<Field>)> = None;
    for line in shown.lines().skip(1) {
        let text = line.trim();
        let depth = (line.len() - text.len()) / SHOWN_INDENT;
        if let Some((value_depth, path)) = &value_of {
            if depth > *value_depth {
                fields.entry(path.clone()).or_default().push_str(text);
                continue;
            }
            value_of = None;
        }
        within.truncate(depth.saturating_sub(1));
        let Some((name, value)) = text.split_once(": ") else {
            continue;
        };
        let (parent, parent_type) = within
            .last()
            .map_or(("", "RuntimeConfig"), |(field, kind)| (&field.name, kind));
        let field = Field::new(parent, parent_type, name);
        let kind = value.strip_suffix(" {").filter(|kind| !kind.is_empty());
        if let Some(kind) = kind {
            within.push((field, kind));
            continue;
        }
        let path: Vec<Field> = within
            .iter()
            .map(|(around, _)| around.clone())
            .chain([field])
            .collect();
        fields.insert(path.clone(), value.to_owned());
        value_of = Some((depth, path));
    }
    Some(fields.into_iter().collect())
}

const SHOWN_INDENT: usize = 4;

/// The files below a folder, without tests.
fn sources(folder: &Path) -> Vec<Source> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        match name.as_str() {
            "tests" | "tests.rs" => {}
            _ if path.is_dir() => found.extend(sources(&path)),
            _ => found.push(Source::new(fs::read_to_string(&path).unwrap())),
        }
    }
    found
}
