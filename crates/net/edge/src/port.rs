//! One listener of a front door.

use std::io;
use std::rc::Rc;
use std::sync::Arc;

use rustls::{ServerConfig, ServerConnection};
use tribune_balancer::proxy::Rules;
use tribune_balancer::proxy::router::{Addresses, Router, Session};
use tribune_routes::settings::Listener;

use crate::session::HttpSession;
use crate::shared::Shared;

pub(crate) struct Port {
    pub shared: Arc<Shared>,
    pub listener: Listener,
}

impl Port {
    pub fn rules(self) -> Rules {
        let balancer = self.shared.routing.load().config.balancer.clone();
        Rules::of_router(Arc::new(self), balancer.limits, balancer.trusted_proxies)
    }
}

impl Router for Port {
    fn has_tls(&self) -> bool {
        self.listener.has_tls
    }

    fn tls(&self, _server_name: &str) -> Option<Arc<ServerConfig>> {
        None
    }

    fn admit(
        self: Arc<Self>,
        addresses: Addresses,
        tls: io::Result<Option<&ServerConnection>>,
    ) -> Option<Rc<dyn Session>> {
        (tls.is_ok() && !self.listener.is_tcp).then(|| HttpSession::open(self, addresses, None))
    }
}
