//! The mesh of the demonstration: the samples call each other, and an intention denies one of them.

use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::time::Duration;

use serde_json::{Value, json};
use tribune_client::{Client, Config, raw};

/// Each source and destination.
const CALLS: [(&str, &str); 3] = [("web", "api"), ("api", "flaky"), ("web", "flaky")];
const CALL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) fn entries() -> [Value; 2] {
    let sources = json!([{ "Name": "web", "Action": "deny" }]);
    [
        json!({ "Kind": "proxy-defaults", "Name": "global", "Config": { "protocol": "http" } }),
        json!({ "Kind": "service-intentions", "Name": "flaky", "Sources": sources }),
    ]
}

/// The sidecar of a sample. The ports of its upstreams are added to `ports`.
pub(super) fn sidecar(name: &str, ports: &mut Vec<u16>) -> io::Result<Value> {
    let free_port =
        || Ok::<_, io::Error>(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?.port());
    let mut upstreams = Vec::new();
    for (_, destination) in CALLS.iter().filter(|(source, _)| *source == name) {
        ports.push(free_port()?);
        upstreams.push(json!({ "DestinationName": destination, "LocalBindPort": ports.last() }));
    }
    Ok(json!({ "Port": free_port()?, "Proxy": { "Upstreams": upstreams } }))
}

/// Sends requests to these upstreams. Some fail on purpose.
pub(super) async fn call_forever(ports: Vec<u16>) {
    let clients = Vec::from_iter(
        ports.iter().flat_map(|port| Client::new(Config::new(format!("127.0.0.1:{port}")))),
    );
    // By then, the first checks have run.
    tokio::time::sleep(Duration::from_secs(2)).await;
    loop {
        for client in &clients {
            let _ = raw::get(client, "/", "", &[]).await;
        }
        tokio::time::sleep(CALL_INTERVAL).await;
    }
}
