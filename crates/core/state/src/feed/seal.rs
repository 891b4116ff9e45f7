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
    /// The index that a query for the service's instances returned when the server computed
    /// `digest`.
    pub index: Index,
    /// The time at which the server knew its list of the service's instances to be current, in
    /// milliseconds since 1970.
    pub at_ms: u64,
    /// The SHA-256 hash of the encoded list of instances.
    digest: [u8; 32],
}

impl Seal {
    /// Records a digest of a service's current instances, against which a copy of the list can
    /// later be verified. Returns `None` if the instances have too many checks to fit into a query
    /// result.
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

    /// Returns true if `self` was made for `service`, and for exactly the instances in `rows`.
    pub fn covers(&self, service: &ServiceName, rows: &[Row]) -> bool {
        self.service == service.folded() && self.digest == digest(&rows)
    }
}
