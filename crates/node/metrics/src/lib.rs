//! Metrics: counters, gauges and samples, with Consul's names.
//!
//! A handle updates a metric with a few atomic additions, without a lock or a lookup by name.
//! Numbers are collected in intervals of ten seconds, in two alternating slots: one is written, the
//! other holds the last complete interval.
//! Invariant: a slot is added to the totals ten seconds after the last write to it, before it is
//! used again, so that no write is lost between two intervals.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

mod family;
mod registry;
mod sample;
mod series;
#[cfg(test)]
mod tests;
mod trends;

use std::time::Duration;

pub use self::family::CounterFamily;
pub use self::registry::{ComputedGauge, Registry, Snapshot};
pub use self::sample::Sample;
pub use self::series::{Aggregate, Counter, Gauge, Labels, Reading, count_as_f64};
pub use self::trends::Trends;

/// The length of the intervals in which metrics are aggregated.
///
/// Source: Consul 2.1 documentation, "Agent telemetry": an interval is ten seconds.
pub const INTERVAL: Duration = Duration::from_secs(10);

/// The quantiles that are reported for each sample.
pub const QUANTILES: [f64; 3] = [0.5, 0.9, 0.99];
