//! The handlers of a balancer that has no `Admission`, and so routes by its own settings.

use std::net::IpAddr;
use std::rc::Rc;

use hyper::http::request::Parts;

use super::handler::Destination;
use super::{ClientAddress, Decision, Dispatch, Forward, Handler, MaybePending, TcpHandler};
use crate::proxy::instance::routed::RulesAndPools;
use crate::proxy::refusal::Refusal;
use crate::selection::Policy;

impl Handler for RulesAndPools {
    fn decide<'a>(
        self: Rc<Self>,
        head: &'a mut Parts,
        client: ClientAddress<'_>,
        _: Dispatch<'a>,
    ) -> MaybePending<'a> {
        MaybePending::Ready(decide(self, head, client))
    }
}

impl TcpHandler for RulesAndPools {
    fn decide(self: Rc<Self>, _: IpAddr) -> Option<Forward> {
        let service = self.rules.services.get(&self.rules.settings.service)?;
        let pools = self;
        Some(Forward::new(Destination::Service { pools, service }))
    }
}

fn decide(
    pools: Rc<RulesAndPools>,
    head: &mut Parts,
    client: ClientAddress<'_>,
) -> Result<Decision, Refusal> {
    let settings = &pools.rules.settings;
    let key = if settings.policy == Policy::Hash {
        let header = |name: &str| head.headers.get(name)?.to_str().ok().map(str::to_owned);
        settings.hash_on.hash(client.resolve(&head.headers), header)
    } else {
        0
    };
    let service = pools.rules.service_of(head)?;
    let mut forward = Forward::new(Destination::Service { pools, service });
    forward.key = key;
    Ok(Decision::Forward(forward))
}
