//! Network coordinates. Each probe measures a round-trip time, and moves this node within a space
//! in which the distance between any two nodes predicts the round-trip time between them.
//!
//! A measurement acts like a spring: it pushes this node away from the peer if the round trip took
//! longer than predicted, and pulls it closer otherwise. The measured time minus the expected time
//! is called the residual.
//!
//! Source: Dabek and others, "Vivaldi: A Decentralized Network Coordinate System" (2004); Ledlie
//! and others, "Network Coordinates in the Wild" (2007), for the filter and for gravity.
//! Invariant: all numbers are finite, whatever other nodes send.

use std::time::Duration;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{RngCore, SeedableRng};
use tribune_ordering::Order;
use tribune_sorted::SortedMap;

use crate::member::NodeName;
use crate::wire::coordinate::{Coordinate, DIMENSIONS, ERROR_MAX, HEIGHT_MIN};

/// The coordinate of this node, and the last known ones of the others.
#[derive(Debug, Default)]
pub(crate) struct Coordinates {
    pub own: Coordinate,
    /// The errors of the most recent predictions, in seconds. Each is a measured round-trip time to
    /// a peer, minus the distance between this node's coordinate and the peer's.
    residuals: [f64; RESIDUALS],
    peers: SortedMap<NodeName, Peer>,
}

#[derive(Debug)]
struct Peer {
    coordinate: Coordinate,
    /// The last three round-trip times to this peer, in seconds, with the newest first.
    round_trips: [f64; 3],
}

impl Coordinates {
    pub fn get(&self, node: &str) -> Option<&Coordinate> {
        self.peers.get(node).map(|peer| &peer.coordinate)
    }

    pub fn retain(&mut self, is_known: impl Fn(&str) -> bool) {
        self.peers.retain(|name, _| is_known(name));
    }

    /// Updates this node's coordinate from a round trip to `node`, whose coordinate is `other`.
    pub fn measure(&mut self, node: NodeName, other: Coordinate, round_trip: Duration) {
        if round_trip > ROUND_TRIP_MAX || !is_plausible(&other) {
            return;
        }
        let newest = round_trip.as_secs_f64().max(DISTANCE_MIN);
        let measured = self.record_round_trip(node, other, newest);

        let seed = newest.to_bits();
        correct_position(&mut self.own, &other, measured, seed);
        self.update_adjustment(&other, measured);
        apply_gravity(&mut self.own);

        if !is_plausible(&self.own) {
            self.own = Coordinate::default();
            self.residuals = [0.0; RESIDUALS];
        }
    }

    /// Stores a peer's coordinate and its newest round-trip time. Returns the median of its last
    /// three round-trip times, which ignores a single late answer.
    fn record_round_trip(&mut self, node: NodeName, coordinate: Coordinate, newest: f64) -> f64 {
        let peer = self.peers.entry(node).or_insert(Peer {
            coordinate,
            round_trips: [newest; 3],
        });
        let [second, third, _oldest] = peer.round_trips;
        *peer = Peer {
            coordinate,
            round_trips: [newest, second, third],
        };
        let mut sorted = peer.round_trips;
        sorted.order_by(f64::total_cmp);
        let [_, median, _] = sorted;
        median
    }

    /// A node predicts the round-trip time to another node from the distance between their
    /// coordinates, plus a correction (`adjustment`). Updates this node's correction with the
    /// round-trip time to `other` that has just been `measured`.
    fn update_adjustment(&mut self, other: &Coordinate, measured: f64) {
        self.residuals.rotate_right(1);
        // Record how far the measured round-trip time is from the plain distance between the two
        // coordinates. These errors are averaged into `adjustment`, an offset for later
        // predictions. Do not use `predicted` here, because it already includes that offset, which
        // would then hide the very error that it is meant to correct.
        self.residuals[0] = measured - distance(&self.own, other);
        // `residuals` holds the recent differences between measured round-trip times and the
        // distances between coordinates. This node corrects only half of the average difference,
        // because the node at the other end adds its own `adjustment` to each estimate too.
        self.own.adjustment = self.residuals.iter().sum::<f64>() / (2 * RESIDUALS) as f64;
    }
}

/// Moves `own` so that it predicts the `measured` round-trip time to `other` better, and updates
/// its error estimate. `seed` chooses the direction if the two coordinates coincide.
fn correct_position(own: &mut Coordinate, other: &Coordinate, measured: f64, seed: u64) {
    let residual = measured - predicted(own, other);
    let relative_error = residual.abs() / measured;
    // The larger this node's error estimate is compared with the peer's, the further this node's
    // coordinate moves.
    let weight = own.error / (own.error + other.error).max(DISTANCE_MIN);
    let rate = CORRECTION_RATE * weight;
    own.error = (own.error + rate * (relative_error - own.error)).min(ERROR_MAX);
    apply_force(own, other, rate * residual, seed);
}

/// Pulls `own` towards the origin. Without this, the whole pool would drift away from it.
fn apply_gravity(own: &mut Coordinate) {
    let origin = Coordinate::default();
    let gravity = -(predicted(own, &origin) / GRAVITY_SCALE).powi(2);
    let seed = 0;
    apply_force(own, &origin, gravity, seed);
}

/// Moves `own` away from `other`, or towards it if `force` is negative. If the two coordinates
/// coincide, `seed` determines a random direction.
fn apply_force(own: &mut Coordinate, other: &Coordinate, force: f64, seed: u64) {
    let mut direction = difference(own, other);
    let separation = length(&direction);
    if separation > DISTANCE_MIN {
        // In Vivaldi, a coordinate consists of a position and a height. The height models the delay
        // that a node has to all destinations. `force` is how far this node must move away from
        // `other`, and it applies to both parts. The height changes in proportion to the two nodes'
        // heights, relative to the distance between their positions.
        own.height =
            (own.height + (own.height + other.height) * force / separation).max(HEIGHT_MIN);
    } else {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        direction = direction.map(|_| f64::from(rng.next_u32().cast_signed()));
    }
    let scale = force / length(&direction);
    for (component, step) in own.vec.iter_mut().zip(direction) {
        *component += step * scale;
    }
}

/// Returns the predicted round-trip time between two coordinates, in seconds.
fn predicted(one: &Coordinate, other: &Coordinate) -> f64 {
    let unadjusted = distance(one, other);
    let adjusted = unadjusted + one.adjustment + other.adjustment;
    if adjusted > 0.0 { adjusted } else { unadjusted }
}

/// Returns the Euclidean distance plus both heights. A node's height is the part of the round-trip
/// time that is the same for all destinations.
fn distance(one: &Coordinate, other: &Coordinate) -> f64 {
    length(&difference(one, other)) + one.height + other.height
}

/// Returns the vector from `other` to `one`.
fn difference(one: &Coordinate, other: &Coordinate) -> [f64; DIMENSIONS] {
    let mut parts = one.vec;
    for (part, other_part) in parts.iter_mut().zip(other.vec) {
        *part -= other_part;
    }
    parts
}

fn length(parts: &[f64; DIMENSIONS]) -> f64 {
    parts.iter().map(|part| part * part).sum::<f64>().sqrt()
}

/// Returns true if all numbers in a coordinate are finite and within a realistic range.
fn is_plausible(coordinate: &Coordinate) -> bool {
    let Coordinate {
        vec,
        error,
        adjustment,
        height,
    } = coordinate;
    // Reject a coordinate that is more than `GRAVITY_SCALE` seconds from the origin in any
    // dimension. No real network has such delays.
    let is_near = |seconds: &f64| seconds.abs() <= GRAVITY_SCALE;
    vec.iter().chain([adjustment, height]).all(is_near) && (0.0..=ERROR_MAX).contains(error)
}

/// The largest fraction of a prediction error that a single measurement corrects.
const CORRECTION_RATE: f64 = 0.25;
/// Each node corrects its estimates of round-trip times based on the average error of its recent
/// estimates. This is the number of measurements in that average.
const RESIDUALS: usize = 20;
/// The smallest meaningful distance, in seconds. Anything shorter is noise.
const DISTANCE_MIN: f64 = 1e-6;
/// Scales the pull toward the origin that keeps coordinates from drifting. Each update moves a
/// coordinate `(distance / GRAVITY_SCALE)²` toward the origin. All distances are in seconds.
const GRAVITY_SCALE: f64 = 150.0;
/// A longer round trip than this is ignored, because network latency cannot explain it.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn distances_predict_round_trips() {
        let places_ms = [0_u64, 2, 40, 41, 120];
        let mut nodes = places_ms.map(|_| Coordinates::default());
        let pairs = || (0..5).flat_map(|one| (0..5).map(move |other| (one, other)));
        let pairs = || pairs().filter(|(one, other)| one != other);
        let round_trip = |one: usize, other: usize| {
            Duration::from_millis(1 + places_ms[one].abs_diff(places_ms[other]))
        };
        for (one, other) in (0..60).flat_map(|_| pairs()) {
            let theirs = nodes[other].own;
            nodes[one].measure(
                other.to_string().as_str().into(),
                theirs,
                round_trip(one, other),
            );
        }
        for (one, other) in pairs() {
            let real = round_trip(one, other).as_secs_f64();
            let found = predicted(&nodes[one].own, &nodes[other].own);
            assert!(
                (found - real).abs() < 0.002 + real / 10.0,
                "{found} for {real}"
            );
        }
    }

    proptest! {
        #[test]
        fn no_peer_makes_a_coordinate_implausible(
            numbers in prop::array::uniform4(prop_oneof![prop::num::f64::ANY, -200.0..200.0]),
            micros in 0..11_000_000_u64,
        ) {
            let [place, error, adjustment, height] = numbers;
            let other = Coordinate { vec: [place; DIMENSIONS], error, adjustment, height };
            let mut coordinates = Coordinates::default();
            for _ in 0..5 {
                coordinates.measure("n".into(), other, Duration::from_micros(micros));
                prop_assert!(is_plausible(&coordinates.own));
            }
        }
    }
}
