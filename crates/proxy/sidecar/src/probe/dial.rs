//! Connects to one address in separate stages, so that a probe can say which of them fails.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{Instant, timeout_at};
use tokio_rustls::TlsConnector;
use tribune_outcomes::probe::{ProbeStep, Stage};

pub(super) type TlsStream = tokio_rustls::client::TlsStream<TcpStream>;

/// A probe of one instance. The error of each method is the step that has failed.
pub(super) struct Dial {
    /// The instance's host and port.
    pub address: String,
    pub deadline: Instant,
    /// The steps that have been taken so far.
    pub steps: Vec<ProbeStep>,
    resolved: Vec<SocketAddr>,
}

impl Dial {
    pub fn new(address: String, deadline: Instant) -> Dial {
        Dial {
            address,
            deadline,
            steps: Vec::new(),
            resolved: Vec::new(),
        }
    }

    /// Resolves the address if it contains a host name, and opens a TCP connection.
    pub async fn connect(&mut self) -> Result<TcpStream, ProbeStep> {
        self.resolve().await?;
        let socket = self.reconnect().await?;
        let detail = format!("connected to {}", self.address);
        self.steps.push(ProbeStep::passed(Stage::Tcp, detail));
        Ok(socket)
    }

    async fn resolve(&mut self) -> Result<(), ProbeStep> {
        let address = &self.address;
        if let Ok(numeric) = address.parse() {
            self.resolved = vec![numeric];
            return Ok(());
        }
        let found = self.in_time(lookup_host(address)).await.map_err(|error| {
            ProbeStep::failed(Stage::Name, format!("cannot resolve {address}: {error}"))
        })?;
        self.resolved = found.collect();
        let ips: Vec<_> = self.resolved.iter().map(|at| at.ip().to_string()).collect();
        let detail = format!("{address} is at {}", ips.join(", "));
        self.steps.push(ProbeStep::passed(Stage::Name, detail));
        Ok(())
    }

    /// Opens a TCP connection to the address that `connect` has resolved.
    pub async fn reconnect(&self) -> Result<TcpStream, ProbeStep> {
        let connected = self.in_time(TcpStream::connect(&*self.resolved)).await;
        connected.map_err(|error| {
            let detail = format!("cannot connect to {}: {error}", self.address);
            ProbeStep::failed(Stage::Tcp, detail)
        })
    }

    /// Performs a TLS handshake. An empty `server_name` stands for the instance's host, as it does
    /// for real calls.
    pub async fn handshake(
        &self,
        socket: TcpStream,
        config: Arc<ClientConfig>,
        server_name: &str,
    ) -> Result<TlsStream, ProbeStep> {
        let name = if server_name.is_empty() {
            self.host()
        } else {
            server_name
        };
        let handshake = async {
            let name = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
            TlsConnector::from(config).connect(name, socket).await
        };
        let finished = self.in_time(handshake).await;
        finished.map_err(|error| tls_failure(&self.address, &error))
    }

    fn host(&self) -> &str {
        let parts = self.address.rsplit_once(':');
        let host = parts.map_or(self.address.as_str(), |(host, _port)| host);
        host.trim_matches(['[', ']'])
    }

    async fn in_time<T>(&self, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        timeout_at(self.deadline, work).await?
    }
}

pub(super) fn tls_failure(address: &str, error: &io::Error) -> ProbeStep {
    ProbeStep::failed(Stage::Tls, format!("TLS with {address} failed: {error}"))
}
