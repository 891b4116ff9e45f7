//! What the mesh adds to the roots: the CA's settings, and the certificates between roots.

use std::sync::Arc;

use serde::Serialize;
use tribune_positional::DeserializePositional;

use super::{CaLedger, ConnectTables, PublicCaRoot};
use crate::config_entry::EntryTables;
use crate::{Index, Secret};

const PEM_END: &str = "-----END CERTIFICATE-----\n";

/// The tables of the mesh. They change seldom, and each view clones them.
#[derive(Clone, Debug, Default)]
pub(crate) struct MeshTables {
    pub entries: EntryTables,
    pub ca: MeshCa,
    pub ledger: CaLedger,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct MeshCa {
    /// The `Config` that an operator has set, as JSON. Until then, the servers' files count.
    pub config: Option<Secret<String>>,
    /// Certificates that were signed under earlier settings expire by then, in seconds since 1970.
    pub earlier_leaves_end_s: i64,
    /// The certificates that lead from the active root to the earlier ones, the nearest first.
    pub cross_signed: String,
    /// In a secondary datacenter: the primary's roots, and the way to them from this one's key.
    pub primary: Option<Trust>,
}

/// What the proxies of a datacenter trust.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Trust {
    pub roots: Vec<Arc<PublicCaRoot>>,
    /// The certificates that follow a leaf, the nearest first.
    pub chain: Vec<String>,
}

impl Trust {
    pub(crate) fn of(tables: &ConnectTables) -> Trust {
        tables
            .mesh
            .ca
            .primary
            .clone()
            .unwrap_or_else(|| Trust::of_own_roots(tables))
    }

    /// The datacenter's own roots. In a secondary, they sign only for its client agents.
    pub fn of_own_roots(tables: &ConnectTables) -> Trust {
        let roots = tables.public_roots();
        let cross_signed = if roots.len() > 1 {
            tables.mesh.ca.cross_signed.as_str()
        } else {
            ""
        };
        Trust {
            roots,
            chain: cross_signed
                .split_inclusive(PEM_END)
                .map(str::to_owned)
                .collect(),
        }
    }

    pub fn active(&self) -> Option<&PublicCaRoot> {
        self.roots
            .iter()
            .find(|root| root.active)
            .map(|root| &**root)
    }
}

/// Replaces the settings, and adds a root that signs from now on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct CaChange {
    /// It applies only while the roots have this index.
    pub checked_at: Index,
    pub ca: MeshCa,
    pub root: Option<super::CaRoot>,
}
