//! What the load balancers of an agent do: the answer of `agent/load-balancers`. Consul has no such
//! route.

use serde::{Deserialize, Serialize};

use crate::duration::GoDuration;
use crate::duration::json::as_text;
use crate::json::is_default;

/// A service of a load balancer with all instances that the balancer knows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct BalancedService {
    /// The address of the balancer.
    pub listen: String,
    pub service: String,
    /// Of all instances, it uses only those that match this expression. Empty for all.
    pub filter: String,
    pub instances: Vec<BalancedInstance>,
}

/// An instance as a load balancer sees it. All numbers refer to this balancer only.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct BalancedInstance {
    pub node: String,
    #[serde(rename = "ID")]
    pub id: String,
    /// A host and a port.
    pub address: String,
    /// Why it gets no requests now. Empty if it gets some.
    pub out: String,
    /// How long it has failed, or been critical or drained. Zero if it is out for another reason.
    #[serde(serialize_with = "as_text", skip_serializing_if = "is_default")]
    pub out_for: GoDuration,
    /// The time until an instance that failed gets a request again.
    #[serde(serialize_with = "as_text", skip_serializing_if = "is_default")]
    pub retry_in: GoDuration,
    /// The requests or connections under way.
    pub open: u32,
    /// All requests since the balancer first saw the instance.
    pub requests: u64,
    /// Those without an answer, and those with status 502, 503 or 504.
    pub errors: u64,
    /// The time from a request to the head of its answer, for half of the requests of the last
    /// minute. Zero without a request.
    #[serde(serialize_with = "as_text")]
    pub p50: GoDuration,
    /// The same for 99 of 100 requests.
    #[serde(serialize_with = "as_text")]
    pub p99: GoDuration,
}
