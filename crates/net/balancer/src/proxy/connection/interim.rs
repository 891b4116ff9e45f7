//! What passes between a client and its request before the final answer: answers such as
//! `103 Early Hints`, and the question whether to send the body.
//!
//! Invariant: the instance decides on `Expect`, unless it stays silent.
//! Source: RFC 9110, sections 10.1.1 and 15.2.

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use bytes::Bytes;
use h2::server::SendResponse;
use hyper::header::{EXPECT, HeaderMap, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Response, StatusCode, Version};

use super::Http1Link;
use crate::proxy::head::headers::remove_connection_headers;

/// The way back to the client of one request.
pub struct Interim<'a> {
    way: Way<'a>,
    /// False for HTTP/1.0, whose clients take the first answer for the last.
    is_understood: bool,
    awaits_continue: Cell<bool>,
    sent_count: Cell<u32>,
}

#[derive(Clone, Copy)]
pub enum Way<'a> {
    Http1(&'a Arc<Http1Link>),
    Http2(&'a RefCell<SendResponse<Bytes>>),
}

impl<'a> Interim<'a> {
    /// Leaves `Expect` in the head only if the client can get an answer to it.
    pub fn new(way: Way<'a>, head: &mut Parts) -> Interim<'a> {
        let is_understood = head.version != Version::HTTP_10;
        let mut expectations = head.headers.get_all(EXPECT).iter();
        let expects =
            expectations.any(|value| value.as_bytes().eq_ignore_ascii_case(CONTINUE.as_bytes()));
        if expects {
            head.headers.remove(EXPECT);
            head.headers
                .extend(is_understood.then(|| (EXPECT, HeaderValue::from_static(CONTINUE))));
        }
        let awaits_continue = Cell::new(expects && is_understood);
        Interim {
            way,
            is_understood,
            awaits_continue,
            sent_count: Cell::new(0),
        }
    }

    /// For another request on behalf of this client, whose interim answers it does not get.
    pub fn silent(&self) -> Interim<'a> {
        let awaits_continue = Cell::new(false);
        let sent_count = Cell::new(0);
        Interim {
            way: self.way,
            is_understood: false,
            awaits_continue,
            sent_count,
        }
    }

    /// True until a client that has asked may send its body.
    pub fn awaits_continue(&self) -> bool {
        self.awaits_continue.get()
    }

    /// None for HTTP/2.
    pub fn link(&self) -> Option<&'a Arc<Http1Link>> {
        if let Way::Http1(link) = self.way {
            Some(link)
        } else {
            None
        }
    }

    /// The task that serves the client must call this: it sends the answer before it waits again.
    pub fn pass_on(&self, status: StatusCode, mut headers: HeaderMap) {
        let is_wanted = match status {
            StatusCode::CONTINUE => self.awaits_continue.take(),
            status => self.is_understood && status != StatusCode::SWITCHING_PROTOCOLS,
        };
        if !is_wanted {
            return;
        }
        remove_connection_headers(&mut headers);
        match self.way {
            Way::Http1(link) => link.add_interim(status, &headers),
            Way::Http2(_) if self.sent_count.get() >= ANSWERS_MAX => {}
            Way::Http2(stream) => {
                let mut answer = Response::new(());
                *answer.status_mut() = status;
                *answer.headers_mut() = headers;
                self.sent_count.set(self.sent_count.get() + 1);
                // If the client is gone, its task ends next.
                let _ = stream.borrow_mut().send_informational(answer);
            }
        }
    }
}

const CONTINUE: &str = "100-continue";
/// HTTP/2 has no window for them, and an instance could send them without an end.
const ANSWERS_MAX: u32 = 100;
