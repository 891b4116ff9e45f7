//! A small pool of HTTP/1.1 connections to one agent.
//!
//! A new connection is opened in three steps: dial the agent or its proxy, perform the TLS
//! handshake if TLS is configured, and start HTTP. Only `Pool::send` reuses connections.
//!
//! Invariant: once a request has been written to a connection, it is retried only if it is a `GET`.
//! The pool therefore never sends a write twice.

mod lookup;
#[cfg(feature = "internals")]
pub mod outside;
pub(crate) mod proxy;
pub mod race;
pub mod wire;

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use tokio::net::{TcpStream, UnixStream, lookup_host};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tribune_api::address::host_and_port;

use self::proxy::{Proxy, ProxyKind};
use self::wire::{RequestBody, Stream, request_body};
use crate::config::Endpoint;
use crate::error::{Cause, ErrorKind};
use crate::tls::{TlsFiles, config_of_api, shake as tls_handshake};

/// The maximum number of idle connections to keep open. A burst of requests may open more, but the
/// extra ones are closed after use, so that they do not hold sockets forever.
const IDLE_CONNECTIONS_MAX: usize = 32;
/// Limits the size of a response, so that it cannot exhaust the memory. The limit is larger than
/// any list that an agent returns.
const ANSWER_BYTES_MAX: usize = 1 << 30;

pub(crate) struct Pool {
    pub(crate) endpoint: Endpoint,
    /// The TLS settings, or `None` if the agent is reached without TLS.
    tls: Option<Arc<ClientConfig>>,
    /// The name that the agent's certificate must contain. If it is empty, the host name is used.
    server_name: String,
    pub(crate) proxy: Option<Proxy>,
    idle: Mutex<Vec<Connection>>,
}

#[derive(Debug)]
pub(crate) struct Connection {
    sender: SendRequest<RequestBody>,
    /// The task that drives the socket. Dropping the connection cancels the task and closes the
    /// socket, so that the agent stops working on an abandoned blocking query.
    _driver: JoinSet<()>,
}

impl Pool {
    pub(crate) fn new(
        endpoint: Endpoint,
        tls: Option<Arc<ClientConfig>>,
        server_name: String,
        proxy: Option<Proxy>,
    ) -> Self {
        Pool {
            endpoint,
            tls,
            server_name,
            proxy,
            idle: Mutex::default(),
        }
    }

    /// Returns the proxy if it forwards plain HTTP requests, as opposed to tunnelling bytes. Each
    /// request must then contain the agent's absolute URL and the credentials for the proxy.
    pub(crate) fn forwarding_proxy(&self) -> Option<&Proxy> {
        if self.tls.is_some() {
            return None;
        }
        self.proxy
            .as_ref()
            .filter(|proxy| proxy.kind != ProxyKind::Socks5)
    }

    /// Sends a request and reads its whole response, on an idle connection if there is one. Opening
    /// a new connection may take up to `connect_time_max`.
    pub(crate) async fn send(
        &self,
        request: Request<Full<Bytes>>,
        connect_time_max: Duration,
    ) -> Result<Response<Bytes>, Cause> {
        // Only a `GET` is safe to send again if an idle connection breaks.
        let copy_for_retry = if request.method() == Method::GET {
            Some(request.clone())
        } else {
            None
        };
        let mut request = request.map(request_body);
        while let Some(mut connection) = self.take_idle() {
            if connection.sender.ready().await.is_err() {
                continue;
            }
            match connection.sender.try_send_request(request).await {
                Ok(response) => return self.read_and_keep(connection, response).await,
                Err(mut failed) => {
                    if let Some(unsent) = failed.take_message() {
                        // The agent had closed the idle connection: nothing was sent.
                        request = unsent;
                    } else if let Some(copy) = &copy_for_retry {
                        // The request may have been sent, but it is safe to repeat.
                        request = copy.clone().map(request_body);
                    } else {
                        return Err(failed.into_error().into());
                    }
                }
            }
        }
        let (connection, response) = self.open(request, connect_time_max).await?;
        self.read_and_keep(connection, response).await
    }

    /// Sends a request on a new connection, and returns once the response headers have arrived.
    pub(crate) async fn open(
        &self,
        request: Request<RequestBody>,
        connect_time_max: Duration,
    ) -> Result<(Connection, Response<Incoming>), Cause> {
        let mut connection = self.connect(connect_time_max).await?;
        let response = connection.sender.send_request(request).await?;
        Ok((connection, response))
    }

    /// Sends a request on a new connection, and reads its whole response.
    pub(crate) async fn upload(
        &self,
        request: Request<RequestBody>,
        connect_time_max: Duration,
    ) -> Result<Response<Bytes>, Cause> {
        let (_connection, response) = self.open(request, connect_time_max).await?;
        read_body(response).await
    }

    /// Closes all idle connections. The client calls this when a request has timed out, because if
    /// one connection to the agent hangs, the others probably do too.
    pub(crate) fn close_idle(&self) {
        self.idle().clear();
    }

    /// Reads the response body, and then returns the connection to the pool if there is room.
    async fn read_and_keep(
        &self,
        connection: Connection,
        response: Response<Incoming>,
    ) -> Result<Response<Bytes>, Cause> {
        let response = read_body(response).await?;
        let mut idle = self.idle();
        if idle.len() < IDLE_CONNECTIONS_MAX && !connection.sender.is_closed() {
            idle.push(connection);
        }
        Ok(response)
    }

    fn take_idle(&self) -> Option<Connection> {
        self.idle().pop()
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Connection>> {
        // A poisoned lock is safe to use, because no operation on the list can fail halfway.
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Connects to the agent at `host` and `port` through a proxy.
    async fn connect_through_proxy(
        &self,
        proxy: &Proxy,
        (host, port): (&str, u16),
        time_max: Duration,
    ) -> Result<Box<dyn Stream>, Cause> {
        let agent = host_and_port(host, port);
        if proxy.kind == ProxyKind::Socks5 {
            return Ok(Box::new(proxy.open_by_socks(&agent).await?));
        }
        let dialled = dial_tcp(&proxy.host, proxy.port, time_max).await?;
        let mut stream: Box<dyn Stream> = Box::new(dialled);
        if proxy.kind == ProxyKind::Https {
            let verify = true;
            let tls =
                config_of_api(&TlsFiles::default(), verify).map_err(|error| error.to_string())?;
            stream = Box::new(tls_handshake(Arc::new(tls), &[&proxy.host], stream).await?);
        }
        // TLS to the agent needs a tunnel. Plain requests are sent to the proxy, which forwards
        // them.
        match self.tls {
            Some(_) => Ok(Box::new(proxy.open_tunnel(stream, &agent).await?)),
            None => Ok(stream),
        }
    }

    /// Opens a new connection to the agent. `time_max` applies to dialling, and again to the TLS
    /// handshake. The errors are worded like those of Go's HTTP client.
    async fn connect(&self, time_max: Duration) -> Result<Connection, Cause> {
        let (stream, host): (Box<dyn Stream>, &str) = match &self.endpoint {
            Endpoint::Tcp { host, .. } => {
                let port = self.endpoint.port();
                let stream: Box<dyn Stream> = match &self.proxy {
                    Some(proxy) => {
                        let opening = self.connect_through_proxy(proxy, (host, port), time_max);
                        timeout(time_max, opening)
                            .await
                            .map_err(|elapsed| Cause::timed_out("i/o timeout", elapsed))
                            .flatten()
                            .map_err(|cause| cause.with_context("proxyconnect tcp"))?
                    }
                    None => Box::new(dial_tcp(host, port, time_max).await?),
                };
                (stream, host)
            }
            Endpoint::Unix(path) => {
                let dialled = dial(UnixStream::connect(path), time_max).await;
                let stream = dialled.map_err(|cause| {
                    cause.with_context(&format!("dial unix {}", path.display()))
                })?;
                (Box::new(stream), "localhost")
            }
        };

        let Some(tls) = &self.tls else {
            return http_handshake(stream).await;
        };
        let names = [self.server_name.as_str(), host];
        let stream = timeout(time_max, tls_handshake(tls.clone(), &names, stream))
            .await
            .map_err(|elapsed| Cause::timed_out("TLS handshake timeout", elapsed))
            .flatten()
            .map_err(explain_plain_http)?;
        http_handshake(Box::new(stream)).await
    }
}

async fn read_body(response: Response<Incoming>) -> Result<Response<Bytes>, Cause> {
    let (head, body) = response.into_parts();
    let body = Limited::new(body, ANSWER_BYTES_MAX);
    let body = body
        .collect()
        .await
        .map_err(|error| Cause::new(ErrorKind::Disconnected, error.to_string(), error))?
        .to_bytes();
    Ok(Response::from_parts(head, body))
}

/// Rewords the handshake error from a server that does not speak TLS, so that it matches the
/// message of Go's HTTP client. Any other error is returned unchanged.
fn explain_plain_http(cause: Cause) -> Cause {
    if cause.is_plain_text() {
        cause.with_text("http: server gave HTTP response to HTTPS client")
    } else {
        cause
    }
}

async fn dial_tcp(host: &str, port: u16, time_max: Duration) -> Result<TcpStream, Cause> {
    let connecting = async {
        let lookup = async { lookup_host((host, port)).await.map(Iterator::collect) };
        let addresses = lookup::resolve_cached(host_and_port(host, port), lookup).await?;
        match race::connect(addresses).await {
            Ok(stream) => Ok(stream),
            Err(Some((_last_address, error))) => Err(error),
            Err(None) => Err(io::Error::other("no such host")),
        }
    };
    let dialled = dial(connecting, time_max).await;
    let stream = dialled
        .map_err(|cause| cause.with_context(&format!("dial tcp {}", host_and_port(host, port))))?;
    // Nagle's algorithm would delay a small request until the previous packet is acknowledged.
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Waits up to `time_max` for a socket to connect.
async fn dial<S>(
    connecting: impl Future<Output = io::Result<S>>,
    time_max: Duration,
) -> Result<S, Cause> {
    match timeout(time_max, connecting).await {
        Ok(Ok(stream)) => Ok(stream),
        Ok(Err(error)) if error.raw_os_error().is_some() => {
            Err(Cause::from(error).with_context("connect"))
        }
        Ok(Err(error)) => Err(error.into()),
        Err(elapsed) => Err(Cause::timed_out("i/o timeout", elapsed)),
    }
}

/// Starts HTTP/1.1 on `stream`, and spawns the task that reads and writes it.
async fn http_handshake(stream: Box<dyn Stream>) -> Result<Connection, Cause> {
    let (sender, driver) = http1::handshake(TokioIo::new(stream)).await?;
    let mut tasks = JoinSet::new();
    // The driver's error can be dropped, because the caller also gets it through `sender`.
    tasks.spawn(driver.map(drop).boxed());
    Ok(Connection {
        sender,
        _driver: tasks,
    })
}
