//! Limits on the rate of requests. Clients send in bursts, so each limit is a bucket of requests
//! (`RateLimit`): it refills at a steady rate up to a maximum, and each request takes one out.
//!
//! One client must not be able to use up a limit for everyone. So a `FairLimit` gives each active
//! ACL token an equal share of its rate, and likewise each active address (`Shares`). A request
//! within both of its shares may borrow from the overall bucket when that is empty.
//!
//! `RequestLimits` has one `FairLimit` for reads and one for writes. They apply regardless of load,
//! whereas `Priority` decides what an overloaded server refuses.

use std::net::IpAddr;
use std::time::Duration;

use tribune_sorted::SortedMap;

/// Pass this as `debt_max` to keep a bucket from going below zero. The request is then
/// refused if the bucket is empty.
const NO_DEBT: f64 = 0.0;

/// What happens to requests above a limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LimitMode {
    /// Requests are not counted.
    #[default]
    Disabled,
    /// Requests above the limit are counted, but still carried out.
    Permissive,
    /// Requests above the limit are refused.
    Enforcing,
}

/// The verdict on a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RateVerdict {
    Within,
    /// The request is above the limit, but is still carried out.
    Exceeded,
    Refused,
}

/// A bucket that allows `per_s` requests per second. After a quiet period, up to `burst`
/// requests may arrive at once.
#[derive(Clone, Debug, PartialEq)]
pub struct RateLimit {
    per_s: f64,
    burst: f64,
    /// The number of requests that the bucket allows right now. It can be negative, because a
    /// client that has used less than its fair share of the rate may be admitted even when the
    /// bucket is empty.
    available: f64,
    refilled_at: Duration,
}

impl RateLimit {
    /// Creates a full bucket that allows `burst` requests at once, but at least one. Returns `None`
    /// for a negative rate, which means "unlimited".
    pub fn new(per_s: f64, burst: f64) -> Option<RateLimit> {
        let burst = burst.max(1.0);
        (per_s >= 0.0).then_some(RateLimit {
            per_s,
            burst,
            available: burst,
            refilled_at: Duration::ZERO,
        })
    }

    /// Counts a request, and returns true if it is within the limit. A request above the limit
    /// takes nothing from the bucket.
    pub fn allows(&mut self, now: Duration) -> bool {
        self.refill(now);
        self.take(NO_DEBT)
    }

    fn refill(&mut self, now: Duration) {
        let elapsed = now.saturating_sub(self.refilled_at);
        self.refilled_at = self.refilled_at.max(now);
        self.available = (self.available + elapsed.as_secs_f64() * self.per_s).min(self.burst);
    }

    /// Takes one request from the bucket. Returns false, and takes nothing, if that would overdraw
    /// the bucket by more than `debt_max`.
    fn take(&mut self, debt_max: f64) -> bool {
        let is_within = self.available + debt_max >= 1.0;
        if is_within {
            self.available -= 1.0;
        }
        is_within
    }
}

/// Who sends a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestSender {
    /// The accessor id of the sender's ACL token. `None` if the token is missing or unknown.
    pub accessor: Option<String>,
    pub address: Option<IpAddr>,
}

/// An ACL token or address loses its share of a rate limit once it has sent no request for this
/// long.
const IDLE_TIME_MAX: Duration = Duration::from_secs(2);
/// The maximum number of ACL tokens, and of addresses, that get a share of a rate limit. A request
/// from any further one is admitted only while the overall limit is not used up.
const SHARES_MAX: usize = 1 << 14;

/// Divides a limit into equal shares, one for each active holder (an ACL token or an address).
#[derive(Clone, Debug, Default, PartialEq)]
struct Shares<K> {
    by_holder: SortedMap<K, RateLimit>,
    /// The last time at which the shares of idle ACL tokens or addresses were removed.
    cleaned_at: Duration,
}

impl<K: Ord> Shares<K> {
    /// Returns the share that `holder` (an ACL token or an address) has of the limit `overall`,
    /// refilled up to `now`. Returns `None` if there would be more than `SHARES_MAX` shares.
    fn of(&mut self, holder: K, overall: &RateLimit, now: Duration) -> Option<&mut RateLimit> {
        if now >= self.cleaned_at + IDLE_TIME_MAX {
            self.cleaned_at = now;
            self.by_holder
                .retain(|_, share| now < share.refilled_at + IDLE_TIME_MAX);
        }

        let is_new_holder = !self.by_holder.contains_key(&holder);
        let holder_count = self.by_holder.len() + usize::from(is_new_holder);
        if holder_count > SHARES_MAX {
            return None;
        }
        let per_s = overall.per_s / f64::from(u16::try_from(holder_count).ok()?);
        let half_second_burst = per_s / 2.0;
        let new_share = RateLimit::new(per_s, half_second_burst)?;
        let burst = new_share.burst;

        // Update the rate of an existing share too, because the number of tokens or addresses that
        // divide the limit may have changed.
        let share = self.by_holder.entry(holder).or_insert(new_share);
        share.per_s = per_s;
        share.burst = burst;
        share.refill(now);
        Some(share)
    }
}

/// The accessor id of a sender's ACL token, or else its address. At most one of the two is set.
type AccessorOrAddress = (Option<String>, Option<IpAddr>);

/// A rate limit that is divided fairly between ACL tokens and between addresses.
#[derive(Clone, Debug, PartialEq)]
struct FairLimit {
    /// The limit on all senders together.
    overall: RateLimit,
    /// Divides the overall rate equally among the ACL tokens that were used recently. For requests
    /// without a known ACL token, the client's IP address takes the place of the token.
    by_token_or_address: Shares<AccessorOrAddress>,
    /// Divides the overall rate equally among the recently active client IP addresses, whichever
    /// ACL tokens they use.
    by_address: Shares<Option<IpAddr>>,
}

impl FairLimit {
    /// Returns `None` for a negative rate, which means "unlimited".
    fn new(per_s: f64) -> Option<FairLimit> {
        Some(FairLimit {
            overall: RateLimit::new(per_s, per_s)?,
            by_token_or_address: Shares::default(),
            by_address: Shares::default(),
        })
    }

    fn allows(&mut self, sender: RequestSender, now: Duration) -> bool {
        let RequestSender { accessor, address } = sender;
        let FairLimit {
            overall,
            by_token_or_address,
            by_address,
        } = self;
        let token_key = match accessor {
            Some(accessor) => (Some(accessor), None),
            None => (None, address),
        };
        let token_share = by_token_or_address.of(token_key, overall, now);
        let address_share = by_address.of(address, overall, now);

        // A client that has used less than its fair share of the rate may be admitted even if the
        // `overall` bucket is empty, which takes the bucket below zero. Cap that debt at half of
        // the bucket's capacity, so that all clients together cannot exceed the limit by much.
        let debt_max = match (&token_share, &address_share) {
            (Some(token), Some(address)) if may_borrow(overall, token, address) => {
                overall.burst / 2.0
            }
            _ => NO_DEBT,
        };
        overall.refill(now);
        let is_within = overall.take(debt_max);
        if !is_within {
            return false;
        }

        // The request is admitted. Also charge it to its ACL token and its address, even if they
        // have used up their fair shares of the rate. The shares matter only once the overall limit
        // is reached, when they decide which clients may exceed it.
        if let Some(share) = token_share {
            share.take(NO_DEBT);
        }
        if let Some(share) = address_share {
            share.take(NO_DEBT);
        }
        true
    }
}

/// Decides whether to admit a client's request even if the rate limit `overall` is used up. This
/// keeps busy clients from locking out the others. The client qualifies if it competes with other
/// ACL tokens or addresses, and has used less than its equal share wherever it competes.
fn may_borrow(overall: &RateLimit, token_share: &RateLimit, address_share: &RateLimit) -> bool {
    // The overall rate is divided equally among the active ACL tokens, and separately among the
    // addresses. So a share with a lower rate means that the client has competitors.
    let has_other_tokens = token_share.per_s < overall.per_s;
    let has_other_addresses = address_share.per_s < overall.per_s;
    if has_other_tokens && token_share.available < 1.0 {
        return false;
    }
    if has_other_addresses && address_share.available < 1.0 {
        return false;
    }
    // This client has not used up its share of the rate. If other clients are active, they may have
    // exhausted the overall limit, so let this one exceed it. A client that is alone has exhausted
    // the limit itself, and gets no exception.
    has_other_tokens || has_other_addresses
}

/// The limits on the requests that a server receives from its clients and from client agents.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RequestLimits {
    mode: LimitMode,
    reads: Option<FairLimit>,
    writes: Option<FairLimit>,
}

impl RequestLimits {
    /// Creates limits in requests per second; a negative rate means "unlimited". Each limit allows
    /// a burst of one second's worth of requests.
    pub fn new(mode: LimitMode, reads_per_s: f64, writes_per_s: f64) -> RequestLimits {
        RequestLimits {
            mode,
            reads: FairLimit::new(reads_per_s),
            writes: FairLimit::new(writes_per_s),
        }
    }

    /// True if rate limiting is turned on, and a limit is set for reads, for writes, or for both.
    pub fn is_enabled(&self) -> bool {
        self.mode != LimitMode::Disabled && (self.reads.is_some() || self.writes.is_some())
    }

    /// Counts a request against the rate limit for writes or for reads, and returns whether it is
    /// within that limit. A request above the limit gives `Refused` in enforcing mode, and
    /// `Exceeded` in permissive mode.
    pub fn check(&mut self, is_write: bool, sender: RequestSender, now: Duration) -> RateVerdict {
        let limit = if is_write {
            &mut self.writes
        } else {
            &mut self.reads
        };
        let is_within = limit.as_mut().is_none_or(|limit| limit.allows(sender, now));
        match self.mode {
            LimitMode::Permissive if !is_within => RateVerdict::Exceeded,
            LimitMode::Enforcing if !is_within => RateVerdict::Refused,
            _ => RateVerdict::Within,
        }
    }
}

#[cfg(test)]
mod tests;
