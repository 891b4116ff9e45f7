//! The one type of stream and the one type of request body that all HTTP clients use.
//! hyper and rustls are compiled again for each further type (ADR 42).

use std::io;

use bytes::Bytes;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full};
use tokio::io::{AsyncRead, AsyncWrite};

/// A connection to a server or to its proxy, with or without TLS.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

/// The body of a request, in memory or as a stream.
pub type RequestBody = UnsyncBoxBody<Bytes, io::Error>;

/// Converts a body that is completely in memory.
pub fn request_body(body: Full<Bytes>) -> RequestBody {
    body.map_err(|never| -> io::Error { match never {} })
        .boxed_unsync()
}
