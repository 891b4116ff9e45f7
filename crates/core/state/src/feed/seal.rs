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
    /// The index of a query answer that contains the sealed instances.
    pub index: Index,
    /// When the sealed instances were current, in milliseconds since 1970.
    pub at_ms: u64,
    digest: [u8; 32],
}

impl Seal {
    /// Seals the present instances of a service. Returns `None` if they have too many checks to fit
    /// into an answer.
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

    /// True if `rows` are exactly the instances of `service` that this seal was made for.
    pub fn covers(&self, service: &ServiceName, rows: &[Row]) -> bool {
        self.service == service.folded() && self.digest == digest(&rows)
    }
}
