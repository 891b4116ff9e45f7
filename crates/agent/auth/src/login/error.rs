//! Why an auth method or a binding rule is invalid, and why a login fails.
//!
//! Invariant: no credential, and no free text from an identity provider, appears in an error.
//! Source: recording acl/login.

use std::sync::Arc;

use tribune_api::decode::DecodeError;
use tribune_state::filter::FilterError;

use super::fetch::FetchError;
use super::keys::{ALGORITHMS, KEY_KINDS};

/// The error for an auth method whose settings are invalid.
#[derive(Debug, thiserror::Error)]
#[error("Invalid Auth Method: {0}")]
pub struct InvalidMethod(#[from] MethodError);

#[derive(Debug, thiserror::Error)]
pub enum MethodError {
    #[error("it is not an auth method")]
    NotAMethod,
    #[error("Config: {0}")]
    Config(#[from] DecodeError),
    #[error("Type should be one of: [jwt kubernetes oidc]")]
    UnknownType,
    #[error("set exactly one of JWTValidationPubKeys, JWKSURL and OIDCDiscoveryURL")]
    NotOneKeySource,
    #[error("Config.{0} is required")]
    MissingField(&'static str),
    #[error("OIDCLogoutURL must begin with https://")]
    InsecureLogoutUrl,
    #[error("the algorithm {0:?} is not one of {known}", known = ALGORITHMS.join(", "))]
    UnknownAlgorithm(String),
    #[error(transparent)]
    Endpoint(#[from] EndpointError),
    #[error(transparent)]
    PublicKey(#[from] InvalidPublicKey),
    #[error(transparent)]
    TokenNameFormat(#[from] TemplateError),
}

#[derive(Clone, Debug, thiserror::Error)]
#[error(
    "each of JWTValidationPubKeys must be one public key in PEM form: {KEY_KINDS}, after BEGIN \
     PUBLIC KEY"
)]
pub struct InvalidPublicKey;

/// Why the configured address or CA certificate of a provider cannot be used.
#[derive(Clone, Debug, thiserror::Error)]
pub enum EndpointError {
    #[error("the address of the provider must be an HTTP or HTTPS URL without a password")]
    Url,
    #[error("the address of the provider has an invalid port")]
    Port,
    #[error("the CA certificate is not in PEM form")]
    CaCertificate,
}

/// Why claims cannot be substituted into a name template. Columns count bytes, starting at 1.
#[derive(Debug, thiserror::Error)]
pub enum TemplateError {
    #[error("error interpreting template: 1:{column}: the closing brace is missing")]
    Unclosed { column: usize },
    #[error("error interpreting template: 1:{column}: unknown variable accessed: {name}")]
    UnknownVariable { column: usize, name: String },
}

/// Why a binding rule cannot be stored.
#[derive(Debug, thiserror::Error)]
pub enum RuleError {
    #[error(transparent)]
    Selector(#[from] InvalidSelector),
    #[error("Invalid Binding Rule: no {0} is set")]
    MissingField(&'static str),
    #[error("Invalid Binding Rule: invalid BindName or BindVars: {0}")]
    Binding(BindError),
}

#[derive(Debug, thiserror::Error)]
#[error("invalid Binding Rule: Selector is invalid: {0}")]
pub struct InvalidSelector(#[from] FilterError);

/// Why a binding rule cannot produce a grant from the claims of a login.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    #[error(transparent)]
    Selector(#[from] InvalidSelector),
    #[error("invalid Binding Rule: unknown BindType {0:?}")]
    UnknownType(String),
    #[error("only a templated policy has BindVars")]
    UnexpectedVariables,
    #[error("failed to validate bindType {bind_type:?}: {error}")]
    Template {
        bind_type: String,
        error: TemplateError,
    },
    #[error(
        "failed to validate bindType {bind_type:?}: {template:?} does not produce a valid name: is \
         a claim missing?"
    )]
    InvalidName { bind_type: String, template: String },
}

/// Why an identity provider cannot be used at the moment. The error is `Clone` because it is
/// cached briefly and returned to the logins that follow.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum ProviderError {
    #[error(transparent)]
    Endpoint(#[from] EndpointError),
    #[error(transparent)]
    PublicKey(#[from] InvalidPublicKey),
    #[error("the provider at {place} failed: {error}")]
    Failed {
        place: String,
        error: Arc<FetchError>,
    },
    #[error("the provider's issuer does not match OIDCDiscoveryURL")]
    OtherIssuer,
    #[error("the provider did not return a key set")]
    NoKeySet,
}

/// Why the credential of a login is not accepted as proof of an identity.
#[derive(Debug, thiserror::Error)]
pub(super) enum LoginError {
    #[error("auth method {method:?} has the type {kind}: log in with -type={kind}")]
    OtherType { method: String, kind: String },
    #[error(transparent)]
    Endpoint(#[from] EndpointError),
    #[error(transparent)]
    Provider(#[from] ProviderError),

    // Errors in verifying a JWT.
    #[error("missing jwt")]
    MissingJwt,
    #[error("error parsing token: go-jose/go-jose: compact JWS format must have three parts")]
    NotThreeParts,
    #[error("error parsing token: a part is not JSON in base64")]
    MalformedPart,
    #[error("error parsing token: its algorithm or extension is not allowed")]
    AlgorithmNotAllowed,
    #[error("the provider publishes no usable key: {KEY_KINDS}")]
    NoUsableKey,
    #[error("no known key successfully validated the token signature")]
    InvalidSignature,
    #[error("error validating claims: {0}")]
    Claims(#[from] ClaimError),
    #[error("the claim {0:?} is not a string, a number or a boolean")]
    ClaimNotScalar(String),

    // Errors of a Kubernetes login.
    #[error("lookup failed: Kubernetes does not accept the token")]
    RefusedByKubernetes,
    #[error("lookup failed: the token is not that of a service account")]
    NotAServiceAccount,

    // Errors of an OIDC login.
    #[error("{0:?} is not in AllowedRedirectURIs of the auth method")]
    RedirectNotAllowed(String),
    #[error("the provider does not advertise a login page")]
    NoLoginPage,
    #[error("this login has expired, or another client began it: log in again")]
    InvalidState,
    #[error("the provider did not send an ID token")]
    NoIdToken,
    #[error("the ID token belongs to another login")]
    OtherNonce,
}

/// Why a JWT with a valid signature is not accepted.
#[derive(Debug, thiserror::Error)]
pub(super) enum ClaimError {
    #[error("{0} is not a number")]
    NotANumber(&'static str),
    #[error("the token has none of exp, nbf and iat")]
    NoTime,
    #[error("go-jose/go-jose/jwt: validation failed, invalid issuer claim (iss)")]
    OtherIssuer,
    #[error("go-jose/go-jose/jwt: validation failed, token issued in the future (iat)")]
    IssuedInFuture,
    #[error("go-jose/go-jose/jwt: validation failed, token not valid yet (nbf)")]
    NotValidYet,
    #[error("go-jose/go-jose/jwt: validation failed, token is expired (exp)")]
    Expired,
    #[error("aud claim does not match any bound audience")]
    OtherAudience,
}
