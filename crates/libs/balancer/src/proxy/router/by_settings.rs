//! The default routing of a load balancer, which uses only its own settings to choose the service
//! for an HTTP request. It applies unless the program that embeds the balancer supplies its own
//! routing, as an `Admission`.
//!
//! `RulesAndPools` holds those settings, and this thread's connections to the instances.

use std::rc::Rc;

use hyper::http::request::Parts;

use super::handler::Destination;
use super::{ClientAddress, Decision, Dispatch, Forward, Handler, MaybePending};
use crate::proxy::instance::routed::RulesAndPools;
use crate::proxy::refusal::Refusal;
use crate::selection::Policy;

/// The hash key of a request under the balancing policies that do not use one.
const NO_HASH_KEY: u64 = 0;

impl Handler for RulesAndPools {
    fn decide<'a>(
        self: Rc<Self>,
        head: &'a mut Parts,
        client: ClientAddress<'_>,
        _: Dispatch<'a>,
    ) -> MaybePending<'a> {
        MaybePending::Ready(route_request(&self, head, client))
    }
}

/// Chooses the service for an HTTP request.
fn route_request(
    pools: &RulesAndPools,
    head: &mut Parts,
    client: ClientAddress<'_>,
) -> Result<Decision, Refusal> {
    let settings = &pools.rules.settings;
    // With the hash policy, requests with the same key go to the same instance.
    let hash_key = if settings.policy == Policy::Hash {
        let header_value = |name: &str| head.headers.get(name)?.to_str().ok().map(str::to_owned);
        settings
            .hash_on
            .hash(client.resolve(&head.headers), header_value)
    } else {
        NO_HASH_KEY
    };
    let service = pools.rules.service_of(head)?;
    let mut forward = Forward::new(Destination::Service(service));
    forward.key = hash_key;
    Ok(Decision::Forward(forward))
}
