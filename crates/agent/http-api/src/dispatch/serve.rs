//! Converts a request of hyper to a [`Call`], and its reply to a response, within memory limits.
//! Invariant: the bytes that waiting requests hold are counted.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use hyper::body::{Body as _, Incoming};
use hyper::header::{
    ACCEPT, ACCEPT_ENCODING, CACHE_CONTROL, CONNECTION, EXPECT, HeaderMap, HeaderName, HeaderValue,
};
use hyper::{Method, Request, Response};
use tribune_http_server::body::{IncomingBody, RequestBody};
use tribune_http_server::memory::{MemoryBudget, Reservation, Transfer};
use tribune_http_server::params::Params;
use tribune_http_server::reply::ReplyBody;
use tribune_http_server::{HangUp, Reply, Service};
use tribune_os::net::rounds;

use crate::error::{ANSWERS_BUSY, TARGETS_BUSY};
use crate::{Api, Call, HttpError};

impl Service for Api {
    fn connections_per_client_max(&self) -> usize {
        usize::try_from(self.config.limits.http_conns_per_client_max).unwrap_or(usize::MAX)
    }

    fn serve(
        self: Arc<Self>,
        transfer: Arc<Transfer>,
        request: Request<Incoming>,
    ) -> impl Future<Output = Result<Response<ReplyBody>, HangUp>> + Send {
        let params = Params::parse(request.uri().query().unwrap_or_default());
        // Clients give up a blocking query by closing their connection, and it must then end at
        // once. hyper looks for that before it first polls the future.
        let may_block = crate::options::may_block(&params);
        if may_block {
            transfer.set_awaits_answer(false);
        }
        respond(self, transfer, request, params, may_block)
    }
}

/// hyper moves the future several times, so it holds only what is left of the request's head.
fn respond(
    api: Arc<Api>,
    transfer: Arc<Transfer>,
    request: Request<Incoming>,
    params: Params,
    may_block: bool,
) -> impl Future<Output = Result<Response<ReplyBody>, HangUp>> {
    let (head, body) = request.into_parts();
    // Writes and blocking queries are answered in batches anyway.
    let is_plain_read = head.method == Method::GET && body.is_end_stream() && !may_block;
    let incoming = (!body.is_end_stream()).then(|| {
        let awaits_continue = head.headers.contains_key(EXPECT);
        IncomingBody::new(
            body,
            awaits_continue,
            api.budgets.bodies.clone(),
            transfer.clone(),
        )
    });
    let path = head.uri.path().to_owned();
    let query = head.uri.query().unwrap_or_default();
    let target_bytes = path.len() + query.len();
    // The call must not keep the head's buffer alive, because a query may wait for minutes.
    let call = Call {
        notes: Default::default(),
        method: head.method,
        rest: Vec::new(),
        query: query.to_owned(),
        caller: crate::access::caller(&params, &head.headers),
        params,
        headers: headers_read(&head.headers),
        body: incoming
            .clone()
            .map_or(RequestBody::Whole(Bytes::new()), RequestBody::Incoming),
        transfer: transfer.clone(),
    };
    async move {
        let mut reply: Reply = match reserve_target(&api.budgets.targets, target_bytes, &transfer) {
            Err(busy) => busy.into(),
            Ok(reservation) => {
                let mut answering = pin!(super::answer(&api, &path, call));
                if reservation.is_none() {
                    answering.await
                } else {
                    tokio::select! {
                        reply = &mut answering => reply,
                        () = transfer.gives_way() => HttpError::busy(TARGETS_BUSY).into(),
                    }
                }
            }
        };
        if reply.hangs_up {
            let client = transfer.client;
            let reason = String::from_utf8_lossy(&reply.body);
            tracing::warn!(%client, %reason, "refused a request by closing its connection");
            return Err(HangUp);
        }
        if !reply.reserve(&api.budgets.answers, &transfer).await {
            reply = HttpError::busy(ANSWERS_BUSY).into();
        }
        if let Some(incoming) = incoming
            && !incoming.is_at_end(&api.router.lingering).await
        {
            reply
                .headers
                .insert(CONNECTION, HeaderValue::from_static("close"));
        }
        if is_plain_read {
            rounds::before_write().await;
        }
        Ok(reply.into_response())
    }
}

/// Reserves the memory of a long target. A short one needs none.
fn reserve_target(
    targets: &Arc<MemoryBudget>,
    bytes: usize,
    transfer: &Arc<Transfer>,
) -> Result<Option<Reservation>, HttpError> {
    if bytes <= TARGET_BYTES_FREE {
        return Ok(None);
    }
    let mut reservation = targets.reservation(transfer);
    if reservation.grow_to(bytes * TARGET_COPIES) {
        Ok(Some(reservation))
    } else {
        Err(HttpError::busy(TARGETS_BUSY))
    }
}

/// Targets up to this length are not counted. Longer ones share one budget until the
/// request is answered, which may take minutes.
const TARGET_BYTES_FREE: usize = 1 << 10;

/// The number of copies of a target that a request may hold: raw, decoded, as a query, and as the
/// key of a waiting query.
const TARGET_COPIES: usize = 8;

/// The headers that handlers read.
static HEADERS_READ: [HeaderName; 8] = [
    HeaderName::from_static(crate::ui::PROXY_PREFIX),
    HeaderName::from_static("last-event-id"),
    hyper::header::IF_NONE_MATCH,
    ACCEPT,
    ACCEPT_ENCODING,
    CACHE_CONTROL,
    crate::options::NAMESPACE,
    crate::options::PARTITION,
];

/// A copy of these headers, without the others.
fn headers_read(headers: &HeaderMap) -> HeaderMap {
    let mut read = HeaderMap::new();
    for (name, value) in headers {
        if let Some(known) = HEADERS_READ.iter().find(|known| *known == name)
            && let Ok(value) = HeaderValue::from_bytes(value.as_bytes())
        {
            read.append(known.clone(), value);
        }
    }
    read
}
