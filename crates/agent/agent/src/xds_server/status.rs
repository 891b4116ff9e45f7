//! The gRPC status with which an xDS stream ends.
//!
//! Source: gRPC, "Status codes" and "gRPC over HTTP2".

use hyper::{HeaderMap, StatusCode};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use tribune_http_api::HttpError;
use tribune_mesh_control::memory::OverBudget;
use tribune_xds::wire::RequestError;

/// The ASCII characters that gRPC requires to be percent-encoded in `grpc-message`.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

pub(super) struct Status {
    pub code: Code,
    pub message: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Code {
    /// The stream ended without an error. A client that is still connected opens a new stream.
    Ok = 0,
    InvalidArgument = 3,
    DeadlineExceeded = 4,
    NotFound = 5,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    Unimplemented = 12,
    Unavailable = 14,
}

impl Status {
    pub const CLOSED: Status = Status {
        code: Code::Ok,
        message: String::new(),
    };

    pub fn new(code: Code, message: impl ToString) -> Status {
        Status {
            code,
            message: message.to_string(),
        }
    }

    pub fn trailers(&self) -> HeaderMap {
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", (self.code as u16).into());
        let escaped = utf8_percent_encode(&self.message, ESCAPED).to_string();
        if let Ok(message) = escaped.parse() {
            trailers.insert("grpc-message", message);
        }
        trailers
    }
}

impl From<HttpError> for Status {
    fn from(error: HttpError) -> Status {
        let code = match error.status() {
            StatusCode::BAD_REQUEST => Code::InvalidArgument,
            StatusCode::FORBIDDEN => Code::PermissionDenied,
            StatusCode::NOT_FOUND => Code::NotFound,
            StatusCode::TOO_MANY_REQUESTS => Code::ResourceExhausted,
            _ => Code::Unavailable,
        };
        Status::new(code, error.text())
    }
}

impl From<RequestError> for Status {
    fn from(error: RequestError) -> Status {
        let code = match error {
            RequestError::TooLong | RequestError::TooManyNames(_) => Code::ResourceExhausted,
            RequestError::Compressed => Code::Unimplemented,
            RequestError::LongName(_) | RequestError::Malformed(_) => Code::InvalidArgument,
        };
        Status::new(code, error)
    }
}

impl From<OverBudget> for Status {
    fn from(error: OverBudget) -> Status {
        Status::new(Code::ResourceExhausted, error)
    }
}

/// An error of HTTP/2 itself, such as a reset by the client, counts as an ordinary close.
impl From<h2::Error> for Status {
    fn from(_: h2::Error) -> Status {
        Status::CLOSED
    }
}
