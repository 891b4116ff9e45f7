//! Limits the rate of requests with token buckets. A bucket is stored as one number: the time at
//! which it is full again. Taking a token moves that time later.
//!
//! All limits of an edge proxy share one table of a fixed size, which needs no cleaning. The table
//! is divided into small sets of buckets, and a bucket's key selects its set. A new bucket replaces
//! the fullest one in its set, so a flood of new clients does not reset the buckets of clients that
//! are being limited.
//! Source: the generic cell rate algorithm of ITU-T I.371, annex A.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use hyper::header::{HeaderValue, RETRY_AFTER};
use hyper::{HeaderMap, StatusCode};
use tribune_balancer::proxy::Refusal;
use tribune_balancer::proxy::router::now;
use tribune_balancer::selection::hash_of;
use tribune_routes::model::{self, LimitKey};

use super::counters::Counter;
use super::limit_key;
use crate::lock;

pub(crate) struct RateLimit {
    /// Tells this limit's token buckets apart from those of other limits in the shared table. It is
    /// a hash of the rate, the burst and the id of `_counter`, so changing the rate or the burst
    /// resets the buckets.
    id: u64,
    /// Keeps this limit's `Counter` alive, because the table of counters holds only weak
    /// references. A rebuilt route that still matches the same requests then finds the same
    /// `Counter`, and so keeps its token buckets.
    _counter: Arc<Counter>,
    pub per: LimitKey,
    /// The time in which a bucket gains one token, which pays for one request.
    interval_ns: u64,
    /// The time that a token bucket needs to refill from one token to its full capacity.
    ///
    /// A bucket stores only the time at which it will be full again. If that time is at most
    /// `tolerance_ns` away, the bucket has at least one token, and a request is allowed.
    tolerance_ns: u64,
}

/// The table of all token buckets. It is allocated when the first rate-limited request arrives.
#[derive(Default)]
pub(crate) struct Buckets(OnceLock<Box<[BucketSet]>>);

/// A set of token buckets in the table `Buckets`. A hash of the limit and the client selects a set,
/// and the client's bucket may be in any slot of that set.
type BucketSet = Mutex<[Bucket; BUCKETS_PER_SET]>;

/// Returns the token bucket for `key`, or else the bucket in `set` that `key` should take over.
///
/// The client that loses its bucket will start again with a full one, so this chooses the bucket
/// that is closest to full already.
fn own_or_fullest(set: &mut [Bucket; BUCKETS_PER_SET], key: u64) -> Option<&mut Bucket> {
    set.iter_mut().min_by_key(|bucket| {
        let belongs_to_other_client = bucket.key != key;
        // `false` sorts first, so the client's own bucket wins.
        (belongs_to_other_client, bucket.full_at_ns)
    })
}

#[derive(Clone, Copy, Default)]
struct Bucket {
    /// A hash of the limit and of the client or header value that this bucket counts.
    key: u64,
    full_at_ns: u64,
}

impl RateLimit {
    pub fn new(limit: &model::RateLimit, counter: Arc<Counter>) -> RateLimit {
        let interval_ns = (whole_ns(limit.period) / limit.requests.max(1)).max(1);
        let tolerance_ns = interval_ns.saturating_mul(limit.burst.saturating_sub(1));
        let identity = format!("{} {interval_ns} {tolerance_ns}", counter.id);
        let seed = 0;
        let id = hash_of(identity.as_bytes(), seed);
        RateLimit {
            id,
            _counter: counter,
            per: limit.per.clone(),
            interval_ns,
            tolerance_ns,
        }
    }

    /// Takes one token from the request's bucket.
    ///
    /// # Errors
    /// Fails with status 429 if the bucket is empty.
    pub fn pass(
        &self,
        buckets: &Buckets,
        client: IpAddr,
        headers: &HeaderMap,
    ) -> Result<(), Refusal> {
        let key = limit_key(&self.per, self.id, client, headers);
        self.take(buckets, key, now()).map_err(|wait| {
            let seconds_rounded_up = wait.as_secs() + u64::from(wait.subsec_nanos() > 0);
            let refusal = Refusal::new(StatusCode::TOO_MANY_REQUESTS, "too many requests");
            refusal.with_header(RETRY_AFTER, HeaderValue::from(seconds_rounded_up))
        })
    }

    /// Takes one token from the bucket for `key`. If the bucket is empty, the error is the time
    /// until it has a token again.
    fn take(&self, buckets: &Buckets, key: u64, now: Duration) -> Result<(), Duration> {
        let now_ns = whole_ns(now);
        // Every key has a set of token buckets, and no set is empty. The two `else` branches below
        // only avoid a panic.
        let Some(mut set) = buckets.set_of(key).map(lock) else {
            return Ok(());
        };
        let Some(bucket) = own_or_fullest(&mut set, key) else {
            return Ok(());
        };
        let full_at_ns = if bucket.key == key {
            bucket.full_at_ns.max(now_ns)
        } else {
            now_ns
        };
        let until_full_ns = full_at_ns - now_ns;
        let until_token_ns = until_full_ns.saturating_sub(self.tolerance_ns);
        if until_token_ns > 0 {
            return Err(Duration::from_nanos(until_token_ns));
        }
        *bucket = Bucket {
            key,
            full_at_ns: full_at_ns.saturating_add(self.interval_ns),
        };
        Ok(())
    }
}

impl Buckets {
    fn set_of(&self, key: u64) -> Option<&BucketSet> {
        let set_count = BUCKETS_MAX / BUCKETS_PER_SET;
        let sets = self
            .0
            .get_or_init(|| (0..set_count).map(|_| Mutex::default()).collect());
        sets.get(usize::try_from(key % set_count as u64).ok()?)
    }
}

fn whole_ns(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

/// The number of token buckets in the table that all routes share, which takes about 2 MiB. Only
/// buckets that are not full need a place, because a missing bucket counts as full.
const BUCKETS_MAX: usize = 131_072;
const BUCKETS_PER_SET: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(requests: u64, burst: u64) -> RateLimit {
        let period = Duration::from_secs(1);
        RateLimit::new(
            &model::RateLimit {
                requests,
                period,
                burst,
                per: LimitKey::Address(Default::default()),
            },
            Arc::default(),
        )
    }

    #[test]
    fn a_bucket_allows_its_burst_and_then_its_rate() {
        let limit = limit(10, 3);
        let buckets = Buckets::default();
        let ms = Duration::from_millis;
        let take = |at_ms| limit.take(&buckets, 7, ms(at_ms));
        assert_eq!(
            [0, 0, 0, 0, 40].map(take),
            [Ok(()), Ok(()), Ok(()), Err(ms(100)), Err(ms(60))]
        );
        assert_eq!([100, 100].map(take), [Ok(()), Err(ms(100))]);
        assert_eq!([9000; 4].map(take), [Ok(()), Ok(()), Ok(()), Err(ms(100))]);
    }

    #[test]
    fn a_flood_of_new_clients_does_not_reset_a_limited_one() {
        let limit = limit(1, 2);
        let buckets = Buckets::default();
        let passes = |key| limit.take(&buckets, key, Duration::ZERO).is_ok();
        assert_eq!([7; 3].map(passes), [true, true, false]);
        assert!((1..100).all(|other| passes(7 + other * BUCKETS_MAX as u64)));
        assert!(!passes(7));
    }
}
