//! The errors of the CA: a setting is invalid, or a certificate cannot be created.

use tribune_pki::AuthorityError;

#[derive(Debug, thiserror::Error)]
pub enum CaError {
    /// The value of a CA setting cannot be parsed. The message imitates Consul's.
    ///
    /// Source: Consul's responses, as recorded in the compatibility test transcript
    /// `connect/ca.txt`.
    #[error(
        "error decoding config: decoding failed due to the following error(s):\n\n'{key}' {why}"
    )]
    InvalidSetting { key: String, why: String },
    #[error("{key} is {value:?}, but the built-in CA has only EC keys of 256 bits")]
    OtherKeyKind { key: String, value: String },
    #[error(
        "PrivateKey is not a P-256 key in PEM form: create one with `openssl \
                        ecparam -name prime256v1 -genkey -noout`"
    )]
    NotP256,
    #[error("RootCert must be one certificate with the URI spiffe://{0}.consul")]
    ForeignRoot(String),
    #[error("cannot replace the root: its certificate has no spiffe:// URI with a trust domain")]
    NoTrustDomain,
    #[error("the signing request is invalid: {0}")]
    InvalidRequest(rcgen::Error),
    #[error(transparent)]
    Authority(#[from] AuthorityError),
}
