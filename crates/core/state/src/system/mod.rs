//! The cluster itself: its id, its level and its servers. Its commands also maintain other tables.

mod autopilot;
mod feature_gates;
mod left;
mod mode;
mod rows;

use std::sync::Arc;

use serde::Serialize;
use tribune_positional::DeserializePositional;

pub use self::autopilot::{AutopilotRow, AutopilotSet, AutopilotSettings};
pub use self::feature_gates::{FeatureGates, FeatureGatesSet, GateSetting, GateSource};
pub(crate) use self::left::LeftServers;
pub use self::left::{LEFT_SERVERS_MAX, LeaveReason, LeftServer};
pub use self::mode::{Mode, ModeRow};
pub(crate) use self::rows::Servers;
pub use self::rows::{Recovery, ServerRow, System};
use crate::age::AgeClock;
use crate::config_entry;
use crate::event::Event;
use crate::ids::Index;
use crate::level::{LEVEL_ADDRESSES, LEVEL_EXPIRY, Level};
use crate::outcome::Outcome;
use crate::store::{Members, Tables, Writer};

/// One write of the cluster's settings. Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum SystemCommand {
    /// Sets the cluster's id, if it has none yet.
    ClusterId(uuid::Uuid),
    /// Raises the level.
    Level(Level),
    /// Changes nothing; proves that writes work.
    Barrier,
    /// Removes the oldest tombstones of deleted keys.
    ReapOldest {
        /// Up to this index.
        through: Index,
        /// The maximum number.
        most: u32,
    },
    /// Adds or changes a server. It replaces those that it [conflicts](ServerRow::conflicts) with.
    PutServer(Box<ServerRow>),
    /// Removes the server with this Raft id.
    RemoveServer(u64),
    /// Changes the settings of autopilot.
    Autopilot(Box<AutopilotSet>),
    /// Lets a server leave. The leader then removes it from the Raft configuration.
    Leave {
        raft_id: u64,
        reason: LeaveReason,
    },
    FeatureGates(Box<FeatureGatesSet>),
    /// Begins or ends a standby.
    Mode(Mode),
}

/// The cluster itself, for clients of the HTTP API and other agents.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct SystemInfo {
    /// The cluster's id, nil before its first leader.
    pub cluster_id: uuid::Uuid,
    /// The servers by Raft id, also those that are about to leave.
    pub servers: Vec<Arc<ServerRow>>,
    /// The servers that have left or are about to, by Raft id.
    pub left_servers: Vec<Arc<LeftServer>>,
}

impl SystemInfo {
    /// The servers that have not left, and are not about to.
    pub fn current_servers(&self) -> impl Iterator<Item = &ServerRow> {
        let has_left = |id| {
            self.left_servers
                .iter()
                .any(|left| left.server.raft_id == id)
        };
        self.servers
            .iter()
            .map(|row| &**row)
            .filter(move |row| !has_left(row.raft_id))
    }
}

pub(crate) fn info(tables: &Tables) -> SystemInfo {
    SystemInfo {
        cluster_id: tables.system.cluster_id,
        servers: tables.members.servers.values().cloned().collect(),
        left_servers: tables.members.left_servers.values().cloned().collect(),
    }
}

pub(crate) fn apply(writer: &mut Writer<'_>, command: &SystemCommand) -> Outcome {
    let system = &mut writer.tables.system;
    let is_changed = match command {
        SystemCommand::ClusterId(id) if system.cluster_id.is_nil() => {
            system.cluster_id = *id;
            true
        }
        SystemCommand::Level(level) if *level > system.level => {
            let earlier = std::mem::replace(&mut system.level, *level);
            if earlier < LEVEL_EXPIRY && *level >= LEVEL_EXPIRY {
                system.age_clock = Some(AgeClock::start(writer.index, system.stamp_ms));
            }
            if earlier < LEVEL_ADDRESSES && *level >= LEVEL_ADDRESSES {
                config_entry::reserve_addresses_again(writer);
            }
            true
        }
        SystemCommand::ClusterId(_) | SystemCommand::Level(_) => false,
        SystemCommand::ReapOldest { through, most } => {
            writer.tables.kv.reap(*through, *most);
            return Outcome::Done;
        }
        SystemCommand::Barrier => return Outcome::Done,
        SystemCommand::PutServer(row) => put_server(writer.tables, row),
        SystemCommand::RemoveServer(raft_id) => {
            let left = &mut writer.tables.members.left_servers;
            if left
                .get(raft_id)
                .is_some_and(|left| left.reason == LeaveReason::Pruned)
            {
                left.remove(raft_id);
            }
            writer.tables.members.servers.remove(raft_id).is_some()
        }
        SystemCommand::Leave { raft_id, reason } => {
            let now_ms = system.running_ms();
            let Members {
                servers,
                left_servers,
            } = &mut writer.tables.members;
            left::leave(servers, left_servers, *raft_id, *reason, now_ms)
        }
        SystemCommand::Autopilot(set) => {
            autopilot::set(&mut writer.tables.settings.autopilot, set, writer.index)
        }
        SystemCommand::Mode(wanted) => {
            let is_changed = mode::set(&mut writer.tables.settings.mode, *wanted, writer.index);
            if is_changed && *wanted == Mode::Serving {
                // A restore from the standby must not replace what clients write from now on.
                writer.tables.backup.staged = None;
            }
            is_changed
        }
        SystemCommand::FeatureGates(set) => {
            match feature_gates::set(&mut writer.tables.settings.feature_gates, set, writer.index) {
                Some(true) => true,
                // The gates are as wanted, unless the condition does not hold.
                unchanged => return Outcome::Flag(unchanged.is_some()),
            }
        }
    };
    if is_changed {
        writer.tables.system.index = writer.index;
        writer.events.push(Event::System);
    }
    Outcome::Flag(is_changed)
}

/// True if this changes anything.
fn put_server(tables: &mut Tables, row: &ServerRow) -> bool {
    let Members {
        servers,
        left_servers,
    } = &mut tables.members;
    let back = left_servers.values().map(|left| &left.server);
    let back = back.filter(|left| left.raft_id == row.raft_id || left.conflicts(row));
    let back: Vec<u64> = back.map(|left| left.raft_id).collect();
    back.iter()
        .for_each(|raft_id| drop(left_servers.remove(raft_id)));
    if servers
        .get(&row.raft_id)
        .is_some_and(|stored| **stored == *row)
    {
        return !back.is_empty();
    }
    let earlier = servers
        .values()
        .filter(|server| server.conflicts(row))
        .map(|server| server.raft_id);
    for raft_id in earlier.collect::<Vec<u64>>() {
        servers.remove(&raft_id);
    }
    servers.insert(row.raft_id, Arc::new(row.clone()));
    true
}
