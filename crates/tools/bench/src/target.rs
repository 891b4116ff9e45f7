//! The target of HTTP checks: a server that answers well, or badly in the way that the path names,
//! and records the time of each request. `/seen` returns the records, a path and microseconds per
//! line.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Result;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

/// Each request's path, with its time since the start.
type Seen = Mutex<Vec<(String, Duration)>>;

/// Serves until the process is killed.
pub fn serve(address: SocketAddr) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async move {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        let listener = socket.listen(BACKLOG)?;
        let seen = Arc::new(Seen::default());
        let started = Instant::now();
        loop {
            let (stream, _) = listener.accept().await?;
            let at = started.elapsed();
            let seen = seen.clone();
            tokio::spawn(async move {
                // The client may close the connection early.
                let _ = answer(stream, at, &seen, address.port()).await;
            });
        }
    })
}

async fn answer(
    mut stream: TcpStream,
    at: Duration,
    seen: &Seen,
    port: u16,
) -> std::io::Result<()> {
    let mut bytes = [0; REQUEST_BYTES_MAX];
    let count = stream.read(&mut bytes).await?;
    let request = String::from_utf8_lossy(bytes.get(..count).unwrap_or_default());
    let path = request.split(' ').nth(1).unwrap_or_default().to_owned();
    if path == "/seen" {
        return show(stream, seen).await;
    }
    let kind = path.split('/').nth(1).unwrap_or_default().to_owned();
    seen.lock()
        .unwrap_or_else(PoisonError::into_inner)
        .push((path.clone(), at));
    match kind.as_str() {
        "hang" => {
            // Until the client closes the connection.
            while stream.read(&mut bytes).await? > 0 {}
        }
        "noise" => {
            stream
                .write_all(b"\x16\x03\x01 SSH-2.0-noise \xff\xfe\r\n\r\n")
                .await?
        }
        "headers" => {
            stream.write_all(b"HTTP/1.1 200 OK\r\n").await?;
            let headers = format!("X-Endless: {}\r\n", "x".repeat(HEADER_BYTES)).repeat(16);
            loop {
                stream.write_all(headers.as_bytes()).await?;
                // Otherwise it would mostly fill the buffers of the system.
                tokio::time::sleep(HEADERS_PAUSE).await;
            }
        }
        "slow" => {
            tokio::time::sleep(SLOW_TIME).await;
            stream.write_all(WELL).await?;
        }
        "loop" => {
            let head = format!(
                "HTTP/1.1 302 Found\r\nLocation: http://127.0.0.1:{port}{path}\r\n\
                 Content-Length: 0\r\nConnection: close\r\n\r\n"
            );
            stream.write_all(head.as_bytes()).await?;
        }
        "flood" => {
            let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {FLOOD_BYTES}\r\n\r\n");
            stream.write_all(head.as_bytes()).await?;
            let part = vec![b'x'; FLOOD_PART_BYTES];
            for _ in 0..FLOOD_BYTES / part.len() {
                stream.write_all(&part).await?;
            }
        }
        _ => stream.write_all(WELL).await?,
    }
    stream.shutdown().await
}

async fn show(mut stream: TcpStream, seen: &Seen) -> std::io::Result<()> {
    let mut body = String::new();
    for (path, at) in seen.lock().unwrap_or_else(PoisonError::into_inner).iter() {
        // Writing into a String cannot fail.
        let _ = writeln!(body, "{path} {}", at.as_micros());
    }
    let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", body.len());
    stream.write_all(head.as_bytes()).await?;
    stream.write_all(body.as_bytes()).await?;
    stream.shutdown().await
}

const WELL: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: 3\r\n\
                      Connection: close\r\n\r\nok\n";
const REQUEST_BYTES_MAX: usize = 2048;
const FLOOD_BYTES: usize = 1 << 30;
const FLOOD_PART_BYTES: usize = 64 << 10;
const HEADER_BYTES: usize = 1 << 10;
const HEADERS_PAUSE: Duration = Duration::from_millis(1);
/// Long enough for requests to be under way when something ends.
pub const SLOW_TIME: Duration = Duration::from_millis(50);
const BACKLOG: u32 = 4096;
