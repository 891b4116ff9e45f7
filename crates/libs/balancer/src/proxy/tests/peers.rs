//! Clients and instances that a test drives step by step.

use bytes::Bytes;
use futures_util::FutureExt as _;
use h2::client::{ResponseFuture, SendRequest};
use h2::server::SendResponse;
use h2::{RecvStream, SendStream};
use hyper::{HeaderMap, Request, Response};

use super::*;

pub const WAIT_TIME_MAX: Duration = Duration::from_secs(20);

/// Settings for a balancer that does not wait for its clients at the end.
pub fn quick() -> LoadBalancer {
    LoadBalancer {
        drain_timeout: Duration::ZERO.into(),
        ..LoadBalancer::default()
    }
}

/// A balancer whose only instance is a listener.
pub fn with_listener(settings: LoadBalancer) -> (World, TcpListener) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    (
        World::of(settings, vec![listener.local_addr().unwrap()]),
        listener,
    )
}

/// The instance's next connection, and the head of its first request.
pub fn next_request(listener: &TcpListener) -> (BufReader<TcpStream>, String) {
    let mut instance = BufReader::new(listener.accept().unwrap().0);
    instance
        .get_ref()
        .set_read_timeout(Some(WAIT_TIME_MAX))
        .unwrap();
    let head = read_head(&mut instance).unwrap();
    (instance, head)
}

pub fn send(stream: &mut BufReader<TcpStream>, text: &str) {
    stream.get_mut().write_all(text.as_bytes()).unwrap();
}

/// A new client that has sent this.
pub fn client_with(world: &World, text: &str) -> BufReader<TcpStream> {
    let mut client = BufReader::new(world.connect());
    send(&mut client, text);
    client
}

pub fn status(stream: &mut BufReader<TcpStream>) -> String {
    read_head(stream).unwrap().get(9..12).unwrap().to_owned()
}

pub async fn in_time<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(WAIT_TIME_MAX, future)
        .await
        .expect("it is stuck")
}

/// Boxes the task, because tokio's task is compiled again for each type of future.
pub fn spawn(task: impl Future + Send + 'static) -> tokio::task::JoinHandle<()> {
    tokio::spawn(async move { drop(task.await) }.boxed())
}

/// Ends a balancer on another thread, because it waits for clients that need this one.
pub async fn shut_down(world: World) {
    tokio::task::spawn_blocking(move || drop(world))
        .await
        .unwrap();
}

/// One call as an instance gets it.
pub type Call = (Request<RecvStream>, SendResponse<Bytes>);

/// An instance with HTTP/2. It answers `/ok` itself, and hands all other calls over.
pub async fn http2_instance(
    builder: &h2::server::Builder,
) -> (SocketAddr, mpsc::UnboundedReceiver<Call>) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let builder = builder.clone();
    let (sender, calls) = mpsc::unbounded_channel();
    spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            stream.set_nodelay(true).unwrap();
            let handshake = builder.handshake(stream);
            let sender = sender.clone();
            spawn(async move {
                let Ok(mut connection) = handshake.await else {
                    return;
                };
                while let Some(Ok(call)) = connection.accept().await {
                    match call.0.uri().path() {
                        "/ok" => drop(spawn(answer(call))),
                        _ => drop(sender.send(call)),
                    }
                }
            });
        }
    });
    (address, calls)
}

/// An instance in which no stream holds up another.
pub fn roomy() -> h2::server::Builder {
    let mut builder = h2::server::Builder::new();
    builder
        .initial_connection_window_size(1 << 30)
        .data_frame_budget(usize::MAX);
    builder
        .max_pending_accept_reset_streams(4096)
        .max_header_list_size(1 << 20);
    builder
}

/// Reads the request, and answers with the status of a success.
pub async fn answer((request, mut respond): Call) {
    read_all(request.into_body()).await.unwrap();
    let response = Response::builder()
        .header("grpc-status", "0")
        .body(())
        .unwrap();
    respond.send_response(response, true).unwrap();
}

/// The length of a body, and its trailers.
pub async fn read_all(mut body: RecvStream) -> Result<(usize, Option<HeaderMap>), h2::Error> {
    let mut length = 0;
    while let Some(data) = body.data().await.transpose()? {
        length += data.len();
        let _ = body.flow_control().release_capacity(data.len());
    }
    Ok((length, body.trailers().await?))
}

/// One connection of a gRPC client.
pub struct Channel(pub SendRequest<Bytes>);

impl Channel {
    pub async fn open(world: &World) -> Channel {
        let stream = tokio::net::TcpStream::connect(world.proxy.address())
            .await
            .unwrap();
        stream.set_nodelay(true).unwrap();
        let mut builder = h2::client::Builder::new();
        builder
            .initial_connection_window_size(1 << 30)
            .data_frame_budget(usize::MAX);
        let (sender, connection) = builder
            .max_concurrent_reset_streams(4096)
            .handshake(stream)
            .await
            .unwrap();
        spawn(connection);
        Channel(sender)
    }

    pub fn begin(&self, path: &str) -> (ResponseFuture, SendStream<Bytes>) {
        self.begin_with(path, ("te", "trailers"))
    }

    pub fn begin_with(
        &self,
        path: &str,
        (name, value): (&str, &str),
    ) -> (ResponseFuture, SendStream<Bytes>) {
        let request = Request::post(format!("http://web{path}")).header(name, value);
        let request = request
            .header("content-type", "application/grpc")
            .body(())
            .unwrap();
        self.0.clone().send_request(request, false).unwrap()
    }

    /// The status of a short call.
    pub async fn call(&self, path: &str) -> u16 {
        let (response, mut body) = self.begin(path);
        body.send_data(Bytes::from_static(&[0; 100]), true).unwrap();
        in_time(response).await.unwrap().status().as_u16()
    }
}
