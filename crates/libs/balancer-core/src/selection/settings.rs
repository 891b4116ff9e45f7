//! The settings that control which instance receives a request.

use std::time::Duration;

use serde::Deserialize;

use crate::target::Instance;

/// How the instance for a request is selected. All policies respect the weights.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Policy {
    /// The instances take turns.
    #[default]
    RoundRobin,
    /// Picks two random instances, and uses the one with fewer requests in progress.
    LeastRequests,
    /// Requests with the same key go to the same instance. If an instance fails, only its own keys
    /// move to other instances.
    Hash,
}

/// Which instances the balancer prefers because they are close to it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Prefer {
    /// Treats all instances alike, wherever they are.
    #[default]
    Any,
    /// Prefers instances in the balancer's region.
    Region,
    /// Prefers instances in the balancer's zone, and then those in its region.
    Zone,
    /// Prefers instances on the balancer's node, then those in its zone, then those in its region.
    Node,
}

/// The settings that control which instance receives a request.
#[derive(Clone, Debug, Default)]
pub struct SelectionSettings {
    pub policy: Policy,
    pub prefer: Prefer,
    /// The node, zone and region of the balancer itself.
    pub own: Instance,
    /// An instance with this many requests in progress receives no more.
    pub open_max: u32,
    /// A new instance receives its full share of requests only after this time.
    pub slow_start: Duration,
}

impl SelectionSettings {
    /// Ranks an instance by its distance from the balancer. Instances with a lower rank are
    /// preferred, and drained instances come last.
    pub(super) fn distance(&self, instance: &Instance) -> u8 {
        let own_place = &self.own;
        let is_same_region = !own_place.region.is_empty() && own_place.region == instance.region;
        let is_same_zone =
            is_same_region && !own_place.zone.is_empty() && own_place.zone == instance.zone;
        let is_same_node = own_place.node.eq_ignore_ascii_case(&instance.node);
        match self.prefer {
            _ if instance.is_drained => 4,
            Prefer::Node if is_same_node => 0,
            Prefer::Node | Prefer::Zone if is_same_zone => 1,
            Prefer::Node | Prefer::Zone | Prefer::Region if is_same_region => 2,
            _ => 3,
        }
    }
}
