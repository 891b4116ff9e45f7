//! Counts the requests for a service's instances that get an empty list, so that `tribune status`
//! knows which missing services are still needed. See ADR 45.
//!
//! A service gets its tracker with its first empty list, so that other lookups stay cheap.

use tribune_cluster::Consistency;
use tribune_reporting::{Activity, Cause, Part, Tracker};
use tribune_state::acl::Resource;

use crate::dispatch::outcomes::INTERACTIVE;
use crate::{Api, Call};

/// Counts a request that has found instances of `service`.
pub fn count_found(api: &Api, service: &str) {
    if !api.membership.is_remote {
        let lookups = &api.router.lookups;
        lookups.with_existing(service, Tracker::succeeded);
    }
}

/// Counts a request that has found no instance of `service` in this datacenter, if it comes from a
/// program that may read the service.
pub async fn count_empty(api: &Api, call: &Call, service: &str) {
    let is_from_program = call.transfer.is_in_request() && !call.headers.contains_key(INTERACTIVE);
    if api.membership.is_remote || !is_from_program {
        return;
    }
    let caller = call.caller.clone();
    let permissions = api.cluster.permissions(caller, Consistency::Stale).await;
    if !permissions.is_ok_and(|token| token.allows(Resource::Service.read(service))) {
        return;
    }

    let client = call.transfer.client.to_canonical();
    let activity = || Activity::of(Part::ApiLookups).for_service(service);
    api.router.lookups.with(service, activity, |tracker| {
        let error = format_args!("a request from {client} got an empty list of instances");
        tracker.failed(Cause::NoInstance, &error);
    });
}
