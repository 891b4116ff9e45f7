//! What has been promised, so that the rules can check it later.

use std::collections::BTreeMap;
use std::time::Duration;

use tribune_state::copies::{Claim, CopyScope};

use super::rows::Cell;

/// What the rules must remember.
#[derive(Default)]
pub struct Promises {
    /// The datacenter that has applied each plain write, while it still knows that.
    plain_writes: BTreeMap<usize, Option<usize>>,
    /// The last promotion, if it was planned and not forced.
    pub planned: Option<Claim>,
    pub handover: Option<Handover>,
    /// The last time at which the source of each copy did not accept its token.
    pub denied_at: BTreeMap<(usize, CopyScope), Duration>,
    /// The replication token that an operator has deleted in each datacenter's primary.
    pub revoked_tokens: [Option<(usize, String, Duration)>; 3],
}

/// The primary has given its rows up.
pub struct Handover {
    pub from: usize,
    pub claim: Claim,
    pub at: Duration,
    pub writes: BTreeMap<Cell, u64>,
}

impl Promises {
    /// False if the datacenter has applied it before.
    pub fn note_plain_write(&mut self, place: usize, number: usize) -> bool {
        self.plain_writes.insert(number, Some(place)).flatten().is_none()
    }

    pub fn has_plain_write(&self, number: usize) -> bool {
        self.plain_writes.contains_key(&number)
    }

    /// A datacenter has lost some or all of its log.
    pub fn forget(&mut self, place: usize) {
        self.plain_writes.values_mut().for_each(|known| _ = known.take_if(|it| *it == place));
    }

    /// An operator has changed the data or the settings of a datacenter.
    pub fn interrupt(&mut self) {
        (self.planned, self.handover, self.revoked_tokens) = (None, None, Default::default());
    }
}
