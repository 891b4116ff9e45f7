//! The settings of the built-in CA, their limits, and the root that they ask for.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use serde_json::Value;
use tribune_api::duration::GoDuration;
use tribune_api::schema::is_same_field;
use tribune_mesh_model::settings::RawConfig;
use tribune_pki::built_in::{self, Lifetimes};
use tribune_pki::{Authority, PemPair, keys};
use tribune_state::connect::{CaRoot, SettingValue, SharedSettings};

use crate::CaError;

const YEAR: Duration = Duration::from_hours(8760);
const LEAF_TTL_MIN: Duration = Duration::from_hours(1);
const LEAVES_PER_S: f64 = 50.0;

/// The `Config` of the CA. Source: Consul 2.1 documentation, "Built-in CA".
#[derive(Clone, Default)]
pub struct CaSettings {
    pub lifetimes: Lifetimes,
    pub intermediate_ttl: Duration,
    /// On each server; 0 for no limit.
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
    /// `lifetimes` are the defaults from the configuration files.
    ///
    /// # Errors
    /// If a value cannot be used.
    pub fn parse(config: &RawConfig, lifetimes: Lifetimes) -> Result<CaSettings, CaError> {
        let mut settings = CaSettings {
            lifetimes,
            intermediate_ttl: YEAR,
            leaves_per_s: LEAVES_PER_S,
            ..CaSettings::default()
        };
        for (key, value) in config
            .iter()
            .filter(|(_, value)| !value.is_null() && *value != "")
        {
            let text = value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned);
            let invalid = |why: &dyn Display| CaError::InvalidSetting {
                key: key.clone(),
                why: why.to_string(),
            };
            let time = || match value.as_i64() {
                Some(nanos) => Ok(GoDuration(nanos).to_std()),
                None => text
                    .parse()
                    .map(GoDuration::to_std)
                    .map_err(|why| invalid(&why)),
            };
            match KEYS
                .iter()
                .find(|(name, _)| is_same_field(name, key))
                .map(|(_, setting)| setting)
            {
                Some(Setting::LeafTtl) => settings.lifetimes.leaf = time()?,
                Some(Setting::RootTtl) => settings.lifetimes.root = time()?,
                Some(Setting::IntermediateTtl) => settings.intermediate_ttl = time()?,
                Some(Setting::Rate) => {
                    settings.leaves_per_s = text.parse().map_err(|why| invalid(&why))?
                }
                Some(Setting::PrivateKey) => settings.private_key = text,
                Some(Setting::RootCert) => settings.root_cert = text,
                Some(Setting::KeyKind) if ["ec", "256", "0"].contains(&&*text) => {}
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

    /// Names the settings that have no effect, if there are any.
    pub fn warning(config: &RawConfig) -> Option<String> {
        let given = config
            .iter()
            .filter(|(_, value)| !value.is_null() && *value != "");
        let is_unknown = |key: &&str| KEYS.iter().all(|(name, _)| !is_same_field(name, key));
        let unknown: Vec<_> = given
            .map(|(key, _)| key.as_str())
            .filter(is_unknown)
            .collect();
        (!unknown.is_empty()).then(|| {
            let unknown = unknown.join(", ");
            let known = KEYS.map(|(name, _)| name).join(", ");
            format!("these settings of the CA have no effect: {unknown}. It knows {known}")
        })
    }

    /// The limits for what an operator sets.
    pub fn check(&self, of_files: Lifetimes) -> Result<(), &'static str> {
        let Lifetimes { leaf, root } = self.lifetimes;
        Err(if leaf < LEAF_TTL_MIN && leaf != of_files.leaf {
            "leaf cert TTL must be greater or equal than 1h0m0s"
        } else if leaf > YEAR {
            "leaf cert TTL must be at most 8760h0m0s"
        } else if self.intermediate_ttl < leaf * 3 {
            "IntermediateCertTTL must be at least three times LeafCertTTL"
        } else if root < leaf * 2 {
            "RootCertTTL must be at least twice LeafCertTTL"
        } else if self.leaves_per_s != 0.0 && !(0.1..=1e6).contains(&self.leaves_per_s) {
            "CSRMaxPerSecond must be from 0.1 to 1000000, or 0 for no limit"
        } else if !self.root_cert.is_empty() && self.private_key.is_empty() {
            "RootCert needs its PrivateKey"
        } else {
            return Ok(());
        })
    }

    /// True if both have the same lifetimes and the same rate.
    pub fn has_values_of(&self, other: &CaSettings) -> bool {
        self.lifetimes == other.lifetimes
            && self.intermediate_ttl == other.intermediate_ttl
            && self.leaves_per_s == other.leaves_per_s
    }

    /// What another datacenter may know of these settings. They were parsed from `config`.
    pub fn shared(&self, config: &RawConfig, active: &CaRoot) -> SharedSettings {
        let time = |time: Duration| GoDuration::from(time).to_string();
        let mut values = BTreeMap::new();
        for (name, setting) in KEYS {
            let normalized = match setting {
                Setting::LeafTtl => time(self.lifetimes.leaf),
                Setting::RootTtl => time(self.lifetimes.root),
                Setting::IntermediateTtl => time(self.intermediate_ttl),
                Setting::Rate => self.leaves_per_s.to_string(),
                Setting::PrivateKey | Setting::RootCert | Setting::KeyKind => continue,
            };
            let mut given = config
                .iter()
                .filter(|(_, value)| !value.is_null() && *value != "");
            let (json, is_from_files) = match given.rfind(|(key, _)| is_same_field(name, key)) {
                Some((_, value)) => (value.to_string(), false),
                // The other settings in the files apply to one datacenter. This one is the life of
                // the roots, which all datacenters share.
                None if matches!(setting, Setting::RootTtl) => {
                    (Value::from(normalized.as_str()).to_string(), true)
                }
                None => continue,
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
        let own_key = keys::pkcs8(&self.private_key);
        SharedSettings {
            values,
            has_own_key: own_key.is_some() && own_key == keys::pkcs8(active.signing_key.expose()),
            has_own_root: self.root_cert.trim() == active.root_cert.trim(),
        }
    }

    /// The root that follows `active`, with the key and the certificate of these settings, if any.
    pub fn new_root(&self, active: &CaRoot) -> Result<CaRoot, CaError> {
        let cluster = built_in::cluster_of(&active.root_cert).unwrap_or_default();
        let key = match &*self.private_key {
            "" => None,
            pem => Some(keys::to_pem(
                "PRIVATE KEY",
                &keys::pkcs8(pem).ok_or(CaError::NotP256)?,
            )),
        };
        let made = match (key, self.root_cert.trim()) {
            (key, "") => built_in::root_spec(cluster, self.lifetimes.root).create(key.as_deref()),
            (Some(key), pem)
                if built_in::cluster_of(pem) == Some(cluster)
                    && pem.matches("-----BEGIN").count() == 1 =>
            {
                Authority::load(pem.as_bytes(), key.as_bytes()).map(|_| PemPair {
                    certificate: format!("{pem}\n"),
                    key,
                })
            }
            _ => return Err(CaError::ForeignRoot(cluster.to_string())),
        };
        Ok(made.and_then(built_in::root_row)?)
    }
}
