//! The settings of autopilot: when a new server gets its vote, which servers count as healthy, and
//! when the leader removes one that is gone.
//!
//! Source: Consul 2.1 documentation, "Operator HTTP API"; transcripts status/basic.

use std::time::Duration;

use serde::Serialize;
use tribune_api::operator::AutopilotConfiguration;
use tribune_positional::DeserializePositional;

use crate::ids::Index;

/// The settings. The default has the values of Consul.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct AutopilotSettings {
    /// True if the leader removes servers that are gone.
    pub cleanup_dead_servers: bool,
    /// A server that was not heard for longer is not healthy.
    pub last_contact_threshold: Duration,
    /// A server that lacks more entries is not healthy.
    pub max_trailing_logs: u64,
    /// The leader removes no voter if fewer than this number would run; 0 for its own limit.
    pub min_quorum: u64,
    /// A new server gets its vote after it was healthy for this time.
    pub server_stabilization_time: Duration,
    /// These belong to Consul Enterprise: they are kept, and have no effect.
    pub redundancy_zone_tag: String,
    /// As above.
    pub disable_upgrade_migration: bool,
    /// As above.
    pub upgrade_version_tag: String,
}

impl Default for AutopilotSettings {
    fn default() -> AutopilotSettings {
        AutopilotConfiguration::default().into()
    }
}

impl From<AutopilotConfiguration> for AutopilotSettings {
    fn from(settings: AutopilotConfiguration) -> AutopilotSettings {
        AutopilotSettings {
            cleanup_dead_servers: settings.cleanup_dead_servers,
            last_contact_threshold: settings.last_contact_threshold.to_std(),
            max_trailing_logs: settings.max_trailing_logs,
            min_quorum: settings.min_quorum,
            server_stabilization_time: settings.server_stabilization_time.to_std(),
            redundancy_zone_tag: settings.redundancy_zone_tag,
            disable_upgrade_migration: settings.disable_upgrade_migration,
            upgrade_version_tag: settings.upgrade_version_tag,
        }
    }
}

/// The settings in the state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct AutopilotRow {
    pub settings: AutopilotSettings,
    /// The index of the entry that first wrote them.
    pub create_index: Index,
    /// The index of their last change.
    pub modify_index: Index,
}

/// Replaces the settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct AutopilotSet {
    /// The new settings.
    pub settings: AutopilotSettings,
    /// Only if the last change has this index; 0 if there are none yet.
    pub cas: Option<Index>,
}

/// Writes the settings; false if the condition does not hold.
pub(super) fn set(row: &mut Option<AutopilotRow>, set: &AutopilotSet, index: Index) -> bool {
    let modify_index = row.as_ref().map_or(Index(0), |row| row.modify_index);
    if set.cas.is_some_and(|cas| cas != modify_index) {
        return false;
    }
    let create_index = row.as_ref().map_or(index, |row| row.create_index);
    *row = Some(AutopilotRow {
        settings: set.settings.clone(),
        create_index,
        modify_index: index,
    });
    true
}
