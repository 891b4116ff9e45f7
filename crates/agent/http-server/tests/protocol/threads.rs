//! Connections that are served on threads of their own.

use std::future::ready;
use std::sync::Arc;

use hyper::body::Incoming;
use hyper::{Request, Response, StatusCode};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tribune_http_server::memory::Transfer;
use tribune_http_server::reply::{Reply, ReplyBody};
use tribune_http_server::{ConnectionThreads, HangUp, Listener, Server, ServerLimits, Service};

/// Answers with the name of its thread.
struct ThreadName;

impl Service for ThreadName {
    fn connections_per_client_max(&self) -> usize {
        0
    }

    fn serve(
        self: Arc<Self>,
        _: Arc<Transfer>,
        _: Request<Incoming>,
    ) -> impl Future<Output = Result<Response<ReplyBody>, HangUp>> + Send {
        let text = format!("thread {}\n", std::thread::current().name().unwrap());
        ready(Ok(Reply::text(StatusCode::OK, text).into_response()))
    }
}

async fn serving_thread(client: &mut BufReader<TcpStream>) -> String {
    client.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    let mut lines = client.lines();
    loop {
        let line = lines.next_line().await.unwrap().unwrap();
        if let Some(name) = line.strip_prefix("thread ") {
            return name.to_owned();
        }
    }
}

#[tokio::test]
async fn connections_take_turns_and_stay_on_their_threads_until_the_shutdown() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let limits = ServerLimits {
        header_bytes_max: 8192,
        connections: Arc::new(Semaphore::new(10)),
    };
    let shutdown = CancellationToken::new();
    let threads = ConnectionThreads::start(2, &tokio::runtime::Handle::current()).unwrap();
    let server = Server::new(Arc::new(ThreadName), limits, shutdown.clone());
    let serving = tokio::spawn(server.run_on(Listener::Tcp(listener, None), threads.clone()));

    let mut clients = Vec::new();
    for expected in ["http0", "http1", "http0"] {
        let mut client = BufReader::new(TcpStream::connect(address).await.unwrap());
        for _ in 0..3 {
            assert_eq!(serving_thread(&mut client).await, expected);
        }
        clients.push(client);
    }

    shutdown.cancel();
    serving.await.unwrap();
    for client in clients {
        assert_eq!(client.lines().next_line().await.unwrap(), None);
    }
}
