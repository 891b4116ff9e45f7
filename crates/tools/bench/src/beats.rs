//! Measures how late the probes of checks arrive, against an ideal schedule from each check's
//! earliest probe.

use std::collections::BTreeMap;
use std::time::Duration;

/// The time between two probes of one check.
pub const INTERVAL: Duration = Duration::from_secs(10);

/// The punctuality of the good checks.
#[derive(Debug)]
pub struct Beats {
    pub count: usize,
    /// Ascending.
    late: Vec<Duration>,
    pub drift_ms: f64,
}

impl Beats {
    /// Takes the path and the time of each request that the target has seen.
    pub fn of(seen: &[(String, Duration)]) -> Beats {
        let mut of_check: BTreeMap<&str, Vec<Duration>> = BTreeMap::new();
        for (path, at) in seen.iter().filter(|(path, _)| path.starts_with("/good/")) {
            of_check.entry(path).or_default().push(*at);
        }
        let mut late = Vec::new();
        let mut drifts = Vec::new();
        for times in of_check.values() {
            let (Some(first), Some(last)) = (times.first(), times.last()) else {
                continue;
            };
            let beat = |at: &Duration| {
                let since = at.saturating_sub(*first).as_secs_f64();
                (since / INTERVAL.as_secs_f64()).round() * INTERVAL.as_secs_f64()
            };
            let offset = |at: &Duration| at.as_secs_f64() - first.as_secs_f64() - beat(at);
            let earliest = times.iter().map(offset).fold(f64::INFINITY, f64::min);
            late.extend(
                times
                    .iter()
                    .map(|at| Duration::from_secs_f64(offset(at) - earliest)),
            );
            let minutes = last.saturating_sub(*first).as_secs_f64() / 60.0;
            if minutes > 0.0 {
                drifts.push(offset(last) * 1e3 / minutes);
            }
        }
        late.sort_unstable();
        drifts.sort_unstable_by(f64::total_cmp);
        let drift_ms = drifts.get(drifts.len() / 2).copied().unwrap_or_default();
        Beats {
            count: late.len(),
            late,
            drift_ms,
        }
    }

    /// The lateness that this part of the probes, from 0 to 1, does not exceed.
    pub fn late_ms(&self, part: f64) -> f64 {
        #[expect(
            clippy::cast_precision_loss,
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "an index below the number of probes"
        )]
        let at = (self.late.len().saturating_sub(1) as f64 * part) as usize;
        self.late
            .get(at)
            .map_or(0.0, |late| late.as_secs_f64() * 1e3)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lateness_counts_from_the_earliest_beat_and_drift_by_the_minute() {
        let at = |ms: u64| ("/good/1".to_owned(), Duration::from_millis(ms));
        let seen = [
            at(3_007),
            at(13_000),
            at(23_050),
            at(33_007),
            ("/hang/2".into(), INTERVAL),
        ];
        let beats = Beats::of(&seen);
        assert_eq!(beats.count, 4);
        let late: Vec<u128> = beats.late.iter().map(Duration::as_millis).collect();
        assert_eq!(late, [0, 7, 7, 50]);
        assert!(beats.drift_ms.abs() < 1e-6);
        let slow: Vec<_> = (0..7).map(|beat| at(beat * 10_010)).collect();
        assert!((Beats::of(&slow).drift_ms - 60.0).abs() < 0.1);
    }
}
