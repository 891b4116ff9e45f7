//! A client of gRPC, which needs HTTP/2, trailers, and bodies that flow in both directions.
//!
//! The end of a balancer waits for its clients, which need a thread of their own.

use std::convert::Infallible;
use std::io::{BufReader, Read, Write};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http2;
use hyper::header::HeaderMap;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode, Version};
use hyper_util::rt::TokioIo;
use tokio::sync::Semaphore;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::peers::{shut_down, spawn};
use super::*;

type Channel = UnboundedReceiver<Result<Frame<Bytes>, Infallible>>;

/// Boxes hyper's tasks, so that they share their code with all others.
#[derive(Clone)]
struct BoxingExecutor;

impl<F: Future + Send + 'static> hyper::rt::Executor<F> for BoxingExecutor {
    fn execute(&self, task: F) {
        spawn(task);
    }
}

/// Sends back each message as it arrives, and then trailers. Both have the metadata.
async fn echo(request: Request<Incoming>) -> Result<Response<StreamBody<Frames>>, Infallible> {
    assert_eq!(request.version(), Version::HTTP_2);
    let (sender, receiver) = unbounded_channel();
    let metadata = request.headers()["x-metadata"].clone();
    let answer = Response::builder().header("x-metadata", &metadata);
    spawn(async move {
        let mut body = request.into_body();
        while let Some(Ok(frame)) = body.frame().await {
            // The last frame of a request may be empty. h2 allows only 100 others on a connection.
            if frame.data_ref().is_none_or(|data| !data.is_empty()) {
                sender.send(Ok(frame)).unwrap();
            }
        }
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", "0".parse().unwrap());
        trailers.insert("x-metadata", metadata);
        sender.send(Ok(Frame::trailers(trailers))).unwrap();
    });
    Ok(answer.body(StreamBody::new(Frames(receiver))).unwrap())
}

/// The frames of a body.
struct Frames(Channel);

impl futures_util::Stream for Frames {
    type Item = Result<Frame<Bytes>, Infallible>;

    fn poll_next(
        mut self: std::pin::Pin<&mut Self>,
        context: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Option<Self::Item>> {
        self.0.poll_recv(context)
    }
}

async fn instance() -> SocketAddr {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let mut server = hyper::server::conn::http2::Builder::new(BoxingExecutor);
            let server = server.max_header_list_size(1 << 20).clone();
            spawn(server.serve_connection(TokioIo::new(stream), service_fn(echo)));
        }
    });
    address
}

/// A client with one connection to a balancer.
struct Client(http2::SendRequest<StreamBody<Frames>>);

impl Client {
    async fn connect(world: &World) -> Client {
        let stream = tokio::net::TcpStream::connect(world.proxy.address())
            .await
            .unwrap();
        let client = http2::Builder::new(BoxingExecutor)
            .max_header_list_size(1 << 20)
            .handshake(TokioIo::new(stream));
        let (client, connection) = client.await.unwrap();
        spawn(connection);
        Client(client)
    }

    /// Begins a call. The messages end when the sender is dropped.
    async fn begin(
        &mut self,
        kind: &str,
        metadata: &str,
    ) -> (
        UnboundedSender<Result<Frame<Bytes>, Infallible>>,
        Response<Incoming>,
    ) {
        let (messages, receiver) = unbounded_channel();
        messages.send(Ok(Frame::data(Bytes::from("one")))).unwrap();
        let request = Request::post("http://web/service/method").header("content-type", kind);
        let request = request.header("x-metadata", metadata);
        let request = request.body(StreamBody::new(Frames(receiver))).unwrap();
        (messages, self.0.send_request(request).await.unwrap())
    }

    /// The status of a call with one message.
    async fn status(&mut self, kind: &str) -> StatusCode {
        let (messages, receiver) = unbounded_channel();
        messages.send(Ok(Frame::data(Bytes::from("one")))).unwrap();
        drop(messages);
        let request = Request::post("http://web/service/method").header("content-type", kind);
        let request = request.body(StreamBody::new(Frames(receiver))).unwrap();
        self.0.send_request(request).await.unwrap().status()
    }
}

const GRPC: &str = "application/grpc";

#[tokio::test(flavor = "multi_thread")]
async fn messages_and_trailers_stream_in_both_directions() {
    let world = World::of(LoadBalancer::default(), vec![instance().await]);
    let mut client = Client::connect(&world).await;
    let (messages, answer) = client.begin(GRPC, "").await;
    let mut answer = answer.into_body();
    for message in ["one", "two"] {
        let frame = answer.frame().await.unwrap().unwrap();
        assert_eq!(frame.into_data().unwrap(), message);
        messages.send(Ok(Frame::data(Bytes::from("two")))).unwrap();
    }
    drop(messages);
    while let Some(frame) = answer.frame().await {
        if let Ok(trailers) = frame.unwrap().into_trailers() {
            assert_eq!(trailers["grpc-status"], "0");
            return;
        }
    }
    panic!("no trailers");
}

/// The connection of a client with HTTP/2, frame by frame.
struct RawClient(BufReader<std::net::TcpStream>);

impl RawClient {
    fn accept(stream: std::net::TcpStream) -> RawClient {
        let mut stream = BufReader::new(stream);
        stream.read_exact(&mut [0; 24]).unwrap();
        stream.get_mut().write_all(&frame(4, 0, 0, &[])).unwrap();
        RawClient(stream)
    }

    /// The type, the flags and the stream of the next part of a request.
    fn next(&mut self) -> Option<(u8, u8, u32)> {
        loop {
            let mut head = [0; 9];
            self.0.read_exact(&mut head).ok()?;
            let [_, high, low, kind, flags, id @ ..] = head;
            let length = usize::from(high) << 8 | usize::from(low);
            self.0.read_exact(&mut vec![0; length]).ok()?;
            match kind {
                0 | 1 => return Some((kind, flags, u32::from_be_bytes(id))),
                4 if flags & 1 == 0 => self.send(&frame(4, 1, 0, &[])),
                _ => {}
            }
        }
    }

    fn send(&mut self, frames: &[u8]) {
        // The balancer may have closed the connection.
        let _ = self.0.get_mut().write_all(frames);
    }
}

/// Sends some frames for each request, when all of it is here.
fn serve(stream: std::net::TcpStream, mut answer: impl FnMut(u32) -> Vec<u8>) {
    let mut frames = RawClient::accept(stream);
    while let Some((_, flags, id)) = frames.next() {
        if flags & 1 == 1 {
            frames.send(&answer(id));
        }
    }
}

fn frame(kind: u8, flags: u8, id: u32, payload: &[u8]) -> Vec<u8> {
    let length = u8::try_from(payload.len()).unwrap();
    [&[0, 0, length, kind, flags][..], &id.to_be_bytes(), payload].concat()
}

/// `:status: 200`, as the end of the answer.
fn good(id: u32) -> Vec<u8> {
    frame(1, 5, id, &[0x88])
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_that_was_not_begun_is_sent_again() {
    const REFUSED_STREAM: [u8; 4] = [0, 0, 0, 7];
    let refuses: Behaviour = |_, stream| serve(stream, |id| frame(3, 0, id, &REFUSED_STREAM));
    let is_good: Behaviour = |_, stream| serve(stream, good);
    // It closes its connection at the second call, and names the first as the last one.
    let closes: Behaviour = |_, stream| {
        serve(stream, |id| {
            if id == 1 {
                good(1)
            } else {
                frame(7, 0, 0, &[0, 0, 0, 1, 0, 0, 0, 0])
            }
        });
    };
    let is_full: Behaviour = |_, stream| {
        let mut calls = 0;
        serve(stream, |id| {
            calls += 1;
            if calls % 2 == 1 {
                frame(3, 0, id, &REFUSED_STREAM)
            } else {
                good(id)
            }
        });
    };
    for behaviours in [&[refuses, is_good][..], &[closes], &[is_full]] {
        let world = World::start(LoadBalancer::default(), behaviours);
        let mut client = Client::connect(&world).await;
        for _ in 0..6 {
            assert_eq!(client.status(GRPC).await, 200);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn metadata_can_be_as_long_as_a_head_of_http1() {
    let world = World::of(LoadBalancer::default(), vec![instance().await]);
    let mut client = Client::connect(&world).await;
    let metadata = "x".repeat((64 << 10) - 100);
    let (messages, answer) = client.begin(GRPC, &metadata).await;
    assert_eq!(answer.headers()["x-metadata"], *metadata);
    drop(messages);
    let body = answer.into_body().collect().await.unwrap();
    assert_eq!(body.trailers().unwrap()["x-metadata"], *metadata);
}

/// Many calls wait for an event, and their clients keep their side open.
#[tokio::test(flavor = "multi_thread")]
async fn a_quiet_call_that_ends_is_unavailable() {
    let response_timeout = Duration::from_millis(200).into();
    let settings = LoadBalancer {
        response_timeout,
        ..LoadBalancer::default()
    };
    let world = World::start(settings, &[|_, stream| serve(stream, good)]);
    let (_messages, answer) = Client::connect(&world).await.begin(GRPC, "").await;
    assert_eq!(answer.status(), 504);

    // It sends the head of its answer, and is gone.
    let dies: Behaviour = |_, stream| {
        let mut frames = RawClient::accept(stream);
        let (_, _, id) = frames.next().unwrap();
        frames.send(&frame(1, 4, id, &[0x88]));
        // If it closed with unread data, the balancer could lose the head.
        frames
            .0
            .get_ref()
            .shutdown(std::net::Shutdown::Write)
            .unwrap();
        while frames.next().is_some() {}
    };
    let world = World::start(LoadBalancer::default(), &[dies]);
    let (_messages, answer) = Client::connect(&world).await.begin(GRPC, "").await;
    assert_eq!(answer.status(), 200);
    let body = answer.into_body().collect().await.unwrap();
    assert_eq!(body.trailers().unwrap()["grpc-status"], "14");
    let traffic = super::tallies::next_traffic(&world);
    assert_eq!((traffic.served, traffic.failed), (0, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_that_is_unavailable_from_the_start_counts_as_failed() {
    let is_unavailable: Behaviour = |_, stream| {
        let mut frames = RawClient::accept(stream);
        let (_, _, id) = frames.next().unwrap();
        // The status 200, and one literal header, in a frame that ends the stream.
        frames.send(&frame(1, 5, id, b"\x88\x00\x0bgrpc-status\x0214"));
        while frames.next().is_some() {}
    };
    let world = World::start(LoadBalancer::default(), &[is_unavailable]);
    let (_messages, answer) = Client::connect(&world).await.begin(GRPC, "").await;
    assert_eq!(answer.headers()["grpc-status"], "14");
    assert_eq!(super::tallies::next_traffic(&world).failed, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_grpc_itself_needs_http2() {
    let world = World::start(LoadBalancer::default(), &[answers]);
    let mut client = Client::connect(&world).await;
    for kind in [
        "application/grpc-web+proto",
        "application/grpc-web-text",
        "application/json",
    ] {
        assert_eq!(client.status(kind).await, 200, "{kind}");
    }
    for kind in [GRPC, "application/grpc+proto", "Application/gRPC; x=y"] {
        assert_eq!(client.status(kind).await, 502, "{kind}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_instance_with_tls_sees_the_scheme_and_the_host() {
    let (of_clients, of_instances) = tls();
    let mut config = (*of_clients.of_clients.unwrap()).clone();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let instance = spawn(async move {
        let stream = acceptor
            .accept(listener.accept().await.unwrap().0)
            .await
            .unwrap();
        let mut connection = h2::server::handshake(stream).await.unwrap();
        let (request, mut answer) = connection.accept().await.unwrap().unwrap();
        answer.send_response(Response::new(()), true).unwrap();
        spawn(async move { while connection.accept().await.is_some() {} });
        assert_eq!(request.uri().to_string(), "https://web/service/method");
        assert!(!request.headers().contains_key("host"));
    });
    let instance_server_name = "web.test".to_owned();
    let settings = LoadBalancer {
        instance_server_name,
        ..LoadBalancer::default()
    };
    let world = World::with_tls(settings, &of_instances, vec![address]);
    assert_eq!(Client::connect(&world).await.status(GRPC).await, 200);
    instance.await.unwrap();
}

/// Calls again and again, until the balancer ends the connection.
async fn call_until_end(mut client: Client, answered: Arc<Semaphore>) {
    while client.0.ready().await.is_ok() {
        let (messages, receiver) = unbounded_channel();
        messages.send(Ok(Frame::data(Bytes::from("one")))).unwrap();
        drop(messages);
        let request = Request::post("http://web/service/method").header("content-type", GRPC);
        let request = request
            .header("x-metadata", "")
            .body(StreamBody::new(Frames(receiver)));
        match client.0.try_send_request(request.unwrap()).await {
            Ok(answer) => {
                let body = answer.into_body().collect().await.unwrap();
                assert_eq!(body.trailers().unwrap()["grpc-status"], "0");
                answered.add_permits(1);
            }
            // The connection had ended before.
            Err(mut error) => {
                let is_unsent = error.take_message().is_some();
                let error = error.into_error();
                // A stream that crosses the GOAWAY was not processed, and gRPC clients repeat it.
                let cause = std::error::Error::source(&error).and_then(|it| it.downcast_ref());
                let is_unprocessed = cause.is_some_and(|it: &h2::Error| {
                    it.is_go_away() && it.is_remote() && it.reason() == Some(h2::Reason::NO_ERROR)
                });
                assert!(is_unsent || is_unprocessed, "{error:?}");
            }
        }
    }
}

/// The same by HTTP/1.1.
fn ask_until_end(address: SocketAddr, answered: &Semaphore) {
    let mut client = BufReader::new(std::net::TcpStream::connect(address).unwrap());
    let mut is_last = false;
    while !is_last {
        client
            .get_mut()
            .write_all(b"GET / HTTP/1.1\r\nHost: web\r\n\r\n")
            .unwrap();
        let head = read_head(&mut client).unwrap();
        assert!(head.starts_with("HTTP/1.1 200"), "{head}");
        client.read_exact(&mut [0; 9]).unwrap();
        answered.add_permits(1);
        is_last = head.contains("connection: close");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_request_fails_while_the_rules_change_and_the_balancer_ends() {
    for is_grpc in [false, true] {
        let world = if is_grpc {
            World::of(LoadBalancer::default(), vec![instance().await])
        } else {
            World::start(LoadBalancer::default(), &[answers])
        };
        let answered = Arc::new(Semaphore::new(0));
        let mut clients = JoinSet::new();
        for _ in 0..4 {
            let answered = answered.clone();
            let address = world.proxy.address();
            if is_grpc {
                let client = Client::connect(&world).await;
                let calls: BoxFuture<'static, ()> = Box::pin(call_until_end(client, answered));
                clients.spawn(calls);
            } else {
                clients.spawn_blocking(move || ask_until_end(address, &answered));
            }
        }
        let some_answers = async || {
            let some = timeout(Duration::from_secs(20), answered.acquire_many(50)).await;
            some.expect("the clients get no answers").unwrap().forget();
        };
        let mut followed = Vec::new();
        for retries in 0..4 {
            some_answers().await;
            followed.push(change(
                &world,
                LoadBalancer {
                    retries,
                    ..LoadBalancer::default()
                },
            ));
        }
        some_answers().await;
        shut_down(world).await;
        while let Some(ended) = clients.join_next().await {
            ended.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_call_fails_if_an_instance_takes_only_one_on_each_connection() {
    let closes: Behaviour = |_, stream| {
        let last = [good(1), frame(7, 0, 0, &[0, 0, 0, 1, 0, 0, 0, 0])].concat();
        serve(stream, |id| if id == 1 { last.clone() } else { Vec::new() });
    };
    let world = World::start(peers::quick(), &[closes]);
    let channel = peers::Channel::open(&world).await;
    let statuses = futures_util::future::join_all((0..10).map(|_| channel.call("/ok"))).await;
    assert_eq!(statuses, [200; 10]);
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_use_up_their_retries_if_an_instance_takes_none() {
    use std::sync::atomic::AtomicU32;
    use std::sync::atomic::Ordering::Relaxed;
    static CALLS: AtomicU32 = AtomicU32::new(0);
    let refuses: Behaviour = |_, stream| {
        serve(stream, |_| {
            CALLS.fetch_add(1, Relaxed);
            frame(7, 0, 0, &[0; 8])
        });
    };
    let world = World::start(
        LoadBalancer {
            retries: 0,
            ..peers::quick()
        },
        &[refuses],
    );
    let channel = peers::Channel::open(&world).await;
    let statuses = futures_util::future::join_all((0..50).map(|_| channel.call("/ok"))).await;
    assert!(
        statuses.iter().all(|status| (502..=503).contains(status)),
        "{statuses:?}"
    );
    assert!(CALLS.load(Relaxed) <= 50, "{CALLS:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_goaway_that_accepts_no_stream_counts_as_a_refusal_in_any_form() {
    use std::sync::atomic::AtomicU32;
    use std::sync::atomic::Ordering::Relaxed;
    static CALLS: AtomicU32 = AtomicU32::new(0);
    fn go_away(last_stream_id: u32) -> Vec<u8> {
        const NO_ERROR: [u8; 4] = [0; 4];
        frame(7, 0, 0, &[last_stream_id.to_be_bytes(), NO_ERROR].concat())
    }
    /// Accepts the tenth call, so that a balancer that retries without end fails the test quickly.
    fn refuse(stream: std::net::TcpStream, refusal: &[u8]) {
        serve(stream, |id| match CALLS.fetch_add(1, Relaxed) {
            0..9 => refusal.to_vec(),
            _ => good(id),
        });
    }
    let sets_reserved_bit: Behaviour = |_, stream| refuse(stream, &go_away(1 << 31));
    let raises_id: Behaviour = |_, stream| refuse(stream, &[go_away(0), go_away(1)].concat());

    let mut calls = Vec::new();
    for behaviour in [sets_reserved_bit, raises_id] {
        let settings = LoadBalancer {
            retries: 0,
            ..peers::quick()
        };
        let world = World::start(settings, &[behaviour]);
        let status = peers::Channel::open(&world).await.call("/ok").await;
        calls.push((status, CALLS.swap(0, Relaxed)));
    }
    assert_eq!(calls, [(503, 1); 2]);
}
