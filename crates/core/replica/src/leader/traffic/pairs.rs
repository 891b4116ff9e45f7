//! The pairs of services that the leader knows, each made of a caller (the source) and the service
//! that it calls (the destination).
//!
//! Invariant: only a destination's proxy can say that a call was allowed. Pairs that only their
//! source has reported are unconfirmed. They have their own limit, so they cannot displace a pair
//! that a destination has seen.

use std::ops::Bound::Included;
use std::sync::Arc;
use std::time::Duration;

use tribune_sorted::SortedMap;
use tribune_state::config_entry::WILDCARD;

/// The limit on the pairs that destinations report: twenty callers for each of a thousand services.
const PAIRS_MAX: usize = 20_000;
/// Limits the callers of one destination, so that a single service cannot use up `PAIRS_MAX`.
pub(super) const CALLERS_MAX: usize = 2000;
/// The limit on the pairs that only their source has reported.
const UNCONFIRMED_PAIRS_MAX: usize = 5000;
/// Limits the unconfirmed destinations of one source, so that a single service cannot use up
/// `UNCONFIRMED_PAIRS_MAX`.
pub(super) const DESTINATIONS_MAX: usize = 1000;
pub(super) const NAME_BYTES_MAX: usize = 256;
/// A pair of services is forgotten if no proxy has reported it for this long.
const SILENCE_MAX: Duration = Duration::from_secs(7 * 24 * 3600);
const UNCONFIRMED_SILENCE_MAX: Duration = Duration::from_secs(3600);
/// A proxy repeats its list of callers each minute. After two missed reports, the proxy counts as
/// having stopped reporting.
const REMINDER_PAUSE_MAX: Duration = Duration::from_secs(130);

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Pair {
    pub destination: String,
    pub source: String,
    /// The datacenter of the destination. It is empty for the local datacenter.
    pub datacenter: String,
}

impl Pair {
    /// A pair whose destination is in this datacenter.
    pub fn local(destination: &str, source: &str) -> Pair {
        let destination = destination.to_owned();
        let source = source.to_owned();
        Pair {
            destination,
            source,
            datacenter: String::new(),
        }
    }

    /// True if the local `service` is the source or the destination of this pair. A destination
    /// with the same name in another datacenter is a different service.
    pub fn involves(&self, service: &str) -> bool {
        if self.source.eq_ignore_ascii_case(service) {
            return true;
        }
        self.datacenter.is_empty() && self.destination.eq_ignore_ascii_case(service)
    }

    fn fits(&self) -> bool {
        self.destination
            .len()
            .max(self.source.len())
            .max(self.datacenter.len())
            <= NAME_BYTES_MAX
    }

    /// The pair `*` to `*`, which collects the calls of pairs that exceed a limit. Its presence
    /// tells readers that the list of pairs is incomplete.
    fn of_wildcards() -> Pair {
        Pair::local(WILDCARD, WILDCARD)
    }
}

#[derive(Debug, Default)]
pub(super) struct Pairs {
    /// The pairs that the destination's proxy has reported.
    received: Sightings,
    /// The pairs that the source's proxy has reported first, by the name of the source.
    unconfirmed: SortedMap<String, Sightings>,
    /// The number of pairs in `unconfirmed`, over all sources.
    unconfirmed_count: usize,
}

type Sightings = SortedMap<Arc<Pair>, Sighting>;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sighting {
    last: Duration,
    is_received: bool,
    pub was_allowed: bool,
}

impl Sighting {
    /// True if a proxy of the destination still reports the pair.
    pub fn is_reported(self, now: Duration) -> bool {
        self.is_received && now < self.last + REMINDER_PAUSE_MAX
    }
}

impl Pairs {
    /// Returns the total number of pairs up to which `destination` may add new callers.
    pub fn room_for(&self, destination: &str) -> usize {
        let first = Pair::local(destination, "");
        let from_first = self.received.iter_from::<Pair>(Included(&first));
        let caller_count = from_first
            .take_while(|(pair, _)| pair.destination == destination)
            .count();
        PAIRS_MAX.min(self.received.len() - caller_count + CALLERS_MAX)
    }

    /// Records a pair that its destination reports, and returns the pair under which the calls are
    /// counted. If `pairs_max` is reached, a wildcard replaces the source, and as a last resort the
    /// destination too.
    pub fn receive(
        &mut self,
        now: Duration,
        mut pair: Pair,
        pairs_max: usize,
        was_allowed: bool,
    ) -> Arc<Pair> {
        if !self.can_receive(&pair, pairs_max) {
            pair.source = WILDCARD.to_owned();
            if !self.can_receive(&pair, PAIRS_MAX + CALLERS_MAX) {
                pair = Pair::of_wildcards();
            }
        }
        let (pair, sighting) = record_sighting(&mut self.received, pair, now);
        sighting.is_received = true;
        sighting.was_allowed |= was_allowed;
        pair
    }

    fn can_receive(&self, pair: &Pair, pairs_max: usize) -> bool {
        if !pair.fits() {
            return false;
        }
        self.received.len() < pairs_max || self.received.contains_key(pair)
    }

    /// Records a pair that its source reports, and returns the pair under which the calls are
    /// counted. If a limit is reached, that is the pair of wildcards.
    pub fn send(&mut self, now: Duration, pair: Pair) -> Arc<Pair> {
        if let Some((known, _)) = self.received.get_key_value(&pair) {
            return known.clone();
        }
        let destinations = self.unconfirmed.get(&pair.source);
        let is_known = destinations.is_some_and(|sightings| sightings.contains_key(&pair));
        let can_add = destinations.map_or(0, SortedMap::len) < DESTINATIONS_MAX
            && self.unconfirmed_count < UNCONFIRMED_PAIRS_MAX
            && pair.fits();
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
        self.received
            .retain(|_, sighting| now < sighting.last + SILENCE_MAX);
        self.unconfirmed.retain(|_, destinations| {
            destinations.retain(|_, sighting| now < sighting.last + UNCONFIRMED_SILENCE_MAX);
            !destinations.is_empty()
        });
        self.unconfirmed_count = self.unconfirmed.values().map(SortedMap::len).sum();
    }

    /// Returns the pairs that `is_wanted` accepts, each with its latest sighting.
    pub fn select(&self, is_wanted: impl Fn(&Pair) -> bool) -> SortedMap<&Pair, Sighting> {
        let mut found = SortedMap::new();
        // The destinations' sightings come last, so that they replace those of the sources.
        for (pair, sighting) in self.unconfirmed.values().flatten().chain(&self.received) {
            if is_wanted(pair) {
                found.insert(&**pair, *sighting);
            }
        }
        found
    }
}

/// Records that a pair was seen at `now`. Returns the map's own key for the pair, so that all
/// series share one copy of its names.
fn record_sighting(
    sightings: &mut Sightings,
    pair: Pair,
    now: Duration,
) -> (Arc<Pair>, &mut Sighting) {
    let entry = sightings.entry(Arc::new(pair));
    let shared = entry.key().clone();
    let sighting = entry.or_default();
    sighting.last = now;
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
