//! The floor for durable writes: a hyper server that appends each body to a file, and answers after
//! a sync that all waiting requests share. With followers, it sends them each batch before its own
//! sync. It has no keys, checksums, elections or recovery, and any failure ends it.
//!
//! Invariant: a request is answered only after a majority of the processes has synced its body.

use std::io::{Read as _, Write as _};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use anyhow::{Context as _, Result, anyhow};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tribune_bench::commits::Commits;
use tribune_bench::log_file::LogFile;

/// A body, and the request that waits for it to be durable.
struct Put {
    body: Bytes,
    client: Client,
}

type Client = oneshot::Sender<()>;

/// Serves until the process is killed, with as many threads as a measured server. The followers
/// must be listening.
pub fn lead(address: SocketAddr, file: &Path, followers: &[SocketAddr]) -> Result<()> {
    let file = LogFile::create(file, FILE_BYTES)?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let commits = Arc::new(Commits::new(1 + followers.len()));
        let mut tasks = JoinSet::new();
        let mut streams = Vec::new();
        for (process, follower) in (LEADER + 1..).zip(followers) {
            let stream = TcpStream::connect(follower).await?;
            stream.set_nodelay(true)?;
            let (acknowledgements, batches) = stream.into_split();
            tasks.spawn(read_acknowledgements(
                process,
                acknowledgements,
                commits.clone(),
            ));
            streams.push(batches);
        }
        let (puts, queue) = sync_channel(PUTS_WAITING_MAX);
        tasks.spawn_blocking(move || write_batches(&queue, file, streams, &commits));
        tasks.spawn(accept(TcpListener::bind(address).await?, puts));
        tasks.join_next().await.context("no task is running")??
    })
}

async fn accept(listener: TcpListener, puts: SyncSender<Put>) -> Result<()> {
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        let puts = puts.clone();
        tokio::spawn(async move {
            let service = service_fn(|request| answer(&puts, request));
            let mut http = hyper::server::conn::http1::Builder::new();
            // For a short response, one buffer is cheaper than a vectored write.
            http.writev(false);
            // The client closes its connections after the measurement.
            let _ = http.serve_connection(TokioIo::new(stream), service).await;
        });
    }
}

async fn answer(
    puts: &SyncSender<Put>,
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>> {
    let body = Limited::new(request.into_body(), BODY_BYTES_MAX)
        .collect()
        .await;
    let body = body.map_err(|error| anyhow!(error))?.to_bytes();
    let (client, durable) = oneshot::channel();
    puts.try_send(Put { body, client })?;
    durable.await?;
    Ok(Response::new(Full::new(Bytes::from_static(b"true"))))
}

/// The disk's thread. A batch has all the puts that arrived during the sync of the one before.
fn write_batches(
    queue: &Receiver<Put>,
    mut file: LogFile,
    mut followers: Vec<OwnedWriteHalf>,
    commits: &Commits<Vec<Client>>,
) -> Result<()> {
    let runtime = Handle::current();
    let mut batch = Vec::new();
    while let Ok(first) = queue.recv() {
        batch.clear();
        let mut clients = Vec::new();
        for put in std::iter::once(first).chain(queue.try_iter()) {
            batch.extend_from_slice(&put.body);
            batch.push(b'\n');
            clients.push(put.client);
        }
        commits.wait_for(file.synced_bytes() + batch.len() as u64, clients);
        for follower in &mut followers {
            runtime.block_on(follower.write_all(&batch))?;
        }
        file.append(&batch)?;
        let durable = commits.on_synced(LEADER, file.synced_bytes());
        if !durable.is_empty() {
            // One task answers all of them, so that this thread wakes the runtime only once.
            runtime.spawn(async { release(durable) });
        }
    }
    Ok(())
}

async fn read_acknowledgements(
    process: usize,
    stream: OwnedReadHalf,
    commits: Arc<Commits<Vec<Client>>>,
) -> Result<()> {
    // After a read that leaves room in its buffer, tokio saves the one that would find nothing.
    let mut stream = BufReader::new(stream);
    loop {
        let synced_bytes = stream.read_u64().await.context("a follower has ended")?;
        release(commits.on_synced(process, synced_bytes));
    }
}

fn release(batches: Vec<Vec<Client>>) {
    for client in batches.into_iter().flatten() {
        // The client may have disconnected.
        let _ = client.send(());
    }
}

/// Follows a leader until the process is killed. One thread syncs whatever has arrived, and replies
/// with the number of bytes that it has synced in all.
pub fn follow(address: SocketAddr, file: &Path) -> Result<()> {
    let mut file = LogFile::create(file, FILE_BYTES)?;
    let listener = std::net::TcpListener::bind(address)?;
    let mut buffer = vec![0; READ_BYTES_MAX];
    // The leader is not the first to connect: the benchmark checks that this process listens.
    loop {
        let (mut stream, _) = listener.accept()?;
        stream.set_nodelay(true)?;
        while let count @ 1.. = stream.read(&mut buffer)? {
            file.append(&buffer[..count])?;
            stream.write_all(&file.synced_bytes().to_be_bytes())?;
        }
    }
}

/// The leader's number among the processes.
const LEADER: usize = 0;
/// The size of the largest segment of Tribune's log.
const FILE_BYTES: u64 = 16 << 20;
/// Far more than a case has connections.
const PUTS_WAITING_MAX: usize = 1024;
/// The size of the largest value in Tribune.
const BODY_BYTES_MAX: usize = 512 << 10;
/// Enough for a follower that is behind to catch up with one sync.
const READ_BYTES_MAX: usize = 1 << 20;
