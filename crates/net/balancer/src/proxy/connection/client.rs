//! What is known of a client's connection, and when it has been idle for too long.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::sync::Notify;
use tokio::time::sleep;
use tokio_util::either::Either;

use crate::LoadBalancer;
use crate::limits::Limits;
use crate::proxy::head::forwarded::{ClientInfo, LastForwarded};
use crate::proxy::instance::login::Logins;
use crate::proxy::instance::routed::OwnUpstreams;
use crate::proxy::room::{PauseLimit, Permit};
use crate::proxy::router::{Addresses, Director, Session};
use crate::proxy::services::random;
use crate::proxy::socket::Probe;
use crate::proxy::tls::{ClientStream, socket_of};

/// The connection of a client.
pub struct Client {
    pub address: SocketAddr,
    pub has_tls: bool,
    pub probe: Probe,
    pub decider: Decider,
    pub forwarded: LastForwarded,
    pub logins: Rc<Logins>,
    pub own_upstreams: OwnUpstreams,
    /// As they were when it was accepted.
    pub limits: Limits,
    pub(super) pause_limit: PauseLimit,
    /// Counts the connection until its end.
    _permit: Permit,
    open: Cell<u64>,
    /// True once it has been asked to end.
    pub(super) is_ending: Cell<bool>,
    /// When the last request ended, or the last part of a body came.
    pub(super) last_at: Rc<Cell<Instant>>,
    /// Tells it to end, since others wait.
    gives_way: Notify,
    /// Tells it to end at once.
    pub(super) cut: Notify,
}

/// Who says where the requests of a connection go.
pub enum Decider {
    Rules,
    Session(Rc<dyn Session>),
    Director(Rc<dyn Session>, Rc<dyn Director>),
}

/// The connections of one thread.
#[derive(Default)]
pub struct Clients {
    all: RefCell<HashMap<u64, Rc<Client>>>,
    last_number: Cell<u64>,
}

/// A request that is not over until this is dropped.
pub(super) struct ClientRequest(pub Rc<Client>);

impl Clients {
    pub(super) fn add(&self, client: Rc<Client>) -> u64 {
        let number = self.last_number.get() + 1;
        self.last_number.set(number);
        self.all.borrow_mut().insert(number, client);
        number
    }

    pub(super) fn remove(&self, number: u64) {
        self.all.borrow_mut().remove(&number);
    }

    /// Closes their own connections to instances that have been idle for too long.
    pub fn close_unused(&self) {
        self.all
            .borrow()
            .values()
            .for_each(|client| client.own_upstreams.close_unused());
    }

    /// Ends those that have been idle for longest.
    pub fn give_way(&self) {
        let all = self.all.borrow();
        let mut idle: Vec<_> = all
            .values()
            .filter(|client| client.can_give_way())
            .collect();
        idle.sort_unstable_by_key(|client| client.last_at.get());
        idle.iter()
            .take(GIVE_WAY_MAX)
            .for_each(|client| client.gives_way.notify_one());
    }
}

impl Client {
    pub(super) fn new(
        (addresses, stream): (Addresses, &ClientStream),
        session: Option<Rc<dyn Session>>,
        limits: Limits,
        permit: Permit,
    ) -> Client {
        Client {
            address: addresses.client,
            has_tls: matches!(stream, Either::Right(_)),
            probe: socket_of(stream).probe(),
            decider: match session.map(|session| (session.clone().director(), session)) {
                None => Decider::Rules,
                Some((None, session)) => Decider::Session(session),
                Some((Some(director), session)) => Decider::Director(session, director),
            },
            forwarded: LastForwarded::default(),
            logins: Rc::default(),
            own_upstreams: OwnUpstreams::new(addresses),
            limits,
            pause_limit: permit.pause_limit(&limits),
            _permit: permit,
            open: Cell::new(0),
            is_ending: Cell::new(false),
            last_at: Cell::new(Instant::now()).into(),
            gives_way: Notify::new(),
            cut: Notify::new(),
        }
    }

    /// What its requests tell an instance of it.
    pub fn info(&self, settings: &LoadBalancer) -> ClientInfo<'_> {
        let address = self.address.ip().to_canonical();
        let is_trusted = settings.trusts(address);
        let has_tls = self.has_tls;
        ClientInfo {
            address,
            is_trusted,
            has_tls,
            last: &self.forwarded,
        }
    }

    /// Completes when the router denies this connection.
    pub async fn revoked(&self) {
        match &self.decider {
            Decider::Session(session) | Decider::Director(session, _) => session.revoked().await,
            Decider::Rules => std::future::pending().await,
        }
    }

    pub(super) async fn until_cut(&self) {
        tokio::select! {
            () = self.revoked() => {}
            () = self.cut.notified() => {}
        }
    }

    pub(super) fn has_requests(&self) -> bool {
        self.open.get() > 0
    }

    /// True if it is idle. A client that has just had an answer may be about to ask again.
    fn can_give_way(&self) -> bool {
        let is_in_use = self.has_requests() || self.is_ending.get();
        !is_in_use && self.last_at.get().elapsed() >= GIVE_WAY_AFTER
    }

    /// Waits until the client has sent no request for too long.
    pub(super) async fn until_silent(&self) {
        // Clients that came at the same time do not all come back at the same time.
        let more = self.limits.idle_timeout / 1000 * u32::try_from(random() % 120).unwrap_or(0);
        let idle_time = self.limits.idle_timeout + more;
        loop {
            let idle_left = match self.open.get() {
                0 => idle_time.saturating_sub(self.last_at.get().elapsed()),
                _ => idle_time,
            };
            if idle_left.is_zero() {
                return;
            }
            tokio::select! {
                () = sleep(idle_left) => {}
                () = self.gives_way.notified() => if self.can_give_way() { return },
            }
        }
    }
}

impl ClientRequest {
    pub(super) fn begin(client: &Rc<Client>) -> ClientRequest {
        client.open.set(client.open.get() + 1);
        ClientRequest(client.clone())
    }
}

impl Drop for ClientRequest {
    fn drop(&mut self) {
        self.0.open.set(self.0.open.get() - 1);
        self.0.last_at.set(Instant::now());
    }
}

/// So many connections of each thread end at once while others wait.
const GIVE_WAY_MAX: usize = 16;
const GIVE_WAY_AFTER: Duration = Duration::from_secs(1);
