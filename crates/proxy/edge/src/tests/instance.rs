//! An instance that responds with the request that it got. At `/auth` it is an authentication
//! server, which accepts the cookie `session=good`.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tribune_api::health::CheckServiceNode;
use tribune_base::task::{boxed, spawn};

pub struct Echo {
    name: &'static str,
    pub address: SocketAddr,
    connections: Arc<AtomicUsize>,
    task: JoinSet<()>,
}

#[derive(Clone)]
pub enum Speaks {
    Http1,
    Http2,
    Tls(TlsAcceptor),
}

/// Boxes hyper's tasks, so that they share their code with all others.
#[derive(Clone)]
pub struct BoxingExecutor;

impl<F: Future + Send + 'static> hyper::rt::Executor<F> for BoxingExecutor {
    fn execute(&self, task: F) {
        spawn(boxed(async move { drop(task.await) }));
    }
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

impl Echo {
    pub async fn start(name: &'static str) -> Echo {
        Echo::speaking(name, Speaks::Http1).await
    }

    pub async fn speaking(name: &'static str, speaks: Speaks) -> Echo {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let connections = Arc::<AtomicUsize>::default();
        let mut task = JoinSet::new();
        let count = connections.clone();
        task.spawn(boxed(async move {
            let mut served = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                count.fetch_add(1, SeqCst);
                served.spawn(boxed(serve(name, Box::new(stream), speaks.clone())));
            }
        }));
        Echo {
            name,
            address,
            connections,
            task,
        }
    }

    pub fn row(&self, service: &str, tags: &[&str]) -> CheckServiceNode {
        let mut row = CheckServiceNode::default();
        row.node.node = "node".to_owned();
        row.node.address = "127.0.0.1".to_owned();
        row.service.id = self.name.to_owned();
        row.service.service = service.to_owned();
        row.service.port = self.address.port().into();
        row.service.tags = Some(tags.iter().map(ToString::to_string).collect());
        row
    }

    pub fn connections(&self) -> usize {
        self.connections.load(SeqCst)
    }

    pub async fn stop(&mut self) {
        self.task.shutdown().await;
    }
}

async fn serve(name: &'static str, mut stream: Box<dyn Stream>, speaks: Speaks) {
    if let Speaks::Tls(acceptor) = &speaks {
        let Ok(decrypted) = acceptor.accept(stream).await else {
            return;
        };
        stream = Box::new(decrypted);
    }
    let stream = TokioIo::new(stream);
    let service = service_fn(move |request| echo(name, request));
    drop(match speaks {
        Speaks::Http2 => {
            http2::Builder::new(BoxingExecutor)
                .serve_connection(stream, service)
                .await
        }
        _ => {
            http1::Builder::new()
                .serve_connection(stream, service)
                .with_upgrades()
                .await
        }
    });
}

async fn echo(name: &str, mut request: Request<Incoming>) -> hyper::Result<Response<Full<Bytes>>> {
    let response = Response::builder()
        .header("x-instance", name)
        .header("server", "echo");
    if request.headers().contains_key("upgrade") {
        let upgrade = hyper::upgrade::on(&mut request);
        spawn(boxed(async {
            let (mut from, mut to) = tokio::io::split(TokioIo::new(upgrade.await.unwrap()));
            let _ = tokio::io::copy(&mut from, &mut to).await;
        }));
        let response = response.status(101).header("connection", "upgrade");
        return Ok(response
            .header("upgrade", "websocket")
            .body(Full::default())
            .unwrap());
    }
    let (head, body) = request.into_parts();
    let is_known = head
        .headers
        .get("cookie")
        .is_some_and(|cookie| cookie == "session=good");
    let response = match (head.uri.path(), is_known) {
        ("/auth", true) => response.header("x-user", "ann").header("x-auth-level", "2"),
        ("/auth", false) => response.status(302).header("location", "https://login/"),
        _ => response,
    };
    let mut text = format!("{} {}\n", head.method, head.uri);
    for (name, value) in &head.headers {
        text += &format!("{name}: {}\n", value.to_str().unwrap());
    }
    let body = body.collect().await?;
    for name in body
        .trailers()
        .into_iter()
        .flat_map(|trailers| trailers.keys())
    {
        text += &format!("trailer-{name}: received\n");
    }
    text += str::from_utf8(&body.to_bytes()).unwrap();
    Ok(response.body(Full::from(text)).unwrap())
}
