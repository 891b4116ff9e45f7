//! Versions of rows, and the sets of versions that a datacenter has seen.
//!
//! An epoch is a stretch of one cluster's log in which no write was lost. A restore or a recovery
//! ends it and begins another, and each datacenter writes in epochs of its own. So an epoch and an
//! index name one write, for ever and everywhere.
//! Source: Preguiça et al., "Dotted Version Vectors" (2010).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{CopyScope, RowFamily, RowId};
use crate::Index;

/// One write, or a position in a source's changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct EpochIndex {
    pub epoch: u64,
    pub index: Index,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowVersion {
    /// A token that was deleted and created again is another token.
    pub created: EpochIndex,
    pub changed: EpochIndex,
    /// Zero, until a copy keeps the row instead of a write of its source. Then it is a random
    /// number, which later versions inherit: they lack that write, although their lineage has it.
    pub branch: u64,
}

/// The last index of each epoch whose writes are known.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Knowledge(pub BTreeMap<u64, Index>);

/// The writes that a datacenter has seen, for each set of rows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage(BTreeMap<CopyScope, Knowledge>);

impl Lineage {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// True if it has seen this write of a row.
    pub fn knows(&self, id: &RowId, write: EpochIndex) -> bool {
        let has = |known: &Knowledge| known.0.get(&write.epoch) >= Some(&write.index);
        self.0.iter().any(|(scope, known)| scope.has(id) && has(known))
    }

    /// The epochs of which it has seen more than the other, of whichever rows.
    pub fn epochs_beyond<'a>(&'a self, other: &'a Lineage) -> impl Iterator<Item = u64> {
        let has = |epoch, index| other.0.values().any(|known| known.0.get(epoch) >= Some(index));
        let all = self.0.values().flat_map(|known| &known.0);
        all.filter(move |(epoch, index)| !has(epoch, index)).map(|(epoch, _)| *epoch)
    }

    /// True if both have seen writes of the same epoch: they belong to one federation.
    pub fn is_related_to(&self, other: &Lineage) -> bool {
        self.epochs().any(|epoch| other.epochs().any(|known| known == epoch))
    }

    /// True if it has seen all writes that the other has, of whichever rows.
    pub(super) fn covers(&self, other: &Lineage) -> bool {
        other.epochs_beyond(self).next().is_none()
    }

    /// True if it knows more about policies than about tokens.
    pub(super) fn skips_tokens(&self) -> bool {
        let of = |scope| self.0.get(&scope).into_iter().flat_map(|known| &known.0);
        let tokens = BTreeMap::from_iter(of(CopyScope::Access));
        of(CopyScope::Policies).any(|(epoch, index)| tokens.get(epoch) < Some(&index))
    }

    /// What it says about these rows.
    #[must_use]
    pub fn within(&self, wanted: &CopyScope) -> Lineage {
        let mut part = Lineage::default();
        for (scope, known) in &self.0 {
            if let Some(shared) = scope.shared_with(wanted) {
                part.learn(shared, known);
            }
        }
        part
    }

    pub fn merge(&mut self, other: &Lineage) {
        other.0.iter().for_each(|(scope, known)| self.learn(scope.clone(), known));
    }

    pub(super) fn learn(&mut self, scope: CopyScope, more: &Knowledge) {
        for (epoch, index) in &more.0 {
            let known = self.0.entry(scope.clone()).or_default().0.entry(*epoch).or_default();
            *known = (*known).max(*index);
        }
    }

    pub(super) fn forget(&mut self, family: RowFamily) {
        self.0.retain(|scope, _| scope.family() != family);
    }

    pub(super) fn parts(&self) -> impl Iterator<Item = (&CopyScope, &Knowledge)> {
        self.0.iter()
    }

    fn epochs(&self) -> impl Iterator<Item = &u64> {
        self.0.values().flat_map(|known| known.0.keys())
    }
}

/// The epochs in which a datacenter has written, each with its first index, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Epochs(pub(super) Vec<EpochIndex>);

impl Epochs {
    pub(super) fn begin(&mut self, epoch: u64, index: Index) {
        self.0.push(EpochIndex { epoch, index });
    }

    /// The write that has this index here.
    pub(super) fn write_at(&self, index: Index) -> EpochIndex {
        let start = self.0.iter().rfind(|start| start.index <= index);
        EpochIndex { epoch: start.map_or(0, |start| start.epoch), index }
    }

    /// Its own writes up to an index.
    pub(super) fn knowledge(&self, last: Index) -> Knowledge {
        let ends = self.0.iter().skip(1).map(|next| Index(next.index.0.saturating_sub(1)));
        let epochs = self.0.iter().zip(ends.chain([last]));
        Knowledge(epochs.map(|(start, end)| (start.epoch, end.min(last))).collect())
    }
}
