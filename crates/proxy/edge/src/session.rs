//! Handles one client connection to an edge proxy. An HTTP connection gets an `HttpSession`, which
//! holds no reference to the route table, so each request sees the newest routes. A TCP connection
//! is routed only once, by `choose_for_connection`.

use std::cell::OnceCell;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

use hyper::header::HeaderValue;
use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode};
use tribune_balancer::proxy::router::{
    Addresses, ClientAddress, ConnectionHandler, Dispatch, Exchange, Forward, Handler, MaybePending,
};
use tribune_balancer::proxy::{Refusal, random};
use tribune_request_log::{Client, Record};
use tribune_routes::model::Action;
use tribune_routes::table::Entry;

use crate::chain::{Chain, ChainStep};
use crate::config::Config;
use crate::exchange::OpenExchange;
use crate::fallback::OtherSplits;
use crate::handler::RequestHandler;
use crate::middlewares::{PlannedStep, forbidden};
use crate::plan::{Plan, closed};
use crate::port::Port;
use crate::tls::Handshake;
use crate::{forwarded, split};

pub(crate) struct HttpSession {
    pub port: Arc<Port>,
    pub addresses: Addresses,
    /// The result of the TLS handshake, or `None` if the connection does not use TLS.
    pub tls: Option<Handshake>,
    /// Caches the peer's IP address as a header value, so that it is formatted only once.
    address_header: OnceCell<Option<HeaderValue>>,
}

impl HttpSession {
    pub fn open(
        port: Arc<Port>,
        addresses: Addresses,
        tls: Option<Handshake>,
    ) -> ConnectionHandler {
        ConnectionHandler::Http(Rc::new(HttpSession {
            port,
            addresses,
            tls,
            address_header: OnceCell::new(),
        }))
    }

    /// Starts to collect the data for a request's access log line and tracing span. Returns `None`
    /// if the access log, tracing and request ids are all turned off.
    pub fn record(
        &self,
        config: &Config,
        origin: IpAddr,
        head: &mut Parts,
    ) -> Option<Rc<OpenExchange>> {
        let recorder = config.recorder.clone()?;
        let is_trusted = config
            .balancer
            .trusts(self.addresses.client.ip().to_canonical());
        let client = Client {
            address: origin,
            is_trusted,
            is_tls: self.tls.is_some(),
        };
        Some(OpenExchange::recording(Record::begin(
            recorder,
            client,
            Some(head),
        )))
    }

    /// Formats `origin`, the address of a request's original client, as a header value.
    pub fn address_header(&self, origin: IpAddr) -> Option<HeaderValue> {
        let to_header = || origin.to_string().try_into().ok();
        if origin == self.addresses.client.ip() {
            self.address_header.get_or_init(to_header).clone()
        } else {
            to_header()
        }
    }
}

impl Handler for HttpSession {
    fn shows_error_details(&self) -> bool {
        let routing = self.port.shared.routing.load();
        routing.config.settings.shows_error_details
    }

    /// Called first for each request. Saves the `X-Forwarded-For` values that the client has sent,
    /// before the proxy rewrites that header.
    fn inspect(&self, head: &mut Parts) {
        forwarded::remember(head);
    }

    fn decide<'a>(
        self: Rc<Self>,
        head: &'a mut Parts,
        client: ClientAddress<'_>,
        dispatch: Dispatch<'a>,
    ) -> MaybePending<'a> {
        let origin = client.resolve(&head.headers);
        RequestHandler::new(self, origin, dispatch).decide(head)
    }

    /// Starts the log record of a request that the proxy answers by itself without routing it, such
    /// as one with an invalid host.
    ///
    /// The record shows the address of the connection's peer. This method is not given the means to
    /// resolve the original client's address from a trusted proxy's headers.
    fn observe(self: Rc<Self>, head: &mut Parts) -> Option<Rc<dyn Exchange>> {
        let routing = self.port.shared.routing.load();
        Some(self.record(&routing.config, self.addresses.client.ip(), head)?)
    }
}

/// Applies the checks of a TCP route, such as its address lists and limits, to a new connection,
/// and chooses the connection's backend.
///
/// # Errors
/// Fails if the route refuses the connection.
pub(crate) fn choose_for_connection(
    port: &Port,
    entry: &Arc<Entry>,
    addresses: Addresses,
) -> Result<Forward, Refusal> {
    let client_ip = addresses.client.ip();
    let routing = port.shared.routing.load();
    let chain = Chain::new(&routing.table, &port.listener.name, entry);
    let exchange = match routing.config.recorder.clone() {
        Some(recorder) => {
            let client = Client {
                address: client_ip,
                is_trusted: false,
                is_tls: false,
            };
            let no_http_head = None;
            OpenExchange::recording(Record::begin(recorder, client, no_http_head))
        }
        None => Rc::<OpenExchange>::default(),
    };
    exchange.set_chain(&chain);
    let route = &entry.route.origin;
    tracing::debug!(client = %client_ip, %route, "found the route of a connection");
    let plan = Plan::of(entry)?;
    let chosen = run_tcp_steps(&chain, client_ip, &exchange)
        .and_then(|()| choose_tcp_backend(port, entry, plan, &exchange));
    let mut forward = chosen.inspect_err(|refusal| {
        let reason = refusal.text();
        tracing::debug!(client = %client_ip, reason, "the route refused the connection");
        exchange.answer(refusal.status, &mut HeaderMap::new(), reason);
        match refusal.fault() {
            Some(fault) => plan.tally.count_failed(fault),
            None => plan.tally.count_served(),
        }
    })?;
    forward.exchange = Some(exchange);
    Ok(forward)
}

/// Takes a TCP connection through the steps of its listener and its route.
fn run_tcp_steps(chain: &Chain, client: IpAddr, exchange: &OpenExchange) -> Result<(), Refusal> {
    for step in chain.steps() {
        let ChainStep { step, planned, .. } = step?;
        if step.blocks_tcp() {
            let text = format!("a TCP route cannot do what its listener requires: {step}");
            return Err(Refusal::new(StatusCode::SERVICE_UNAVAILABLE, text));
        }
        if step.refuses_client(client) {
            return Err(forbidden());
        }
        if let PlannedStep::InFlight(limit) = planned {
            exchange.hold(limit.enter(client, &HeaderMap::new())?);
        }
    }
    Ok(())
}

/// Picks one of a TCP route's weighted destinations (splits) at random.
fn choose_tcp_backend(
    port: &Port,
    entry: &Arc<Entry>,
    plan: &Plan,
    exchange: &Rc<OpenExchange>,
) -> Result<Forward, Refusal> {
    let Action::Forward(forward) = &entry.route.action else {
        return Err(closed());
    };
    let preferred_split = None;
    let position = split::choose(forward, &plan.splits, random(), preferred_split);
    exchange.set_split(position);
    let chosen = plan.splits.get(position).ok_or_else(closed)?;
    let mut to_backend = Forward::to(chosen.slot.backend()?);
    to_backend.tally = Some(chosen.tally.clone());
    if plan.splits.len() > 1 {
        to_backend.fallback = Some(Box::new(OtherSplits {
            shared: port.shared.clone(),
            route: entry.clone(),
            tried: vec![position],
            head: None,
            exchange: Some(exchange.clone()),
            hash_key: None,
        }));
    }
    Ok(to_backend)
}
