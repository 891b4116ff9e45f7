//! Tracks which services call each other, for the leader's traffic statistics. A *pair* is made of
//! a caller (the source) and the service that it calls (the destination). The proxies at both ends
//! report pairs. Calls of pairs that exceed the limits are counted under the name `*`.
//!
//! Invariant: only a destination's proxy can say that a call was allowed. Pairs that only their
//! source has reported are unconfirmed. They have their own limit, so they cannot displace a pair
//! that a destination has seen.

use std::ops::Bound::Included;
use std::sync::Arc;
use std::time::Duration;

use tribune_sorted::SortedMap;
use tribune_state::config_entry::WILDCARD;

/// The maximum number of (caller, called service) pairs that are stored from the reports of called
/// services. It allows twenty callers for each of a thousand services.
const PAIRS_MAX: usize = 20_000;
/// The maximum number of callers that are tracked for one service, so that a single service cannot
/// use up `PAIRS_MAX`.
pub(super) const CALLERS_MAX: usize = 2000;
/// Once `PAIRS_MAX` (caller, called service) pairs are tracked, the calls from further callers of a
/// service are counted together, under the pair (`*`, service). Those pairs need room too, so they
/// may be added until the total reaches this higher limit.
const PAIRS_WITH_WILDCARDS_MAX: usize = PAIRS_MAX + CALLERS_MAX;
/// The maximum number of (caller, called service) pairs that are known only from the caller's
/// proxy. This limit is separate, so that a caller's unverified claims cannot displace confirmed
/// pairs.
const UNCONFIRMED_PAIRS_MAX: usize = 5000;
/// The maximum number of called services that are tracked on the word of one caller alone, so that
/// a single caller cannot use up `UNCONFIRMED_PAIRS_MAX`.
pub(super) const DESTINATIONS_MAX: usize = 1000;
pub(super) const NAME_BYTES_MAX: usize = 256;
/// The leader forgets a caller of a service if that service's proxy has not mentioned the caller
/// for this long.
const SILENCE_MAX: Duration = Duration::from_secs(7 * 24 * 3600);
const UNCONFIRMED_SILENCE_MAX: Duration = Duration::from_secs(3600);
/// Each minute, a proxy sends the leader the list of services that call it. After this long without
/// a list, which means two missed reports, the proxy counts as having stopped reporting.
const CALLER_LIST_PAUSE_MAX: Duration = Duration::from_secs(130);

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Pair {
    pub destination: String,
    pub source: String,
    /// The datacenter of the destination. It is empty for the local datacenter.
    pub datacenter: String,
}

impl Pair {
    /// Creates the key for calls from the service `source` to the service `destination` in this
    /// datacenter.
    pub fn local(destination: &str, source: &str) -> Pair {
        let destination = destination.to_owned();
        let source = source.to_owned();
        Pair {
            destination,
            source,
            datacenter: String::new(),
        }
    }

    /// True if the local service named `service` is this pair's source or destination. A
    /// destination with the same name in another datacenter does not match.
    pub fn involves(&self, service: &str) -> bool {
        if self.source.eq_ignore_ascii_case(service) {
            return true;
        }
        self.datacenter.is_empty() && self.destination.eq_ignore_ascii_case(service)
    }

    fn has_short_names(&self) -> bool {
        self.destination.len() <= NAME_BYTES_MAX
            && self.source.len() <= NAME_BYTES_MAX
            && self.datacenter.len() <= NAME_BYTES_MAX
    }

    /// Returns the placeholder for calls from `*` to `*`. Calls are counted under it when there is
    /// no room to track their services by name. It also shows users that the statistics are
    /// incomplete.
    fn of_wildcards() -> Pair {
        Pair::local(WILDCARD, WILDCARD)
    }
}

#[derive(Debug, Default)]
pub(super) struct Pairs {
    /// The (caller, called service) pairs that the called service's proxy has reported.
    confirmed: Sightings,
    /// The (caller, called service) pairs that the leader first learned of from the caller's proxy,
    /// grouped by the caller's name. A pair is removed after `UNCONFIRMED_SILENCE_MAX` without an
    /// update.
    unconfirmed: SortedMap<String, Sightings>,
    /// The number of (caller, called service) pairs in `unconfirmed`, which holds the pairs that
    /// the leader first learned of from the caller's proxy.
    unconfirmed_count: usize,
}

type Sightings = SortedMap<Arc<Pair>, Sighting>;

/// What the leader knows about one service calling another: when a proxy last reported such calls,
/// and whether the called service's proxy has seen and allowed them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sighting {
    reported_at: Duration,
    /// True if the called service's proxy has reported calls between the two services. False if the
    /// leader has only the caller's word for them, which does not show that any call has arrived.
    is_confirmed: bool,
    /// True if the called service's proxy has allowed at least one call.
    pub was_allowed: bool,
}

impl Sighting {
    /// True if the called service's proxy has recently reported these calls. False if that proxy
    /// has gone silent, or if only the caller's proxy has reported them.
    pub fn is_reported(self, now: Duration) -> bool {
        self.is_confirmed && now < self.reported_at + CALLER_LIST_PAUSE_MAX
    }
}

impl Pairs {
    /// Returns the total number of confirmed (caller, called service) pairs up to which new callers
    /// of `destination` may be added. The total includes the pairs that are already stored. It
    /// respects two limits: `PAIRS_MAX` pairs in all, and `CALLERS_MAX` callers of one service.
    ///
    /// Counting the callers of a service takes a scan. So call this function once for each report
    /// of a proxy, and pass the result as `pairs_max` to `Pairs::receive` for each caller in the
    /// report.
    pub fn room_for(&self, destination: &str) -> usize {
        // Count the known callers of `destination`. The map is sorted by destination and then by
        // caller, so an empty caller name marks the start of their range.
        let first = Pair::local(destination, "");
        let from_first = self.confirmed.iter_from::<Pair>(Included(&first));
        let caller_count = from_first
            .take_while(|(pair, _)| pair.destination == destination)
            .count();
        let pairs_of_other_services = self.confirmed.len() - caller_count;
        PAIRS_MAX.min(pairs_of_other_services + CALLERS_MAX)
    }

    /// Records that the called service's proxy has reported receiving calls from a caller. Returns
    /// the (caller, called service) pair under which to count the calls, which is the first of
    /// these that can be stored:
    ///
    /// 1. `pair` itself. A new pair needs short names, and fewer than `pairs_max` stored pairs.
    /// 2. `pair` with `*` as the caller, within the limit `PAIRS_WITH_WILDCARDS_MAX`.
    /// 3. The pair in which both names are `*`.
    pub fn receive(
        &mut self,
        now: Duration,
        mut pair: Pair,
        pairs_max: usize,
        was_allowed: bool,
    ) -> Arc<Pair> {
        if !self.can_receive(&pair, pairs_max) {
            pair.source = WILDCARD.to_owned();
            if !self.can_receive(&pair, PAIRS_WITH_WILDCARDS_MAX) {
                pair = Pair::of_wildcards();
            }
        }
        let (pair, sighting) = record_sighting(&mut self.confirmed, pair, now);
        sighting.is_confirmed = true;
        sighting.was_allowed |= was_allowed;
        pair
    }

    fn can_receive(&self, pair: &Pair, pairs_max: usize) -> bool {
        if !pair.has_short_names() {
            return false;
        }
        self.confirmed.len() < pairs_max || self.confirmed.contains_key(pair)
    }

    /// Records that a caller's proxy has reported sending calls to a service. Returns the (caller,
    /// called service) pair under which to count the calls. The number of stored pairs is limited,
    /// and beyond that limit both names in the returned pair are `*`.
    pub fn send(&mut self, now: Duration, pair: Pair) -> Arc<Pair> {
        if let Some((confirmed, _)) = self.confirmed.get_key_value(&pair) {
            return confirmed.clone();
        }
        let destinations = self.unconfirmed.get(&pair.source);
        let is_known = destinations.is_some_and(|sightings| sightings.contains_key(&pair));
        let can_add = destinations.map_or(0, SortedMap::len) < DESTINATIONS_MAX
            && self.unconfirmed_count < UNCONFIRMED_PAIRS_MAX
            && pair.has_short_names();
        let pair = if is_known || can_add {
            pair
        } else {
            Pair::of_wildcards()
        };

        let destinations = self.unconfirmed.entry(pair.source.clone()).or_default();
        if !destinations.contains_key(&pair) {
            self.unconfirmed_count += 1;
        }
        let (pair, _) = record_sighting(destinations, pair, now);
        pair
    }

    pub fn forget_silent(&mut self, now: Duration) {
        self.confirmed
            .retain(|_, sighting| now < sighting.reported_at + SILENCE_MAX);
        self.unconfirmed.retain(|_, destinations| {
            destinations.retain(|_, sighting| now < sighting.reported_at + UNCONFIRMED_SILENCE_MAX);
            !destinations.is_empty()
        });
        self.unconfirmed_count = self.unconfirmed.values().map(SortedMap::len).sum();
    }

    /// Returns the (caller, called service) pairs that `is_wanted` accepts, each with the record of
    /// when a proxy last reported it.
    pub fn select(&self, is_wanted: impl Fn(&Pair) -> bool) -> SortedMap<&Pair, Sighting> {
        let mut found = SortedMap::new();
        // A (caller, called service) pair can be in both maps. `confirmed` has the record from the
        // called service's proxy, and only that proxy knows whether the calls were allowed. So
        // visit `confirmed` last, to let its record overwrite the caller's.
        for (pair, sighting) in self.unconfirmed.values().flatten().chain(&self.confirmed) {
            if is_wanted(pair) {
                found.insert(&**pair, *sighting);
            }
        }
        found
    }
}

/// Records that a proxy reported calls between the two services of `pair` at the time `now`.
/// Returns the map's own `Arc` of the pair, so that all statistics share one copy of the service
/// names.
fn record_sighting(
    sightings: &mut Sightings,
    pair: Pair,
    now: Duration,
) -> (Arc<Pair>, &mut Sighting) {
    let entry = sightings.entry(Arc::new(pair));
    let shared = entry.key().clone();
    let sighting = entry.or_default();
    sighting.reported_at = now;
    (shared, sighting)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unconfirmed_pairs_share_a_limit_until_they_are_forgotten() {
        let mut pairs = Pairs::default();
        for number in 0..UNCONFIRMED_PAIRS_MAX {
            // A repeated pair takes no more room.
            for _ in 0..2 {
                let noted = pairs.send(Duration::ZERO, Pair::local("db", &number.to_string()));
                assert_eq!(noted.destination, "db");
            }
        }
        assert_eq!(
            *pairs.send(Duration::ZERO, Pair::local("db", "web")),
            Pair::of_wildcards()
        );
        pairs.forget_silent(UNCONFIRMED_SILENCE_MAX);
        assert_eq!(
            pairs
                .send(UNCONFIRMED_SILENCE_MAX, Pair::local("db", "web"))
                .source,
            "web"
        );
    }
}
