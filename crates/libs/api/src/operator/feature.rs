//! Feature gates: named switches of a datacenter. Consul guards experimental features with them,
//! all of which belong to its service mesh.
//!
//! Source: Consul 2.1 documentation, "Feature gates", "Feature gate operator HTTP API".

use serde::{Deserialize, Serialize};

/// The name and the description of each feature gate, sorted by name.
pub const GATES: [(&str, &str); 4] = [
    (
        "api-gateway-upstream-routing",
        "API gateways also follow the routing rules of a service",
    ),
    (
        "consul-ai",
        "Models, tools and agents of AI applications are part of the mesh",
    ),
    (
        "localized-dns",
        "Sidecar proxies answer DNS queries for virtual names",
    ),
    (
        "peering-multiport-upstreams",
        "Proxies reach the named ports of services in other clusters",
    ),
];

/// True if there is a gate with this name.
pub fn is_known(name: &str) -> bool {
    GATES.iter().any(|(gate, _)| *gate == name)
}

/// A feature gate, as `operator/features` lists it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct FeatureGate {
    pub name: String,
    /// How mature the feature is.
    pub stage: String,
    /// The Consul version that all servers must have for this feature. Tribune only reports this
    /// version, and does not check it.
    pub min_version: String,
    pub default_enabled: bool,
    /// Whether this feature is on or off while any server is older than `min_version`. Tribune
    /// always reports `disabled`.
    pub before_minimum_version: String,
    pub description: String,
    /// The part of the program that this feature belongs to.
    pub owner: String,
    /// Whether the feature is configured to be on. This is the default unless somebody has changed
    /// the setting.
    pub desired_enabled: bool,
    /// Whether the feature is on right now, as opposed to merely being configured to be on
    /// (`desired_enabled`). In Tribune, the two are always equal.
    pub effective_enabled: bool,
    /// True if all servers run at least `min_version`.
    pub eligible: bool,
    /// Who has decided whether this feature should be on (`desired_enabled`):
    ///
    /// - `registry-default`: nobody, so the built-in default applies.
    /// - `bootstrap`: the setting `feature_gates.bootstrap`, when the cluster was created.
    /// - `operator`: an operator, through the API.
    pub source: String,
    /// Why the feature is on or off, such as `default-disabled` or `operator-enabled`.
    pub reason: String,
    /// The index at which the on/off setting of any feature was last changed.
    pub policy_index: u64,
    /// The index of the state that `effective_enabled` reports. Tribune applies an on/off setting
    /// at once, so this always equals `policy_index`, the index at which a setting last changed.
    pub status_index: u64,
}

/// The body of `PUT operator/feature/NAME`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct FeatureGateChange {
    pub enabled: bool,
}

/// The response to `PUT operator/feature/NAME`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct FeatureGateChanged {
    /// False if the change was not applied, because somebody else changed the on/off setting of a
    /// feature first.
    pub applied: bool,
    pub feature: FeatureGate,
}
