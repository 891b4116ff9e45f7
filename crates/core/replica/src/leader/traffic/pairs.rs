//! The pairs of services that the leader knows.
//!
//! Invariant: only a destination's proxy can say that a call was allowed. The pairs that only their
//! sources name have room of their own, so they cannot displace any that a destination has seen.

use std::ops::Bound::Included;
use std::sync::Arc;
use std::time::Duration;

use tribune_sorted::SortedMap;
use tribune_state::config_entry::WILDCARD;

/// Twenty callers for each of a thousand services.
const PAIRS_MAX: usize = 20_000;
/// So that one service cannot take the room of all others.
pub(super) const CALLERS_MAX: usize = 2000;
/// The same two limits for the pairs whose calls have never arrived.
const UNCONFIRMED_PAIRS_MAX: usize = 5000;
pub(super) const DESTINATIONS_MAX: usize = 1000;
pub(super) const NAME_BYTES_MAX: usize = 256;
/// A pair is forgotten if no proxy has named it for this long.
const SILENCE_MAX: Duration = Duration::from_secs(7 * 24 * 3600);
const UNCONFIRMED_SILENCE_MAX: Duration = Duration::from_secs(3600);
/// A proxy repeats its callers each minute. One that misses two turns has stopped reporting.
const REMINDER_PAUSE_MAX: Duration = Duration::from_secs(130);

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Pair {
    pub destination: String,
    pub source: String,
    /// That of the destination; empty for the own one.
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

    /// A destination in another datacenter is another service.
    pub fn has(&self, service: &str) -> bool {
        self.source.eq_ignore_ascii_case(service)
            || self.datacenter.is_empty() && self.destination.eq_ignore_ascii_case(service)
    }

    fn fits(&self) -> bool {
        self.destination
            .len()
            .max(self.source.len())
            .max(self.datacenter.len())
            <= NAME_BYTES_MAX
    }

    /// It tells readers that the list is incomplete.
    fn of_wildcards() -> Pair {
        Pair::local(WILDCARD, WILDCARD)
    }
}

#[derive(Debug, Default)]
pub(super) struct Pairs {
    received: Sightings,
    /// By source.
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
    /// How many pairs there may be while this service adds its callers.
    pub fn room_for(&self, destination: &str) -> usize {
        let first = Pair::local(destination, "");
        let from_first = self.received.iter_from::<Pair>(Included(&first));
        let own = from_first
            .take_while(|(pair, _)| pair.destination == destination)
            .count();
        PAIRS_MAX.min(self.received.len() - own + CALLERS_MAX)
    }

    /// Notes a pair that its destination reports, and returns the one that gets the counts. Without
    /// room, a wildcard stands for the source, and then for both.
    pub fn receive(&mut self, now: Duration, pair: Pair, room: usize, allows: bool) -> Arc<Pair> {
        let has_room = |pair: &Pair, room| {
            pair.fits() && (self.received.len() < room || self.received.contains_key(pair))
        };
        let pair = if has_room(&pair, room) {
            pair
        } else {
            Some(Pair {
                source: WILDCARD.to_owned(),
                ..pair
            })
            .filter(|others| has_room(others, PAIRS_MAX + CALLERS_MAX))
            .unwrap_or_else(Pair::of_wildcards)
        };
        let (pair, sighting) = note(&mut self.received, pair, now);
        sighting.is_received = true;
        sighting.was_allowed |= allows;
        pair
    }

    /// The same for a pair that its source reports.
    pub fn send(&mut self, now: Duration, pair: Pair) -> Arc<Pair> {
        if let Some((known, _)) = self.received.get_key_value(&pair) {
            return known.clone();
        }
        let own = self.unconfirmed.get(&pair.source);
        let is_known = own.is_some_and(|own| own.contains_key(&pair));
        let has_room = own.map_or(0, SortedMap::len) < DESTINATIONS_MAX
            && self.unconfirmed_count < UNCONFIRMED_PAIRS_MAX;
        let pair = if is_known || (has_room && pair.fits()) {
            pair
        } else {
            Pair::of_wildcards()
        };
        let own = self.unconfirmed.entry(pair.source.clone()).or_default();
        if !own.contains_key(&pair) {
            self.unconfirmed_count += 1;
        }
        note(own, pair, now).0
    }

    pub fn forget_silent(&mut self, now: Duration) {
        self.received
            .retain(|_, sighting| now < sighting.last + SILENCE_MAX);
        self.unconfirmed.retain(|_, own| {
            own.retain(|_, sighting| now < sighting.last + UNCONFIRMED_SILENCE_MAX);
            !own.is_empty()
        });
        self.unconfirmed_count = self.unconfirmed.values().map(SortedMap::len).sum();
    }

    /// The pairs that a reader wants.
    pub fn select(&self, is_wanted: impl Fn(&Pair) -> bool) -> SortedMap<&Pair, Sighting> {
        let mut found = SortedMap::new();
        // What the destination says comes last, and replaces the other.
        for (pair, sighting) in self.unconfirmed.values().flatten().chain(&self.received) {
            if is_wanted(pair) {
                found.insert(&**pair, *sighting);
            }
        }
        found
    }
}

/// Returns the pair as the map has it, so that all counts share its names.
fn note(sightings: &mut Sightings, pair: Pair, now: Duration) -> (Arc<Pair>, &mut Sighting) {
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
