//! The settings of an auth method, which lets a client exchange a credential from elsewhere for an
//! ACL token. The types are `kubernetes`, `jwt` and `oidc`. An unknown setting is refused, because
//! it might be a misspelling of one that limits who can log in.

use std::collections::BTreeMap;

use serde::Deserialize;
use tribune_api::duration::GoDuration;
use tribune_state::acl::{AclRow, Credential, Details, MethodDetails};

use super::binding::Claims;
use super::error::{InvalidMethod, InvalidPublicKey, MethodError};
use super::fetch::Endpoint;
use super::keys::{ALGORITHMS, PublicKey};
use super::loose_config;

/// An auth method whose settings have been decoded and validated.
pub struct Method {
    pub(super) name: String,
    pub(super) details: MethodDetails,
    pub(super) config: MethodConfig,
}

/// The `Config` object of an auth method, with the fields of all method types.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct MethodConfig {
    /// The keys that verify a JWT come from exactly one source: these PEM keys, `keys_url` or
    /// `discovery_url`.
    #[serde(rename = "JWTValidationPubKeys")]
    pub public_keys: Vec<String>,
    #[serde(rename = "JWKSURL")]
    pub keys_url: String,
    #[serde(rename = "JWKSCACert")]
    pub keys_ca: String,
    #[serde(rename = "OIDCDiscoveryURL")]
    pub discovery_url: String,
    #[serde(rename = "OIDCDiscoveryCACert")]
    pub discovery_ca: String,
    #[serde(rename = "JWTSupportedAlgs")]
    pub algorithms: Vec<String>,
    pub bound_audiences: Vec<String>,
    pub bound_issuer: String,
    pub claim_mappings: BTreeMap<String, String>,
    pub list_claim_mappings: BTreeMap<String, String>,
    pub expiration_leeway: GoDuration,
    pub not_before_leeway: GoDuration,
    pub clock_skew_leeway: GoDuration,
    #[serde(rename = "OIDCClientID")]
    pub client_id: String,
    #[serde(rename = "OIDCClientSecret")]
    pub client_secret: Credential,
    #[serde(rename = "OIDCScopes")]
    pub scopes: Vec<String>,
    #[serde(rename = "OIDCACRValues")]
    pub acr_values: Vec<String>,
    /// PKCE (RFC 7636) is used unless this is `Some(false)`.
    #[serde(rename = "OIDCClientUsePKCE")]
    pub uses_pkce: Option<bool>,
    #[serde(rename = "AllowedRedirectURIs")]
    pub redirect_uris: Vec<String>,
    #[serde(rename = "OIDCPostLogoutRedirectURIs")]
    pub logout_redirect_uris: Vec<String>,
    #[serde(rename = "OIDCLogoutURL")]
    pub logout_url: String,
    #[serde(rename = "VerboseOIDCLogging")]
    pub logs_claims: bool,
    /// The URL of the Kubernetes API server.
    pub host: String,
    #[serde(rename = "CACert")]
    pub host_ca: String,
    /// The token with which Kubernetes is asked to verify the tokens of clients.
    #[serde(rename = "ServiceAccountJWT")]
    pub reviewer: Credential,
}

impl Method {
    /// Decodes and validates a stored auth method.
    ///
    /// # Errors
    /// If the row is not an auth method, or if its settings are invalid.
    pub fn of(row: &AclRow) -> Result<Method, InvalidMethod> {
        let Details::Method(details) = row.details.clone() else {
            return Err(MethodError::NotAMethod.into());
        };
        let config = loose_config::decode(details.config.expose()).map_err(MethodError::Config)?;
        let method = Method {
            name: row.name.clone(),
            details,
            config,
        };
        method.check()?;
        Ok(method)
    }

    /// Returns the name of a setting, such as `BoundAudiences`, that is meant to restrict who can
    /// log in but has no effect for this type of auth method.
    ///
    /// The HTTP endpoint that writes auth methods calls this, and refuses such a setting. The check
    /// is not part of parsing an auth method, because methods that are already stored with such a
    /// setting must remain usable.
    pub fn ignored_limit(&self) -> Option<&'static str> {
        if self.details.kind != "kubernetes" {
            return None;
        }
        if !self.config.bound_audiences.is_empty() {
            return Some("BoundAudiences");
        }
        if !self.config.bound_issuer.is_empty() {
            return Some("BoundIssuer");
        }
        None
    }

    /// Checks that the method's type is known, and that the settings which it requires are present.
    fn check_required_settings(&self) -> Result<(), MethodError> {
        let config = &self.config;
        let key_sources = usize::from(!config.public_keys.is_empty())
            + usize::from(!config.keys_url.is_empty())
            + usize::from(!config.discovery_url.is_empty());
        // Each item is the name of a required setting, and whether that setting is missing.
        let required: &[_] = match self.details.kind.as_str() {
            "kubernetes" => &[
                ("Host", config.host.is_empty()),
                ("CACert", config.host_ca.is_empty()),
                ("ServiceAccountJWT", config.reviewer.is_empty()),
            ],
            "jwt" | "oidc" if key_sources != 1 => {
                return Err(MethodError::NotOneKeySource);
            }
            "jwt" => &[],
            "oidc" => &[
                ("OIDCDiscoveryURL", config.discovery_url.is_empty()),
                ("OIDCClientID", config.client_id.is_empty()),
                ("OIDCClientSecret", config.client_secret.is_empty()),
                ("AllowedRedirectURIs", config.redirect_uris.is_empty()),
            ],
            _ => return Err(MethodError::UnknownType),
        };
        if let Some((name, _)) = required.iter().find(|(_, is_missing)| *is_missing) {
            return Err(MethodError::MissingField(name));
        }
        Ok(())
    }

    fn check(&self) -> Result<(), MethodError> {
        self.check_required_settings()?;

        // The endpoints, the token name and the keys are built here only to see whether that fails.
        let config = &self.config;
        let endpoints = [
            (&config.keys_url, &config.keys_ca),
            (&config.discovery_url, &config.discovery_ca),
            (&config.host, &config.host_ca),
        ];
        for (url, ca) in endpoints.into_iter().filter(|(url, _)| !url.is_empty()) {
            Endpoint::new(url, ca)?;
        }
        if !config.logout_url.is_empty() && !config.logout_url.starts_with("https://") {
            return Err(MethodError::InsecureLogoutUrl);
        }

        if let Some(name) = config
            .algorithms
            .iter()
            .find(|name| !ALGORITHMS.contains(&name.as_str()))
        {
            return Err(MethodError::UnknownAlgorithm(name.clone()));
        }
        Claims::example(self).fill_in(self, &self.details.token_name_format, str::to_owned)?;
        self.static_keys()?;
        Ok(())
    }

    /// Parses the keys in `JWTValidationPubKeys`.
    pub(super) fn static_keys(&self) -> Result<Vec<PublicKey>, InvalidPublicKey> {
        let keys = self
            .config
            .public_keys
            .iter()
            .map(|pem| PublicKey::from_pem(pem));
        keys.collect::<Option<_>>().ok_or(InvalidPublicKey)
    }
}
