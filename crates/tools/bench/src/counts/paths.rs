//! The main paths, with one client that sends one request at a time, as in a quiet cluster.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tokio::net::UdpSocket;
use tokio::time::{sleep, timeout};
use tribune_testkit::{command, free_port};

use crate::cases::balancer::front_door::{Site, URL};
use crate::cases::catalog::bulk_register;
use crate::cases::dns::question;
use crate::server::{Mode, Server};
use crate::wire::Connection;

/// Each with the size at which it is counted.
pub const PATHS: [(&str, usize); 8] = [
    ("put", 0),
    ("get", 0),
    ("health", 100),
    ("dns", 10),
    ("watch", 0),
    ("balancer", 1),
    ("sidecar", 1),
    ("front-door", 1),
];
const VALUE: [u8; 256] = [b'v'; 256];
/// Lets the program finish an operation, so that it never handles two in one turn.
const PAUSE: Duration = Duration::from_millis(3);
const OPERATION_TIME_MAX: Duration = Duration::from_secs(60);

pub struct Workload {
    client: Connection,
    operation: Operation,
    count: usize,
    _watchers: Vec<Connection>,
    /// The first is the process on the path.
    pub servers: Vec<Server>,
    _site: Option<Site>,
}

enum Operation {
    /// Of a new key.
    Put,
    Get(&'static str),
    Dns(UdpSocket),
    /// A blocking query with its last index, and the put that ends it.
    Watch(Connection, u64),
}

impl Workload {
    /// Only the process on the path is started with `counted`. `size` is the number of instances,
    /// or of other watchers.
    pub async fn start(
        path: &str,
        size: usize,
        program: &Path,
        counted: &Path,
    ) -> Result<Workload> {
        if ["balancer", "sidecar"].contains(&path) {
            return Workload::of_proxy(path == "sidecar", size, program, counted).await;
        }
        if path == "front-door" {
            return Workload::of_front_door(program, counted).await;
        }
        let server = Server::agent(counted, Mode::Durable)?;
        let mut client = server.connect().await?;
        client.ask("PUT", "/v1/kv/key", &VALUE).await?.good()?;
        let mut _watchers = Vec::new();
        for key in (0..size).filter(|_| path == "watch") {
            let mut watcher = server.connect().await?;
            watcher
                .send("GET", &format!("/v1/kv/{key}?index=999999"), b"")
                .await?;
            _watchers.push(watcher);
        }
        let operation = match path {
            "put" => Operation::Put,
            "get" => Operation::Get("/v1/kv/key"),
            "watch" => Operation::Watch(
                server.connect().await?,
                client.ask("GET", "/v1/kv/key", b"").await?.index,
            ),
            "health" => {
                bulk_register(&server, 1, size).await?;
                Operation::Get("/v1/health/service/s0?passing")
            }
            _ => {
                bulk_register(&server, 1, size).await?;
                let socket = UdpSocket::bind("127.0.0.1:0").await?;
                socket.connect(server.dns()?).await?;
                Operation::Dns(socket)
            }
        };
        Ok(Workload {
            client,
            operation,
            count: 0,
            _watchers,
            servers: vec![server],
            _site: None,
        })
    }

    /// The sidecar calls its own service, so it counts both ends of a request.
    async fn of_proxy(
        is_sidecar: bool,
        size: usize,
        program: &Path,
        counted: &Path,
    ) -> Result<Workload> {
        let agent = Server::agent(program, Mode::Dev)?;
        let origin = Server::bare(1024)?;
        let mut api = agent.connect().await?;
        let mut run = command(counted);
        let [own, entry, public] = [origin.http.port(), free_port(), free_port()];
        let listen = SocketAddr::from((Ipv4Addr::LOCALHOST, entry));
        let mut sidecar = String::new();
        if is_sidecar {
            let defaults = br#"{"Kind": "service-defaults", "Name": "web", "Protocol": "http"}"#;
            api.ask("PUT", "/v1/config", defaults).await?.good()?;
            sidecar = format!(
                r#", "Connect": {{"SidecarService": {{"Port": {public},
                "Check": {{"TTL": "1h", "Status": "passing"}}, "Proxy":
                {{"Upstreams": [{{"DestinationName": "web", "LocalBindPort": {entry}}}]}}}}}}"#
            );
            run.args(["connect", "proxy", "-sidecar-for=web0"]);
        } else {
            run.args(["lb", "-service=web", &format!("-listen={listen}")]);
        }
        for id in 0..size {
            let service = format!(r#"{{"ID": "web{id}", "Name": "web", "Port": {own}{sidecar}}}"#);
            api.ask("PUT", "/v1/agent/service/register", service.as_bytes())
                .await?
                .good()?;
        }
        let proxy = Server::start(
            "proxy",
            run.arg(format!("-http-addr={}", agent.http)),
            listen,
        )?;
        let mut client = proxy.connect().await?;
        // Under callgrind, the first handshake may time out.
        let first = async {
            while client.ask("GET", "/", b"").await?.status != 200 {
                sleep(PAUSE).await;
            }
            anyhow::Ok(())
        };
        timeout(OPERATION_TIME_MAX, first).await??;
        Ok(Workload {
            client,
            operation: Operation::Get("/"),
            count: 0,
            _watchers: Vec::new(),
            servers: vec![proxy, origin, agent],
            _site: None,
        })
    }

    /// With a route from a tag, TLS and an access log.
    async fn of_front_door(program: &Path, counted: &Path) -> Result<Workload> {
        let site = Site::start(program).await?;
        let balancer = site.tribune(counted)?;
        site.wait_for_route(&balancer).await?;
        Ok(Workload {
            client: site.connect(&balancer).await?,
            operation: Operation::Get(URL),
            count: 0,
            _watchers: Vec::new(),
            servers: vec![balancer],
            _site: Some(site),
        })
    }

    /// Returns the latency.
    pub async fn operate(&mut self) -> Result<Duration> {
        let mut began = Instant::now();
        self.count += 1;
        let client = &mut self.client;
        let count = self.count;
        match &mut self.operation {
            Operation::Put => {
                _ = client
                    .ask("PUT", &format!("/v1/kv/{count:08}"), &VALUE)
                    .await?
                    .good()?
            }
            Operation::Get(path) => _ = client.ask("GET", path, b"").await?.good()?,
            Operation::Dns(socket) => {
                let mut answer = [0; 512];
                socket.send(&question(1, 0)).await?;
                timeout(OPERATION_TIME_MAX, socket.recv(&mut answer)).await??;
                ensure!(answer[7] > 0, "an answer has no records");
            }
            Operation::Watch(watcher, index) => {
                watcher
                    .send("GET", &format!("/v1/kv/key?index={index}"), b"")
                    .await?;
                sleep(PAUSE).await;
                began = Instant::now();
                client
                    .ask("PUT", &format!("/v1/kv/key?flags={count}"), &VALUE)
                    .await?
                    .good()?;
                *index = watcher.receive().await?.good()?.index;
            }
        }
        let latency = began.elapsed();
        sleep(PAUSE).await;
        Ok(latency)
    }
}
