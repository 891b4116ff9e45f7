//! Bodies that are not read to their end, over real sockets: clients get the reason, and no part of
//! such a body is parsed as a request.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tribune_config::validation::HEADER_BYTES_DEFAULT;
use tribune_http_api::Api;
use tribune_http_server::server::CONNECTIONS_MAX;
use tribune_http_server::{Listener, Server, ServerLimits};

use super::memory::{api, ask};

fn limits() -> ServerLimits {
    let connections = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    ServerLimits {
        header_bytes_max: HEADER_BYTES_DEFAULT,
        connections,
    }
}

/// Longer than any test here takes, even on a busy machine.
const DEADLINE: Duration = Duration::from_secs(60);

async fn served(api: Arc<Api>) -> (SocketAddr, CancellationToken) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let shutdown = CancellationToken::new();
    let server = Server::new(api, limits(), shutdown.clone());
    tokio::spawn(server.run(Listener::Tcp(listener, None)));
    (address, shutdown)
}

/// Reads until the server closes the connection.
async fn all_answers(stream: &mut (impl AsyncReadExt + Unpin)) -> String {
    let mut bytes = Vec::new();
    // A reset is also an end.
    let read = async {
        while stream
            .read_buf(&mut bytes)
            .await
            .is_ok_and(|bytes| bytes > 0)
        {}
    };
    tokio::time::timeout(DEADLINE, read).await.unwrap();
    String::from_utf8_lossy(&bytes).into_owned()
}

#[tokio::test]
async fn a_connection_is_closed_after_a_long_unread_body() {
    let api = api("");
    let (address, shutdown) = served(api.clone()).await;
    let smuggled = "PUT /v1/kv/secret HTTP/1.1\r\nHost: x\r\nContent-Length: 4\r\n\r\nevil";
    let body = format!("{}{smuggled}", "x".repeat(200_000));
    for (target, status) in [
        ("/v1/kv/a?flags=x", 500),
        ("/v1/nosuch", 404),
        ("/v1/kv/", 400),
    ] {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let length = body.len();
        let head = format!("PUT {target} HTTP/1.1\r\nHost: x\r\nContent-Length: {length}\r\n\r\n");
        // The server may close it before everything is written.
        let _ = stream
            .write_all(format!("{head}{body}{smuggled}").as_bytes())
            .await;
        let text = all_answers(&mut stream).await;
        assert!(text.starts_with(&format!("HTTP/1.1 {status}")), "{text}");
        assert!(text.contains("connection: close"), "{text}");
        assert_eq!(text.matches("HTTP/1.1").count(), 1, "{text}");
    }
    assert_eq!(ask(&api, "GET /v1/kv/secret", "").await.0, 404);
    shutdown.cancel();
}

#[tokio::test]
async fn a_connection_stays_open_after_a_short_unread_body() {
    let (address, shutdown) = served(api("")).await;
    let mut stream = TcpStream::connect(address).await.unwrap();
    let head = "PUT /v1/session/renew/x HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\n";
    let chunked = "PUT /v1/nosuch HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n";
    let last = "GET /v1/kv/none HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";
    let all = format!("{head}{{}}{chunked}2\r\n{{}}\r\n0\r\n\r\n{last}");
    stream.write_all(all.as_bytes()).await.unwrap();
    let text = all_answers(&mut stream).await;
    assert_eq!(text.matches("HTTP/1.1 404").count(), 3, "{text}");
    shutdown.cancel();
}

#[tokio::test]
async fn a_read_is_answered_even_if_its_client_gives_up_the_body() {
    let (address, shutdown) = served(api("")).await;
    let mut stream = TcpStream::connect(address).await.unwrap();
    let request = "GET /v1/kv/none HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\nhalf";
    stream.write_all(request.as_bytes()).await.unwrap();
    stream.shutdown().await.unwrap();
    let text = all_answers(&mut stream).await;
    assert!(text.starts_with("HTTP/1.1 404"), "{text}");
    shutdown.cancel();
}

#[tokio::test]
async fn an_endless_body_is_refused_with_the_reason() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let shutdown = CancellationToken::new();
    let served = Server::new(api(""), limits(), shutdown.clone());
    let server = tokio::spawn(served.run(Listener::Tcp(listener, None)));
    let (mut receive, mut send) = TcpStream::connect(address).await.unwrap().into_split();
    let sender = tokio::spawn(async move {
        let head = "PUT /v1/kv/big HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n";
        send.write_all(head.as_bytes()).await.unwrap();
        let chunk = format!("10000\r\n{}\r\n", "x".repeat(0x10000));
        // This ends once the server has closed the connection: it does not read a refused body for
        // ever.
        while send.write_all(chunk.as_bytes()).await.is_ok() {}
    });
    let mut answer = Vec::new();
    let mut buffer = [0; 1024];
    while !answer.windows(9).any(|window| window == b"too large") {
        let read = tokio::time::timeout(Duration::from_secs(10), receive.read(&mut buffer));
        let bytes = read.await.unwrap().unwrap();
        assert!(bytes > 0, "{}", String::from_utf8_lossy(&answer));
        answer.extend_from_slice(&buffer[..bytes]);
    }
    assert!(answer.starts_with(b"HTTP/1.1 413"));
    drop(receive);
    tokio::time::timeout(Duration::from_secs(10), sender)
        .await
        .unwrap()
        .unwrap();
    shutdown.cancel();
    server.await.unwrap();
}
