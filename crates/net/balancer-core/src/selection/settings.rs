//! What decides which instance gets a request, besides the instances.

use std::time::Duration;

use serde::Deserialize;

use crate::target::Instance;

/// How the instance for a request is selected. All policies respect the weights.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Policy {
    /// In turn.
    #[default]
    RoundRobin,
    /// Of two random instances, the one with fewer requests under way.
    LeastRequests,
    /// Requests with the same key go to the same instance. If it fails, only its keys move.
    Hash,
}

/// Which instances come first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Prefer {
    /// All are equal.
    #[default]
    Any,
    /// Those in the same region.
    Region,
    /// Those in the same zone, then the region.
    Zone,
    /// Those on the same node, then the zone, then the region.
    Node,
}

/// What decides, besides the instances.
#[derive(Clone, Debug, Default)]
pub struct SelectionSettings {
    pub policy: Policy,
    pub prefer: Prefer,
    /// The node, zone and region of the balancer itself.
    pub own: Instance,
    /// An instance with this many requests under way gets no more.
    pub open_max: u32,
    /// A new instance gets its whole share only after this time.
    pub slow_start: Duration,
}

impl SelectionSettings {
    /// How far an instance is, from 0.
    pub(super) fn distance(&self, instance: &Instance) -> u8 {
        let own_place = &self.own;
        let is_region = !own_place.region.is_empty() && own_place.region == instance.region;
        let is_zone = is_region && !own_place.zone.is_empty() && own_place.zone == instance.zone;
        let is_node = own_place.node.eq_ignore_ascii_case(&instance.node);
        match self.prefer {
            _ if instance.is_drained => 4,
            Prefer::Node if is_node => 0,
            Prefer::Node | Prefer::Zone if is_zone => 1,
            Prefer::Node | Prefer::Zone | Prefer::Region if is_region => 2,
            _ => 3,
        }
    }
}
