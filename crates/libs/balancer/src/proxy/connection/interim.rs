//! Forwards interim (1xx) responses to a client, such as `103 Early Hints` and `100 Continue`.
//!
//! Invariant: the service instance that gets the request decides how to respond to `Expect`. The
//! proxy responds in its place only if the instance stays silent.
//! Source: RFC 9110, sections 10.1.1 and 15.2.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use bytes::Bytes;
use h2::server::SendResponse;
use hyper::header::{EXPECT, HeaderMap, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Response, StatusCode, Version};

use super::Http1Link;
use crate::proxy::head::headers::remove_connection_headers;
use crate::proxy::head::lookup::has_header;

const EXPECT_CONTINUE: &str = "100-continue";
/// Limits the interim responses per HTTP/2 request. Flow control does not apply to them, and an
/// instance could send them endlessly.
const INTERIM_RESPONSES_MAX: u32 = 100;

/// Sends interim responses to the client of one request.
pub struct Interim<'a> {
    channel: InterimChannel<'a>,
    /// False for HTTP/1.0 clients, which would mistake an interim response for the final one.
    is_understood: bool,
    /// True while the client waits for `100 Continue` before it sends the request's body.
    awaits_continue: Cell<bool>,
    /// The number of interim (1xx) responses that have been sent to an HTTP/2 client. Further ones
    /// are dropped at `INTERIM_RESPONSES_MAX`, because a backend could send them endlessly. For
    /// HTTP/1, the connection limits their total size instead.
    sent_count: Cell<u32>,
}

/// The channel on which interim responses reach a client.
#[derive(Clone, Copy)]
pub enum InterimChannel<'a> {
    Http1(&'a Rc<Http1Link>),
    Http2(&'a RefCell<SendResponse<Bytes>>),
}

impl<'a> Interim<'a> {
    /// Creates the sender for a request. Removes `Expect: 100-continue` from the request's head if
    /// the client cannot receive interim responses.
    pub fn new(channel: InterimChannel<'a>, head: &mut Parts) -> Interim<'a> {
        let is_understood = head.version != Version::HTTP_10;
        let expects_continue = expects_continue(&head.headers);
        if expects_continue {
            // Forward only `Expect: 100-continue`, and drop any other expectations. For an HTTP/1.0
            // client, drop the header entirely, because that client cannot receive `100 Continue`.
            head.headers.remove(EXPECT);
            if is_understood {
                head.headers
                    .insert(EXPECT, HeaderValue::from_static(EXPECT_CONTINUE));
            }
        }
        let awaits_continue = Cell::new(expects_continue && is_understood);
        Interim {
            channel,
            is_understood,
            awaits_continue,
            sent_count: Cell::new(0),
        }
    }

    /// Returns an `Interim` that discards all interim responses instead of sending them to the
    /// client. It is for the proxy's own side requests, such as a call to an authentication
    /// service.
    pub fn silent(&self) -> Interim<'a> {
        let awaits_continue = Cell::new(false);
        let sent_count = Cell::new(0);
        Interim {
            channel: self.channel,
            is_understood: false,
            awaits_continue,
            sent_count,
        }
    }

    /// Returns true if the client has sent `Expect: 100-continue` and still waits for the go-ahead.
    pub fn awaits_continue(&self) -> bool {
        self.awaits_continue.get()
    }

    /// Returns the shared state of the client's HTTP/1 connection, or `None` for HTTP/2.
    pub fn link(&self) -> Option<&'a Rc<Http1Link>> {
        if let InterimChannel::Http1(link) = self.channel {
            Some(link)
        } else {
            None
        }
    }

    /// Queues an interim (1xx) response for the client. Call this only from the task that writes to
    /// the client. This method does not wake that task, so a response that another task had queued
    /// might stay unsent.
    pub fn pass_on(&self, status: StatusCode, mut headers: HeaderMap) {
        let is_wanted = match status {
            // `take` clears the flag, so the client gets at most one `100 Continue`.
            StatusCode::CONTINUE => self.awaits_continue.take(),
            status => self.is_understood && status != StatusCode::SWITCHING_PROTOCOLS,
        };
        if !is_wanted {
            return;
        }
        remove_connection_headers(&mut headers);
        match self.channel {
            InterimChannel::Http1(link) => link.add_interim(status, &headers),
            InterimChannel::Http2(_) if self.sent_count.get() >= INTERIM_RESPONSES_MAX => {}
            InterimChannel::Http2(stream) => {
                let mut response = Response::new(());
                *response.status_mut() = status;
                *response.headers_mut() = headers;
                self.sent_count.set(self.sent_count.get() + 1);
                // An error means that the client is gone, in which case this task is about to end.
                let _ = stream.borrow_mut().send_informational(response);
            }
        }
    }
}

fn expects_continue(headers: &HeaderMap) -> bool {
    let is_continue = |value: &HeaderValue| {
        value
            .as_bytes()
            .eq_ignore_ascii_case(EXPECT_CONTINUE.as_bytes())
    };
    // The header is usually absent, and `has_header` finds that out faster than `get_all`.
    has_header(headers, &EXPECT) && headers.get_all(EXPECT).iter().any(is_continue)
}
