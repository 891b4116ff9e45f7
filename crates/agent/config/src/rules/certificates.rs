//! The rules of TLS between agents, of `auto_encrypt`, and of the built-in CA.

use std::net::IpAddr;
use std::time::Duration;

use serde_json::{Map, Value as Json};
use tribune_api::duration::GoDuration;

use crate::error::Findings;
use crate::runtime::{CaConfig, RuntimeConfig};
use crate::settings::Settings;
use crate::tls::{self, rpc_key};

/// The default lifetimes of the built-in CA's certificates.
///
/// Source: Consul 2.1 documentation, "Built-in CA".
const DEFAULTS: CaConfig = CaConfig {
    leaf_ttl: Duration::from_hours(72),
    root_ttl: Duration::from_hours(87_600),
    cluster_id: None,
};
/// The shortest allowed lifetime of a certificate, since an agent needs time to renew its own.
const TTL_MIN: Duration = Duration::from_secs(10);

/// Reads `connect.ca_config`. An unknown or invalid setting is only a warning, because a file
/// written for one of Consul's other CA providers may contain anything there.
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
            .map(GoDuration::to_std)
            .filter(|time| *time >= TTL_MIN);
        let normalized_name = name.replace('_', "").to_lowercase();
        match (normalized_name.as_str(), time) {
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
    // A root signs only during the first half of its lifetime, so a leaf certificate that lasts at
    // most half as long never outlives its root.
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

/// Checks that the files for TLS between agents are configured. A missing file is only a warning if
/// the agent can run alone (`needs_others` is false); it then does not connect to other agents.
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
    let has_certificate = files.cert_file.is_some();
    let incoming = rpc_key(settings, "verify_incoming");
    let outgoing = rpc_key(settings, "verify_outgoing");
    let hostname = rpc_key(settings, "verify_server_hostname");

    // Each entry is a setting, the files that it requires, and whether this agent lacks those
    // files.
    let ca = "ca_file or ca_path";
    let certificate = "cert_file and key_file";
    let server_lacks_certificate = is_server && !has_certificate;
    let requirements = [
        (incoming.as_str(), ca, is_server && !has_ca),
        (&incoming, certificate, server_lacks_certificate),
        (&outgoing, ca, !has_ca),
        (&hostname, ca, !has_ca),
        (&outgoing, certificate, server_lacks_certificate),
        (&hostname, certificate, server_lacks_certificate),
        ("auto_encrypt.tls", ca, !is_server && !has_ca),
        (
            "auto_encrypt.allow_tls",
            certificate,
            server_lacks_certificate,
        ),
    ];
    let unmet = requirements
        .iter()
        .find(|(key, _, is_missing)| *is_missing && settings.get(key));
    if let Some((key, required, _)) = unmet {
        let text = format!(
            "{} needs {required}, in tls.internal_rpc or in tls.defaults",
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

    if !security.gets_certificate {
        return;
    }
    for text in &security.certificate_addresses {
        if text.parse::<IpAddr>().is_err() {
            findings.rule(format!(
                "auto_encrypt.ip_san: {text:?} is not an IP address"
            ));
        }
    }
}
