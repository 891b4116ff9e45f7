//! Flap damping: a check that keeps changing its status is held at the worse status until it has
//! been stable for a while. Each change adds a penalty, which decays exponentially, as in BGP.
//! Source: RFC 2439, sections 4.2 and 4.3, for the figures of merit and their limits.

use std::time::Duration;

/// The settings of flap damping. Each change of a check's status adds penalty points, which decay
/// over time. While a check has too many, its reported status cannot improve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FlapSettings {
    /// The penalty points that a check gets each time its status changes.
    pub penalty: u32,
    /// The time in which a check's flapping penalty decays to half its value.
    pub half_life: Duration,
    /// The highest penalty that a check can accumulate by changing its status. This limits how long
    /// a check still counts as flapping after it has become stable.
    pub ceiling: u32,
    /// A check gets `penalty` points for each change of its status, and the points decay over time.
    /// With more points than this, the check counts as flapping. Its reported status can then get
    /// worse, but not better.
    pub suppress: u32,
    /// A check gets penalty points for each change of its status, and the points decay over time.
    /// Once they have fallen to this value, the check stops counting as flapping, and its real
    /// status is reported again.
    pub reuse: u32,
}

impl FlapSettings {
    /// With these defaults, a check counts as flapping after three status changes in quick
    /// succession. Two changes are never enough.
    pub const DEFAULT: FlapSettings = FlapSettings {
        penalty: 1000,
        half_life: Duration::from_secs(60),
        ceiling: 8000,
        suppress: 2500,
        reuse: 1000,
    };
}

/// The flap damping state of one check: the penalty that it has accumulated by changing its status.
#[derive(Clone, Debug, Default)]
pub(crate) struct Flap {
    /// The score that measures how much the check is flapping, as of `changed_at` and multiplied by
    /// 1000. Each change of status adds `FlapSettings::penalty` to the score, which then decays
    /// over time.
    millipoints: u64,
    /// When the check's status last changed.
    changed_at: Duration,
    /// True while the check counts as flapping, which keeps its reported status from improving.
    /// Each change of status adds penalty points, which decay over time. This is set when the
    /// points exceed `FlapSettings::suppress`, and cleared when they have fallen to
    /// `FlapSettings::reuse`.
    pub is_held: bool,
}

/// A check's flapping penalty is stored multiplied by this factor, so that its decay loses little
/// to integer rounding.
const MILLIPOINTS_PER_POINT: u64 = 1000;

impl Flap {
    /// Returns the check's flapping penalty at `now`, in points. Each change of status adds points,
    /// which then decay over time. With too many points, the check counts as flapping, and its
    /// reported status cannot improve.
    pub fn points(&self, now: Duration, settings: &FlapSettings) -> u32 {
        let millipoints = self.millipoints_at(now, settings);
        u32::try_from(millipoints / MILLIPOINTS_PER_POINT).unwrap_or(u32::MAX)
    }

    /// Records a change of the check's status, which raises its flapping penalty. Returns true if
    /// the check did not count as flapping before, and does after this change.
    pub fn changed(&mut self, now: Duration, settings: &FlapSettings) -> bool {
        let millipoints = self.millipoints_at(now, settings);
        let ceiling = u64::from(settings.ceiling) * MILLIPOINTS_PER_POINT;
        self.millipoints =
            (millipoints + u64::from(settings.penalty) * MILLIPOINTS_PER_POINT).min(ceiling);
        self.changed_at = now;
        let was_held = self.is_held;
        if self.millipoints > u64::from(settings.suppress) * MILLIPOINTS_PER_POINT {
            self.is_held = true;
        }
        self.is_held && !was_held
    }

    /// Returns the time until the check's flapping penalty has decayed to `settings.reuse`, at
    /// which the check counts as stable again. Returns zero if the penalty is that low already.
    pub fn reuse_in(&self, now: Duration, settings: &FlapSettings) -> Duration {
        let millipoints = self.millipoints_at(now, settings);
        time_until(
            millipoints,
            u64::from(settings.reuse) * MILLIPOINTS_PER_POINT,
            settings.half_life,
        )
    }

    fn millipoints_at(&self, now: Duration, settings: &FlapSettings) -> u64 {
        let elapsed = now.saturating_sub(self.changed_at);
        decayed(self.millipoints, elapsed, settings.half_life)
    }
}

/// Returns what is left of the flapping penalty `millipoints` after the time `elapsed`. The penalty
/// halves in each half-life, and is interpolated linearly in between.
fn decayed(millipoints: u64, elapsed: Duration, half_life: Duration) -> u64 {
    let half_life_ms = half_life.as_millis().max(1);
    let Ok(halvings) = u32::try_from(elapsed.as_millis() / half_life_ms) else {
        return 0;
    };
    // Each shift by one bit halves the penalty. After 64 halvings, nothing is left.
    let Some(after_halvings) = millipoints.checked_shr(halvings) else {
        return 0;
    };
    let since_last_halving_ms = elapsed.as_millis() % half_life_ms;
    let lost = u128::from(after_halvings) * since_last_halving_ms / (2 * half_life_ms);
    after_halvings - u64::try_from(lost).unwrap_or(after_halvings)
}

/// Returns how long the flapping penalty `millipoints` takes to decay to `goal` or less.
fn time_until(mut millipoints: u64, goal: u64, half_life: Duration) -> Duration {
    let half_life_ms = half_life.as_millis().max(1);
    let mut time_ms = 0;
    // First count the whole half-lives, each of which halves the flapping penalty.
    while millipoints > goal && millipoints / 2 >= goal && millipoints > 1 {
        millipoints /= 2;
        time_ms += half_life_ms;
    }
    if millipoints > goal {
        // Less than one half-life remains. Approximate the decay in that time by a straight line,
        // on which the penalty falls by `millipoints / 2` per half-life. Add the time that it takes
        // to fall to `goal` at that rate.
        let excess = u128::from(millipoints - goal);
        time_ms += (2 * half_life_ms * excess).div_ceil(u128::from(millipoints));
    }
    Duration::from_millis(u64::try_from(time_ms).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SETTINGS: FlapSettings = FlapSettings::DEFAULT;

    fn secs(span: u64) -> Duration {
        Duration::from_secs(span)
    }

    #[test]
    fn points_halve_in_each_half_life() {
        let mut flap = Flap::default();
        assert!(!flap.changed(secs(0), &SETTINGS));
        for (at, points) in [
            (0, 1000),
            (30, 750),
            (60, 500),
            (90, 375),
            (120, 250),
            (100_000, 0),
        ] {
            assert_eq!(flap.points(secs(at), &SETTINGS), points, "{at}");
        }
    }

    #[test]
    fn the_third_change_in_a_row_holds_and_the_ceiling_bounds_for_how_long() {
        let mut flap = Flap::default();
        assert!(!flap.changed(secs(0), &SETTINGS));
        assert!(!flap.changed(secs(1), &SETTINGS));
        assert!(flap.changed(secs(2), &SETTINGS));
        // Only the change that starts a hold reports it, however many changes follow.
        for _ in 0..100 {
            assert!(!flap.changed(secs(3), &SETTINGS));
        }
        assert_eq!(flap.points(secs(3), &SETTINGS), 8000);
        assert_eq!(flap.reuse_in(secs(3), &SETTINGS), secs(180));
        assert_eq!(flap.reuse_in(secs(500), &SETTINGS), Duration::ZERO);
    }

    proptest! {
        #[test]
        fn the_time_of_reuse_is_when_points_are_few_enough(
            milli in 0u64..10_000_000, goal in 1u64..5_000_000, half_ms in 1u64..600_000,
        ) {
            let half = Duration::from_millis(half_ms);
            let span = time_until(milli, goal, half);
            prop_assert!(decayed(milli, span, half) <= goal + 1);
            let before = span.saturating_sub(Duration::from_millis(2 + half_ms / 500));
            if before > Duration::ZERO {
                prop_assert!(decayed(milli, before, half) + 1 >= goal);
            }
        }

        #[test]
        fn points_never_grow_by_themselves(milli: u64, a in 0u64..1 << 40, b in 0u64..1 << 40) {
            let (early, late) = (a.min(b), a.max(b));
            let half = Duration::from_secs(60);
            let at = |ms| decayed(milli / 2, Duration::from_millis(ms), half);
            prop_assert!(at(late) <= at(early));
        }
    }
}
