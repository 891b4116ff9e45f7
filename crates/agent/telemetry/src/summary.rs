//! Renders the metrics of the last completed interval, as a JSON summary or as lines of text. A
//! *series* is one metric with one set of labels.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use tribune_api::agent::metrics::{GaugeValue, MetricsSummary, SampledValue};
use tribune_api::time::GoTime;
use tribune_metrics::{INTERVAL, Labels, Reading, Snapshot};
use tribune_ordering::CollectOrdered as _;

use super::Names;

pub(super) fn summary(snapshot: &Snapshot, names: &Names, unix_s: u64) -> MetricsSummary {
    MetricsSummary {
        timestamp: go_time(interval_start(unix_s)),
        gauges: snapshot
            .gauges
            .iter()
            .map(|gauge| GaugeValue {
                name: names.dotted_gauge(gauge.name),
                value: gauge.value,
                labels: label_map(&gauge.labels),
            })
            .collect(),
        points: Vec::new(),
        counters: snapshot
            .counters
            .iter()
            .map(|reading| sampled(reading, names))
            .collect(),
        samples: snapshot
            .samples
            .iter()
            .filter(|reading| reading.interval.count > 0)
            .map(|reading| sampled(reading, names))
            .collect(),
    }
}

fn sampled(reading: &Reading, names: &Names) -> SampledValue {
    let interval = &reading.interval;
    SampledValue {
        name: names.dotted(reading.name),
        count: interval.count,
        rate: interval.sum / INTERVAL.as_secs_f64(),
        sum: interval.sum,
        min: interval.min,
        max: interval.max,
        mean: interval.mean(),
        stddev: interval.stddev(),
        labels: label_map(&reading.labels),
    }
}

fn label_map(labels: &Labels) -> BTreeMap<String, String> {
    labels
        .iter()
        .map(|(name, value)| ((*name).to_owned(), value.clone()))
        .collect_map()
}

/// Renders one line per series, with its kind, its name followed by its label values, and its
/// numbers. The kind is `G` for a gauge, `C` for a counter, and `S` for a sample.
///
/// Source: Consul 2.1 documentation, "Agent telemetry", the sample of a dump.
pub(super) fn dump(snapshot: &Snapshot, names: &Names, unix_s: u64) -> String {
    let time = go_time(interval_start(unix_s));
    let mut text = String::new();
    for gauge in &snapshot.gauges {
        let name = with_label_values(names.dotted_gauge(gauge.name), &gauge.labels);
        let _ = writeln!(text, "[{time}][G] '{name}': {:.3}", gauge.value);
    }
    let counters = snapshot.counters.iter().map(|reading| ('C', reading));
    let samples = snapshot.samples.iter().map(|reading| ('S', reading));
    for (kind, reading) in counters.chain(samples) {
        let interval = &reading.interval;
        if interval.count == 0 {
            continue;
        }
        let name = with_label_values(names.dotted(reading.name), &reading.labels);
        let _ = writeln!(
            text,
            "[{time}][{kind}] '{name}': Count: {} Min: {:.3} Mean: {:.3} Max: {:.3} Stddev: {:.3} \
             Sum: {:.3}",
            interval.count,
            interval.min,
            interval.mean(),
            interval.max,
            interval.stddev(),
            interval.sum,
        );
    }
    text
}

fn with_label_values(mut name: String, labels: &Labels) -> String {
    for (_, value) in labels {
        name.push('.');
        name.push_str(value);
    }
    name
}

/// Returns the start of the last completed interval, in seconds since 1970.
fn interval_start(unix_s: u64) -> u64 {
    let length = INTERVAL.as_secs();
    let current_start = unix_s - unix_s % length;
    current_start.saturating_sub(length)
}

/// Formats a time as Go prints it by default, such as `2026-11-23 09:00:10 +0000 UTC`.
fn go_time(unix_s: u64) -> String {
    let rfc3339 = GoTime::from_unix_secs(i64::try_from(unix_s).unwrap_or(i64::MAX)).to_string();
    let plain = rfc3339.trim_end_matches('Z').replace('T', " ");
    format!("{plain} +0000 UTC")
}
