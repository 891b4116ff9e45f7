//! The error of an HTTP/1.1 connection to an instance.

use std::io;

/// Why an instance has not delivered a complete response.
#[derive(Debug, thiserror::Error)]
pub enum Http1Error {
    #[error("connection closed before the request was sent")]
    NotSent,
    #[error("connection closed before message completed")]
    Closed,
    #[error("connection error: {0}")]
    Io(#[from] io::Error),
    #[error("its response is not valid HTTP: {0}")]
    Syntax(#[from] httparse::Error),
    #[error("its response has {0}")]
    Invalid(&'static str),
    #[error("the client sent an incomplete or invalid body")]
    RequestBody,
}
