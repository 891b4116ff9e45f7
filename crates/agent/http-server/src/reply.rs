//! Responses: a status, headers and a body, whole or as a stream.
//! Invariant: a body has one Content-Type; compressing changes neither it nor the status.

use std::io::{self, Write};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures_util::{Stream, StreamExt as _};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Either, Full, StreamBody};
use hyper::body::Frame;
use hyper::header::{CONTENT_ENCODING, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, VARY};
use hyper::{Response, StatusCode};
use serde::Serialize;
use tribune_api::json::{Layout, to_json};
use tribune_cluster::shared_answer::SharedAnswer;

use super::memory::{MemoryBudget, Reservation, Transfer, held};

/// Shorter bodies are not compressed, as in Consul 2.1.
pub const GZIP_BYTES_MIN: usize = 1400;

/// Longer answers share [`ANSWERS_BYTES_MAX`].
pub const ANSWER_BYTES_FREE: usize = 64 << 10;

/// Longer answers count for each reader, even if readers share them: a slow reader may be the last
/// one that holds a shared answer.
pub const SHARED_BYTES_FREE: usize = 1 << 20;

/// The memory budget for all long answers, until their clients have read them.
pub const ANSWERS_BYTES_MAX: usize = 256 << 20;

/// How long an answer waits for memory of that budget.
pub const ANSWER_ROOM_TIME_MAX: Duration = Duration::from_secs(2);

/// The initial capacity for headers: most answers need no more.
const HEADERS_USUAL: usize = 12;

pub const TYPE_JSON: HeaderValue = HeaderValue::from_static("application/json");
pub const TYPE_JSON_UTF8: HeaderValue = HeaderValue::from_static("application/json; charset=utf-8");
pub const TYPE_TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");
/// The type of the health answers for load balancers, which has no character set.
pub const TYPE_PLAIN: HeaderValue = HeaderValue::from_static("text/plain");
pub const TYPE_HTML: HeaderValue = HeaderValue::from_static("text/html; charset=utf-8");

#[derive(Debug, Default)]
pub struct Reply {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Bytes,
    /// The compressed body, which all readers share.
    pub packed: Option<PackedBody>,
    /// A streamed body, which replaces the other one.
    pub stream: Option<UnsyncBoxBody<Bytes, io::Error>>,
    /// The memory of a long body, if it was reserved before the body was made.
    pub reservation: Option<Reservation>,
    /// Set for the client whose request created a long shared body.
    pub reading: Option<Reading>,
    /// True to send nothing and close the connection.
    pub hangs_up: bool,
    /// For a caller within the process. It is not sent.
    pub cause: Option<ErrorCause>,
}

/// Why a request has failed, if the status is ambiguous.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorCause {
    NoLeader,
    /// The leader was lost during a write, so that sending it again may apply it twice.
    LeadershipLost,
    Standby,
    Stopping,
    /// The request names a token that does not exist, which is not the caller's own.
    MissingToken,
}

/// The answer that the body was encoded from, and the number of its compressed form.
#[derive(Debug)]
pub struct PackedBody {
    pub answer: Arc<SharedAnswer>,
    pub form: usize,
}

/// The body of a response: whole, or in parts. It is dropped when the client disconnects.
pub type ReplyBody = Either<Full<Bytes>, UnsyncBoxBody<Bytes, io::Error>>;

impl Reply {
    /// A status and nothing else.
    pub fn status(status: StatusCode) -> Reply {
        Reply {
            status,
            ..Reply::default()
        }
    }

    /// Success without a body. Consul sends a Content-Type anyway.
    ///
    /// Source: transcripts/agent/service.txt.
    pub fn done() -> Reply {
        Reply::default().with(CONTENT_TYPE, TYPE_JSON_UTF8)
    }

    pub fn bytes(status: StatusCode, content_type: HeaderValue, body: Bytes) -> Reply {
        // Enough capacity for most answers, so that the map does not grow.
        let mut headers = HeaderMap::with_capacity(HEADERS_USUAL);
        headers.insert(CONTENT_TYPE, content_type);
        Reply {
            status,
            headers,
            body,
            ..Reply::default()
        }
    }

    /// Success with a streamed body, which is not compressed.
    pub fn streaming(
        content_type: HeaderValue,
        parts: impl Stream<Item = Bytes> + Send + 'static,
    ) -> Reply {
        Reply::download(content_type, parts.map(Ok))
    }

    /// The same for a body that may fail. Then the connection breaks, so that the client knows.
    pub fn download(
        content_type: HeaderValue,
        parts: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
    ) -> Reply {
        let reply = Reply::bytes(StatusCode::OK, content_type, Bytes::new());
        let frames = parts.map(|part| part.map(Frame::data));
        Reply {
            stream: Some(StreamBody::new(frames).boxed_unsync()),
            ..reply
        }
    }

    pub fn text(status: StatusCode, text: impl Into<String>) -> Reply {
        Reply::bytes(status, TYPE_TEXT, Bytes::from(text.into()))
    }

    pub fn json<T: Serialize + ?Sized>(value: &T, layout: Layout) -> Reply {
        Reply::encoded(Bytes::from(to_json(value, layout)))
    }

    /// The answer to most writes. It has few headers, and small blocks are quick to allocate.
    pub fn flag(value: bool, layout: Layout) -> Reply {
        let text = if value { "true\n" } else { "false\n" };
        let text = if layout == Layout::Pretty {
            text
        } else {
            text.trim_end()
        };
        Reply {
            body: text.into(),
            ..Reply::default()
        }
        .with(CONTENT_TYPE, TYPE_JSON)
    }

    /// JSON that is already encoded.
    pub fn encoded(body: Bytes) -> Reply {
        Reply::bytes(StatusCode::OK, TYPE_JSON, body)
    }

    #[must_use]
    pub fn with(mut self, name: HeaderName, value: impl Into<HeaderValue>) -> Reply {
        self.headers.insert(name, value.into());
        self
    }

    /// Adds a header, unless `value` is invalid in a header.
    #[must_use]
    pub fn with_text(mut self, name: HeaderName, value: &str) -> Reply {
        if let Ok(value) = HeaderValue::from_str(value) {
            self.headers.insert(name, value);
        }
        self
    }

    /// Compresses a long body.
    #[must_use]
    pub fn gzipped(mut self) -> Reply {
        self.headers
            .insert(VARY, HeaderValue::from_static("Accept-Encoding"));
        if self.body.len() < GZIP_BYTES_MIN || self.headers.contains_key(CONTENT_ENCODING) {
            return self;
        }
        let packed = match &self.packed {
            Some(kept) => kept
                .answer
                .encoded(kept.form, |_| gzip(&self.body).unwrap_or_default()),
            None => gzip(&self.body).unwrap_or_default(),
        };
        if !packed.is_empty() {
            self.headers
                .insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
            self.body = packed;
        }
        self
    }

    /// Reserves the memory that the answer needs until its client has read it; false if there is
    /// none. A shared body does not count for its readers, unless it is very long.
    pub async fn reserve(&mut self, budget: &Arc<MemoryBudget>, transfer: &Arc<Transfer>) -> bool {
        // The body is already compressed: drop its source.
        self.packed = None;
        if let Some(reading) = self.reading.take() {
            self.body = held(mem::take(&mut self.body), reading);
            return true;
        }
        let bytes = self.body.len();
        let reservation = match self.reservation.take() {
            Some(mut reservation) => {
                reservation.server_is_done(bytes);
                reservation
            }
            None if bytes <= ANSWER_BYTES_FREE => return true,
            None if bytes <= SHARED_BYTES_FREE && !self.body.is_unique() => return true,
            None => {
                let mut reservation = budget.reservation(transfer);
                if !reservation
                    .grow_to_within(bytes, ANSWER_ROOM_TIME_MAX)
                    .await
                {
                    return false;
                }
                reservation
            }
        };
        self.body = held(mem::take(&mut self.body), reservation);
        true
    }

    pub fn into_response(self) -> Response<ReplyBody> {
        let body = match self.stream {
            None => Either::Left(Full::new(self.body)),
            Some(parts) => Either::Right(parts),
        };
        let mut response = Response::new(body);
        *response.status_mut() = self.status;
        *response.headers_mut() = self.headers;
        response
    }
}

/// Held until the client whose request created a shared body has read it. Until then, the client
/// loses the memory of the body if it is too slow.
#[derive(Debug)]
pub struct Reading(Arc<Reservation>);

impl Drop for Reading {
    fn drop(&mut self) {
        self.0.client_is_done();
    }
}

/// A body that keeps its reserved memory until its last reader drops it.
pub fn shared(body: Bytes, reservation: Option<Reservation>) -> (Bytes, Option<Reading>) {
    let Some(mut reservation) = reservation else {
        return (body, None);
    };
    reservation.server_is_done(body.len());
    let memory = Arc::new(reservation);
    (held(body, memory.clone()), Some(Reading(memory)))
}

pub fn gzip(body: &[u8]) -> io::Result<Bytes> {
    let mut encoder = GzEncoder::new(Vec::with_capacity(body.len() / 4), Compression::fast());
    encoder.write_all(body)?;
    encoder.finish().map(Bytes::from)
}

/// True if an Accept-Encoding header allows gzip.
pub fn accepts_gzip(headers: &HeaderMap) -> bool {
    let values = headers.get_all(hyper::header::ACCEPT_ENCODING);
    values
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|text| text.split(','))
        .any(|coding| {
            let (name, parameters) = coding.split_once(';').unwrap_or((coding, ""));
            let refused = parameters
                .trim()
                .strip_prefix("q=")
                .is_some_and(|quality| quality.parse::<f32>().is_ok_and(|quality| quality <= 0.0));
            name.trim().eq_ignore_ascii_case("gzip") && !refused
        })
}
