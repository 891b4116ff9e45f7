//! A small HTTP server for CLI commands, in which one function answers each request by its URL.

use std::sync::Arc;
use std::time::Duration;

use hyper::body::Incoming;
use hyper::header::{CONNECTION, HeaderValue};
use hyper::{Request, Response, Uri};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tribune_base::task::{Task, boxed};

use crate::memory::Transfer;
use crate::reply::ReplyBody;
use crate::{HangUp, Listener, Reply, Server, ServerLimits, Service};

const CONNECTIONS_MAX: usize = 256;
/// The limit on a request's headers. It is more than a browser sends, even with many cookies.
const HEADER_BYTES_MAX: usize = 256 << 10;
/// The number of connections per client that stands for no limit.
const UNLIMITED: usize = 0;

/// Serves pages until the future `end` completes, finishes the responses in progress, and returns
/// the result of `end`.
pub async fn serve<T>(
    listener: TcpListener,
    page: impl Fn(&Uri) -> Reply + Send + Sync + 'static,
    end: impl Future<Output = T>,
) -> T {
    let shutdown = CancellationToken::new();
    let pages = Pages {
        reply_to: Box::new(page),
    };
    let server = run(listener, pages, shutdown.clone());
    let end_then_shut_down = async {
        let _cancel_on_drop = shutdown.drop_guard();
        end.await
    };
    let ((), result) = tokio::join!(server, end_then_shut_down);
    result
}

fn run(listener: TcpListener, pages: Pages, shutdown: CancellationToken) -> Task {
    let connections = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let limits = ServerLimits {
        header_bytes_max: HEADER_BYTES_MAX,
        connections,
    };
    let server = Server::new(Arc::new(pages), limits, shutdown);
    let without_tls = None;
    boxed(server.run(Listener::Tcp(listener, without_tls)))
}

struct Pages {
    reply_to: Box<dyn Fn(&Uri) -> Reply + Send + Sync>,
}

impl Service for Pages {
    const IDLE_TIME: Duration = Duration::from_secs(2);

    fn connections_per_client_max(&self) -> usize {
        UNLIMITED
    }

    async fn serve(
        self: Arc<Self>,
        _: Arc<Transfer>,
        request: Request<Incoming>,
    ) -> Result<Response<ReplyBody>, HangUp> {
        let reply = (self.reply_to)(request.uri());
        Ok(reply
            .with(CONNECTION, HeaderValue::from_static("close"))
            .into_response())
    }
}
