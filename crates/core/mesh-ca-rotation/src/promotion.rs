//! Decides what happens to the CA when a secondary datacenter is promoted to primary: which root
//! the new primary creates, and which settings it inherits.
//!
//! The new primary takes over the settings of the old one. The promotion is refused if that would
//! override a setting of the new primary, or replace a key or a root that an operator supplied.

use tribune_state::mesh_ca::{SettingValue, SharedSettings};

use crate::CaContext;

/// Describes the root that a datacenter must create when it is promoted to primary.
#[derive(Debug, PartialEq, Eq)]
pub struct Successor {
    /// The subject name for the root that a secondary creates when it becomes the primary. The root
    /// reuses the name and the key of the datacenter's intermediate certificate. Peers that trust
    /// only the old primary's roots can then still verify new leaf certificates, through that
    /// intermediate.
    ///
    /// `None` if there is no intermediate, in which case the root gets a new name and a new key.
    pub name: Option<String>,
    /// The certificates that link the new root to the earlier roots, as one PEM string.
    pub cross_signed: String,
}

/// Describes the CA root that this datacenter must create after it has been promoted from secondary
/// to primary.
///
/// Returns `None` if no new root is needed, because this datacenter was the primary before and the
/// mesh still trusts its root from that time. Also returns `None` if this datacenter's CA has not
/// been initialized, or has never received roots from a primary.
pub fn successor(context: CaContext<'_>) -> Option<Successor> {
    let own_root = context.view.connect().active()?;
    let primary_trust = context.view.mesh_ca().primary.as_ref()?;
    // Find the CA certificate with which this datacenter has signed as a secondary. It is stored
    // along with the primary's roots, as the first certificate of `primary_trust.chain`. It is of
    // use only if it belongs to our current private key, which is stored in `own_root`.
    let signer = primary_trust
        .chain
        .first()
        .filter(|pem| context.reader.is_of_key(own_root, pem));
    let is_trusted = primary_trust
        .roots
        .iter()
        .any(|root| root.id == own_root.id);
    let has_intermediate = signer.is_some_and(|pem| *pem != own_root.root_cert);
    // If this datacenter was the primary before, it can carry on with its old root. That requires
    // that the mesh still trusts the root, and that this datacenter did not switch to an
    // intermediate certificate while it was a secondary.
    if is_trusted && !has_intermediate {
        return None;
    }
    // Without `signer`, this datacenter has no CA certificate that links its private key to the old
    // primary's roots. So create an independent root. The proxies in the mesh must receive that
    // root before they can verify the certificates that we sign.
    let Some(signer) = signer else {
        return Some(Successor {
            name: None,
            cross_signed: String::new(),
        });
    };
    // `signer` is the CA certificate with which this datacenter has signed so far, normally an
    // intermediate from the former primary. Give the new root the same subject name and key, so
    // that peers which accept `signer` can also verify the new leaf certificates.
    let name = context.reader.read(signer).map(|facts| facts.subject);
    Some(Successor {
        name,
        cross_signed: primary_trust.chain.concat(),
    })
}

/// The CA settings of the current primary, and of the datacenter that is promoted in its place.
#[derive(Clone, Copy, Debug)]
pub struct Handover<'a> {
    pub primary: &'a SharedSettings,
    pub promoted: &'a SharedSettings,
}

/// A CA setting that would be overridden or dropped if a secondary datacenter were promoted to
/// primary.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettingsConflict {
    #[error(
        "the CA's {name} is {of_primary} in the primary, but {of_promoted} in the promoted \
         datacenter: give both the same value, or use -force to go on with {of_promoted}"
    )]
    Differs {
        name: String,
        of_primary: String,
        of_promoted: String,
    },
    #[error(
        "the primary's CA signs with your own PrivateKey, which is never copied: set one in the \
         promoted datacenter with `tribune connect ca set-config`, or use -force to sign with a \
         generated key"
    )]
    OwnKey,
    #[error(
        "the CA has your own RootCert, but a promotion creates a new root: use -force, and then \
         set a new RootCert in the promoted datacenter with `tribune connect ca set-config`"
    )]
    OwnRoot,
}

impl<'a> Handover<'a> {
    /// Returns the CA settings that the new primary datacenter inherits from the old one. These are
    /// the settings that were set through the API in the old primary, but not in the new one.
    pub fn inherited(self) -> Vec<(&'a str, &'a SettingValue)> {
        let values = self
            .primary
            .values
            .iter()
            .map(|(name, value)| (name.as_str(), value));
        values
            .filter(|(name, value)| self.is_inherited(name, value))
            .collect()
    }

    /// Returns the CA settings that would be overridden or lost if the secondary datacenter became
    /// the primary.
    pub fn conflicts(self) -> Vec<SettingsConflict> {
        let mut conflicts = Vec::new();
        for (name, of_primary) in &self.primary.values {
            if let Some(of_promoted) = self.promoted.values.get(name)
                && of_promoted.normalized != of_primary.normalized
                && !self.is_inherited(name, of_primary)
            {
                conflicts.push(SettingsConflict::Differs {
                    name: name.clone(),
                    of_primary: of_primary.normalized.clone(),
                    of_promoted: of_promoted.normalized.clone(),
                });
            }
        }
        if self.primary.has_own_root || self.promoted.has_own_root {
            conflicts.push(SettingsConflict::OwnRoot);
        } else if self.primary.has_own_key && !self.promoted.has_own_key {
            conflicts.push(SettingsConflict::OwnKey);
        }
        conflicts
    }

    /// Returns true if the new primary datacenter inherits the CA setting `name` from the old
    /// primary.
    ///
    /// Only a value that was set through the API is inherited, because each datacenter has its own
    /// configuration files. The inherited value takes precedence over the new primary's files, but
    /// never replaces a value that an operator has set through the new primary's API.
    fn is_inherited(self, name: &str, of_primary: &SettingValue) -> bool {
        let of_promoted = self.promoted.values.get(name);
        !of_primary.is_from_files && of_promoted.is_none_or(|value| value.is_from_files)
    }
}
