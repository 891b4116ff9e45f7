//! The session of a connection that a TCP route forwards as a whole. The connection stays open when
//! the routes change.

use std::net::IpAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

use hyper::http::request::Parts;
use tribune_balancer::proxy::Refusal;
use tribune_balancer::proxy::router::{Addresses, Choice, Session};
use tribune_routes::table::Entry;

use crate::port::Port;
use crate::session::choose_for_connection;

pub(super) struct TcpSession {
    pub port: Arc<Port>,
    pub entry: Arc<Entry>,
    pub addresses: Addresses,
}

impl Session for TcpSession {
    fn is_http(&self) -> bool {
        false
    }

    fn names_client(&self) -> bool {
        false
    }

    fn route(self: Rc<Self>, _: Option<&mut Parts>, _: IpAddr) -> Result<Choice, Refusal> {
        choose_for_connection(&self.port, &self.entry, self.addresses)
    }

    fn revoked(&self) -> Pin<Box<dyn Future<Output = ()> + '_>> {
        Box::pin(std::future::pending())
    }
}
