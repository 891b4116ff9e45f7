//! Recognises the usual mistakes in a client's address, TLS settings and token, so that the command
//! line can say how to correct them. The result of a request never depends on this module.

use hyper::{Response, StatusCode};
use rustls::CertificateError;

use super::message::Call;
use crate::error::{Cause, ErrorKind};

const DEFAULT_POLICY_HEADER: &str = "X-Consul-Default-Acl-Policy";
/// Part of the body with which an agent refuses a request because of its ACLs.
const PERMISSION_DENIED: &str = "Permission denied";
/// Part of the body with which an agent refuses to bootstrap access control a second time.
const ALREADY_BOOTSTRAPPED: &str = "ACL bootstrap no longer allowed";
/// The whole body with which an agent refuses a token that the cluster does not know. Longer bodies
/// with these words are about something else, such as a token that the request wants to read.
const UNKNOWN_TOKEN: &[u8] = b"ACL not found";
/// Parts of the bodies with which Tribune, and servers written in Go, refuse plain HTTP on an HTTPS
/// port.
const NEEDS_HTTPS: [&str; 2] = ["This port needs HTTPS", "HTTP request to an HTTPS server"];

/// What has kept a request from getting a useful response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// No connection could be opened.
    Unreachable,
    /// The connection or the response did not come in time.
    TimedOut,
    /// The connection broke before an answer, as it does at a port that does not speak HTTP.
    Disconnected,
    /// The request used plain HTTP, and the port expects HTTPS.
    NeedsHttps,
    /// The request used HTTPS, and the port expects plain HTTP.
    NeedsHttp,
    /// No trusted CA has signed the agent's certificate.
    UnknownCa,
    /// The agent's certificate is not valid for the name that the client expects.
    WrongServerName,
    /// The agent accepts only clients that present a certificate.
    NeedsClientCertificate,
    /// ACLs have denied the request.
    Denied,
    /// The first management token has already been created.
    AlreadyBootstrapped,
    /// The cluster does not know the token with which the request was made.
    UnknownToken,
    /// A list is empty, and the agent denies access by default. An agent does not tell a caller
    /// without a token whether it has removed results, so the list may also be truly empty.
    EmptyUnderAcls,
}

impl Obstacle {
    /// Classifies the failure of a request that got no response.
    pub(super) fn of_cause(cause: &Cause) -> Option<Obstacle> {
        if cause.is_plain_text() {
            return Some(Obstacle::NeedsHttp);
        }
        match cause.tls_error() {
            Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
                Some(Obstacle::UnknownCa)
            }
            Some(rustls::Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => Some(Obstacle::WrongServerName),
            Some(rustls::Error::AlertReceived(rustls::AlertDescription::CertificateRequired)) => {
                Some(Obstacle::NeedsClientCertificate)
            }
            _ => match cause.kind() {
                ErrorKind::NoConnection => Some(Obstacle::Unreachable),
                ErrorKind::Timeout => Some(Obstacle::TimedOut),
                ErrorKind::Disconnected => Some(Obstacle::Disconnected),
                _ => None,
            },
        }
    }

    /// Classifies the response to `call`.
    pub(super) fn of_response(call: &Call, response: &Response<bytes::Bytes>) -> Option<Obstacle> {
        if let Some(obstacle) = Obstacle::of_refusal(response.status(), response.body()) {
            return Some(obstacle);
        }
        let denies_by_default = response
            .headers()
            .get(DEFAULT_POLICY_HEADER)
            .is_some_and(|policy| policy == "deny");
        (denies_by_default && is_empty_list(call, response)).then_some(Obstacle::EmptyUnderAcls)
    }

    /// Classifies a response by its error status and its body.
    pub(super) fn of_refusal(status: StatusCode, body: &[u8]) -> Option<Obstacle> {
        let says = |text: &str| String::from_utf8_lossy(body).contains(text);
        match status {
            StatusCode::FORBIDDEN if says(ALREADY_BOOTSTRAPPED) => {
                Some(Obstacle::AlreadyBootstrapped)
            }
            StatusCode::FORBIDDEN if says(PERMISSION_DENIED) => Some(Obstacle::Denied),
            _ if is_unknown_token(status.as_u16(), body) => Some(Obstacle::UnknownToken),
            StatusCode::BAD_REQUEST if NEEDS_HTTPS.into_iter().any(says) => {
                Some(Obstacle::NeedsHttps)
            }
            _ => None,
        }
    }
}

/// Returns true if a response says that the cluster does not know the request's token.
pub fn is_unknown_token(status: u16, body: &[u8]) -> bool {
    status == StatusCode::FORBIDDEN && body.trim_ascii() == UNKNOWN_TOKEN
}

fn is_empty_list(call: &Call, response: &Response<bytes::Bytes>) -> bool {
    if call.method != "GET" {
        return false;
    }
    match response.status() {
        StatusCode::OK => matches!(response.body().trim_ascii(), b"[]" | b"{}" | b"null"),
        // The key/value store answers with 404 if it has no keys to list.
        StatusCode::NOT_FOUND => call
            .query
            .iter()
            .any(|(name, _)| matches!(*name, "recurse" | "keys")),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn a_slow_agent_is_not_taken_for_an_absent_one() {
        let request = tokio::time::timeout(Duration::ZERO, pending::<()>());
        let cause = Cause::timed_out("no answer in time", request.await.unwrap_err());
        assert_eq!(Obstacle::of_cause(&cause), Some(Obstacle::TimedOut));
    }
}
