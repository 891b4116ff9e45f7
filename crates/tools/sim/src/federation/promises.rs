//! What has been promised, so that the rules can check it later.

use std::collections::BTreeSet;
use std::time::Duration;

use tribune_sorted::SortedMap;
use tribune_state::View;
use tribune_state::replication::{Claim, CopyScope, RowId};

use super::rows::Cell;

/// What the rules must remember.
#[derive(Default)]
pub struct Promises {
    /// The datacenter that has applied each plain write, while it still knows that.
    plain_writes: SortedMap<usize, Option<usize>>,
    /// The last promotion, if it was planned and not forced.
    pub planned: Option<Claim>,
    pub handover: Option<Handover>,
    /// The last time at which the source of each copy did not accept its token.
    pub denied_at: SortedMap<(usize, CopyScope), Duration>,
    /// The replication token that an operator has deleted in each datacenter's primary.
    pub revoked_tokens: [Option<(usize, String, Duration)>; 3],
    pub logins: Logins,
}

/// The primary has given its rows up.
pub struct Handover {
    pub from: usize,
    pub claim: Claim,
    pub at: Duration,
    pub writes: SortedMap<Cell, u64>,
    /// The tokens that have ended since then, because the former primary deleted their auth method.
    pub ended_tokens: BTreeSet<RowId>,
    /// True if the promoted datacenter has turned to a third one that is a primary too.
    pub has_rival: bool,
}

impl Promises {
    /// False if the datacenter has applied it before.
    pub fn note_plain_write(&mut self, place: usize, number: usize) -> bool {
        self.plain_writes
            .insert(number, Some(place))
            .flatten()
            .is_none()
    }

    pub fn has_plain_write(&self, number: usize) -> bool {
        self.plain_writes.contains_key(&number)
    }

    /// A datacenter has lost some or all of its log.
    pub fn forget(&mut self, place: usize) {
        self.plain_writes
            .values_mut()
            .for_each(|known| _ = known.take_if(|it| *it == place));
    }

    /// An operator has changed the data or the settings of a datacenter.
    pub fn interrupt(&mut self) {
        self.planned = None;
        self.handover = None;
        self.revoked_tokens = Default::default();
    }
}

/// The tokens of logins, and the datacenters that have issued them.
#[derive(Default)]
pub struct Logins {
    /// The tokens that must end when their datacenter deletes its auth method.
    open: Vec<OpenLogin>,
    pub ended: Vec<EndedLogin>,
    /// True for each datacenter whose data was ever replaced.
    has_lost_data: [bool; 3],
}

struct OpenLogin {
    token: RowId,
    issuer: usize,
    /// True if the token was issued before the issuer's data was first replaced. Only then can
    /// every earlier state of the issuer still recognize it.
    predates_restores: bool,
}

/// A token whose auth method was deleted.
pub struct EndedLogin {
    pub token: RowId,
    pub issuer: usize,
    pub at: Duration,
}

impl Logins {
    pub fn note_login(&mut self, issuer: usize, token: RowId) {
        let predates_restores = !self.has_lost_data[issuer];
        self.open.push(OpenLogin {
            token,
            issuer,
            predates_restores,
        });
    }

    /// A datacenter has deleted its auth method. Returns the tokens that must end.
    pub fn note_deletion(&mut self, issuer: usize, at: Duration) -> Vec<RowId> {
        let ending = self.open.extract_if(.., |login| login.issuer == issuer);
        let tokens: Vec<RowId> = ending.map(|login| login.token).collect();
        for token in &tokens {
            self.ended.push(EndedLogin {
                token: token.clone(),
                issuer,
                at,
            });
        }
        tokens
    }

    /// A datacenter has returned to earlier data of its own, which undoes its deletions.
    pub fn note_earlier_data(&mut self, place: usize) {
        self.has_lost_data[place] = true;
        self.open
            .retain(|login| login.issuer != place || login.predates_restores);
        self.ended.retain(|login| login.issuer != place);
    }

    /// A datacenter has lost its lineage, so nobody may be able to tell the issuer of a token.
    pub fn note_lost_lineage(&mut self, place: usize) {
        self.has_lost_data[place] = true;
        self.open.clear();
        self.ended.clear();
    }

    /// An operator who settles a difference may choose to have a token again.
    pub fn note_settlement(&mut self, after: &View) {
        self.ended
            .retain(|login| after.copied_row(&login.token).is_none());
    }
}
