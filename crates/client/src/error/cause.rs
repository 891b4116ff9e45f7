//! Why a request has no usable answer: a string, what a program can match, and the error behind it.

use std::error::Error;
use std::ops::Deref;
use std::sync::Arc;
use std::{fmt, io};

use tokio::time::error::Elapsed;

use super::{ErrorKind, io_text};

/// The cause within an [`Error`](super::Error). It can be used as the text that it shows.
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

    /// The time for a part of the request is over.
    pub(crate) fn late(text: &str, elapsed: Elapsed) -> Cause {
        Cause::new(ErrorKind::Timeout, text, elapsed)
    }

    /// The cause with words before its text.
    pub(crate) fn within(self, place: &str) -> Cause {
        Cause {
            text: format!("{place}: {}", self.text),
            ..self
        }
    }

    pub(super) fn kind(&self) -> ErrorKind {
        self.kind
    }

    pub(super) fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.source
            .as_deref()
            .map(|source| source as &(dyn Error + 'static))
    }

    /// Whether the server answered a TLS handshake with something that is not TLS.
    pub(crate) fn is_plain_text(&self) -> bool {
        let plain = rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType);
        self.source().and_then(tls_error) == Some(&plain)
    }

    /// Whether another attempt cannot help, although nothing is wrong with the request.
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

/// A cause that is only a string.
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

/// An answer that is not JSON, or has other fields.
impl From<serde_json::Error> for Cause {
    fn from(error: serde_json::Error) -> Cause {
        Cause::new(ErrorKind::Unreadable, error.to_string(), error)
    }
}

/// An error while connecting, or that of a connection in use.
impl From<io::Error> for Cause {
    fn from(error: io::Error) -> Cause {
        Cause::new(ErrorKind::NoConnection, io_text(&error), error)
    }
}

impl From<hyper::Error> for Cause {
    fn from(error: hyper::Error) -> Cause {
        let text = match error.source() {
            _ if error.is_incomplete_message() => "EOF".to_owned(),
            Some(source) => format!("{error}: {source}"),
            None => error.to_string(),
        };
        let kind = match error.is_parse() {
            _ if is_tls(&error) => ErrorKind::Tls,
            true => ErrorKind::Unreadable,
            false => ErrorKind::Disconnected,
        };
        Cause::new(kind, text, error)
    }
}

/// Whether one of the two sides does not accept the other's TLS. A connection that breaks during
/// the handshake is no such error.
pub(crate) fn is_tls(error: &(dyn Error + 'static)) -> bool {
    tls_error(error).is_some()
}

fn tls_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
    std::iter::successors(Some(error), |error| (*error).source()).find_map(|error| {
        // An IO error does not count its content as a source.
        let inner = error
            .downcast_ref::<io::Error>()
            .and_then(io::Error::get_ref);
        error.downcast_ref().or_else(|| inner?.downcast_ref())
    })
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
