//! Instances of a service: small web servers that answer with their name. Their health can be
//! switched off while they still serve, so that only a check notices.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::json;
use tribune_testkit::Agent;

use super::acl;

/// One instance, which serves until the process ends.
pub struct Sample {
    id: &'static str,
    address: SocketAddr,
    is_healthy: Arc<AtomicBool>,
}

impl Sample {
    /// Starts the server.
    pub fn start(id: &'static str, address: impl Into<SocketAddr>) -> Result<Self> {
        let address = address.into();
        let listener = TcpListener::bind(address).with_context(|| address.to_string())?;
        let is_healthy = Arc::new(AtomicBool::new(true));
        let healthy = Arc::clone(&is_healthy);
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                // A client may close the connection early.
                let _ = serve(&stream, id, healthy.load(Ordering::Relaxed));
            }
        });
        Ok(Self { id, address, is_healthy })
    }

    /// Makes its check fail, or pass again. Other requests still succeed.
    pub fn set_healthy(&self, healthy: bool) {
        self.is_healthy.store(healthy, Ordering::Relaxed);
    }

    /// Registers the instance with its address and a health check every second.
    pub fn register(&self, agent: &Agent, service: &str, tags: &[&str]) -> Result<()> {
        let body = json!({
            "ID": self.id, "Name": service, "Tags": tags,
            "Address": self.address.ip().to_string(), "Port": self.address.port(),
            "Check": {
                "HTTP": format!("http://{}/health", self.address),
                "Interval": "1s", "Timeout": "1s", "Status": "passing",
            },
        });
        acl::put(agent, REGISTER, &body.to_string()).map(drop)
    }

    pub fn deregister(&self, agent: &Agent) -> Result<()> {
        acl::put(agent, &format!("/v1/agent/service/deregister/{}", self.id), "").map(drop)
    }
}

fn serve(mut stream: &TcpStream, id: &str, is_healthy: bool) -> Result<()> {
    stream.set_read_timeout(Some(PATIENCE))?;
    stream.set_write_timeout(Some(PATIENCE))?;
    let mut lines = BufReader::new(stream).lines();
    let first = lines.next().context("no request")??;
    for line in lines {
        if line?.is_empty() {
            break;
        }
    }
    let path = first.split(' ').nth(1).unwrap_or_default();
    let (status, body) = match path {
        "/health" if is_healthy => ("200 OK", "healthy\n".to_owned()),
        "/health" => ("503 Service Unavailable", "not healthy\n".to_owned()),
        "/metrics" => ("200 OK", "sample_requests_total 1\n".to_owned()),
        _ => ("200 OK", id.to_owned()),
    };
    write!(
        stream,
        "HTTP/1.1 {status}\r\nContent-Type: text/plain\r\nContent-Length: {}\r\n\
         Connection: close\r\n\r\n{body}",
        body.len()
    )?;
    Ok(())
}

pub const REGISTER: &str = "/v1/agent/service/register";
/// Clients are on this machine. A silent one must not delay the others.
const PATIENCE: Duration = Duration::from_secs(1);
