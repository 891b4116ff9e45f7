//! What a server says of the whole list of a service. With its signature, an agent can trust a list
//! that comes from another agent.

use serde::Serialize;
use tribune_positional::DeserializePositional;

use super::read::rows_of;
use super::{FeedTopic, Row};
use crate::acl::{Rights, digest};
use crate::ids::{Index, ServiceName};
use crate::view::View;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Seal {
    /// In lower case.
    pub service: ServiceName,
    /// That of an answer with these instances.
    pub index: Index,
    /// When they were current, in milliseconds since 1970.
    pub at_ms: u64,
    digest: [u8; 32],
}

impl Seal {
    /// None if the service has too many checks for an answer.
    pub fn of(view: &View, service: &ServiceName, at_ms: u64) -> Option<Seal> {
        let answer = view.answer(&FeedTopic::Service(service.clone()).query(), &Rights::All);
        let digest = digest(&rows_of(answer.body)?);
        Some(Seal {
            service: service.folded(),
            index: answer.index,
            at_ms,
            digest,
        })
    }

    /// True if these are all instances of the service, and no others.
    pub fn covers(&self, service: &ServiceName, rows: &[Row]) -> bool {
        self.service == service.folded() && self.digest == digest(&rows)
    }
}
