//! The errors of the client. Messages that Consul's command line also prints have the same wording
//! here, because scripts match them.

mod cause;

use std::fmt;

pub use self::cause::Cause;
pub(crate) use self::cause::is_tls;

/// An error of the client. Use [`Error::kind`] to classify it, and [`Error::is_transient`] to
/// decide whether to retry. Its `source` is the underlying error of the system or of a library.
///
/// ```no_run
/// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
/// if let Err(Error::Status { status, body }) = client.kv().get("a").await {
///     eprintln!("{status}: {body}");
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Error {
    /// The agent responded with an HTTP error status.
    ///
    /// Source: Consul's behaviour, as recorded in transcripts/cli/kv.txt.
    Status { status: u16, body: String },
    /// No response arrived, because the agent was unreachable or the connection broke. A write may
    /// have taken effect, unless the kind is [`ErrorKind::NoConnection`].
    ///
    /// Source: Consul's behaviour, as recorded in transcripts/cli/leave.txt.
    Transport {
        method: &'static str,
        url: String,
        cause: Cause,
    },
    /// The response does not have the format that is expected from this route.
    Decode { path: String, cause: Cause },
    /// The request was not sent, because an argument or a setting is invalid.
    Invalid(String),
    /// The key of a lock already exists, and is not marked as a lock.
    LockConflict(String),
    /// The session with this id has ended. This error is also returned if no renewal has succeeded
    /// for so long that the client must assume that the session has ended.
    SessionLost(String),
    /// No instance of a service can take a request now.
    NoInstance { service: String, cause: String },
    /// An instance of a service failed. The request may have taken effect.
    Instance {
        service: String,
        address: String,
        cause: Cause,
    },
}

/// The category of an error, for programs that handle errors differently by their cause.
///
/// ```
/// use tribune_client::{Error, ErrorKind};
///
/// fn advice(error: &Error) -> &'static str {
///     match error.kind() {
///         ErrorKind::NoConnection => "is the agent running?",
///         ErrorKind::Tls => "is the certificate valid?",
///         _ if error.is_transient() => "try again",
///         _ => "look at the request",
///     }
/// }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// No connection could be opened to the address, so nothing was sent.
    NoConnection,
    /// Connecting or waiting for the response timed out. A write may have taken effect.
    Timeout,
    /// The TLS handshake failed: one side rejected the other's certificate, or does not use TLS.
    Tls,
    /// The connection broke before the response was complete. A write may have taken effect.
    Disconnected,
    /// The agent cannot serve the request right now, because there is no leader or it is
    /// overloaded.
    Unavailable,
    /// The agent refused the request, because it is invalid or the token does not allow it.
    Refused,
    /// The response could not be decoded. The server may not be an agent.
    Unreadable,
    /// An argument or a setting is invalid, so nothing was sent.
    Invalid,
    /// A key cannot be used as a lock, because it already exists without the flags that mark a
    /// lock.
    LockConflict,
    /// The session ended, or could not be confirmed in time.
    SessionLost,
    /// No instance of a service can take a request now.
    NoInstance,
    /// An instance of a service failed. The request may have taken effect.
    InstanceFailed,
}

impl Error {
    /// Creates the error for a response whose status is not 200.
    #[doc(hidden)]
    pub fn refusal(status: u16, body: &[u8]) -> Self {
        let body = String::from_utf8_lossy(body).trim().to_owned();
        Error::Status { status, body }
    }

    /// Returns the category of this error.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let result = client.kv().get("a").await;
    /// let is_slow = result.is_err_and(|error| error.kind() == ErrorKind::Timeout);
    /// # Ok(()) }
    /// ```
    pub fn kind(&self) -> ErrorKind {
        match self {
            Error::Status { status, body } if is_unavailable(*status, body) => {
                ErrorKind::Unavailable
            }
            Error::Status { .. } => ErrorKind::Refused,
            Error::Transport { cause, .. }
            | Error::Decode { cause, .. }
            | Error::Instance { cause, .. } => cause.kind(),
            Error::Invalid(_) => ErrorKind::Invalid,
            Error::LockConflict(_) => ErrorKind::LockConflict,
            Error::SessionLost(_) => ErrorKind::SessionLost,
            Error::NoInstance { .. } => ErrorKind::NoInstance,
        }
    }

    /// Returns true if the same request may succeed later. That is the case if the agent or an
    /// instance was unreachable or overloaded, there was no leader, or a session was lost. Before
    /// you retry a write, consider that the first attempt may have taken effect.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let try_again = client.kv().get("a").await.is_err_and(|error| error.is_transient());
    /// # Ok(()) }
    /// ```
    pub fn is_transient(&self) -> bool {
        match self {
            Error::Transport { cause, .. } if cause.is_forbidden() => false,
            Error::Instance { .. } => true,
            _ => matches!(
                self.kind(),
                ErrorKind::NoConnection
                    | ErrorKind::Timeout
                    | ErrorKind::Disconnected
                    | ErrorKind::Unavailable
                    | ErrorKind::SessionLost
                    | ErrorKind::NoInstance
            ),
        }
    }

    /// Returns the HTTP status, if the agent responded with an error status.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let is_denied = client.kv().get("a").await.is_err_and(|error| error.status() == Some(403));
    /// # Ok(()) }
    /// ```
    pub fn status(&self) -> Option<u16> {
        match self {
            Error::Status { status, .. } => Some(*status),
            _ => None,
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Status { status, body } => {
                write!(out, "Unexpected response code: {status} ({body})")
            }
            Error::Transport { method, url, cause } => write!(out, "{method} \"{url}\": {cause}"),
            Error::Decode { path, cause } => {
                write!(out, "cannot read the response from {path}: {cause}")
            }
            Error::Invalid(text) => out.write_str(text),
            Error::LockConflict(key) => write!(out, "existing key {key:?} does not match lock use"),
            Error::SessionLost(id) => write!(out, "session {id:?} is lost"),
            Error::NoInstance { service, cause } => {
                write!(out, "no instance of {service:?}: {cause}")
            }
            Error::Instance {
                service,
                address,
                cause,
            } => {
                write!(out, "{service:?} at {address}: {cause}")
            }
        }
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Error::Transport { cause, .. }
            | Error::Decode { cause, .. }
            | Error::Instance { cause, .. } => cause.source(),
            _ => None,
        }
    }
}

/// Fragments of the errors that servers and agents return while they cannot reach each other, are
/// electing a leader or are restarting. These fragments do not occur in any known response to an
/// invalid request.
const UNAVAILABLE_MESSAGES: &[&str] = &[
    "No cluster leader",
    "leadership lost",
    "not the leader",
    // Matches both "Leader" and "leader".
    "eader not found",
    "No known Consul servers",
    "rpc error getting client",
    "rpc error making call: EOF",
    "Not ready to serve consistent reads",
    "in critical state",
    "i/o timeout",
    "timed out",
    "deadline exceeded",
    "connection refused",
    "connection reset",
    "broken pipe",
    "shutting down",
    "is stopping",
    "rate limit exceeded",
    "try again later",
];

/// Returns true if a response reports a temporary problem. Consul uses status 500 both for its own
/// problems and for most invalid requests, so only the body can tell them apart.
fn is_unavailable(status: u16, body: &str) -> bool {
    match status {
        // Too Many Requests.
        429 => true,
        500 => {
            body.is_empty()
                || UNAVAILABLE_MESSAGES
                    .iter()
                    .any(|message| body.contains(message))
        }
        // 501 means Not Implemented. That is not a temporary outage, so a retry would not help.
        501 => false,
        _ => status > 500,
    }
}

/// Formats an I/O error as Go does: with a lower-case first letter, and without `(os error N)`.
#[doc(hidden)]
pub fn io_text(error: &std::io::Error) -> String {
    let full = error.to_string();
    let text = full.split(" (os error").next().unwrap_or(&full);
    let mut chars = text.chars();
    match chars.next() {
        Some(first) => first.to_lowercase().chain(chars).collect(),
        None => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use std::error::Error as _;

    use tribune_os::posix::Errno;

    use super::*;

    #[test]
    fn texts_are_those_of_the_command_line() {
        let status = Error::refusal(500, b"No path to datacenter");
        assert_eq!(
            status.to_string(),
            "Unexpected response code: 500 (No path to datacenter)"
        );
        let refused = std::io::Error::from(Errno::CONNREFUSED);
        assert_eq!(io_text(&refused), "connection refused");
    }

    #[test]
    fn only_errors_that_a_retry_may_fix_are_transient() {
        let status = |status, body: &str| Error::refusal(status, body.as_bytes()).is_transient();
        let transient = [
            (500, ""),
            (500, "No cluster leader"),
            (500, "rpc error making call: No cluster leader"),
            (500, "apply failed: Check 'serfHealth' is in critical state"),
            (503, "server is stopping"),
            (429, ""),
        ];
        for (code, body) in transient {
            assert!(status(code, body), "{code} {body}");
        }
        let permanent = [
            (
                500,
                "Invalid Session TTL '1s', must be between [10s=24h0m0s]",
            ),
            (500, "raft apply failed: invalid session \"s\""),
            (500, "No path to datacenter"),
            (501, "feature: not implemented yet"),
            (403, ""),
            (404, ""),
        ];
        for (code, body) in permanent {
            assert!(!status(code, body), "{code} {body}");
        }
        assert!(!Error::Invalid("x".into()).is_transient());
        assert!(!Error::LockConflict("x".into()).is_transient());
        assert!(Error::SessionLost("x".into()).is_transient());
    }

    #[test]
    fn a_cause_is_its_text_and_has_a_source() {
        let of = |errno: Errno| {
            let cause = Cause::from(std::io::Error::from(errno)).with_context("connect");
            Error::Transport {
                method: "Get",
                url: "u".to_owned(),
                cause,
            }
        };
        let error = of(Errno::CONNREFUSED);
        let source = format!(
            "Connection refused (os error {})",
            Errno::CONNREFUSED.raw_os_error()
        );
        assert_eq!(error.source().unwrap().to_string(), source);
        assert_eq!(
            (error.kind(), error.is_transient()),
            (ErrorKind::NoConnection, true)
        );
        assert!(!of(Errno::ACCESS).is_transient(), "nobody will allow it");
        // Programs that treat the cause as a string must keep compiling.
        match error {
            Error::Transport { method, url, cause } => {
                assert!(cause.contains("refused") && cause == *"connect: connection refused");
                assert_eq!(
                    format!("{method} {url}: {cause}"),
                    "Get u: connect: connection refused"
                );
                assert_eq!(cause, "connect: connection refused");
                let text: String = cause.clone().into();
                assert!(cause == text);
                assert!(text.starts_with("connect"));
            }
            other => panic!("{other}"),
        }
        let undecodable = Error::Decode {
            path: "/v1/kv/a".to_owned(),
            cause: "no JSON".into(),
        };
        assert_eq!(
            undecodable.to_string(),
            "cannot read the response from /v1/kv/a: no JSON"
        );
    }

    /// Programs match `Error::Status` without `..`, so a new field would break them.
    #[test]
    fn programs_can_name_all_fields_of_a_refusal() {
        let Error::Status { status, body } = Error::refusal(404, b"gone\n") else {
            panic!()
        };
        assert_eq!((status, body.as_str()), (404, "gone"));
    }
}
