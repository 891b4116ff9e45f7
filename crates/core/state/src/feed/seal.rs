//! A seal is a server's statement about the complete list of instances of a service. With a signed
//! seal, an agent can trust a list that it gets from another agent.

use serde::Serialize;
use tribune_positional::DeserializePositional;

use super::read::rows_of;
use super::{FeedTopic, Row};
use crate::acl::{Permissions, digest};
use crate::ids::{Index, ServiceName};
use crate::view::View;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Seal {
    /// The name of the service, in lower case.
    pub service: ServiceName,
    /// The blocking-query index of the list of instances that this seal describes. A seal is a
    /// server's statement of which instances a service has, and lets an agent verify a list that it
    /// gets from another agent.
    pub index: Index,
    /// The time at which a server last knew this list of service instances to be current, in
    /// milliseconds since 1970. An agent that answers a query from the list uses this time to work
    /// out how stale the answer is.
    pub at_ms: u64,
    /// The SHA-256 hash of the encoded list of instances.
    digest: [u8; 32],
}

impl Seal {
    /// Creates a seal: a hash of a service's current instances, with which an agent can verify a
    /// list of instances that it gets from another agent.
    ///
    /// The instances are read with an ordinary catalog query. Returns `None` if that query exceeds
    /// the limit on its work, which happens if the instances have very many checks.
    pub fn of(view: &View, service: &ServiceName, at_ms: u64) -> Option<Seal> {
        let answer = view.answer(
            &FeedTopic::Service(service.clone()).query(),
            &Permissions::All,
        );
        let digest = digest(&rows_of(answer.body)?);
        Some(Seal {
            service: service.folded(),
            index: answer.index,
            at_ms,
            digest,
        })
    }

    /// Returns true if `rows` is exactly the list of instances of `service` that a server has
    /// hashed into this `Seal`. An agent uses this to verify a list that it got from another agent.
    pub fn covers(&self, service: &ServiceName, rows: &[Row]) -> bool {
        self.service == service.folded() && self.digest == digest(&rows)
    }
}
