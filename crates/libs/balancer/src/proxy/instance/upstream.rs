//! One thread's connections to the service instances to which the proxy forwards requests. An
//! HTTP/1.1 connection carries one request at a time and is kept for the next one, while an HTTP/2
//! connection carries many at once.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Instant;

use hyper::{Request, Response};

use super::dialer::Dialer;
use super::errors::{ConnectError, SendError};
use crate::proxy::connection::Interim;
use crate::proxy::http1::{Http1, Http1Error};
use crate::proxy::http2::{Http2, Http2Body, Pool};
use crate::proxy::timers::Timers;
use crate::proxy::upload::RequestBody;

/// Limits the idle HTTP/1.1 connections that one pool keeps to each instance.
const IDLE_MAX: usize = 1024;

/// The connections to all instances.
pub struct Upstreams {
    dialer: Dialer,
    by_address: RefCell<BTreeMap<String, Upstream>>,
    /// The timers that limit how long requests wait for the responses of these instances.
    pub response_timers: Timers,
}

/// The connections to one instance.
#[derive(Default)]
struct Upstream {
    /// The idle HTTP/1.1 connections, with the most recently used one last.
    idle: Vec<Idle>,
    http2: Option<Rc<Pool>>,
}

/// An HTTP/1.1 connection that waits for its next request.
struct Idle {
    connection: Box<Http1>,
    since: Instant,
}

/// A connection to an instance.
pub enum Connection {
    Http1(Box<Http1>),
    Http2(Http2),
}

/// The source from which the body of an instance's response is read.
pub enum InstanceBody {
    Http1(Box<Http1>),
    Http2(Box<Http2Body>),
}

impl Upstreams {
    pub fn new(dialer: Dialer) -> Upstreams {
        Upstreams {
            dialer,
            by_address: RefCell::default(),
            response_timers: Timers::default(),
        }
    }

    /// Takes an open connection that can carry a request, if there is one.
    pub fn take(&self, address: &str, wants_http2: bool, now: Instant) -> Option<Connection> {
        let mut by_address = self.by_address.borrow_mut();
        let Upstream { idle, http2 } = by_address.get_mut(address)?;
        if wants_http2 {
            return http2.as_ref()?.take().map(Connection::Http2);
        }
        // Prefer the most recently used connection. Skip any that is still uploading the body of
        // its previous request, which can outlast the response.
        let idle_timeout = self.dialer.limits.instance_idle_timeout;
        let position = idle.iter().rposition(|kept| {
            kept.connection.can_send_next()
                && now < kept.since + idle_timeout
                && !kept.connection.is_retired()
        })?;
        Some(Connection::Http1(idle.remove(position).connection))
    }

    /// Connects to an instance.
    ///
    /// # Errors
    /// Fails if the instance does not accept a connection in time.
    pub async fn connect(
        &self,
        address: &str,
        wants_http2: bool,
    ) -> Result<Connection, ConnectError> {
        if wants_http2 {
            let pool = self.http2_pool(address);
            return pool
                .connect(&self.dialer, address)
                .await
                .map(Connection::Http2);
        }
        let stream = self.dialer.connect(address, wants_http2).await?;
        Ok(Connection::Http1(Http1::new(
            address,
            stream,
            &self.dialer.limits,
        )))
    }

    fn http2_pool(&self, address: &str) -> Rc<Pool> {
        let mut by_address = self.by_address.borrow_mut();
        let upstream = by_address.entry(address.to_owned()).or_default();
        upstream.http2.get_or_insert_default().clone()
    }

    /// Returns a connection to the pool after its response, if it can be reused.
    pub fn keep(&self, connection: Box<Http1>) {
        if !connection.is_reusable() || self.dialer.limits.instance_idle_timeout.is_zero() {
            return;
        }
        let kept = Idle {
            connection,
            since: Instant::now(),
        };
        let mut by_address = self.by_address.borrow_mut();
        match by_address.get_mut(&kept.connection.address) {
            Some(upstream) if upstream.idle.len() < IDLE_MAX => upstream.idle.push(kept),
            // Enough connections are idle, so this one is dropped, which closes it.
            Some(_) => {}
            None => {
                let address = kept.connection.address.clone();
                by_address.insert(
                    address,
                    Upstream {
                        idle: vec![kept],
                        http2: None,
                    },
                );
            }
        }
    }

    /// Closes the idle connections that have expired, or whose address `is_known` rejects, and
    /// drops the spare timers. Requests in progress finish normally.
    pub fn retain(&self, is_known: impl Fn(&str) -> bool) {
        self.response_timers.clear();
        let idle_timeout = self.dialer.limits.instance_idle_timeout;
        self.by_address
            .borrow_mut()
            .retain(|address, Upstream { idle, http2 }| {
                idle.retain_mut(|kept| {
                    kept.connection.is_open() && kept.since.elapsed() < idle_timeout
                });
                if let Some(pool) = http2 {
                    pool.close_unused();
                }
                let is_in_use = !idle.is_empty() || http2.is_some();
                is_in_use && is_known(address)
            });
    }
}

impl Connection {
    /// Sends a request, and waits for the head of the response. Any 1xx responses before it go to
    /// `interim`.
    ///
    /// # Errors
    /// Fails if no valid response head arrives. The request's head is unchanged in that case.
    pub async fn send(
        self,
        request: &mut Request<RequestBody>,
        interim: &Interim<'_>,
    ) -> Result<Response<InstanceBody>, SendError> {
        let mut connection = match self {
            Connection::Http1(connection) => connection,
            Connection::Http2(stream) => {
                // The future is boxed, so that HTTP/1.1 requests do not pay for its size.
                let response = Box::pin(stream.send(request, interim)).await?;
                return Ok(response.map(|body| InstanceBody::Http2(body.into())));
            }
        };
        match connection.send(request, interim).await {
            Ok(head) => Ok(head.map(|()| InstanceBody::Http1(connection))),
            Err(Http1Error::NotSent) => Err(SendError::NotSent),
            Err(error @ Http1Error::RequestBody) => Err(SendError::Client(error.into())),
            Err(error @ (Http1Error::Closed | Http1Error::Io(_))) => {
                Err(SendError::Broken(error.into()))
            }
            Err(error) => Err(SendError::Invalid(error.into())),
        }
    }
}
