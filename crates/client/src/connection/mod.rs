//! A small pool of HTTP/1.1 connections to one agent.
//! Invariant: a request that reached a connection is repeated only when it cannot change anything,
//! so no write is ever sent twice by this file.

mod lookup;
#[cfg(feature = "internals")]
pub mod outside;
pub(crate) mod proxy;
pub mod race;
pub mod wire;

use std::error::Error;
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
use crate::tls::{TlsFiles, config_of_api, shake};

/// Idle connections that stay open. More requests at once open more connections, which are closed
/// after use, so that a burst does not hold sockets forever.
const IDLE_CONNECTIONS_MAX: usize = 32;
/// The limit of an answer: more than any list of an agent, less than would exhaust the memory.
const ANSWER_BYTES_MAX: usize = 1 << 30;

pub(crate) struct Pool {
    pub(crate) endpoint: Endpoint,
    /// None: the agent has no TLS.
    tls: Option<Arc<ClientConfig>>,
    /// The name that the agent's certificate must have; that of the host if empty.
    server_name: String,
    pub(crate) proxy: Option<Proxy>,
    idle: Mutex<Vec<Connection>>,
}

#[derive(Debug)]
pub(crate) struct Connection {
    sender: SendRequest<RequestBody>,
    /// The task that reads and writes the socket. It ends with the connection and closes the
    /// socket, so an abandoned blocking query costs the agent nothing.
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

    /// The proxy that reads the requests itself: each names the agent, and the user of the proxy.
    pub(crate) fn forwarding_proxy(&self) -> Option<&Proxy> {
        self.proxy
            .as_ref()
            .filter(|proxy| proxy.kind != ProxyKind::Socks5 && self.tls.is_none())
    }

    /// One request and its whole answer. A new connection may take `connect_time_max`.
    pub(crate) async fn send(
        &self,
        request: Request<Full<Bytes>>,
        connect_time_max: Duration,
    ) -> Result<Response<Bytes>, Cause> {
        let copy = (request.method() == Method::GET).then(|| request.clone());
        let mut request = request.map(request_body);
        while let Some(mut connection) = self.take_idle() {
            if connection.sender.ready().await.is_err() {
                continue;
            }
            match connection.sender.try_send_request(request).await {
                Ok(response) => return self.finish(connection, response).await,
                Err(mut failed) => match (failed.take_message(), &copy) {
                    // The agent had closed the idle connection: nothing was sent.
                    (Some(unsent), _) => request = unsent,
                    (None, Some(copy)) => request = copy.clone().map(request_body),
                    (None, None) => return Err(failed.into_error().into()),
                },
            }
        }
        let (connection, response) = self.open(request, connect_time_max).await?;
        self.finish(connection, response).await
    }

    /// One request on a new connection, and the beginning of its answer.
    pub(crate) async fn open(
        &self,
        request: Request<RequestBody>,
        connect_time_max: Duration,
    ) -> Result<(Connection, Response<Incoming>), Cause> {
        let mut connection = self.connect(connect_time_max).await?;
        let response = connection.sender.send_request(request).await?;
        Ok((connection, response))
    }

    /// The same with the whole answer.
    pub(crate) async fn upload(
        &self,
        request: Request<RequestBody>,
        connect_time_max: Duration,
    ) -> Result<Response<Bytes>, Cause> {
        let (_connection, response) = self.open(request, connect_time_max).await?;
        whole(response).await
    }

    /// Closes the idle connections. If one does not answer, the others will not do so either.
    pub(crate) fn close_idle(&self) {
        self.idle().clear();
    }

    async fn finish(
        &self,
        connection: Connection,
        response: Response<Incoming>,
    ) -> Result<Response<Bytes>, Cause> {
        let response = whole(response).await?;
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
        // A panic leaves the list whole: push and pop do not fail half-way.
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Connects to the agent at `host` and `port` by a proxy.
    async fn open_by(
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
            let tls = config_of_api(&TlsFiles::default(), true).map_err(|why| why.to_string())?;
            stream = Box::new(shake(Arc::new(tls), &[&proxy.host], stream).await?);
        }
        match self.tls {
            Some(_) => Ok(Box::new(proxy.open_tunnel(stream, &agent).await?)),
            None => Ok(stream),
        }
    }

    async fn connect(&self, time_max: Duration) -> Result<Connection, Cause> {
        let (stream, host): (Box<dyn Stream>, &str) = match &self.endpoint {
            Endpoint::Tcp { host, .. } => {
                let port = self.endpoint.port();
                let stream: Box<dyn Stream> = match &self.proxy {
                    Some(proxy) => {
                        let opening = self.open_by(proxy, (host, port), time_max);
                        let late = |elapsed| Cause::late("i/o timeout", elapsed);
                        let opened = timeout(time_max, opening).await.map_err(late).flatten();
                        opened.map_err(|cause| cause.within("proxyconnect tcp"))?
                    }
                    None => Box::new(dial_tcp(host, port, time_max).await?),
                };
                (stream, host)
            }
            Endpoint::Unix(path) => {
                let dialled = dial(UnixStream::connect(path), time_max).await;
                let place = || format!("dial unix {}", path.display());
                let stream = dialled.map_err(|cause| cause.within(&place()))?;
                (Box::new(stream), "localhost")
            }
        };
        let Some(tls) = &self.tls else {
            return handshake(stream).await;
        };
        let names = [self.server_name.as_str(), host];
        let shaking = shake(tls.clone(), &names, stream);
        let late = |elapsed| Cause::late("TLS handshake timeout", elapsed);
        let shaken = timeout(time_max, shaking).await.map_err(late).flatten();
        let stream = shaken.map_err(without_tls)?;
        handshake(Box::new(stream)).await
    }
}

async fn whole(response: Response<Incoming>) -> Result<Response<Bytes>, Cause> {
    let (head, body) = response.into_parts();
    let body = Limited::new(body, ANSWER_BYTES_MAX);
    let cut = |error: Box<dyn Error + Send + Sync>| {
        Cause::new(ErrorKind::Disconnected, error.to_string(), error)
    };
    let body = body.collect().await.map_err(cut)?.to_bytes();
    Ok(Response::from_parts(head, body))
}

/// The text for a server without TLS is that of Go.
fn without_tls(cause: Cause) -> Cause {
    if cause.is_plain_text() {
        Cause::new(
            ErrorKind::Tls,
            "http: server gave HTTP response to HTTPS client",
            String::from(cause),
        )
    } else {
        cause
    }
}

async fn dial_tcp(host: &str, port: u16, time_max: Duration) -> Result<TcpStream, Cause> {
    let place = || format!("dial tcp {}", host_and_port(host, port));
    let connecting = async {
        let lookup = async { lookup_host((host, port)).await.map(Vec::from_iter) };
        let addresses = lookup::unless_remembered(host_and_port(host, port), lookup).await?;
        race::connect(addresses)
            .await
            .map_err(|last| last.map_or_else(|| io::Error::other("no such host"), |(_, why)| why))
    };
    let dialled = dial(connecting, time_max).await;
    let stream = dialled.map_err(|cause| cause.within(&place()))?;
    // Small requests must not wait for the acknowledgement of the one before.
    stream.set_nodelay(true)?;
    Ok(stream)
}

async fn dial<S>(
    connecting: impl Future<Output = io::Result<S>>,
    time_max: Duration,
) -> Result<S, Cause> {
    match timeout(time_max, connecting).await {
        Ok(Ok(stream)) => Ok(stream),
        Ok(Err(error)) if error.raw_os_error().is_some() => {
            Err(Cause::from(error).within("connect"))
        }
        Ok(Err(error)) => Err(error.into()),
        Err(elapsed) => Err(Cause::late("i/o timeout", elapsed)),
    }
}

async fn handshake(stream: Box<dyn Stream>) -> Result<Connection, Cause> {
    let (sender, driver) = http1::handshake(TokioIo::new(stream)).await?;
    let mut tasks = JoinSet::new();
    // The caller has the error from the sender.
    tasks.spawn(driver.map(drop).boxed());
    Ok(Connection {
        sender,
        _driver: tasks,
    })
}
