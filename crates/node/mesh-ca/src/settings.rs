//! The settings of the built-in CA.
//!
//! They have two sources: the server's configuration files give the default lifetimes, and the
//! operator overrides them through the CA configuration API. `parse` combines the two, and `check`
//! validates the result. `shared` picks what other datacenters receive, and `new_root` creates a
//! root that follows the settings.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use serde_json::Value;
use tribune_api::duration::GoDuration;
use tribune_api::schema::is_same_field;
use tribune_mesh_model::settings::RawConfig;
use tribune_pki::built_in::{self, Lifetimes};
use tribune_pki::{Authority, PemPair, keys};
use tribune_state::mesh_ca::{CaRoot, SettingValue, SharedSettings};

use crate::CaError;

const YEAR: Duration = Duration::from_hours(8760);
/// The shortest lifetime of a leaf certificate, which is one that the CA issues to a service.
const LEAF_TTL_MIN: Duration = Duration::from_hours(1);
/// The default limit on how many leaf certificates a server signs per second.
const LEAVES_PER_S: f64 = 50.0;

/// The `Config` of the CA. Source: Consul 2.1 documentation, "Built-in CA".
#[derive(Clone, Default)]
pub struct CaSettings {
    pub lifetimes: Lifetimes,
    pub intermediate_ttl: Duration,
    /// How many leaf certificates each server may sign per second; 0 means no limit.
    pub leaves_per_s: f64,
    pub private_key: String,
    pub root_cert: String,
}

enum Setting {
    LeafTtl,
    RootTtl,
    IntermediateTtl,
    Rate,
    PrivateKey,
    RootCert,
    KeyKind,
}

/// The values of `PrivateKeyType` and `PrivateKeyBits` that select P-256, the only supported kind
/// of key. `0` asks for the default size.
const SUPPORTED_KEY_KINDS: [&str; 3] = ["ec", "256", "0"];

/// The keys of `Config` that the CA knows.
const KEYS: [(&str, Setting); 8] = [
    ("LeafCertTTL", Setting::LeafTtl),
    ("RootCertTTL", Setting::RootTtl),
    ("IntermediateCertTTL", Setting::IntermediateTtl),
    ("CSRMaxPerSecond", Setting::Rate),
    ("PrivateKey", Setting::PrivateKey),
    ("RootCert", Setting::RootCert),
    ("PrivateKeyType", Setting::KeyKind),
    ("PrivateKeyBits", Setting::KeyKind),
];

impl CaSettings {
    /// Returns the CA settings that apply if the operator has set nothing through the CA
    /// configuration API. `lifetimes` holds the certificate lifetimes from the server's
    /// configuration files, and all other settings get their defaults.
    pub fn of_files(lifetimes: Lifetimes) -> CaSettings {
        CaSettings {
            lifetimes,
            intermediate_ttl: YEAR,
            leaves_per_s: LEAVES_PER_S,
            ..CaSettings::default()
        }
    }

    /// Parses the CA's `Config`. `lifetimes` holds the defaults from the configuration files.
    ///
    /// # Errors
    /// Fails if a value cannot be parsed, or asks for a kind of key that the CA does not support.
    pub fn parse(config: &RawConfig, lifetimes: Lifetimes) -> Result<CaSettings, CaError> {
        let mut settings = CaSettings::of_files(lifetimes);
        for (key, value) in given_values(config) {
            let text = value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned);
            let known_key = KEYS.iter().find(|(name, _)| is_same_field(name, key));
            match known_key.map(|(_, setting)| setting) {
                Some(Setting::LeafTtl) => settings.lifetimes.leaf = parse_ttl(key, value, &text)?,
                Some(Setting::RootTtl) => settings.lifetimes.root = parse_ttl(key, value, &text)?,
                Some(Setting::IntermediateTtl) => {
                    settings.intermediate_ttl = parse_ttl(key, value, &text)?
                }
                Some(Setting::Rate) => {
                    settings.leaves_per_s =
                        text.parse().map_err(|error| invalid_setting(key, &error))?
                }
                Some(Setting::PrivateKey) => settings.private_key = text,
                Some(Setting::RootCert) => settings.root_cert = text,
                Some(Setting::KeyKind) if SUPPORTED_KEY_KINDS.contains(&text.as_str()) => {}
                Some(Setting::KeyKind) => {
                    return Err(CaError::OtherKeyKind {
                        key: key.clone(),
                        value: text,
                    });
                }
                None => {}
            }
        }
        Ok(settings)
    }

    /// Returns a warning that lists the unknown keys in `config`, if there are any.
    pub fn warning(config: &RawConfig) -> Option<String> {
        let is_unknown = |key: &&str| KEYS.iter().all(|(name, _)| !is_same_field(name, key));
        let unknown: Vec<_> = given_values(config)
            .map(|(key, _)| key.as_str())
            .filter(is_unknown)
            .collect();
        if unknown.is_empty() {
            return None;
        }
        let unknown = unknown.join(", ");
        let known = KEYS.map(|(name, _)| name).join(", ");
        Some(format!(
            "these settings of the CA have no effect: {unknown}. It knows {known}"
        ))
    }

    /// Checks that the CA settings that an operator has submitted through the API are within their
    /// limits.
    ///
    /// `file_lifetimes` are the lifetimes from the server's configuration files, which serve as
    /// defaults. The files allow a shorter leaf lifetime than the API does. Their value is
    /// therefore exempt from the minimum, or else a request that does not even set that lifetime
    /// would be refused.
    pub fn check(&self, file_lifetimes: Lifetimes) -> Result<(), &'static str> {
        let Lifetimes { leaf, root } = self.lifetimes;
        if leaf < LEAF_TTL_MIN && leaf != file_lifetimes.leaf {
            return Err("leaf cert TTL must be greater or equal than 1h0m0s");
        }
        if leaf > YEAR {
            return Err("leaf cert TTL must be at most 8760h0m0s");
        }
        if self.intermediate_ttl < leaf * 3 {
            return Err("IntermediateCertTTL must be at least three times LeafCertTTL");
        }
        if root < leaf * 2 {
            return Err("RootCertTTL must be at least twice LeafCertTTL");
        }
        if self.leaves_per_s != 0.0 && !(0.1..=1e6).contains(&self.leaves_per_s) {
            return Err("CSRMaxPerSecond must be from 0.1 to 1000000, or 0 for no limit");
        }
        if !self.root_cert.is_empty() && self.private_key.is_empty() {
            return Err("RootCert needs its PrivateKey");
        }
        Ok(())
    }

    /// Returns true if both sets of settings have the same lifetimes and the same signing rate.
    pub fn has_values_of(&self, other: &CaSettings) -> bool {
        self.lifetimes == other.lifetimes
            && self.intermediate_ttl == other.intermediate_ttl
            && self.leaves_per_s == other.leaves_per_s
    }

    /// Returns the part of these settings that is shared with other datacenters, which excludes the
    /// private key. `config` must be the configuration from which `self` was parsed.
    pub fn shared(&self, config: &RawConfig, active: &CaRoot) -> SharedSettings {
        let duration_text = |ttl: Duration| GoDuration::from(ttl).to_string();
        let mut values = BTreeMap::new();
        for (name, setting) in KEYS {
            // `normalized` is for comparing values. `json` below keeps the operator's spelling.
            let normalized = match setting {
                Setting::LeafTtl => duration_text(self.lifetimes.leaf),
                Setting::RootTtl => duration_text(self.lifetimes.root),
                Setting::IntermediateTtl => duration_text(self.intermediate_ttl),
                Setting::Rate => self.leaves_per_s.to_string(),
                Setting::PrivateKey | Setting::RootCert | Setting::KeyKind => continue,
            };
            // `config` may have the key in several spellings. The last one counts, as in `parse`.
            let given = given_values(config).rfind(|(key, _)| is_same_field(name, key));
            // Leave out a value that comes from the servers' configuration files, because the other
            // datacenters that receive these settings have their own files. The root lifetime is
            // sent even then, because all datacenters use the same roots.
            let is_from_files = given.is_none();
            if is_from_files && !matches!(setting, Setting::RootTtl) {
                continue;
            }
            let json = match given {
                Some((_, value)) => value.to_string(),
                None => Value::from(normalized.as_str()).to_string(),
            };
            values.insert(
                name.to_owned(),
                SettingValue {
                    json,
                    normalized,
                    is_from_files,
                },
            );
        }

        // Record whether the active root uses the private key and the certificate that the operator
        // has supplied.
        let own_key = keys::pkcs8(&self.private_key);
        SharedSettings {
            values,
            has_own_key: own_key.is_some() && own_key == keys::pkcs8(active.signing_key.expose()),
            has_own_root: self.root_cert.trim() == active.root_cert.trim(),
        }
    }

    /// Creates the root that replaces `active`, in the same trust domain. The new root uses the
    /// private key and the certificate from these settings, if the operator has supplied them.
    ///
    /// # Errors
    /// Fails if `active` has no trust domain, or if the supplied key or certificate is unsuitable.
    pub fn new_root(&self, active: &CaRoot) -> Result<CaRoot, CaError> {
        let cluster = built_in::trust_domain_id(&active.root_cert).ok_or(CaError::NoTrustDomain)?;

        let key = if self.private_key.is_empty() {
            None
        } else {
            let der = keys::pkcs8(&self.private_key).ok_or(CaError::NotP256)?;
            Some(keys::to_pem("PRIVATE KEY", &der))
        };

        let pem = self.root_cert.trim();
        if pem.is_empty() {
            let created =
                built_in::root_spec(cluster, self.lifetimes.root).create(key.as_deref())?;
            return Ok(built_in::root_row(created)?);
        }

        // The operator's `RootCert` must be a single certificate whose SPIFFE URI is
        // `spiffe://<id>.consul`, where `<id>` is the same as in the root that it replaces. Unlike
        // `trust_domain_id`, `cluster_of` accepts only an `<id>` that is a UUID.
        let is_single_root_of_cluster =
            built_in::cluster_of(pem) == Some(cluster) && pem.matches("-----BEGIN").count() == 1;
        match key {
            Some(key) if is_single_root_of_cluster => {
                // Loading the CA checks that the key belongs to the certificate.
                Authority::load(pem.as_bytes(), key.as_bytes())?;
                let certificate = format!("{pem}\n");
                Ok(built_in::root_row(PemPair { certificate, key })?)
            }
            // A certificate without its private key gets the same error as an unsuitable one.
            _ => Err(CaError::ForeignRoot(cluster.to_string())),
        }
    }
}

/// Returns the settings in `config` that have a value. `null` and `""` count as not set.
fn given_values(config: &RawConfig) -> impl DoubleEndedIterator<Item = (&String, &Value)> {
    config
        .iter()
        .filter(|(_, value)| !value.is_null() && *value != "")
}

/// Parses a lifetime, which is either a number of nanoseconds or a Go duration such as `72h`.
/// `text` is `value` as a string.
fn parse_ttl(key: &str, value: &Value, text: &str) -> Result<Duration, CaError> {
    if let Some(nanos) = value.as_i64() {
        return Ok(GoDuration(nanos).to_std());
    }
    text.parse()
        .map(GoDuration::to_std)
        .map_err(|error| invalid_setting(key, &error))
}

fn invalid_setting(key: &str, error: &dyn Display) -> CaError {
    CaError::InvalidSetting {
        key: key.to_owned(),
        why: error.to_string(),
    }
}
