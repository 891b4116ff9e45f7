//! The same key/value loads on one durable server each of Tribune, Consul and etcd. `consul` and
//! `etcd` must be in the PATH. The clients of etcd share one gRPC connection, as its library does.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use anyhow::{Result, ensure};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpStream;
use tokio_util::task::AbortOnDropHandle;
use tribune_testkit::{command, free_port, http, wait_until};

use super::kv::{get_request, put_request};
use super::run::SETTLE;
use crate::Options;
use crate::load::{self, Client, Request, Until};
use crate::report::Report;
use crate::server::{Mode, Server, data_directory};

const KEYS: usize = 50_000;

pub async fn compare(options: &Options, report: &mut Report) -> Result<()> {
    let (data, keys) = (data_directory()?, options.size(KEYS));
    let sizes = (keys, Until::Elapsed(options.span()));
    let server = Server::agent(&options.program, Mode::Durable)?;
    measure("Tribune", server, Server::connect, sizes, report).await?;
    measure("Consul", consul(&data.path().join("consul"))?, Server::connect, sizes, report).await?;
    let server = etcd(&data.path().join("etcd"))?;
    let stream = TcpStream::connect(server.http).await?;
    stream.set_nodelay(true)?;
    let (sender, connection) = handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
    let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
    measure("etcd", server, async |_: &Server| Ok(EtcdClient(sender.clone())), sizes, report).await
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
    report.note(format!("{name}: memory with {keys} keys"), "MB", server.rss()? / 1e6);
    let load = load::run_on(clients(64).await?, until, get_request("g", keys)).await?;
    report.note(format!("{name}: get, 64 clients"), "/s", load.rate);
    let load = load::run_on(clients(1).await?, until, put_request("a")).await?;
    report.note(format!("{name}: put, 1 client, p50"), "µs", load.quantile_us(0.5));
    let load = load::run_on(clients(64).await?, until, put_request("b")).await?;
    report.note(format!("{name}: put, 64 clients"), "/s", load.rate);
    Ok(())
}

fn consul(data: &Path) -> Result<Server> {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
    let mut run = command("consul");
    run.args(["agent", "-server", "-bootstrap", "-bind=127.0.0.1", "-log-level=warn"])
        .args(["-hcl=disable_update_check = true", "-hcl=performance { raft_multiplier = 1 }"])
        .args(
            ["dns", "server", "serf-lan", "serf-wan"]
                .map(|it| format!("-{it}-port={}", free_port())),
        )
        .arg(format!("-http-port={}", address.port()));
    let server = Server::start("consul", run.arg("-data-dir").arg(data), address)?;
    wait_until("Consul has a leader", || {
        http::request(address, "PUT", "/v1/kv/first", &[], Some("1"))?.good().map(drop)
    })?;
    Ok(server)
}

fn etcd(data: &Path) -> Result<Server> {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
    let mut run = command("etcd");
    run.args(["listen", "advertise"].map(|it| format!("--{it}-client-urls=http://{address}")))
        .arg(format!("--listen-peer-urls=http://127.0.0.1:{}", free_port()))
        .args(["--log-level=warn", "--data-dir"]);
    let server = Server::start("etcd", run.arg(data), address)?;
    wait_until("etcd has a leader", || {
        http::request(address, "GET", "/health", &[], None)?.good().map(drop)
    })?;
    Ok(server)
}

/// Turns requests for `/v1/kv/` into etcd's. Source: etcd's API reference, `Put` and `Range`.
struct EtcdClient(SendRequest<Full<Bytes>>);

impl Client for EtcdClient {
    async fn call(&mut self, Request { method, path, body }: Request) -> Result<usize> {
        let frame = frame(path.trim_start_matches("/v1/kv/"), &body)?;
        let call = if method == "PUT" { "Put" } else { "Range" };
        let request = hyper::Request::post(format!("http://etcd/etcdserverpb.KV/{call}"))
            .header("content-type", "application/grpc")
            .body(frame.into())?;
        let answer = self.0.send_request(request).await?.collect().await?;
        let status = answer.trailers().and_then(|trailers| trailers.get("grpc-status"));
        ensure!(status.is_some_and(|it| it == "0"), "etcd refused a {call}: {status:?}");
        Ok(answer.to_bytes().len())
    }
}

/// A gRPC message with a key. The second field is the value of a put, or the end of a range.
fn frame(key: &str, second: &[u8]) -> Result<Vec<u8>> {
    let mut message = Vec::new();
    let mut fields = protobuf::CodedOutputStream::vec(&mut message);
    fields.write_string(1, key)?;
    fields.write_bytes(2, second)?;
    fields.flush()?;
    drop(fields);
    Ok([&[0][..], &u32::try_from(message.len())?.to_be_bytes(), &message].concat())
}
