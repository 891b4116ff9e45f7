//! The same key/value loads on durable servers of Tribune, Consul and etcd. `consul` and
//! `etcd` must be in the PATH. The clients of etcd share one gRPC connection, as its library does.
//! The floor for writes takes its turn directly after Tribune's puts.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpStream;
use tokio::time::interval;
use tribune_bench::report::Report;
use tribune_testkit::{AgentCommand, command, free_port, http, wait_until};

use super::kv::{get_request, put_request, puts_of_floor};
use super::run::{SETTLE, millis};
use crate::Options;
use crate::load::{self, Client, Request, Until};
use crate::server::{Mode, Server, data_directory};

const KEYS: usize = 50_000;
const QUIET_INTERVAL: Duration = Duration::from_millis(5);
const QUIET_CPU: &str = "three servers, CPU per write at 200 a second";
const PUTS: &str = "put, 64 clients";
const CLUSTER_PUTS: &str = "three servers, put, 64 clients";

pub async fn compare(options: &Options, report: &mut Report) -> Result<()> {
    let data = data_directory()?;
    let keys = options.size(KEYS);
    let sizes = (keys, Until::Elapsed(options.span()));
    let server = Server::agent(&options.program, Mode::Durable)?;
    measure("Tribune", server, Server::connect, sizes, report).await?;
    report.note(
        format!("floor: {PUTS}"),
        "/s",
        puts_of_floor(64, options).await?.load.rate,
    );
    measure(
        "Consul",
        consul(&data.path().join("consul"))?,
        Server::connect,
        sizes,
        report,
    )
    .await?;
    let server = etcd(data.path(), 1)?.remove(0);
    let client = EtcdClient::open(server.http).await?;
    measure(
        "etcd",
        server,
        async |_: &Server| Ok(client.clone()),
        sizes,
        report,
    )
    .await?;
    note_ratios(PUTS, report);
    note_share(PUTS, report);
    Ok(())
}

/// Writes to the leader of three servers: at a rate that real clusters have, and at full load.
pub async fn clusters(options: &Options, report: &mut Report) -> Result<()> {
    let data = data_directory()?;
    let commands = AgentCommand::cluster(&options.program, data.path(), 3);
    let servers = Server::together(&commands)?;
    let leader = servers[0]
        .connect()
        .await?
        .ask("GET", "/v1/status/leader", b"")
        .await?
        .body;
    let leader = commands
        .iter()
        .find(|it| format!("\"{}\"", it.rpc()).as_bytes() == leader)
        .context("Tribune has no leader")?;
    let mut clients = load::connect(leader.http(), 64).await?;
    write_quietly("Tribune", &servers, &mut clients[0], options, report).await?;
    write_at_full_load("Tribune", clients, options, report).await?;
    drop(servers);

    let servers = Server::floor(data.path(), 3)?;
    write_at_full_load(
        "floor",
        load::connect(servers[0].http, 64).await?,
        options,
        report,
    )
    .await?;
    write_quietly(
        "floor",
        &servers,
        &mut servers[0].connect().await?,
        options,
        report,
    )
    .await?;
    drop(servers);

    let servers = etcd(data.path(), 3)?;
    let leads = |server: &&Server| {
        http::request(server.http, "GET", "/metrics", &[], None)
            .and_then(|it| it.good())
            .is_ok_and(|it| it.contains("etcd_server_is_leader 1"))
    };
    let mut client = EtcdClient::open(
        servers
            .iter()
            .find(leads)
            .context("etcd has no leader")?
            .http,
    )
    .await?;
    write_quietly("etcd", &servers, &mut client, options, report).await?;
    write_at_full_load("etcd", vec![client; 64], options, report).await?;
    note_ratios(QUIET_CPU, report);
    note_ratios(CLUSTER_PUTS, report);
    note_share(CLUSTER_PUTS, report);
    Ok(())
}

async fn write_quietly(
    name: &str,
    servers: &[Server],
    client: &mut impl Client,
    options: &Options,
    report: &mut Report,
) -> Result<()> {
    tokio::time::sleep(SETTLE).await;
    let cpu = || servers.iter().map(Server::cpu).sum::<Result<Duration>>();
    let before = cpu()?;
    let mut ticks = interval(QUIET_INTERVAL);
    let writes = options.size(600);
    let wake_ups = || servers.iter().map(Server::wake_ups).sum::<Result<u32>>();
    let woken_before = wake_ups()?;
    for request in (0..writes).map(put_request("a")) {
        ticks.tick().await;
        client.call(request).await?;
    }
    let each = cpu()?.saturating_sub(before) / u32::try_from(writes)?;
    report.note(format!("{name}: {QUIET_CPU}"), "ms", millis(each));
    let woken =
        f64::from(wake_ups()?.saturating_sub(woken_before)) / f64::from(u32::try_from(writes)?);
    report.note(
        format!("{name}: three servers, wake-ups per write"),
        "x",
        woken,
    );
    Ok(())
}

async fn write_at_full_load(
    name: &str,
    clients: Vec<impl Client>,
    options: &Options,
    report: &mut Report,
) -> Result<()> {
    let load = load::run_on(clients, Until::Elapsed(options.span()), put_request("b")).await?;
    report.note(format!("{name}: {CLUSTER_PUTS}"), "/s", load.rate);
    Ok(())
}

/// Compares Tribune with etcd, and the floor too: its ratio is the best that this machine allows.
fn note_ratios(what: &str, report: &mut Report) {
    let [tribune, floor, etcd] = ["Tribune", "floor", "etcd"].map(|name| format!("{name}: {what}"));
    report.note_ratio(&format!("{what}: ratio to etcd"), &tribune, &etcd);
    report.note_ratio(
        &format!("{what}: ratio of the floor to etcd"),
        &floor,
        &etcd,
    );
}

fn note_share(what: &str, report: &mut Report) {
    let [tribune, floor] = ["Tribune", "floor"].map(|name| format!("{name}: {what}"));
    report.note_ratio(&format!("{what}: share of the floor"), &tribune, &floor);
}

async fn measure<C: Client>(
    name: &str,
    server: Server,
    connect: impl AsyncFn(&Server) -> Result<C>,
    (keys, until): (usize, Until),
    report: &mut Report,
) -> Result<()> {
    let clients = async |count| {
        let mut open = Vec::new();
        for _ in 0..count {
            open.push(connect(&server).await?);
        }
        anyhow::Ok(open)
    };
    tokio::time::sleep(SETTLE).await;
    report.note(format!("{name}: memory at idle"), "MB", server.rss()? / 1e6);
    load::run_on(clients(64).await?, Until::Sent(keys), put_request("g")).await?;
    tokio::time::sleep(SETTLE).await;
    report.note(
        format!("{name}: memory with {keys} keys"),
        "MB",
        server.rss()? / 1e6,
    );
    let load = load::run_on(clients(64).await?, until, get_request("g", keys)).await?;
    report.note(format!("{name}: get, 64 clients"), "/s", load.rate);
    let load = load::run_on(clients(1).await?, until, put_request("a")).await?;
    report.note(
        format!("{name}: put, 1 client, p50"),
        "µs",
        load.quantile_us(0.5),
    );
    let load = load::run_on(clients(64).await?, until, put_request("b")).await?;
    report.note(format!("{name}: {PUTS}"), "/s", load.rate);
    Ok(())
}

fn consul(data: &Path) -> Result<Server> {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
    let mut run = command("consul");
    run.args([
        "agent",
        "-server",
        "-bootstrap",
        "-bind=127.0.0.1",
        "-log-level=warn",
    ])
    .args([
        "-hcl=disable_update_check = true",
        "-hcl=performance { raft_multiplier = 1 }",
    ])
    .args(["dns", "server", "serf-lan", "serf-wan"].map(|it| format!("-{it}-port={}", free_port())))
    .arg(format!("-http-port={}", address.port()));
    let server = Server::start("consul", run.arg("-data-dir").arg(data), address)?;
    wait_until("Consul has a leader", || {
        http::request(address, "PUT", "/v1/kv/first", &[], Some("1"))?
            .good()
            .map(drop)
    })?;
    Ok(server)
}

fn etcd(data: &Path, count: usize) -> Result<Vec<Server>> {
    let peers: Vec<_> = (0..count)
        .map(|it| {
            (
                format!("etcd{it}"),
                format!("http://127.0.0.1:{}", free_port()),
            )
        })
        .collect();
    let all = peers
        .iter()
        .map(|(name, url)| format!("{name}={url}"))
        .collect::<Vec<_>>()
        .join(",");
    let mut servers = Vec::new();
    for (name, peer) in &peers {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
        let mut run = command("etcd");
        run.args(["listen", "advertise"].map(|it| format!("--{it}-client-urls=http://{address}")))
            .args(["listen", "initial-advertise"].map(|it| format!("--{it}-peer-urls={peer}")))
            .args([
                "--name",
                name,
                "--initial-cluster",
                &all,
                "--log-level=warn",
                "--data-dir",
            ]);
        servers.push(Server::start("etcd", run.arg(data.join(name)), address)?);
    }
    for server in &servers {
        wait_until("etcd has a leader", || {
            http::request(server.http, "GET", "/health", &[], None)?
                .good()
                .map(drop)
        })?;
    }
    Ok(servers)
}

/// Turns requests for `/v1/kv/` into etcd's. Source: etcd's API reference, `Put` and `Range`.
#[derive(Clone)]
struct EtcdClient(SendRequest<Full<Bytes>>);

impl EtcdClient {
    /// The connection ends with the last clone.
    async fn open(address: SocketAddr) -> Result<EtcdClient> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let (sender, connection) = handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        Ok(EtcdClient(sender))
    }
}

impl Client for EtcdClient {
    async fn call(&mut self, Request { method, path, body }: Request) -> Result<usize> {
        let frame = frame(path.trim_start_matches("/v1/kv/"), &body)?;
        let call = if method == "PUT" { "Put" } else { "Range" };
        let request = hyper::Request::post(format!("http://etcd/etcdserverpb.KV/{call}"))
            .header("content-type", "application/grpc")
            .body(frame.into())?;
        let answer = self.0.send_request(request).await?.collect().await?;
        let status = answer
            .trailers()
            .and_then(|trailers| trailers.get("grpc-status"));
        ensure!(
            status.is_some_and(|it| it == "0"),
            "etcd refused a {call}: {status:?}"
        );
        Ok(answer.to_bytes().len())
    }
}

/// A gRPC message with a key. The second field is the value of a put, or the end of a range.
fn frame(key: &str, second: &[u8]) -> Result<Vec<u8>> {
    let mut message = Vec::new();
    let mut fields = protobuf::CodedOutputStream::vec(&mut message);
    fields.write_string(1, key)?;
    // For etcd 3.4, an empty end would mean all later keys.
    if !second.is_empty() {
        fields.write_bytes(2, second)?;
    }
    fields.flush()?;
    drop(fields);
    Ok([
        &[0][..],
        &u32::try_from(message.len())?.to_be_bytes(),
        &message,
    ]
    .concat())
}
