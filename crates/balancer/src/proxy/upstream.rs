//! The connections of one thread to the instances. A connection with HTTP/1.1 carries one request
//! at a time and is kept for the next one; one with HTTP/2 carries many.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use hyper::{Request, Response};
use rustix::io::Errno;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_util::either::Either;

use super::http1::{Http1, Http1Error};
use super::http2::{Http2, Http2Body, Pool};
use super::interim::Interim;
use super::socket::Socket;
use super::tls::{InstanceStream, InstanceTls};
use super::upload::RequestBody;
use crate::limits::Limits;

/// The connections to all instances.
pub struct Upstreams {
    dialer: Dialer,
    /// Those without a request, by the address of the instance.
    idle: RefCell<BTreeMap<String, Vec<Idle>>>,
    http2: RefCell<BTreeMap<String, Rc<Pool>>>,
}

/// Opens connections to instances.
#[derive(Clone)]
pub struct Dialer {
    pub tls: Option<InstanceTls>,
    pub connect_timeout: Duration,
    pub limits: Limits,
}

struct Idle {
    connection: Box<Http1>,
    since: Instant,
}

/// A connection to an instance.
pub enum Connection {
    Http1(Box<Http1>),
    Http2(Http2),
}

/// Where the body of an answer comes from.
pub enum InstanceBody {
    Http1(Box<Http1>),
    Http2(Box<Http2Body>),
}

pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Why a request has no answer. From `Broken` on, it may have been carried out.
#[derive(Debug)]
pub enum SendError {
    /// The connection had ended before.
    NotSent,
    /// The instance closes the connection, and did not get to the request.
    GoneAway(BoxError),
    /// The instance says that it has not begun with it.
    Refused(BoxError),
    /// The connection has ended.
    Broken(BoxError),
    /// Only this request has ended, which may be its own fault.
    Reset(BoxError),
    /// The response is not valid.
    Invalid(BoxError),
    /// The client did not send all of it, or not correctly.
    Client(BoxError),
}

/// Why there is no connection to an instance.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ConnectError {
    #[error("{0}")]
    Unreachable(String),
    /// This process has no file or port left, so the instance is not to blame.
    #[error("{0}")]
    Exhausted(String),
    #[error("it does not begin with HTTP/2: {0}")]
    NoHttp2(String),
}

impl Upstreams {
    /// None yet.
    pub fn new(dialer: Dialer) -> Upstreams {
        Upstreams { dialer, idle: RefCell::default(), http2: RefCell::default() }
    }

    /// An open connection with room for a request, if there is one.
    pub fn take(&self, address: &str, wants_http2: bool) -> Option<Connection> {
        if wants_http2 {
            return self.http2.borrow().get(address)?.take().map(Connection::Http2);
        }
        let mut idle = self.idle.borrow_mut();
        let idle = idle.get_mut(address)?;
        // The newest first. The body of its last request may still be on its way, although it has
        // its answer.
        let (now, time_max) = (Instant::now(), self.dialer.limits.instance_idle_timeout);
        let is_usable = |idle: &Idle| idle.connection.has_sent() && now < idle.since + time_max;
        let usable = idle.iter().rposition(is_usable)?;
        Some(Connection::Http1(idle.remove(usable).connection))
    }

    /// Connects to an instance.
    ///
    /// # Errors
    /// If it accepts no connection in time.
    pub async fn connect(
        &self,
        address: &str,
        wants_http2: bool,
    ) -> Result<Connection, ConnectError> {
        if wants_http2 {
            let pool = self.http2.borrow_mut().entry(address.to_owned()).or_default().clone();
            return pool.connect(&self.dialer, address).await.map(Connection::Http2);
        }
        let stream = self.dialer.connect(address, false).await?;
        Ok(Connection::Http1(Http1::new(address, stream, &self.dialer.limits)))
    }

    /// Keeps a connection whose request is over.
    pub fn keep(&self, mut connection: Box<Http1>) {
        if !connection.is_open() || self.dialer.limits.instance_idle_timeout.is_zero() {
            return;
        }
        let kept = Idle { connection, since: Instant::now() };
        let mut idle = self.idle.borrow_mut();
        match idle.get_mut(&kept.connection.address) {
            Some(idle) if idle.len() < IDLE_MAX => idle.push(kept),
            Some(_) => {}
            None => drop(idle.insert(kept.connection.address.clone(), vec![kept])),
        }
    }

    /// Closes the idle connections to all other addresses, and old ones. Requests under way end as
    /// usual.
    pub fn retain(&self, addresses: &BTreeSet<String>) {
        let time_max = self.dialer.limits.instance_idle_timeout;
        self.idle.borrow_mut().retain(|address, idle| {
            idle.retain_mut(|idle| idle.connection.is_open() && idle.since.elapsed() < time_max);
            addresses.contains(address)
        });
        self.http2.borrow_mut().retain(|address, pool| {
            pool.close_unused();
            addresses.contains(address)
        });
    }
}

impl Dialer {
    /// Connects to an instance by TCP, and by TLS if it needs that.
    ///
    /// # Errors
    /// The reason.
    pub async fn connect(
        &self,
        address: &str,
        wants_http2: bool,
    ) -> Result<InstanceStream, ConnectError> {
        let connects = async {
            // No pings of HTTP/2 watch it: servers of gRPC close a connection with many.
            let stream = TcpStream::connect(address).await?;
            let socket = Socket::new(stream, self.limits.dead_peer_timeout, None);
            match &self.tls {
                None => Ok(Either::Left(socket)),
                Some(tls) => tls.connect(address, socket, wants_http2).await,
            }
        };
        let time = self.connect_timeout;
        let late = |_| ConnectError::Unreachable(format!("no connection within {time:?}"));
        let failed = |error: io::Error| match Errno::from_io_error(&error) {
            Some(Errno::MFILE | Errno::NFILE | Errno::ADDRNOTAVAIL) => {
                ConnectError::Exhausted(error.to_string())
            }
            _ => ConnectError::Unreachable(error.to_string()),
        };
        timeout(time, connects).await.map_err(late)?.map_err(failed)
    }
}

impl Connection {
    /// Sends a request, and waits for the head of the answer.
    ///
    /// # Errors
    /// If there is none. The head of the request is then unchanged.
    pub async fn send(
        self,
        request: &mut Request<RequestBody>,
        interim: &Interim<'_>,
    ) -> Result<Response<InstanceBody>, SendError> {
        let mut connection = match self {
            Connection::Http1(connection) => connection,
            Connection::Http2(stream) => {
                // Boxed, so that other requests do not carry its memory.
                let response = Box::pin(stream.send(request, interim)).await?;
                return Ok(response.map(|body| InstanceBody::Http2(body.into())));
            }
        };
        if !connection.is_open() {
            return Err(SendError::NotSent);
        }
        match connection.send(request, interim).await {
            Ok(head) => Ok(head.map(|()| InstanceBody::Http1(connection))),
            Err(error @ Http1Error::RequestBody) => Err(SendError::Client(error.into())),
            Err(error @ (Http1Error::Closed | Http1Error::Io(_))) => {
                Err(SendError::Broken(error.into()))
            }
            Err(error) => Err(SendError::Invalid(error.into())),
        }
    }
}

/// The idle connections to one instance.
const IDLE_MAX: usize = 1024;
