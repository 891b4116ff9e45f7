//! The error of an HTTP/1 client's connection.

use std::io;

use crate::proxy::http1::body_format::WrongLength;
use crate::proxy::instance::errors::BoxError;

/// Why a connection has ended before its time.
#[derive(Debug, thiserror::Error)]
pub enum ConnectionError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the client has closed its side, and half_close_timeout has expired")]
    ClientGone,
    #[error("the response broke off: {0}")]
    BrokenResponse(BoxError),
    #[error("the response is invalid: {0}")]
    WrongLength(#[from] WrongLength),
    #[error("the response did not end in time")]
    Overdue,
}
