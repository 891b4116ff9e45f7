//! The settings of autopilot: when a new server gets its vote, which servers count as healthy, and
//! when the leader removes one that is gone.
//!
//! Source: Consul 2.1 documentation, "Operator HTTP API"; transcripts status/basic.

use std::time::Duration;

use serde::Serialize;
use tribune_api::operator::AutopilotConfiguration;
use tribune_positional::DeserializePositional;

use crate::ids::Index;

/// The settings of autopilot. The defaults are the same as Consul's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct AutopilotSettings {
    /// True if the leader removes servers that are gone.
    pub cleanup_dead_servers: bool,
    /// A server is unhealthy if the leader has not heard from it for longer than this.
    pub last_contact_threshold: Duration,
    /// A server is unhealthy if its log is behind by more than this many entries.
    pub max_trailing_logs: u64,
    /// The leader does not remove a dead voter if fewer than this many voters would be left
    /// running. The value 0 means 3 or `bootstrap_expect`, whichever is larger.
    pub min_quorum: u64,
    /// A new server becomes a voter after it has been healthy for this long.
    pub server_stabilization_time: Duration,
    /// Redundancy zones are a feature of Consul Enterprise. The value is stored but has no effect.
    pub redundancy_zone_tag: String,
    /// Upgrade migration is a feature of Consul Enterprise. The value is stored but has no effect.
    pub disable_upgrade_migration: bool,
    /// This tag is a setting of Consul Enterprise. The value is stored but has no effect.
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

/// The autopilot settings as the state stores them, with their indexes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct AutopilotRow {
    pub settings: AutopilotSettings,
    /// The index of the entry that first wrote the settings.
    pub create_index: Index,
    /// The index of the last change to the settings.
    pub modify_index: Index,
}

/// The command that replaces the autopilot settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct AutopilotSet {
    pub settings: AutopilotSettings,
    /// If set, the write succeeds only if the stored settings have this modify index. Index 0 means
    /// that no settings may be stored yet.
    pub cas: Option<Index>,
}

/// Writes the autopilot settings. Returns false if the check-and-set condition does not hold.
pub(super) fn set(row: &mut Option<AutopilotRow>, command: &AutopilotSet, index: Index) -> bool {
    let stored_index = row.as_ref().map_or(Index(0), |row| row.modify_index);
    if command.cas.is_some_and(|cas| cas != stored_index) {
        return false;
    }
    let create_index = row.as_ref().map_or(index, |row| row.create_index);
    *row = Some(AutopilotRow {
        settings: command.settings.clone(),
        create_index,
        modify_index: index,
    });
    true
}
