//! Limits on the rate of requests. Clients send in bursts, so each limit is a token bucket: it
//! refills at a steady rate up to a maximum, and each request takes one token.
//!
//! One client must not use up a limit for all. So each token and each address has an equal share
//! of it, and a request within both of its shares may borrow when the bucket is empty.
//!
//! [`Priority`](super::Priority) decides what a loaded server refuses; these limits hold also
//! without load.

use std::net::IpAddr;
use std::time::Duration;

use tribune_sorted::SortedMap;

/// What happens to requests above a limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LimitMode {
    /// Requests are not counted.
    #[default]
    Disabled,
    /// They are counted and carried out.
    Permissive,
    /// They are refused.
    Enforcing,
}

/// The verdict on a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RateVerdict {
    Within,
    /// Above the limit, but carried out.
    Exceeded,
    Refused,
}

/// Allows so many requests per second. After a quiet time a few may come at once.
#[derive(Clone, Debug, PartialEq)]
pub struct RateLimit {
    per_s: f64,
    burst: f64,
    /// The requests that may come at once now.
    free: f64,
    /// The time of the last request.
    at: Duration,
}

impl RateLimit {
    /// `burst` requests may come at once, at least one. A negative rate is not a limit.
    pub fn new(per_s: f64, burst: f64) -> Option<RateLimit> {
        let burst = burst.max(1.0);
        (per_s >= 0.0).then_some(RateLimit {
            per_s,
            burst,
            free: burst,
            at: Duration::ZERO,
        })
    }

    /// Counts a request. False if it is above the limit; then it does not use up any of it.
    pub fn allows(&mut self, now: Duration) -> bool {
        self.refill(now);
        self.take(0.0)
    }

    fn refill(&mut self, now: Duration) {
        let passed = now.saturating_sub(self.at);
        self.at = self.at.max(now);
        self.free = (self.free + passed.as_secs_f64() * self.per_s).min(self.burst);
    }

    /// Counts a request, unless that takes more than `debt_max` from the future.
    fn take(&mut self, debt_max: f64) -> bool {
        let is_within = self.free + debt_max >= 1.0;
        if is_within {
            self.free -= 1.0;
        }
        is_within
    }
}

/// Who sends a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestSender {
    /// The accessor of its token; none without a token, or with an unknown one.
    pub accessor: Option<String>,
    pub address: Option<IpAddr>,
}

/// A token or an address has no share after this time without a request.
const IDLE_TIME_MAX: Duration = Duration::from_secs(2);
/// The most tokens, and the most addresses, with a share.
const SHARES_MAX: usize = 1 << 14;

/// Equal parts of a limit.
#[derive(Clone, Debug, Default, PartialEq)]
struct Shares<K> {
    by_holder: SortedMap<K, RateLimit>,
    cleaned_at: Duration,
}

impl<K: Ord> Shares<K> {
    /// The share of a holder now; none if there are too many.
    fn of(&mut self, holder: K, whole: &RateLimit, now: Duration) -> Option<&mut RateLimit> {
        if now >= self.cleaned_at + IDLE_TIME_MAX {
            self.cleaned_at = now;
            self.by_holder
                .retain(|_, share| now < share.at + IDLE_TIME_MAX);
        }
        let count = self.by_holder.len() + usize::from(!self.by_holder.contains_key(&holder));
        let per_s = whole.per_s / f64::from(u16::try_from(count).ok()?);
        let new = RateLimit::new(per_s, per_s / 2.0).filter(|_| count <= SHARES_MAX)?;
        let burst = new.burst;
        let share = self.by_holder.entry(holder).or_insert(new);
        share.per_s = per_s;
        share.burst = burst;
        share.refill(now);
        Some(share)
    }
}

/// A limit with its shares.
#[derive(Clone, Debug, PartialEq)]
struct FairLimit {
    whole: RateLimit,
    /// A request without a known token counts for its address here too.
    tokens: Shares<(Option<String>, Option<IpAddr>)>,
    addresses: Shares<Option<IpAddr>>,
}

impl FairLimit {
    fn allows(
        &mut self,
        RequestSender { accessor, address }: RequestSender,
        now: Duration,
    ) -> bool {
        let FairLimit {
            whole,
            tokens,
            addresses,
        } = self;
        let stand_in = address.filter(|_| accessor.is_none());
        let shares = [
            tokens.of((accessor, stand_in), whole, now),
            addresses.of(address, whole, now),
        ];
        // A sender that is alone has nobody to borrow from.
        let is_part = |share: &RateLimit| share.per_s < whole.per_s;
        let has_room = |share: &RateLimit| share.free >= 1.0 || !is_part(share);
        let may_borrow = shares.iter().flatten().any(|share| is_part(share))
            && shares
                .iter()
                .all(|share| share.as_deref().is_some_and(has_room));
        whole.refill(now);
        let is_within = whole.take(if may_borrow { whole.burst / 2.0 } else { 0.0 });
        for share in shares.into_iter().flatten().filter(|_| is_within) {
            share.take(0.0);
        }
        is_within
    }
}

/// The limits on the requests that a server receives from its clients and from client agents.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RequestLimits {
    mode: LimitMode,
    reads: Option<FairLimit>,
    writes: Option<FairLimit>,
}

impl RequestLimits {
    /// Limits in requests per second, negative for none. One second's requests may come at once.
    pub fn new(mode: LimitMode, reads_per_s: f64, writes_per_s: f64) -> RequestLimits {
        let limit = |per_s| {
            let (tokens, addresses) = Default::default();
            Some(FairLimit {
                whole: RateLimit::new(per_s, per_s)?,
                tokens,
                addresses,
            })
        };
        RequestLimits {
            mode,
            reads: limit(reads_per_s),
            writes: limit(writes_per_s),
        }
    }

    /// Whether there is anything to count.
    pub fn is_enabled(&self) -> bool {
        self.mode != LimitMode::Disabled && (self.reads.is_some() || self.writes.is_some())
    }

    /// Counts a request.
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
mod tests {
    use super::*;

    /// The requests that are allowed when one comes each millisecond.
    fn allowed(limit: &mut RateLimit, from_s: u64, seconds: u64) -> usize {
        let millis = from_s * 1000..(from_s + seconds) * 1000;
        millis
            .filter(|at| limit.allows(Duration::from_millis(*at)))
            .count()
    }

    #[test]
    fn a_limit_allows_its_rate_and_a_burst_after_a_quiet_time() {
        let mut limit = RateLimit::new(50.0, 10.0).unwrap();
        assert!((508..=511).contains(&allowed(&mut limit, 0, 10)));
        assert!((499..=501).contains(&allowed(&mut limit, 10, 10)));
        assert!((509..=511).contains(&allowed(&mut limit, 1000, 10)));
        assert_eq!(RateLimit::new(-1.0, 10.0), None);
        let mut slow = RateLimit::new(0.1, 0.1).unwrap();
        assert_eq!(allowed(&mut slow, 0, 100), 10);
    }

    /// The requests per second that each sender gets of 100, after two seconds. A sender has a
    /// token (0 for none), an address, and the milliseconds between its requests.
    fn rates<const N: usize>(senders: [(u8, u8, u64); N]) -> [u32; N] {
        let mut limits = RequestLimits::new(LimitMode::Enforcing, 100.0, -1.0);
        let mut counts = [0; N];
        for ms in 0..22_000 {
            for (&(token, host, pause_ms), count) in senders.iter().zip(&mut counts) {
                let accessor = (token > 0).then(|| token.to_string());
                let sender = RequestSender {
                    accessor,
                    address: Some([10, 0, 0, host].into()),
                };
                let is_within = ms % pause_ms == 0
                    && limits.check(false, sender, Duration::from_millis(ms))
                        == RateVerdict::Within;
                *count += u32::from(is_within && ms >= 2000);
            }
        }
        counts.map(|count| (count + 10) / 20)
    }

    #[test]
    fn a_flood_of_one_token_or_one_address_leaves_the_others_their_share() {
        assert_eq!(rates([(1, 1, 1)]), [100]);
        assert_eq!(
            rates([(1, 1, 1), (2, 1, 50)]),
            [80, 20],
            "two tokens at one address"
        );
        assert_eq!(
            rates([(1, 1, 1), (1, 2, 50)]),
            [80, 20],
            "one token at two addresses"
        );
        assert_eq!(rates([(0, 1, 1), (0, 2, 50)]), [80, 20], "no tokens");
        assert_eq!(rates([(1, 1, 1), (2, 2, 5)]), [50, 50], "two floods");
        assert_eq!(
            rates([(1, 1, 1), (2, 1, 1), (3, 1, 1), (4, 2, 50)])[3],
            20,
            "many tokens"
        );
        assert_eq!(
            rates([(1, 1, 1), (1, 2, 1), (1, 3, 1), (2, 4, 50)])[3],
            20,
            "many addresses"
        );
    }

    #[test]
    fn reads_and_writes_have_limits_of_their_own_and_only_enforcing_refuses() {
        let verdicts = |mode, is_write| {
            let mut limits = RequestLimits::new(mode, 2.0, -1.0);
            [1, 2, 3]
                .map(|_| limits.check(is_write, RequestSender::default(), Duration::from_secs(5)))
        };
        let within = RateVerdict::Within;
        let exceeded = RateVerdict::Exceeded;
        assert_eq!(verdicts(LimitMode::Disabled, false), [within; 3]);
        assert_eq!(
            verdicts(LimitMode::Permissive, false),
            [within, within, exceeded]
        );
        assert_eq!(
            verdicts(LimitMode::Enforcing, false),
            [within, within, RateVerdict::Refused]
        );
        assert_eq!(verdicts(LimitMode::Enforcing, true), [within; 3]);
        assert!(!RequestLimits::new(LimitMode::Enforcing, -1.0, -1.0).is_enabled());
    }
}
