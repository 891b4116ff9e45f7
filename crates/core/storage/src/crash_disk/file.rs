//! One file of the simulated disk: what readers see, what is durable, and the changes between the
//! two.

use super::TestRng;
use super::content::Content;

/// The size of a sector, which is the unit in which a torn write is kept or lost.
pub const SECTOR_BYTES: usize = 512;

/// A probability of one half, in thousandths.
const HALF_PER_MILLE: u64 = 500;

/// A simulated file, which keeps its durable content apart from the content that readers see.
#[derive(Clone, Debug, Default)]
pub struct File {
    /// The content that readers see, as from the page cache.
    pub(super) live: Content,
    /// The durable content.
    durable: Content,
    /// The changes since the last sync, in order.
    unsynced: Vec<Change>,
}

/// A change that is not durable yet.
#[derive(Clone, Debug)]
enum Change {
    Write { offset: usize, bytes: Vec<u8> },
    Resize(usize),
}

/// What a power loss does to unsynced changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PowerLoss {
    /// All unsynced changes are lost.
    Lost,
    /// All unsynced changes are kept.
    Kept,
    /// The power loss keeps the unsynced changes up to a random point in their order, and loses the
    /// later ones.
    Prefix,
    /// Each change is kept or lost at random, independently of the others.
    Reordered,
    /// Each sector of each change is kept or lost at random.
    Torn,
}

/// Every kind of power loss, for choosing one at random.
pub const POWER_LOSSES: [PowerLoss; 5] = [
    PowerLoss::Lost,
    PowerLoss::Kept,
    PowerLoss::Prefix,
    PowerLoss::Reordered,
    PowerLoss::Torn,
];

/// The number of changes to a file that a power loss affected.
#[derive(Clone, Copy, Debug, Default)]
pub struct PowerLossCounts {
    pub lost: u64,
    pub kept: u64,
    /// The number of changes of which only some sectors survived.
    pub torn: u64,
    /// The number of unsynced changes that survived the power loss although an earlier change did
    /// not.
    pub reordered: u64,
}

impl File {
    /// Creates a file of `len` zeroes, which are not durable yet.
    pub fn new(len: usize) -> File {
        let mut file = File::default();
        if len > 0 {
            file.resize(len);
        }
        file
    }

    pub fn read(&self, offset: usize, len: usize) -> Vec<u8> {
        self.live.read(offset, len)
    }

    pub fn write(&mut self, offset: usize, bytes: &[u8]) {
        self.live.write(offset, bytes);
        self.unsynced.push(Change::Write {
            offset,
            bytes: bytes.to_vec(),
        });
    }

    pub fn resize(&mut self, len: usize) {
        self.live.resize(len);
        self.unsynced.push(Change::Resize(len));
    }

    /// Makes all changes durable.
    pub fn sync(&mut self) {
        for change in std::mem::take(&mut self.unsynced) {
            change.apply(&mut self.durable);
        }
    }

    /// Simulates a failed sync. Some changes become durable. The kernel marks the others as written
    /// anyway, so no later sync writes them.
    pub fn sync_failed(&mut self, rng: &mut TestRng) {
        for change in std::mem::take(&mut self.unsynced) {
            change.apply_torn(&mut self.durable, rng);
        }
    }

    /// Splits each unsynced write into separate writes of at most half a sector. A simulated power
    /// loss can then keep some of the pieces and lose others. This tests crash recovery against a
    /// disk that does not even write a single sector atomically.
    pub fn split_sectors(&mut self) {
        for change in std::mem::take(&mut self.unsynced) {
            let Change::Write { offset, bytes } = change else {
                self.unsynced.push(change);
                continue;
            };
            let half_len = bytes.len().min(SECTOR_BYTES).div_ceil(2).max(1);
            let offsets = (offset..).step_by(half_len);
            for (half_offset, half) in offsets.zip(bytes.chunks(half_len)) {
                self.unsynced.push(Change::Write {
                    offset: half_offset,
                    bytes: half.to_vec(),
                });
            }
        }
    }

    /// Makes sure that the unsynced changes never become durable. Readers still see them.
    pub fn lose_changes(&mut self) {
        self.unsynced.clear();
    }

    /// Applies a power loss to the unsynced changes, and clears the page cache.
    pub fn power_loss(&mut self, kind: PowerLoss, rng: &mut TestRng) -> PowerLossCounts {
        let mut counts = PowerLossCounts::default();
        let changes = std::mem::take(&mut self.unsynced);
        let kept_prefix_len = rng.index_below(changes.len() + 1);
        for (position, change) in changes.into_iter().enumerate() {
            let keep = match kind {
                PowerLoss::Lost => false,
                PowerLoss::Kept => true,
                PowerLoss::Prefix => position < kept_prefix_len,
                PowerLoss::Reordered => rng.chance(HALF_PER_MILLE),
                // `apply_torn` decides by itself which sectors survive, so skip the code below.
                PowerLoss::Torn => {
                    match change.apply_torn(&mut self.durable, rng) {
                        KeptSectors::All => counts.kept += 1,
                        KeptSectors::Some => counts.torn += 1,
                        KeptSectors::None => counts.lost += 1,
                    }
                    continue;
                }
            };
            if keep {
                let follows_lost_change = counts.lost > 0;
                if follows_lost_change {
                    counts.reordered += 1;
                }
                counts.kept += 1;
                change.apply(&mut self.durable);
            } else {
                counts.lost += 1;
            }
        }
        self.live = self.durable.clone();
        counts
    }
}

/// How many sectors of an unsynced change survived a simulated power loss.
enum KeptSectors {
    All,
    Some,
    None,
}

impl Change {
    fn apply(self, to: &mut Content) {
        match self {
            Change::Write { offset, bytes } => to.write(offset, &bytes),
            Change::Resize(len) => to.resize(len),
        }
    }

    /// Applies each sector of the change with a probability of one half.
    fn apply_torn(self, to: &mut Content, rng: &mut TestRng) -> KeptSectors {
        let Change::Write { offset, bytes } = self else {
            // A resize is kept or lost as a whole.
            let keep = rng.chance(HALF_PER_MILLE);
            if keep {
                self.apply(to);
            }
            return if keep {
                KeptSectors::All
            } else {
                KeptSectors::None
            };
        };
        let mut kept = 0;
        let mut lost = 0;
        let mut start = 0;
        while start < bytes.len() {
            let bytes_to_sector_end = SECTOR_BYTES - (offset + start) % SECTOR_BYTES;
            let end = (start + bytes_to_sector_end).min(bytes.len());
            if rng.chance(HALF_PER_MILLE) {
                to.write(offset + start, bytes.get(start..end).unwrap_or_default());
                kept += 1;
            } else {
                lost += 1;
            }
            start = end;
        }
        match (kept, lost) {
            (_, 0) => KeptSectors::All,
            (0, _) => KeptSectors::None,
            _ => KeptSectors::Some,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_power_loss_leaves_what_was_synced_and_tears_only_between_sectors() {
        let mut rng = TestRng::new(1);
        let mut torn = 0;
        for _ in 0..50 {
            let mut file = File::new(4096);
            file.write(0, &[1; 4096]);
            file.sync();
            file.write(100, &[2; 2000]);
            torn += file.power_loss(PowerLoss::Torn, &mut rng).torn;
            let kept = file.read(0, 4096);
            assert_eq!(kept.len(), 4096);
            for sector in kept.chunks(SECTOR_BYTES).skip(1).take(3) {
                assert!(
                    sector.iter().all(|byte| *byte == sector[0]),
                    "torn inside a sector"
                );
            }
            assert!(
                kept[..100]
                    .iter()
                    .chain(&kept[2100..])
                    .all(|byte| *byte == 1)
            );
        }
        assert!(torn > 10);
    }

    #[test]
    fn a_second_sync_after_a_failed_one_proves_nothing() {
        let mut rng = TestRng::new(2);
        let mut file = File::new(0);
        file.write(0, &[7; 64 * SECTOR_BYTES]);
        file.sync_failed(&mut rng);
        file.sync();
        assert_eq!(file.read(0, 1), [7], "the page cache still shows it");
        file.power_loss(PowerLoss::Kept, &mut rng);
        assert_ne!(file.read(0, 64 * SECTOR_BYTES), [7; 64 * SECTOR_BYTES]);
    }
}
