//! `Cause` explains why a request got no usable response. It combines a message, an `ErrorKind` and
//! the underlying error.

use std::error::Error;
use std::ops::Deref;
use std::sync::Arc;
use std::{fmt, io};

use tokio::time::error::Elapsed;

use super::{ErrorKind, io_text};

/// The underlying cause of an [`Error`](super::Error). It dereferences to its message.
///
/// ```no_run
/// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
/// if let Err(Error::Transport { cause, .. }) = client.kv().get("a").await {
///     eprintln!("no answer: {cause}");
/// }
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Cause {
    text: String,
    kind: ErrorKind,
    source: Option<Arc<dyn Error + Send + Sync>>,
}

impl Cause {
    pub(crate) fn new(
        kind: ErrorKind,
        text: impl Into<String>,
        source: impl Into<Box<dyn Error + Send + Sync>>,
    ) -> Cause {
        Cause {
            text: text.into(),
            kind,
            source: Some(Arc::from(source.into())),
        }
    }

    /// Creates the cause for a step of a request that has timed out.
    pub(crate) fn timed_out(text: &str, elapsed: Elapsed) -> Cause {
        Cause::new(ErrorKind::Timeout, text, elapsed)
    }

    /// Replaces the message, and keeps the kind and the underlying error.
    pub(crate) fn with_text(self, text: &str) -> Cause {
        Cause {
            text: text.to_owned(),
            ..self
        }
    }

    /// Prefixes the message with `context`, such as the operation that failed.
    pub(crate) fn with_context(self, context: &str) -> Cause {
        Cause {
            text: format!("{context}: {}", self.text),
            ..self
        }
    }

    pub(crate) fn kind(&self) -> ErrorKind {
        self.kind
    }

    pub(super) fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.source
            .as_deref()
            .map(|source| source as &(dyn Error + 'static))
    }

    /// Whether the server answered a TLS handshake with something that is not TLS.
    pub(crate) fn is_plain_text(&self) -> bool {
        let not_tls = rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType);
        self.tls_error() == Some(&not_tls)
    }

    /// Returns the error of the TLS protocol that has caused this one, if there is one.
    pub(crate) fn tls_error(&self) -> Option<&rustls::Error> {
        self.source().and_then(find_tls_error)
    }

    /// Returns true if the operating system denied permission, in which case a retry cannot help.
    pub(super) fn is_forbidden(&self) -> bool {
        let source = self
            .source()
            .and_then(|source| source.downcast_ref::<io::Error>());
        source.is_some_and(|source| source.kind() == io::ErrorKind::PermissionDenied)
    }
}

impl fmt::Debug for Cause {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.text, out)
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.text, out)
    }
}

impl Deref for Cause {
    type Target = String;

    fn deref(&self) -> &String {
        &self.text
    }
}

/// Creates a cause of the kind `Unreadable` from a message, without an underlying error.
impl From<String> for Cause {
    fn from(text: String) -> Cause {
        Cause {
            text,
            kind: ErrorKind::Unreadable,
            source: None,
        }
    }
}

impl From<&str> for Cause {
    fn from(text: &str) -> Cause {
        Cause::from(text.to_owned())
    }
}

impl From<Cause> for String {
    fn from(cause: Cause) -> String {
        cause.text
    }
}

/// Creates the cause for a response that is not JSON, or does not have the expected fields.
impl From<serde_json::Error> for Cause {
    fn from(error: serde_json::Error) -> Cause {
        Cause::new(ErrorKind::Unreadable, error.to_string(), error)
    }
}

/// Creates a cause of the kind `NoConnection` from an error of a socket.
impl From<io::Error> for Cause {
    fn from(error: io::Error) -> Cause {
        Cause::new(ErrorKind::NoConnection, io_text(&error), error)
    }
}

impl From<hyper::Error> for Cause {
    fn from(error: hyper::Error) -> Cause {
        let text = if error.is_incomplete_message() {
            "EOF".to_owned()
        } else if let Some(source) = error.source() {
            format!("{error}: {source}")
        } else {
            error.to_string()
        };
        let kind = if is_tls(&error) {
            ErrorKind::Tls
        } else if error.is_parse() {
            ErrorKind::Unreadable
        } else {
            ErrorKind::Disconnected
        };
        Cause::new(kind, text, error)
    }
}

/// Returns true if `error` was caused by the TLS protocol, such as a rejected certificate. A
/// connection that merely breaks during the handshake does not count.
pub(crate) fn is_tls(error: &(dyn Error + 'static)) -> bool {
    find_tls_error(error).is_some()
}

/// Searches `error` and its chain of sources for an error of the TLS protocol.
fn find_tls_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
    let mut next = Some(error);
    while let Some(error) = next {
        if let Some(tls_error) = error.downcast_ref() {
            return Some(tls_error);
        }
        // `io::Error::source` skips the error that it wraps, so that one is checked separately.
        if let Some(io_error) = error.downcast_ref::<io::Error>()
            && let Some(inner) = io_error.get_ref()
            && let Some(tls_error) = inner.downcast_ref()
        {
            return Some(tls_error);
        }
        next = error.source();
    }
    None
}

impl PartialEq<str> for Cause {
    fn eq(&self, text: &str) -> bool {
        self.text == text
    }
}

impl PartialEq<&str> for Cause {
    fn eq(&self, text: &&str) -> bool {
        self.text == *text
    }
}

impl PartialEq<String> for Cause {
    fn eq(&self, text: &String) -> bool {
        self.text == *text
    }
}
