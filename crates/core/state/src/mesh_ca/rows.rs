//! The root certificates of the built-in CA, and the table that stores them.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{CaLedger, LeafKind, RootUse};
use crate::ids::Index;
use crate::secret::{HiddenText, Secret};

/// A certificate from the built-in CA is backdated by this many seconds, so that machines whose
/// clocks are behind accept it.
pub const BACKDATING_S: u64 = 60;

/// One root certificate. `K` is the type of its private key, which only the state itself holds:
/// answers to queries use `PublicCaRoot`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CaRoot<K = Secret<String>> {
    /// The fingerprint of the certificate.
    pub id: String,
    /// The display name of the root.
    pub name: String,
    /// The certificate's serial number.
    pub serial_number: u64,
    /// The id of the key that signs leaf certificates, in colon-separated hexadecimal.
    pub signing_key_id: String,
    /// The start of the certificate's validity, in seconds since 1970.
    pub not_before_s: i64,
    /// The end of the certificate's validity, in seconds since 1970.
    pub not_after_s: i64,
    /// The certificate as PEM.
    pub root_cert: String,
    /// The private key as PEM.
    pub signing_key: K,
    /// The kind of key, such as `ec`.
    pub private_key_type: String,
    /// The key's size in bits.
    pub private_key_bits: u32,
    /// True for the root that currently signs new certificates.
    pub active: bool,
    /// The index at which the root was added.
    pub create_index: Index,
    /// The index at which the root last changed.
    pub modify_index: Index,
}

/// A root certificate without its private key, as queries return it.
pub type PublicCaRoot = CaRoot<HiddenText>;

impl From<&CaRoot> for PublicCaRoot {
    fn from(root: &CaRoot) -> PublicCaRoot {
        CaRoot {
            id: root.id.clone(),
            name: root.name.clone(),
            serial_number: root.serial_number,
            signing_key_id: root.signing_key_id.clone(),
            not_before_s: root.not_before_s,
            not_after_s: root.not_after_s,
            root_cert: root.root_cert.clone(),
            signing_key: HiddenText,
            private_key_type: root.private_key_type.clone(),
            private_key_bits: root.private_key_bits,
            active: root.active,
            create_index: root.create_index,
            modify_index: root.modify_index,
        }
    }
}

impl PublicCaRoot {
    /// Converts this root certificate to a `CaRoot` that can verify certificates but cannot sign
    /// any: it is inactive, and has no private key. `index` becomes its create and modify index.
    pub(super) fn inherited(&self, index: Index) -> CaRoot {
        let root = self.clone();
        CaRoot {
            id: root.id,
            name: root.name,
            serial_number: root.serial_number,
            signing_key_id: root.signing_key_id,
            not_before_s: root.not_before_s,
            not_after_s: root.not_after_s,
            root_cert: root.root_cert,
            signing_key: Secret::new(String::new()),
            private_key_type: root.private_key_type,
            private_key_bits: root.private_key_bits,
            active: false,
            create_index: index,
            modify_index: index,
        }
    }
}

/// The CA's roots and the mesh's tables.
#[derive(Clone, Debug, Default)]
pub struct ConnectTables {
    pub(crate) roots: Vec<Arc<CaRoot>>,
    pub(crate) mesh: Arc<super::trust::MeshTables>,
    /// The index of the last change to the CA.
    pub index: Index,
}

impl ConnectTables {
    /// Returns the root that currently signs new certificates.
    pub fn active(&self) -> Option<&Arc<CaRoot>> {
        self.roots.iter().find(|root| root.active)
    }

    /// Returns all roots, normally the oldest first.
    pub fn roots(&self) -> &[Arc<CaRoot>] {
        &self.roots
    }

    /// Returns the record of how much longer each CA root must be kept for the certificates that
    /// were issued under it.
    pub fn ledger(&self) -> &CaLedger {
        &self.mesh.ledger
    }

    /// Decides whether to keep trusting `replaced`, the root certificates that this datacenter had
    /// before a restore. Call this after `self.roots` has been set to the backup's roots.
    ///
    /// If the backup is an older state of the same CA, the replaced roots stay trusted, because
    /// certificates that they have signed are still in use. If the backup is from another CA, the
    /// replaced roots are dropped.
    pub(crate) fn reconcile_after_restore(&mut self, replaced: &[Arc<CaRoot>], index: Index) {
        let is_same_ca = self
            .roots
            .iter()
            .any(|restored| self.was_own_root(restored, replaced));
        if !is_same_ca {
            // The restore has switched this datacenter from one CA, A, to another, B.
            // `was_own_root` recognizes our earlier roots by the records of which roots have signed
            // agent certificates, so remove those records. Otherwise, a later restore of a backup
            // of A would look like an older state of the current CA, and B's roots would wrongly
            // stay trusted.
            let holds_ms = &mut Arc::make_mut(&mut self.mesh).ledger.holds_ms;
            holds_ms.retain(|root_use, _| root_use.kind != LeafKind::Agent);
            return;
        }
        // Keep trusting each root from before the restore that the backup lacks, but without its
        // private key.
        for root in replaced.iter().rev() {
            let is_restored = self.roots.iter().any(|restored| restored.id == root.id);
            if !is_restored {
                let without_key = PublicCaRoot::from(&**root).inherited(index);
                self.roots.insert(0, Arc::new(without_key));
            }
        }
    }

    /// True if `root`, a CA root from a backup, is known to have been one of this datacenter's own
    /// roots at some time. `replaced` lists the roots that the datacenter had just before the
    /// restore.
    fn was_own_root(&self, root: &CaRoot, replaced: &[Arc<CaRoot>]) -> bool {
        // `root` may be so old that this datacenter had already removed it before the restore. So
        // also look in the CA's ledger. The ledger has an entry for each root that has signed
        // certificates for this datacenter's agents, and the entry usually outlives the root.
        let use_by_agents = RootUse {
            root_id: root.id.clone(),
            kind: LeafKind::Agent,
        };
        replaced.iter().any(|earlier| earlier.id == root.id)
            || self.ledger().holds_ms.contains_key(&use_by_agents)
    }

    /// Returns all roots without their private keys, for the answer to a query.
    pub(crate) fn public_roots(&self) -> Vec<Arc<PublicCaRoot>> {
        self.roots
            .iter()
            .map(|root| Arc::new(PublicCaRoot::from(&**root)))
            .collect()
    }
}
