//! The stream type and the request body type that all of Tribune's HTTP clients share. Any further
//! type would make the compiler generate the code of hyper and rustls again (ADR 42).

use std::io;

use bytes::Bytes;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full};
use tokio::io::{AsyncRead, AsyncWrite};

/// A connection to an HTTP server, either direct or through a proxy, with or without TLS.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

/// The body of a request, in memory or as a stream.
pub type RequestBody = UnsyncBoxBody<Bytes, io::Error>;

/// Converts an in-memory body into the shared `RequestBody` type.
pub fn request_body(body: Full<Bytes>) -> RequestBody {
    body.map_err(|never| -> io::Error { match never {} })
        .boxed_unsync()
}
