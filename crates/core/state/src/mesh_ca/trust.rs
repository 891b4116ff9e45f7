//! The CA data that the mesh needs besides the roots: the CA's settings, and the cross-signed
//! certificates that link one root to another.

use std::sync::Arc;

use serde::Serialize;
use tribune_positional::DeserializePositional;

use super::{CaLedger, ConnectTables, PublicCaRoot};
use crate::config_entry::EntryTables;
use crate::{Index, Secret};

const PEM_END: &str = "-----END CERTIFICATE-----\n";

/// The tables of the service mesh. They are kept together behind an `Arc`, because they rarely
/// change and would otherwise be cloned into every read-only copy of the state.
#[derive(Clone, Debug, Default)]
pub(crate) struct MeshTables {
    pub entries: EntryTables,
    pub ca: MeshCa,
    /// Records what still depends on each CA root, so that no root is retired too early.
    pub ledger: CaLedger,
}

/// The settings of the mesh's CA, and the cross-signed certificates that let clients who trust one
/// root accept certificates issued under another.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct MeshCa {
    /// The CA configuration that an operator has set through the API (its `Config` object), as
    /// JSON. While this is `None`, the servers' configuration files apply.
    pub config: Option<Secret<String>>,
    /// Leaf certificates from before the last change of the CA's configuration have all expired by
    /// this time, in seconds since 1970.
    pub earlier_leaves_end_s: i64,
    /// The cross-signed certificates that chain the active root to the earlier roots, as PEM. The
    /// certificate closest to the active root comes first.
    pub cross_signed: String,
    /// In a secondary datacenter, the primary's roots and the certificates that chain this
    /// datacenter's signing key to them.
    pub primary: Option<Trust>,
}

/// The root certificates that the proxies of a datacenter trust, and the intermediate certificates
/// that link a leaf certificate to those roots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Trust {
    pub roots: Vec<Arc<PublicCaRoot>>,
    /// The intermediate certificates that are sent after a leaf certificate, its issuer first.
    pub chain: Vec<String>,
}

impl Trust {
    /// Returns what this datacenter's proxies trust: the primary's roots in a secondary datacenter,
    /// and otherwise its own.
    pub(crate) fn of(tables: &ConnectTables) -> Trust {
        match &tables.mesh.ca.primary {
            Some(primary) => primary.clone(),
            None => Trust::of_own_roots(tables),
        }
    }

    /// Returns the roots of this datacenter's own CA, as opposed to those of the primary
    /// datacenter. In a secondary datacenter, the own roots sign only the certificates of client
    /// agents.
    pub fn of_own_roots(tables: &ConnectTables) -> Trust {
        let roots = tables.public_roots();
        let has_earlier_roots = roots.len() > 1;
        let cross_signed = if has_earlier_roots {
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
        self.roots.iter().find(|root| root.active).map(Arc::as_ref)
    }
}

/// Replaces the CA's settings, and optionally adds a root that signs from now on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct CaChange {
    /// The change is applied only if the table of roots still has this index.
    pub checked_at: Index,
    pub ca: MeshCa,
    pub root: Option<super::CaRoot>,
}
