//! The roots of the built-in CA, and their table.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{CaLedger, LeafKind, RootUse};
use crate::ids::Index;
use crate::secret::{HiddenText, Secret};

/// A certificate of the built-in CA is valid from this long before it was made, for machines whose
/// clocks are behind.
pub const BACKDATING_S: u64 = 60;

/// One root certificate. Only the state has it with its private key `K`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CaRoot<K = Secret<String>> {
    /// Its fingerprint.
    pub id: String,
    /// Its display name.
    pub name: String,
    /// The certificate's serial number.
    pub serial_number: u64,
    /// The id of the key that signs leaves, colon-separated hexadecimal.
    pub signing_key_id: String,
    /// The start of its validity in seconds since 1970.
    pub not_before_s: i64,
    /// The end of its validity in seconds since 1970.
    pub not_after_s: i64,
    /// The certificate as PEM.
    pub root_cert: String,
    /// Its private key as PEM.
    pub signing_key: K,
    /// The kind of key, such as `ec`.
    pub private_key_type: String,
    /// The key's size in bits.
    pub private_key_bits: u32,
    /// True for the one that signs.
    pub active: bool,
    /// The index of its creation.
    pub create_index: Index,
    /// The index of its last change.
    pub modify_index: Index,
}

/// A root certificate in an answer: without its private key.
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
    /// Another datacenter's root as one of this CA. It is trusted, and signs nothing.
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
    pub index: Index,
}

impl ConnectTables {
    /// The root that signs.
    pub fn active(&self) -> Option<&Arc<CaRoot>> {
        self.roots.iter().find(|root| root.active)
    }

    /// Every root, the oldest first.
    pub fn roots(&self) -> &[Arc<CaRoot>] {
        &self.roots
    }

    pub fn ledger(&self) -> &CaLedger {
        &self.mesh.ledger
    }

    /// Called when a restore has put the backup's roots in place of `replaced`.
    ///
    /// If the backup is an earlier state of the same CA, the replaced roots stay trusted, because
    /// their certificates are still in use. If it is from another CA, the replaced roots are
    /// dropped, together with their holds for agents.
    pub(crate) fn reconcile_after_restore(&mut self, replaced: &[Arc<CaRoot>], index: Index) {
        // Only a datacenter's own roots sign for its agents, and such a hold outlasts its root.
        let was_own = |root: &Arc<CaRoot>| {
            let root_use = RootUse {
                root_id: root.id.clone(),
                kind: LeafKind::Agent,
            };
            replaced.iter().any(|earlier| earlier.id == root.id)
                || self.ledger().holds_ms.contains_key(&root_use)
        };
        let is_same_ca = self.roots.iter().any(was_own);
        if !is_same_ca {
            let holds_ms = &mut Arc::make_mut(&mut self.mesh).ledger.holds_ms;
            holds_ms.retain(|root_use, _| root_use.kind != LeafKind::Agent);
            return;
        }
        for root in replaced.iter().rev() {
            if self.roots.iter().all(|restored| restored.id != root.id) {
                self.roots
                    .insert(0, Arc::new(PublicCaRoot::from(&**root).inherited(index)));
            }
        }
    }

    /// Every root, for an answer.
    pub(crate) fn public_roots(&self) -> Vec<Arc<PublicCaRoot>> {
        self.roots
            .iter()
            .map(|root| Arc::new(PublicCaRoot::from(&**root)))
            .collect()
    }
}
