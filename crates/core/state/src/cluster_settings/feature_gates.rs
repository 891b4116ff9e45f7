//! Feature gates, which are named switches for the whole cluster. Tribune only stores and reports
//! them.
//!
//! Source: Consul 2.1 documentation, "Feature gates".

use std::collections::BTreeMap;

use serde::Serialize;
use tribune_positional::DeserializePositional;

use crate::ids::Index;

/// The feature gates that have been set. Once all servers support feature gates, the leader creates
/// this row with the gates from its own configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct FeatureGates {
    /// The setting of each gate, by the gate's name.
    pub gates: BTreeMap<String, GateSetting>,
    /// The index of the last change.
    pub index: Index,
}

/// The value of one feature gate, and who set it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct GateSetting {
    pub is_enabled: bool,
    pub source: GateSource,
}

/// Says who has set a feature gate. Variants are only appended, never reordered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum GateSource {
    /// The gate was set from the configuration of the cluster's first leader.
    Bootstrap,
    /// An operator set the gate through the API.
    Operator,
}

/// The command that sets feature gates. Gates that it does not mention keep their values.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct FeatureGatesSet {
    /// Whether each gate should be enabled, by the gate's name.
    pub gates: BTreeMap<String, bool>,
    pub source: GateSource,
    /// The index for a check-and-set. If given, the write succeeds only if the last change to any
    /// of the cluster's feature gates was at this index. Index 0 means that the feature gates must
    /// never have been written.
    pub cas: Option<Index>,
}

/// Sets feature gates, and returns whether anything changed. Returns `None` if the check-and-set
/// condition does not hold.
pub(super) fn set(
    row: &mut Option<FeatureGates>,
    command: &FeatureGatesSet,
    index: Index,
) -> Option<bool> {
    let index_if_missing = Index(0);
    let modify_index = row.as_ref().map_or(index_if_missing, |row| row.index);
    if command.cas.is_some_and(|cas| cas != modify_index) {
        return None;
    }

    let mut next = row.clone().unwrap_or_default();
    for (name, &is_enabled) in &command.gates {
        let setting = GateSetting {
            is_enabled,
            source: command.source,
        };
        next.gates.insert(name.clone(), setting);
    }

    let is_unchanged = row.as_ref().is_some_and(|row| row.gates == next.gates);
    if is_unchanged {
        return Some(false);
    }
    *row = Some(FeatureGates { index, ..next });
    Some(true)
}
