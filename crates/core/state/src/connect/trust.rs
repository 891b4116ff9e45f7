//! What the mesh adds to the roots: the CA's settings, and the certificates between roots.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{ConnectTables, PublicCaRoot};
use crate::config_entry::EntryTables;
use crate::{Index, Secret};

/// The tables of the mesh. They change seldom, and each view clones them.
#[derive(Clone, Debug, Default)]
pub(crate) struct MeshTables {
    pub entries: EntryTables,
    pub ca: MeshCa,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MeshCa {
    /// The `Config` that an operator has set, as JSON. Until then, the servers' files count.
    pub config: Option<Secret<String>>,
    /// Certificates that were signed under earlier settings expire by then, in seconds since 1970.
    pub earlier_leaves_end_s: i64,
    /// The active root, signed by the one before; empty if there is none.
    pub cross_signed: String,
    /// In a secondary datacenter: the primary's roots, and the way to them from this one's key.
    pub primary: Option<Trust>,
}

/// What the proxies of a datacenter trust.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trust {
    pub roots: Vec<Arc<PublicCaRoot>>,
    /// The certificates that follow a leaf, the nearest first.
    pub chain: Vec<String>,
}

impl Trust {
    pub(crate) fn of(tables: &ConnectTables) -> Trust {
        let ca = &tables.mesh.ca;
        ca.primary.clone().unwrap_or_else(|| {
            let roots = tables.public_roots();
            let is_needed = roots.len() > 1 && !ca.cross_signed.is_empty();
            Trust { roots, chain: Vec::from_iter(is_needed.then(|| ca.cross_signed.clone())) }
        })
    }

    pub fn active(&self) -> Option<&PublicCaRoot> {
        self.roots.iter().find(|root| root.active).map(|root| &**root)
    }
}

/// Replaces the settings, and adds a root that signs from now on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CaChange {
    /// It applies only while the roots have this index.
    pub checked_at: Index,
    pub ca: MeshCa,
    pub root: Option<super::CaRoot>,
}
