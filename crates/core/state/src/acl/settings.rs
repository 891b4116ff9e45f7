//! The settings of access control.

use super::{AclRow, Caller};

/// The access control settings from one agent's configuration.
#[derive(Clone, Debug, Default)]
pub struct AclSettings {
    pub is_enabled: bool,
    pub denies_by_default: bool,
    /// True if listing keys needs the `list` permission.
    pub has_key_list_policy: bool,
    pub datacenter: String,
    /// True if the configuration names another datacenter as the primary.
    pub is_secondary: bool,
    /// The secret of the initial management token, which the leader creates with all permissions.
    pub initial_management: Caller,
    /// The first leader of a new cluster writes these policies and tokens.
    pub initial_rows: Vec<AclRow>,
}
