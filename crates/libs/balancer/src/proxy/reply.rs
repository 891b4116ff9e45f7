//! A response that the proxy is meant to give by itself, such as a redirect. A request that is
//! denied or has failed gets a `Refusal` instead.

use bytes::Bytes;
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderName, HeaderValue};
use hyper::{Response, StatusCode};

/// A complete response for a client. It is boxed so that enums with a `Reply` variant, such as
/// `Decision`, stay small.
#[derive(Debug)]
pub struct Reply(pub(super) Box<Response<Bytes>>);

impl Reply {
    /// Wraps a response. Its `Content-Length` is removed, because it is computed from the body when
    /// the response is sent. The body is dropped if the status does not allow one.
    pub fn new(mut response: Response<Bytes>) -> Reply {
        response.headers_mut().remove(CONTENT_LENGTH);
        if matches!(
            response.status(),
            StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED
        ) {
            response.body_mut().clear();
        }
        Reply(Box::new(response))
    }

    /// Builds a response with a body of plain text.
    pub fn text(status: StatusCode, text: impl Into<Bytes>) -> Reply {
        let mut response = Response::new(text.into());
        *response.status_mut() = status;
        let content_type = HeaderValue::from_static("text/plain; charset=utf-8");
        Reply::new(response).with_header(CONTENT_TYPE, content_type)
    }

    #[must_use]
    pub fn with_header(mut self, name: HeaderName, value: HeaderValue) -> Reply {
        self.0.headers_mut().insert(name, value);
        self
    }

    pub fn status(&self) -> StatusCode {
        self.0.status()
    }
}
