//! Who asks for a diagnosis, and so which facts it may use.

use serde::{Deserialize, Serialize};
use tribune_state::Permissions;
use tribune_state::acl::{Resource, RowFilter};
use tribune_state::config_entry::WILDCARD;

use crate::facts::Facts;

/// What the agent of a request adds to the permissions of its token.
/// Agents send this in a binary form, so its fields never change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Audience {
    /// True if the agent is in another datacenter.
    pub is_remote: bool,
    /// True if its `block_endpoints` covers the routes that show these.
    pub blocks_catalog: bool,
    pub blocks_calls: bool,
    pub blocks_keys: bool,
    pub blocks_operator: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct Viewer<'a> {
    pub permissions: &'a Permissions,
    pub audience: Audience,
}

impl<'a> Viewer<'a> {
    /// One from whom nothing is hidden.
    pub fn unlimited() -> Viewer<'static> {
        Viewer {
            permissions: &Permissions::All,
            audience: Audience::default(),
        }
    }

    pub(crate) fn filter(self) -> RowFilter<'a> {
        RowFilter::new(self.permissions)
    }

    pub(crate) fn reads_all(self, resource: Resource) -> bool {
        self.filter().shows_all(resource)
    }

    /// As for `/v1/connect/traffic`, this also needs the intentions of the destination.
    pub(crate) fn reads_calls(
        self,
        CallEnds {
            source,
            destination,
        }: CallEnds<'_>,
    ) -> bool {
        let shows = |resource, name: &str| match name {
            WILDCARD => self.reads_all(resource),
            name => self.filter().shows(resource, name),
        };
        !self.audience.blocks_calls
            && shows(Resource::Service, source)
            && shows(Resource::Service, destination)
            && shows(Resource::Intention, destination)
    }

    pub(crate) fn reads_catalog(self) -> bool {
        self.permissions.reads_catalog()
    }

    pub(crate) fn has_operator_permission(self) -> bool {
        self.permissions.allows(Resource::Operator.read(""))
    }

    pub(crate) fn is_operator(self) -> bool {
        self.has_operator_permission() && !self.audience.blocks_operator
    }

    /// The datacenter that its commands must name.
    pub(crate) fn remote_name(self, facts: &Facts) -> Option<&str> {
        self.audience.is_remote.then_some(&facts.datacenter)
    }
}

/// A wildcard stands for the services beyond the leader's limits.
#[derive(Clone, Copy)]
pub(crate) struct CallEnds<'a> {
    pub source: &'a str,
    pub destination: &'a str,
}
