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
        let valid_ttl = value
            .as_str()
            .and_then(|text| text.parse().ok())
            .map(GoDuration::to_std)
            .filter(|ttl| *ttl >= TTL_MIN);
        let normalized_name = name.replace('_', "").to_lowercase();
        match (normalized_name.as_str(), valid_ttl) {
            ("leafcertttl", Some(ttl)) => ca.leaf_ttl = ttl,
            ("rootcertttl", Some(ttl)) => ca.root_ttl = ttl,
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
    let is_leaf_ttl_configured = ca.leaf_ttl != DEFAULTS.leaf_ttl;
    if leaf_ttl < ca.leaf_ttl && is_leaf_ttl_configured {
        findings.warn(format!(
            "connect.ca_config.leaf_cert_ttl is {}, but the agent uses {}, half of root_cert_ttl",
            GoDuration::from(ca.leaf_ttl),
            GoDuration::from(leaf_ttl)
        ));
    }
    CaConfig { leaf_ttl, ..ca }
}

/// Checks that the certificate files for TLS between agents are configured.
///
/// `needs_others` says whether this agent must connect to other agents. If it is true, a missing
/// file is an error. If it is false, a missing file is a warning, and the agent runs alone until
/// the file is configured.
pub(super) fn between_agents(
    config: &RuntimeConfig,
    settings: &Settings,
    needs_others: bool,
    findings: &mut Findings,
) {
    if let Some(text) = describe_missing_files(config, settings) {
        if needs_others {
            findings.rule(text)
        } else {
            findings.warn(format!("{text}: until then, this agent works alone"))
        }
    }

    // Building the TLS provider checks the cipher suites and curves, and that `cert_file` and
    // `key_file` are set together.
    let rpc = &config.rpc_tls;
    if rpc.is_required(config.role.server)
        && let Err(error) = tls::provider(&rpc.files, "internal_rpc")
    {
        findings.rule(error.to_string());
    }
    check_auto_encrypt(config, findings);
}

/// Returns a message about the first TLS setting that is on, but lacks the files that it requires.
fn describe_missing_files(config: &RuntimeConfig, settings: &Settings) -> Option<String> {
    let is_server = config.role.server;
    let files = &config.rpc_tls.files;
    let has_ca = files.ca_file.is_some() || files.ca_path.is_some();
    let has_certificate = files.cert_file.is_some();
    let incoming = rpc_key(settings, "verify_incoming");
    let outgoing = rpc_key(settings, "verify_outgoing");
    let hostname = rpc_key(settings, "verify_server_hostname");

    // Each row has a boolean setting, the files that it requires when it is on, and whether this
    // agent lacks those files. Whether the setting is on is tested after the table.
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
    // Only the first unmet requirement is reported, so the order above chooses the message.
    let (key, required, _) = requirements
        .iter()
        .find(|(key, _, is_missing)| *is_missing && settings.get::<bool>(key))?;
    Some(format!(
        "{} needs {required}, in tls.internal_rpc or in tls.defaults",
        settings.origin(key)
    ))
}

/// Warns if a server has the `auto_encrypt` setting that is meant for client agents, or the
/// reverse. Also checks the addresses in `ip_san`.
fn check_auto_encrypt(config: &RuntimeConfig, findings: &mut Findings) {
    let security = &config.security;
    if config.role.server && security.gets_certificate {
        findings.warn("auto_encrypt.tls has no effect on a server".to_owned());
    }
    if !config.role.server && security.signs_certificates {
        findings.warn("auto_encrypt.allow_tls has no effect on a client agent".to_owned());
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
