//! What a load balancer says about itself in each report, even while nothing fails.

use serde::{Deserialize, Serialize};

/// A front door, or a balancer that runs outside an agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct BalancerState {
    /// The address of the balancer's first listener.
    pub address: String,
}
