//! The rules of TLS between agents, of `auto_encrypt`, and of the built-in CA.

use std::net::IpAddr;
use std::time::Duration;

use serde_json::{Map, Value as Json};
use tribune_api::duration::GoDuration;

use crate::error::Findings;
use crate::runtime::{CaConfig, RuntimeConfig};
use crate::settings::Settings;
use crate::tls::{self, rpc_key};

/// Source: Consul 2.1 documentation, "Built-in CA".
const DEFAULTS: CaConfig = CaConfig {
    leaf_ttl: Duration::from_hours(72),
    root_ttl: Duration::from_hours(87_600),
    cluster_id: None,
};
/// An agent needs some time to renew its certificate.
const TTL_MIN: Duration = Duration::from_secs(10);

/// Files for Consul's other providers have any settings here, so a mistake is only a warning.
pub fn lifetimes(settings: &Settings, findings: &mut Findings) -> CaConfig {
    let mut ca = DEFAULTS;
    let given: Map<_, _> = settings
        .get::<Json>("connect.ca_config")
        .as_object()
        .cloned()
        .unwrap_or_default();
    for (name, value) in given {
        let time = value
            .as_str()
            .and_then(|text| text.parse().ok())
            .map(GoDuration::to_std);
        match (
            name.replace('_', "").to_lowercase().as_str(),
            time.filter(|it| *it >= TTL_MIN),
        ) {
            ("leafcertttl", Some(time)) => ca.leaf_ttl = time,
            ("rootcertttl", Some(time)) => ca.root_ttl = time,
            ("clusterid", _) => match value.as_str().and_then(|text| text.parse().ok()) {
                Some(id) => ca.cluster_id = Some(id),
                None => findings.warn(format!("connect.ca_config.{name} is not a UUID")),
            },
            ("leafcertttl" | "rootcertttl", None) => findings.warn(format!(
                "connect.ca_config.{name} has no effect: it must be a duration of at least \
                 {TTL_MIN:?}"
            )),
            _ => findings.warn(format!(
                "connect.ca_config.{name} has no effect in this release"
            )),
        }
    }
    // A root signs for half of its life.
    let leaf_ttl = ca.leaf_ttl.min(ca.root_ttl / 2);
    if leaf_ttl < ca.leaf_ttl && ca.leaf_ttl != DEFAULTS.leaf_ttl {
        findings.warn(format!(
            "connect.ca_config.leaf_cert_ttl is {}, but the agent uses {}, half of root_cert_ttl",
            GoDuration::from(ca.leaf_ttl),
            GoDuration::from(leaf_ttl)
        ));
    }
    CaConfig { leaf_ttl, ..ca }
}

/// An agent that needs no others may lack files. It then has no connections with them.
pub(super) fn between_agents(
    config: &RuntimeConfig,
    settings: &Settings,
    needs_others: bool,
    findings: &mut Findings,
) {
    let rpc = &config.rpc_tls;
    let security = &config.security;
    let is_server = config.role.server;
    let files = &rpc.files;
    let has_ca = files.ca_file.is_some() || files.ca_path.is_some();
    let has_own = files.cert_file.is_some();
    let [incoming, outgoing, name] = [
        "verify_incoming",
        "verify_outgoing",
        "verify_server_hostname",
    ]
    .map(|name| rpc_key(settings, name));
    let ca = "ca_file or ca_path";
    let own = "cert_file and key_file";
    let needs = [
        (incoming.as_str(), ca, is_server && !has_ca),
        (&incoming, own, is_server && !has_own),
        (&outgoing, ca, !has_ca),
        (&name, ca, !has_ca),
        (&outgoing, own, is_server && !has_own),
        (&name, own, is_server && !has_own),
        ("auto_encrypt.tls", ca, !is_server && !has_ca),
        ("auto_encrypt.allow_tls", own, is_server && !has_own),
    ];
    if let Some((key, what, _)) = needs
        .iter()
        .find(|(key, _, lacks)| *lacks && settings.get(key))
    {
        let text = format!(
            "{} needs {what}, in tls.internal_rpc or in tls.defaults",
            settings.origin(key)
        );
        if needs_others {
            findings.rule(text)
        } else {
            findings.warn(format!("{text}: until then, this agent works alone"))
        }
    }
    if rpc.is_required(is_server)
        && let Err(error) = tls::provider(files, "internal_rpc")
    {
        findings.rule(error.to_string());
    }
    for (key, is_set, is_for_servers) in [
        ("auto_encrypt.tls", security.gets_certificate, false),
        ("auto_encrypt.allow_tls", security.signs_certificates, true),
    ] {
        let role = if is_server {
            "a server"
        } else {
            "a client agent"
        };
        if is_set && is_for_servers != is_server {
            findings.warn(format!("{key} has no effect on {role}"));
        }
    }
    for text in security
        .certificate_addresses
        .iter()
        .filter(|_| security.gets_certificate)
    {
        if text.parse::<IpAddr>().is_err() {
            findings.rule(format!(
                "auto_encrypt.ip_san: {text:?} is not an IP address"
            ));
        }
    }
}
