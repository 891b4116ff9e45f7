//! A fake agent for tests. It serves HTTP on a loopback port, and a closure from the test produces
//! each response. It implements none of Consul's behaviour itself.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::FutureExt as _;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, UnixListener};
use tokio::task::JoinSet;

use crate::wire::Stream;
use crate::{Client, Config};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FakeRequest {
    /// The method and target of the request, such as `PUT /v1/kv/a?cas=1`.
    pub(crate) line: String,
    pub(crate) body: Bytes,
    pub(crate) token: String,
}

#[derive(Clone, Debug)]
pub(crate) struct FakeResponse {
    pub(crate) status: u16,
    pub(crate) headers: Vec<(&'static str, String)>,
    pub(crate) body: Bytes,
}

/// Builds a response whose `X-Consul-Index` header is `index`.
pub(crate) fn respond(status: u16, index: u64, body: impl Into<Bytes>) -> FakeResponse {
    let headers = vec![("X-Consul-Index", index.to_string())];
    FakeResponse {
        status,
        headers,
        body: body.into(),
    }
}

type ResponseFuture = Pin<Box<dyn Future<Output = FakeResponse> + Send>>;
type Handler = Arc<dyn Fn(FakeRequest) -> ResponseFuture + Send + Sync>;

pub(crate) struct Fake {
    pub(crate) address: String,
    pub(crate) seen: Arc<Mutex<Vec<FakeRequest>>>,
    _tasks: JoinSet<()>,
}

impl Fake {
    pub(crate) async fn new<F, A>(handler: F) -> Fake
    where
        F: Fn(FakeRequest) -> A + Send + Sync + 'static,
        A: Future<Output = FakeResponse> + Send + 'static,
    {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (handler, seen) = recording(handler);
        let accepting = async move {
            let mut connections = JoinSet::new();
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                connections.spawn(serve(Box::new(stream), handler.clone()).boxed());
            }
        };
        let mut tasks = JoinSet::new();
        tasks.spawn(accepting.boxed());
        Fake {
            address,
            seen,
            _tasks: tasks,
        }
    }

    pub(crate) async fn on_socket<F, A>(path: &std::path::Path, handler: F) -> Fake
    where
        F: Fn(FakeRequest) -> A + Send + Sync + 'static,
        A: Future<Output = FakeResponse> + Send + 'static,
    {
        let listener = UnixListener::bind(path).unwrap();
        let (handler, seen) = recording(handler);
        let accepting = async move {
            let (stream, _) = listener.accept().await.unwrap();
            serve(Box::new(stream), handler).await;
        };
        let mut tasks = JoinSet::new();
        tasks.spawn(accepting.boxed());
        Fake {
            address: format!("unix://{}", path.display()),
            seen,
            _tasks: tasks,
        }
    }

    /// Starts a fake agent that sends these responses in order. Any later request waits forever,
    /// like a blocking query.
    pub(crate) async fn script(answers: Vec<FakeResponse>) -> Fake {
        let left = Arc::new(Mutex::new(answers.into_iter()));
        Fake::new(move |_| {
            let next = left.lock().unwrap().next();
            async move {
                match next {
                    Some(answer) => answer,
                    None => std::future::pending().await,
                }
            }
        })
        .await
    }

    pub(crate) fn client(&self) -> Client {
        Client::new(Config::new(&self.address)).unwrap()
    }

    pub(crate) fn lines(&self) -> Vec<String> {
        self.seen
            .lock()
            .unwrap()
            .iter()
            .map(|request| request.line.clone())
            .collect()
    }
}

fn recording<F, A>(handler: F) -> (Handler, Arc<Mutex<Vec<FakeRequest>>>)
where
    F: Fn(FakeRequest) -> A + Send + Sync + 'static,
    A: Future<Output = FakeResponse> + Send + 'static,
{
    let seen: Arc<Mutex<Vec<FakeRequest>>> = Arc::default();
    let recorder = seen.clone();
    let handler: Handler = Arc::new(move |request: FakeRequest| {
        recorder.lock().unwrap().push(request.clone());
        Box::pin(handler(request))
    });
    (handler, seen)
}

async fn serve(stream: Box<dyn Stream>, handler: Handler) {
    let service = service_fn(move |request: Request<Incoming>| {
        let handler = handler.clone();
        async move {
            let (head, body) = request.into_parts();
            let target = head.uri.path_and_query().unwrap().as_str().to_string();
            let token = head
                .headers
                .get("X-Consul-Token")
                .map(|value| value.to_str().unwrap());
            let request = FakeRequest {
                line: format!("{} {target}", head.method),
                token: token.unwrap_or_default().to_string(),
                body: body.collect().await.unwrap().to_bytes(),
            };
            let answer = handler(request).await;
            let mut response = Response::builder().status(answer.status);
            for (name, value) in answer.headers {
                response = response.header(name, value.as_bytes());
            }
            Ok::<_, Infallible>(response.body(Full::new(answer.body)).unwrap())
        }
    });
    // The error is ignored because some tests disconnect in the middle of a request.
    let _ = http1::Builder::new()
        .serve_connection(TokioIo::new(stream), service)
        .await;
}
