//! The response of `agent/load-balancers`, which describes the load balancers of an agent. Consul
//! has no such route.

use serde::{Deserialize, Serialize};

use crate::duration::GoDuration;
use crate::duration::json::as_text;
use crate::json::is_default;

/// A service of a load balancer with all instances that the balancer knows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct BalancedService {
    /// The address on which the balancer listens.
    pub listen: String,
    pub service: String,
    /// The balancer uses only the instances that match this expression, or all if it is empty.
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
    /// The host and the port of the instance.
    pub address: String,
    /// The reason why the instance gets no requests now. Empty if it does get requests.
    pub out: String,
    /// How long the instance has been failing, critical or drained. Zero if it is out of rotation
    /// for another reason.
    #[serde(serialize_with = "as_text", skip_serializing_if = "is_default")]
    pub out_for: GoDuration,
    /// The time until an instance that failed gets a request again.
    #[serde(serialize_with = "as_text", skip_serializing_if = "is_default")]
    pub retry_in: GoDuration,
    /// The number of requests or connections that are in progress.
    pub open: u32,
    /// The number of requests since the balancer first saw the instance.
    pub requests: u64,
    /// The number of requests that got no response, or one with status 502, 503 or 504.
    pub errors: u64,
    /// The median time from a request to the headers of its response, over the last minute. Zero
    /// if there was no request.
    #[serde(serialize_with = "as_text")]
    pub p50: GoDuration,
    /// The 99th percentile of the time from a request to the headers of its response, over the
    /// last minute. Zero if there was no request.
    #[serde(serialize_with = "as_text")]
    pub p99: GoDuration,
}
