//! Feature gates: named switches of the cluster. They are only stored and shown.
//!
//! Source: Consul 2.1 documentation, "Feature gates".

use std::collections::BTreeMap;

use serde::Serialize;
use tribune_positional::DeserializePositional;

use crate::ids::Index;

/// The gates that were set. The leader creates them, without any, once all servers know them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct FeatureGates {
    /// By name.
    pub gates: BTreeMap<String, GateSetting>,
    /// The index of the last change.
    pub index: Index,
}

/// The state that somebody has given a gate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct GateSetting {
    /// True for on.
    pub is_enabled: bool,
    /// Who it was.
    pub source: GateSource,
}

/// Who has set a gate. Variants are appended, never reordered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum GateSource {
    /// The configuration of the first leader.
    Bootstrap,
    /// An operator, through the API.
    Operator,
}

/// Sets gates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct FeatureGatesSet {
    /// Their new states, by name.
    pub gates: BTreeMap<String, bool>,
    /// Who sets them.
    pub source: GateSource,
    /// Only if the last change has this index; 0 if there are no gates yet.
    pub cas: Option<Index>,
}

/// Sets gates. True if this changes any; none if the condition does not hold.
pub(super) fn set(
    row: &mut Option<FeatureGates>,
    set: &FeatureGatesSet,
    index: Index,
) -> Option<bool> {
    let last = row.as_ref().map_or(Index(0), |row| row.index);
    if set.cas.is_some_and(|cas| cas != last) {
        return None;
    }
    let mut next = row.clone().unwrap_or_default();
    let setting = |is_enabled: &bool| GateSetting {
        is_enabled: *is_enabled,
        source: set.source,
    };
    next.gates.extend(
        set.gates
            .iter()
            .map(|(name, is_enabled)| (name.clone(), setting(is_enabled))),
    );
    if row.as_ref().is_some_and(|row| row.gates == next.gates) {
        return Some(false);
    }
    *row = Some(FeatureGates { index, ..next });
    Some(true)
}
