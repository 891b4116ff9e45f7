//! Reads and validates the TLS settings of listeners and checks, without opening the certificate
//! files. A key that a block such as `tls.https` does not set falls back to `tls.defaults`.

use std::path::PathBuf;
use std::time::Duration;

use rustls::NamedGroup;
use rustls::crypto::CryptoProvider;
use serde_json::Value as Json;
use tribune_client::tls::TlsFiles;

use super::error::Findings;
use super::settings::Settings;

/// The accepted values of `tls_min_version`, including older spellings such as `tls12`.
const VERSIONS: &[&str] = &[
    "TLS_AUTO", "TLSv1_0", "TLSv1_1", "TLSv1_2", "TLSv1_3", "tls10", "tls11", "tls12", "tls13",
];

/// The groups of the key exchange that `tls_ecdh_curves` may name.
const CURVES: [(&str, NamedGroup); 5] = [
    ("X25519MLKEM768", NamedGroup::X25519MLKEM768),
    ("X25519", NamedGroup::X25519),
    ("P-256", NamedGroup::secp256r1),
    ("P-384", NamedGroup::secp384r1),
    ("P-521", NamedGroup::secp521r1),
];

/// The TLS settings of a listener.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsListener {
    pub ca_file: Option<PathBuf>,
    pub ca_path: Option<PathBuf>,
    pub cert_file: Option<PathBuf>,
    pub key_file: Option<PathBuf>,
    /// The oldest TLS version that the listener accepts, such as `TLSv1_2`.
    pub version_min: String,
    pub cipher_suites: Vec<String>,
    /// The allowed key exchange groups, such as `P-256`.
    pub curves: Vec<String>,
    /// Whether clients must present a certificate.
    pub verify_incoming: bool,
}

impl TlsListener {
    /// Reads a block of `tls`, such as `https`.
    pub fn read(settings: &Settings, block: &str, findings: &mut Findings) -> TlsListener {
        let key = |name: &str| listener_key(settings, block, name);
        let version_min: String = settings.get(&key("tls_min_version"));
        if !VERSIONS.contains(&version_min.as_str()) {
            findings.rule(format!(
                "tls.{block}.tls_min_version: value {version_min:?} not supported, please specify \
                 one of {VERSIONS:?}"
            ));
        }
        TlsListener {
            ca_file: settings.get(&key("ca_file")),
            ca_path: settings.get(&key("ca_path")),
            cert_file: settings.get(&key("cert_file")),
            key_file: settings.get(&key("key_file")),
            version_min,
            cipher_suites: comma_separated(settings, &key("tls_cipher_suites")),
            curves: comma_separated(settings, &key("tls_ecdh_curves")),
            verify_incoming: settings.get(&key("verify_incoming")),
        }
    }
}

/// Returns the key that supplies a listener's setting: the one in the listener's block if it has a
/// value, and otherwise the one in `tls.defaults`.
fn listener_key(settings: &Settings, block: &str, name: &str) -> String {
    let block_key = format!("tls.{block}.{name}");
    let value: Json = settings.get(&block_key);
    if value.is_null() || value == "" {
        format!("tls.defaults.{name}")
    } else {
        block_key
    }
}

fn comma_separated(settings: &Settings, key: &str) -> Vec<String> {
    let text: String = settings.get(key);
    text.split(',')
        .map(str::trim)
        .filter(|name| !name.is_empty())
        .map(str::to_owned)
        .collect()
}

/// The settings of the gRPC ports, except for their addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GrpcConfig {
    pub tls: TlsListener,
    /// Whether to present the `auto_encrypt` certificate when no certificate file is configured.
    pub uses_auto_cert: bool,
    /// Whether the user configured the gRPC TLS port or address, rather than getting the default.
    pub is_tls_requested: bool,
    pub keepalive_interval: Duration,
    pub keepalive_timeout: Duration,
}

impl GrpcConfig {
    pub fn read(settings: &Settings, https: &TlsListener, findings: &mut Findings) -> GrpcConfig {
        let mut tls = TlsListener::read(settings, "grpc", findings);
        let is_tls_requested =
            settings.is_set("ports.grpc_tls") || settings.is_set("addresses.grpc_tls");
        // A server may open the gRPC TLS port by default. An operator who requires client
        // certificates for HTTPS would not expect that port to accept clients without one, so it
        // inherits the requirement unless it is configured itself.
        let is_grpc_configured = is_tls_requested || settings.is_set("tls.grpc.verify_incoming");
        if https.verify_incoming && !is_grpc_configured {
            tls.verify_incoming = true;
            tls.ca_file = https.ca_file.clone();
            tls.ca_path = https.ca_path.clone();
        }
        GrpcConfig {
            tls,
            is_tls_requested,
            uses_auto_cert: settings.get("tls.grpc.use_auto_cert"),
            keepalive_interval: settings.get("performance.grpc_keepalive_interval"),
            keepalive_timeout: settings.get("performance.grpc_keepalive_timeout"),
        }
    }
}

/// The TLS settings for RPC connections between agents.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RpcTls {
    pub files: TlsListener,
    pub verify_outgoing: bool,
    pub verify_server_hostname: bool,
}

impl RpcTls {
    pub fn read(settings: &Settings, findings: &mut Findings) -> RpcTls {
        let verify_server_hostname = settings.get("tls.internal_rpc.verify_server_hostname");
        let is_auto_encrypt_client =
            settings.get("auto_encrypt.tls") && !settings.get::<bool>("server");
        let verify_outgoing = settings.get(&rpc_key(settings, "verify_outgoing"));
        RpcTls {
            files: TlsListener::read(settings, "internal_rpc", findings),
            verify_outgoing: verify_outgoing || verify_server_hostname || is_auto_encrypt_client,
            verify_server_hostname,
        }
    }

    /// True if the settings forbid plain text in one direction or both.
    pub fn is_required(&self, is_server: bool) -> bool {
        self.verify_outgoing || (is_server && self.files.verify_incoming)
    }
}

/// Returns the key that supplies a setting of TLS between agents: the one in `tls.internal_rpc`,
/// unless only the one in `tls.defaults` is set.
///
/// Unlike `listener_key`, this asks whether a key is set and ignores its value, and it chooses
/// `tls.internal_rpc` if neither key is set.
pub fn rpc_key(settings: &Settings, name: &str) -> String {
    let block_key = format!("tls.internal_rpc.{name}");
    let default_key = format!("tls.defaults.{name}");
    if settings.is_set(&default_key) && !settings.is_set(&block_key) {
        default_key
    } else {
        block_key
    }
}

impl From<&TlsListener> for TlsFiles {
    fn from(listener: &TlsListener) -> TlsFiles {
        let TlsListener {
            ca_file,
            ca_path,
            cert_file,
            key_file,
            ..
        } = listener.clone();
        TlsFiles {
            ca_file,
            ca_path,
            cert_file,
            key_file,
            server_name: None,
        }
    }
}

/// Returns the agent's own certificate files if health checks are configured to use them.
pub fn for_checks(settings: &Settings, rpc: &RpcTls) -> Option<TlsFiles> {
    if !settings.get::<bool>("enable_agent_tls_for_checks") {
        return None;
    }
    let name: String = settings.get("server_name");
    let server_name = if name.is_empty() { None } else { Some(name) };
    Some(TlsFiles {
        server_name,
        ..TlsFiles::from(&rpc.files)
    })
}

/// A mistake in the TLS settings of a listener.
#[derive(Debug, thiserror::Error)]
pub enum TlsSettingsError {
    /// A certificate without a key, or a key without a certificate.
    #[error("TLS for {0} needs cert_file and key_file, in tls.{0} or in tls.defaults")]
    NoCertificate(&'static str),
    /// Clients need a certificate, but there is no CA to verify it.
    #[error("verify_incoming of tls.{0} needs ca_file or ca_path, in tls.{0} or in tls.defaults")]
    NoRoots(&'static str),
    /// An unknown cipher suite, and the list of the supported ones.
    #[error("tls_cipher_suites: unsupported suite {0:?}; choose from: {1}")]
    Suite(String, String),
    /// The list contains an unknown key exchange group, or no group that this agent supports.
    #[error(
        "tls_ecdh_curves: {0:?} must name at least one of X25519, P-256 and P-384, and no \
        unknown one"
    )]
    Curves(Vec<String>),
}

/// Validates a listener's TLS settings, and returns a `CryptoProvider` that offers only the
/// configured cipher suites and key exchange groups. `name` is the listener's block in the
/// configuration, such as `https`.
///
/// # Errors
/// If the settings contradict each other.
pub fn provider(
    listener: &TlsListener,
    name: &'static str,
) -> Result<CryptoProvider, TlsSettingsError> {
    let has_only_cert_or_only_key = listener.cert_file.is_some() != listener.key_file.is_some();
    if has_only_cert_or_only_key {
        return Err(TlsSettingsError::NoCertificate(name));
    }
    // `verify_incoming` needs a CA to check client certificates against. For `internal_rpc`, that
    // applies only to servers, so `validation::certificates` checks it instead.
    let has_roots = listener.ca_file.is_some() || listener.ca_path.is_some();
    if listener.verify_incoming && !has_roots && name != "internal_rpc" {
        return Err(TlsSettingsError::NoRoots(name));
    }
    with_curves(with_suites(&listener.cipher_suites)?, &listener.curves)
}

/// Restricts `provider` to the key exchange groups in `names`. A group that is listed in `CURVES`
/// but that rustls does not support is skipped, so TLS handshakes use one of the remaining groups.
fn with_curves(
    mut provider: CryptoProvider,
    names: &[String],
) -> Result<CryptoProvider, TlsSettingsError> {
    if names.is_empty() {
        return Ok(provider);
    }
    let groups: Option<Vec<NamedGroup>> = names.iter().map(|name| curve_group(name)).collect();
    let Some(groups) = groups else {
        return Err(TlsSettingsError::Curves(names.to_vec()));
    };
    provider
        .kx_groups
        .retain(|offered| groups.contains(&offered.name()));
    if provider.kx_groups.is_empty() {
        return Err(TlsSettingsError::Curves(names.to_vec()));
    }
    Ok(provider)
}

fn curve_group(name: &str) -> Option<NamedGroup> {
    CURVES
        .iter()
        .find(|(curve, _)| *curve == name)
        .map(|(_, group)| *group)
}

/// Returns a provider with only the named TLS 1.2 suites. As in Go, all TLS 1.3 suites stay
/// enabled.
fn with_suites(names: &[String]) -> Result<CryptoProvider, TlsSettingsError> {
    let mut provider = CryptoProvider::clone(&tribune_client::tls::provider());
    if names.is_empty() {
        return Ok(provider);
    }
    let suite_name = |suite: &rustls::SupportedCipherSuite| format!("{:?}", suite.suite());
    let tls12_names: Vec<String> = provider
        .cipher_suites
        .iter()
        .filter(|suite| suite.tls13().is_none())
        .map(suite_name)
        .collect();
    if let Some(unknown) = names.iter().find(|name| !tls12_names.contains(name)) {
        return Err(TlsSettingsError::Suite(
            unknown.clone(),
            tls12_names.join(", "),
        ));
    }
    provider
        .cipher_suites
        .retain(|suite| suite.tls13().is_some() || names.contains(&suite_name(suite)));
    Ok(provider)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cipher_suites_of_tls_1_2_can_be_selected() {
        let name = "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256".to_owned();
        let provider = with_suites(std::slice::from_ref(&name)).unwrap();
        let older = provider
            .cipher_suites
            .iter()
            .filter(|suite| suite.tls13().is_none());
        assert_eq!(
            older
                .map(|suite| format!("{:?}", suite.suite()))
                .collect::<Vec<_>>(),
            [name]
        );
    }

    #[test]
    fn groups_of_the_key_exchange_can_be_selected() {
        let groups = |names: &[&str]| {
            let names: Vec<String> = names.iter().map(ToString::to_string).collect();
            let provider = with_curves(with_suites(&[]).ok()?, &names).ok()?;
            Some(
                provider
                    .kx_groups
                    .iter()
                    .map(|group| group.name())
                    .collect::<Vec<_>>(),
            )
        };
        assert_eq!(
            groups(&["X25519MLKEM768", "X25519"]),
            Some(vec![NamedGroup::X25519])
        );
        assert_eq!(groups(&["P-384"]), Some(vec![NamedGroup::secp384r1]));
        assert_eq!(groups(&[]).map(|all| all.len()), Some(3));
        for refused in [&["X25519", "x448"][..], &["P-521"], &["x25519"]] {
            assert_eq!(groups(refused), None, "{refused:?}");
        }
    }
}
