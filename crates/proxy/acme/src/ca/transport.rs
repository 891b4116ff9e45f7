//! Sends requests to an ACME CA, during one attempt to get a certificate. It uses Tribune's HTTP
//! client for external servers, so that proxies and `ca_file` apply. The transport also records the
//! `Retry-After` header, which `instant-acme` leaves out of its errors.

use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::header::{RETRY_AFTER, USER_AGENT};
use hyper::{HeaderMap, Request, Response, StatusCode};
use instant_acme::{
    Account, AccountBuilder, BodyWrapper, BytesResponse, Error, HttpClient, Problem,
};
use tribune_base::clock::whole_ms;
use tribune_client::outside::{self, Limits, OWN_USER_AGENT};
use tribune_client::tls::Credentials;

use crate::error::AcmeError;

/// The limits for one request to the CA. Even a certificate chain takes only a few kilobytes.
const LIMITS: Limits = Limits {
    time: Duration::from_secs(30),
    bytes: 64 << 10,
};
/// Error messages from the CA are cut to this length, because they are logged and stored in the KV
/// store.
const DETAIL_CHARS_MAX: usize = 500;

#[derive(Clone)]
pub(crate) struct Transport {
    trusted: Arc<Credentials>,
    last: Arc<Mutex<LastResponse>>,
}

/// The status and `Retry-After` of the CA's last response.
///
/// If no response has arrived, the default value is used. Its status is 200, so that a failure to
/// connect is not taken for an error status from the CA.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LastResponse {
    pub status: StatusCode,
    pub retry_after_ms: Option<u64>,
}

impl LastResponse {
    fn of(response: &Response<Bytes>) -> LastResponse {
        let retry_after = response
            .headers()
            .get(RETRY_AFTER)
            .and_then(|value| value.to_str().ok());
        LastResponse {
            status: response.status(),
            retry_after_ms: retry_after.and_then(|text| pause_ms(text, SystemTime::now())),
        }
    }
}

impl Transport {
    pub fn new(trusted: Arc<Credentials>) -> Transport {
        Transport {
            trusted,
            last: Arc::default(),
        }
    }

    pub fn builder(&self) -> AccountBuilder {
        Account::builder_with_http(Box::new(self.clone()))
    }

    pub fn last_response(&self) -> LastResponse {
        *self.last.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub async fn send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, Error> {
        let response = outside::send(request, &self.trusted, LIMITS).await;
        let last = response.as_ref().map(LastResponse::of);
        *self.last.lock().unwrap_or_else(PoisonError::into_inner) = last.unwrap_or_default();
        response.map_err(Error::Other)
    }

    /// Converts an error of the ACME library into an `AcmeError`. The library's error lacks the
    /// HTTP status, so this uses the status that `send` has recorded. Call it before the next
    /// request replaces that status.
    pub fn explain(&self, error: Error) -> AcmeError {
        classify(&error, self.last_response().status)
    }
}

impl HttpClient for Transport {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let transport = self.clone();
        Box::pin(async move {
            let (mut head, body) = request.into_parts();
            let Ok(body) = body.collect().await;
            add_own_user_agent(&mut head.headers);
            let response = transport
                .send(Request::from_parts(head, body.to_bytes()))
                .await?;
            let (parts, body) = response.into_parts();
            Ok(BytesResponse {
                parts,
                body: Box::new(body),
            })
        })
    }
}

/// Puts this program's name before the library's in `User-Agent`, because RFC 8555 asks for both.
fn add_own_user_agent(headers: &mut HeaderMap) {
    let library = headers
        .get(USER_AGENT)
        .and_then(|value| value.to_str().ok());
    let user_agent = format!("{} {}", *OWN_USER_AGENT, library.unwrap_or_default());
    if let Ok(user_agent) = user_agent.parse() {
        headers.insert(USER_AGENT, user_agent);
    }
}

/// Decides whether an error means that the CA refuses the request, that the CA is unavailable, or
/// that the ACME account is unknown or deactivated.
///
/// Source: RFC 8555, section 6.7.
fn classify(error: &Error, status: StatusCode) -> AcmeError {
    let is_refusal = status.is_client_error();
    match error {
        Error::Api(problem) => match kind(problem) {
            "accountDoesNotExist" => AcmeError::NoAccount,
            "unauthorized" if is_about_deactivated_account(problem) => AcmeError::NoAccount,
            "badNonce" | "serverInternal" => AcmeError::Outage(detail(problem)),
            _ if status.is_server_error() => AcmeError::Outage(detail(problem)),
            _ => AcmeError::Refusal(detail(problem)),
        },
        Error::Json(_) if is_refusal => AcmeError::Refusal(format!("status {status}")),
        Error::Json(_) => AcmeError::Outage(format!("its response is not ACME, with {status}")),
        other => AcmeError::Outage(shorten(&other.to_string())),
    }
}

/// CAs report a deactivated account with the same error type and status as a refused name, so only
/// the text of the detail can tell them apart.
///
/// Source: RFC 8555, section 7.3.6.
fn is_about_deactivated_account(problem: &Problem) -> bool {
    let detail = problem
        .detail
        .as_deref()
        .unwrap_or_default()
        .to_ascii_lowercase();
    detail.contains("account") && detail.contains("deactivated")
}

/// Returns the last part of a problem's type, as `badNonce` in
/// `urn:ietf:params:acme:error:badNonce`.
fn kind(problem: &Problem) -> &str {
    problem
        .r#type
        .as_deref()
        .and_then(|name| name.rsplit(':').next())
        .unwrap_or_default()
}

/// Describes a problem that the CA has reported, and its subproblems, in one line.
pub(super) fn detail(problem: &Problem) -> String {
    let subproblem_details = problem.subproblems.iter().map(|part| &part.detail);
    let details: Vec<_> = [&problem.detail]
        .into_iter()
        .chain(subproblem_details)
        .flatten()
        .cloned()
        .collect();
    shorten(&format!("{} ({})", details.join(": "), kind(problem)))
}

/// Cuts a text to `DETAIL_CHARS_MAX`, and replaces its control characters with spaces.
fn shorten(text: &str) -> String {
    let plain = |letter: char| if letter.is_control() { ' ' } else { letter };
    text.chars().take(DETAIL_CHARS_MAX).map(plain).collect()
}

/// Parses a `Retry-After` header, which contains either a number of seconds or a date.
fn pause_ms(text: &str, now: SystemTime) -> Option<u64> {
    match text.trim().parse::<u64>() {
        Ok(seconds) => Some(seconds.saturating_mul(1000)),
        Err(_) => httpdate::parse_http_date(text)
            .ok()?
            .duration_since(now)
            .ok()
            .map(whole_ms),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_has_seconds_or_a_date() {
        let pause_ms = |text| pause_ms(text, SystemTime::UNIX_EPOCH + Duration::from_secs(30));
        assert_eq!(pause_ms("122400"), Some(122_400_000));
        assert_eq!(pause_ms("Thu, 01 Jan 1970 00:01:00 GMT"), Some(30_000));
        assert_eq!(
            [pause_ms("Thu, 01 Jan 1970 00:00:00 GMT"), pause_ms("-1")],
            [None, None]
        );
    }

    #[test]
    fn a_deactivated_account_is_replaced_but_not_one_that_may_not_have_a_name() {
        let is_replaced = |detail: &str| {
            let r#type = Some("urn:ietf:params:acme:error:unauthorized".to_owned());
            let detail = Some(detail.to_owned());
            let problem = Problem {
                r#type,
                detail,
                status: None,
                subproblems: Vec::new(),
            };
            classify(&problem.into(), StatusCode::UNAUTHORIZED) == AcmeError::NoAccount
        };
        assert!(is_replaced("Account has been deactivated"));
        assert!(!is_replaced("the account may not order this name"));
    }

    #[test]
    fn only_a_verdict_of_the_ca_is_a_refusal() {
        let text = |name: &str, status: u16| {
            let r#type = Some(format!("urn:ietf:params:acme:error:{name}"));
            let detail = Some("a\nb".to_owned());
            let problem = Problem {
                r#type,
                detail,
                status: None,
                subproblems: Vec::new(),
            };
            classify(&problem.into(), status.try_into().unwrap()).to_string()
        };
        assert_eq!(
            text("rateLimited", 429),
            "the CA refuses: a b (rateLimited)"
        );
        assert_eq!(
            text("rateLimited", 503),
            "the CA is not available: a b (rateLimited)"
        );
        assert_eq!(
            text("badNonce", 400),
            "the CA is not available: a b (badNonce)"
        );
        assert_eq!(
            text("accountDoesNotExist", 400),
            AcmeError::NoAccount.to_string()
        );
    }
}
