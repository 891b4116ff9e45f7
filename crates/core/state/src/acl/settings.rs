//! The settings of access control.

use super::{AclRow, Caller};

/// The settings of one agent.
#[derive(Clone, Debug, Default)]
pub struct AclSettings {
    pub is_enabled: bool,
    pub denies_by_default: bool,
    /// True if a list of keys needs the right `list`.
    pub has_key_list_policy: bool,
    pub datacenter: String,
    /// True if the configuration names another datacenter as the primary.
    pub is_secondary: bool,
    /// The leader makes a token with this secret and all permissions.
    pub initial_management: Caller,
    /// The first leader of a new cluster writes these policies and tokens.
    pub initial_rows: Vec<AclRow>,
}
