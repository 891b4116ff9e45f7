//! The session of a connection that a TCP route forwards as a whole. The connection stays open when
//! the routes change.

use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

use tribune_balancer::proxy::router::{Addresses, Forward, TcpHandler};
use tribune_routes::table::Entry;

use crate::port::Port;
use crate::session::choose_for_connection;

pub(super) struct TcpSession {
    pub port: Arc<Port>,
    pub entry: Arc<Entry>,
    pub addresses: Addresses,
}

impl TcpHandler for TcpSession {
    fn decide(self: Rc<Self>, _: IpAddr) -> Option<Forward> {
        choose_for_connection(&self.port, &self.entry, self.addresses).ok()
    }
}
