//! The *ledger*: what a datacenter records so that no root of the mesh's certificate authority (CA)
//! is retired while a certificate depends on it.
//!
//! A *hold* is the time for which the datacenter still needs a root.
//!
//! The ledger is not part of a backup, because certificates stay in use after a restore. A change
//! of the ledger wakes no blocking query.

use std::collections::BTreeMap;

use serde::Serialize;
use tribune_positional::DeserializePositional;
use tribune_sorted::SortedMap;

/// `CaLedger::holds_ms` records how much longer each CA root is needed. Once it has more entries
/// than this, those whose time has run out are dropped. The entries for this datacenter's current
/// roots are kept, because a trusted root without an entry counts as still needed.
const PRUNE_HOLDS_ABOVE: usize = 128;
/// The maximum number of datacenters in `CaLedger::datacenters`. This is more than one WAN gossip
/// pool can carry.
const DATACENTERS_MAX: usize = 4096;

/// Maps the name of each other datacenter to the id of the CA root that it last confirmed as the
/// active one, if any.
pub type Confirmations = SortedMap<String, Option<String>>;

/// Records what still depends on each CA root, so that no root is retired too early.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct CaLedger {
    /// For each CA root, how much longer certificates of this datacenter may depend on it. The root
    /// must not be retired before then. The leader reduces these durations as time passes.
    pub holds_ms: SortedMap<RootUse, u64>,
    /// The other datacenters, each with the CA root that it last confirmed as the active one. They
    /// are stored here because WAN gossip forgets an unreachable datacenter, although its
    /// certificates may still be in use.
    pub datacenters: Confirmations,
    /// The CA settings of the primary datacenter, which a secondary adopts if it is promoted.
    pub primary_settings: SharedSettings,
}

/// A CA root, together with one purpose for which it is needed: verifying either the certificates
/// of mesh services, or those of client agents.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, DeserializePositional)]
pub struct RootUse {
    pub root_id: String,
    pub kind: LeafKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, DeserializePositional)]
pub enum LeafKind {
    /// The certificate of a service in the mesh. It is verified in every datacenter, against the
    /// primary datacenter's roots.
    Service,
    /// The certificate that a client agent gets through `auto_encrypt`. It is verified against the
    /// roots of the agent's own datacenter.
    Agent,
}

/// The settings of a CA without its secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct SharedSettings {
    /// The value of each setting by its documented name, such as `LeafCertTTL`.
    pub values: BTreeMap<String, SettingValue>,
    /// True if the CA signs with the operator's `PrivateKey`.
    pub has_own_key: bool,
    /// True if the operator has set a `RootCert` in addition to the `PrivateKey`.
    pub has_own_root: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct SettingValue {
    /// The value of one setting of the mesh CA, such as `LeafCertTTL`, encoded as JSON. It keeps
    /// the operator's spelling, so use `normalized` to compare values.
    pub json: String,
    /// The CA setting's value in a canonical form, so that different spellings of the same value
    /// compare as equal.
    pub normalized: String,
    /// True if this CA setting comes from the servers' configuration files, and false if it was set
    /// through the API.
    pub is_from_files: bool,
}

/// A change to the `CaLedger`, which records what still depends on each CA root. The Raft log
/// stores each variant by its position, so add new variants only at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum LedgerChange {
    /// Records that a CA root must be kept for at least another `hold_ms` milliseconds.
    Extend {
        root_use: RootUse,
        hold_ms: u64,
    },
    /// The leader writes this command as time passes, to count down how much longer a CA root is
    /// needed. It lowers the remaining time to `to_ms`, but only if the stored time still equals
    /// `from_ms`. Otherwise it could undo an `Extend` that was applied in the meantime.
    CountDown {
        root_use: RootUse,
        from_ms: u64,
        to_ms: u64,
    },
    /// Adds or updates the record of another datacenter. `confirmed_root` is the id of the CA root
    /// that this other datacenter last reported as active.
    PutDatacenter {
        name: String,
        confirmed_root: Option<String>,
    },
    RemoveDatacenter(String),
    PutPrimarySettings(SharedSettings),
}

impl CaLedger {
    /// Applies `change` to this record of which CA roots are still needed.
    ///
    /// When `holds_ms` grows too large, its expired entries are dropped, but never those for this
    /// datacenter's own roots. `is_own_root` recognizes those roots by their id.
    pub(super) fn apply(&mut self, change: &LedgerChange, is_own_root: impl Fn(&str) -> bool) {
        match change {
            LedgerChange::Extend { root_use, hold_ms } => {
                let stored_ms = self.holds_ms.entry(root_use.clone()).or_default();
                *stored_ms = (*stored_ms).max(*hold_ms);
                if self.holds_ms.len() > PRUNE_HOLDS_ABOVE {
                    self.holds_ms.retain(|root_use, remaining_ms| {
                        *remaining_ms > 0 || is_own_root(&root_use.root_id)
                    });
                }
            }
            LedgerChange::CountDown {
                root_use,
                from_ms,
                to_ms,
            } => {
                if self.holds_ms.get(root_use) == Some(from_ms) {
                    self.holds_ms.insert(root_use.clone(), *to_ms);
                }
            }
            LedgerChange::PutDatacenter {
                name,
                confirmed_root,
            } => {
                let has_room = self.datacenters.len() < DATACENTERS_MAX;
                if has_room || self.datacenters.contains_key(name) {
                    self.datacenters
                        .insert(name.clone(), confirmed_root.clone());
                }
            }
            LedgerChange::RemoveDatacenter(name) => {
                self.datacenters.remove(name);
            }
            LedgerChange::PutPrimarySettings(settings) => {
                self.primary_settings.clone_from(settings);
            }
        }
    }
}
