//! One listener of an edge proxy, with access to the state that all listeners share.

use std::sync::Arc;

use tribune_balancer::proxy::Rules;
use tribune_routes::settings::Listener;

use crate::accept::PortAdmission;
use crate::shared::Shared;

pub(crate) struct Port {
    pub shared: Arc<Shared>,
    pub listener: Listener,
}

impl Port {
    pub fn rules(self) -> Rules {
        let balancer = self.shared.routing.load().config.balancer.clone();
        Rules::of_admission(Arc::new(PortAdmission::new(self)), balancer)
    }
}
