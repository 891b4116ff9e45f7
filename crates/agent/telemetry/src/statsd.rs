//! Formats the metrics of one interval as lines for statsd, statsite and DogStatsD, and packs the
//! lines into packets. A line looks like `name:value|type`, where the type is `g` for a gauge, `c`
//! for a counter, and `ms` for a sample (a metric with many recorded values, such as timings).
//! Invariant: no packet is longer than its limit, and no name or tag breaks a line.
//!
//! Source: the StatsD documentation, "Metric types" (0.9); the README of statsite (0.8); the
//! Datadog documentation, "Datagram format", for tags; Consul 2.1 documentation, "Agent
//! telemetry", for the names, in which the values of labels follow the metric's name.

use std::fmt::Write as _;

use tribune_metrics::{Labels, Reading, Snapshot};

use super::Names;

/// The variant of the statsd protocol, which decides how labels are written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Dialect {
    /// Label values are appended to the metric's name, and a gauge's name includes the host name.
    Statsd,
    /// Labels are sent as tags, after the `tags` that every metric gets. The collector adds the
    /// host.
    DogStatsd { tags: Vec<String> },
}

/// The maximum number of statsd lines per interval for a metric that records individual values,
/// such as timings. If it has recorded more values, only a subset is sent, along with a sample
/// rate. This keeps a busy agent from flooding its collector.
const LINES_PER_SAMPLE_MAX: u64 = 100;

/// Values are rounded to six decimal places, which is one nanosecond for a time in milliseconds.
const PRECISION: f64 = 1e6;

/// Formats the metrics of one interval as statsd lines: one for each gauge, one for each counter
/// that has increased, and up to `LINES_PER_SAMPLE_MAX` for each timing metric (sample).
pub(super) fn lines(snapshot: &Snapshot, names: &Names, dialect: &Dialect) -> Vec<String> {
    let mut lines = Vec::new();
    for gauge in snapshot
        .gauges
        .iter()
        .filter(|gauge| gauge.value.is_finite())
    {
        let name = match dialect {
            Dialect::Statsd => names.dotted_gauge(gauge.name),
            Dialect::DogStatsd { .. } => names.dotted(gauge.name),
        };
        let series = Series::new(&name, &gauge.labels, dialect);
        lines.push(series.gauge_lines(gauge.value, dialect));
    }
    for reading in snapshot
        .counters
        .iter()
        .filter(|reading| reading.interval.sum > 0.0)
    {
        let series = Series::new(&names.dotted(reading.name), &reading.labels, dialect);
        lines.push(series.line(reading.interval.sum, "c"));
    }
    for reading in &snapshot.samples {
        let series = Series::new(&names.dotted(reading.name), &reading.labels, dialect);
        for (value, weight) in select_values(reading) {
            lines.push(series.sampled_line(value, "ms", weight));
        }
    }
    lines
}

/// Picks at most `LINES_PER_SAMPLE_MAX` values that represent all measurements of a metric. Each
/// comes with its weight, which is the number of measurements that it stands for.
///
/// The first value is the exact minimum, and the last is the exact maximum. A single value is the
/// minimum.
fn select_values(reading: &Reading) -> Vec<(f64, u64)> {
    let histogram = &reading.numbers;
    let total: u64 = histogram.iter().map(|(_, count)| count).sum();
    let group_size_max = total.div_ceil(LINES_PER_SAMPLE_MAX).max(1);
    let mut selected = Vec::new();

    // Cut the sorted measurements into groups of `group_size_max`, and represent each group by the
    // histogram bucket that holds its middle measurement. `bucket_end` and `group_start` are
    // positions among the sorted measurements.
    let mut bucket_end = 0;
    let mut group_start = 0;
    for (bucket_value, count) in histogram {
        bucket_end += count;
        while group_start < total {
            let group_size = group_size_max.min(total - group_start);
            let group_middle = group_start + group_size / 2;
            if group_middle >= bucket_end {
                break;
            }
            selected.push((*bucket_value, group_size));
            group_start += group_size;
        }
    }
    if let Some((largest, _)) = selected.last_mut() {
        *largest = reading.interval.max;
    }
    if let Some((smallest, _)) = selected.first_mut() {
        *smallest = reading.interval.min;
    }
    selected
}

/// The name and tags that all lines of one series share.
struct Series {
    name: String,
    /// The tags with their leading `|#`, or an empty string if there are none.
    tags: String,
}

impl Series {
    fn new(name: &str, labels: &Labels, dialect: &Dialect) -> Series {
        match dialect {
            Dialect::Statsd => Series::with_labels_in_name(name, labels),
            Dialect::DogStatsd { tags } => Series::with_labels_as_tags(name, labels, tags),
        }
    }

    fn with_labels_in_name(name: &str, labels: &Labels) -> Series {
        let mut name = name.to_owned();
        for (_, value) in labels.iter().filter(|(_, value)| !value.is_empty()) {
            name.push('.');
            name.push_str(value);
        }
        Series {
            name: cleaned(&name, ":"),
            tags: String::new(),
        }
    }

    fn with_labels_as_tags(name: &str, labels: &Labels, common_tags: &[String]) -> Series {
        let label_tags = labels
            .iter()
            .map(|(label, value)| format!("{label}:{value}"));
        let all_tags: Vec<String> = common_tags
            .iter()
            .cloned()
            .chain(label_tags)
            .map(|tag| cleaned(&tag, ","))
            .collect();
        let tags = if all_tags.is_empty() {
            String::new()
        } else {
            format!("|#{}", all_tags.join(","))
        };
        Series {
            name: cleaned(name, ":"),
            tags,
        }
    }

    /// Formats the value of a gauge. Plain statsd reads a negative value as a decrement, so such a
    /// value is preceded by a line that sets the gauge to 0.
    fn gauge_lines(&self, value: f64, dialect: &Dialect) -> String {
        let line = self.line(value, "g");
        let needs_reset = value < 0.0 && *dialect == Dialect::Statsd;
        if needs_reset {
            format!("{}\n{line}", self.line(0.0, "g"))
        } else {
            line
        }
    }

    /// Formats the line for a single value.
    fn line(&self, value: f64, kind: &str) -> String {
        self.sampled_line(value, kind, 1)
    }

    /// Formats one statsd line. A `weight` above 1 adds a sample rate, which tells the collector to
    /// count the value that many times.
    fn sampled_line(&self, value: f64, kind: &str, weight: u64) -> String {
        let Series { name, tags } = self;
        let value = (value * PRECISION).round() / PRECISION;
        let mut line = format!("{name}:{value}|{kind}");
        if weight > 1 {
            let rate = 1.0 / tribune_metrics::count_as_f64(weight);
            let _ = write!(line, "|@{rate}");
        }
        line + tags
    }
}

/// Replaces with underscores the characters that would end a name or a tag in the statsd protocol.
fn cleaned(text: &str, separator: &str) -> String {
    text.replace(
        |symbol| is_reserved(symbol) || separator.contains(symbol),
        "_",
    )
}

fn is_reserved(symbol: char) -> bool {
    symbol.is_whitespace() || symbol.is_control() || matches!(symbol, '|' | '@' | '#')
}

/// Packs newline-terminated lines into packets of at most `bytes_max` bytes. A line that is too
/// long for a packet by itself is dropped.
pub(super) fn packets(lines: &[String], bytes_max: usize) -> Vec<String> {
    let mut packets: Vec<String> = Vec::new();
    // Both comparisons use `<` to leave one byte for the newline.
    for line in lines.iter().filter(|line| line.len() < bytes_max) {
        match packets.last_mut() {
            Some(packet) if packet.len() + line.len() < bytes_max => {
                packet.push_str(line);
                packet.push('\n');
            }
            _ => packets.push(format!("{line}\n")),
        }
    }
    packets
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tribune_metrics::Registry;

    use super::*;

    fn names() -> Names {
        Names {
            prefix: "consul".to_owned(),
            hostname: "machine".to_owned(),
        }
    }

    fn shown(registry: &Registry, dialect: &Dialect) -> Vec<String> {
        lines(&registry.snapshot(), &names(), dialect)
    }

    fn registry() -> Registry {
        let registry = Registry::new();
        registry.gauge("runtime.alloc_bytes", Vec::new()).set(7.5);
        registry.gauge("root.expiry", Vec::new()).set(-3.0);
        registry.counter("raft.apply", Vec::new()).add(3);
        registry.counter("raft.state.leader", Vec::new());
        let labels = vec![("method", "GET".to_owned()), ("path", "v1.kv._".to_owned())];
        registry.sample("api.http", labels).record(2.5);
        registry
    }

    #[test]
    fn statsd_gets_labels_in_names_and_the_host_in_those_of_gauges() {
        let expected = [
            "consul.machine.root.expiry:0|g\nconsul.machine.root.expiry:-3|g",
            "consul.machine.runtime.alloc_bytes:7.5|g",
            "consul.raft.apply:3|c",
            "consul.api.http.GET.v1.kv._:2.5|ms",
        ];
        assert_eq!(shown(&registry(), &Dialect::Statsd), expected);
    }

    #[test]
    fn dogstatsd_gets_labels_as_tags() {
        let dialect = Dialect::DogStatsd {
            tags: vec!["env:prod".to_owned()],
        };
        let expected = [
            "consul.root.expiry:-3|g|#env:prod",
            "consul.runtime.alloc_bytes:7.5|g|#env:prod",
            "consul.raft.apply:3|c|#env:prod",
            "consul.api.http:2.5|ms|#env:prod,method:GET,path:v1.kv._",
        ];
        assert_eq!(shown(&registry(), &dialect), expected);
        let untagged = Dialect::DogStatsd { tags: Vec::new() };
        assert_eq!(shown(&registry(), &untagged)[2], "consul.raft.apply:3|c");
    }

    /// The numbers that a collector computes for a timer: their count, and the numbers by rank.
    fn collected(lines: &[String]) -> (f64, Vec<f64>) {
        let mut count = 0.0;
        let mut numbers = Vec::new();
        for line in lines {
            let mut fields = line.split_once(':').unwrap().1.split('|');
            numbers.push(fields.next().unwrap().parse().unwrap());
            assert_eq!(fields.next(), Some("ms"));
            let rate = fields.next().map_or(1.0, |rate| {
                rate.strip_prefix('@').unwrap().parse::<f64>().unwrap()
            });
            count += 1.0 / rate;
        }
        (count, numbers)
    }

    proptest! {
        #[test]
        fn a_collector_counts_each_number_and_finds_their_distribution(
            numbers in prop::collection::vec(0.5_f64..1e4, 1..700),
        ) {
            let registry = Registry::new();
            let sample = registry.sample("s", Vec::new());
            numbers.iter().for_each(|number| sample.record(*number));
            let (count, sent) = collected(&shown(&registry, &Dialect::Statsd));
            let mut sorted = numbers.clone();
            sorted.sort_by(f64::total_cmp);
            prop_assert!(sent.len() <= 100);
            prop_assert!((count - sorted.len() as f64).abs() < 1e-6, "{count}");
            prop_assert!(sent.is_sorted());
            if sorted.len() > 1 {
                let is_exact = |sent: f64, number: f64| (sent - number).abs() <= 1.0 / PRECISION;
                prop_assert!(is_exact(sent[0], sorted[0]));
                prop_assert!(is_exact(sent[sent.len() - 1], sorted[sorted.len() - 1]));
            }
            // The half is between numbers that are near the half, rounded by a sixteenth.
            let near = |share: usize| sorted[(sorted.len() * share / 100).min(sorted.len() - 1)];
            let half = sent[sent.len() / 2];
            prop_assert!(half >= near(46) * 0.93 && half <= near(54) * 1.07, "{half}");
        }

        #[test]
        fn any_label_leaves_one_line(value: String, tag: String) {
            let registry = Registry::new();
            registry.counter("c", vec![("service", value)]).incr();
            for dialect in [Dialect::Statsd, Dialect::DogStatsd { tags: vec![tag.clone()] }] {
                let lines = shown(&registry, &dialect);
                prop_assert_eq!(lines.len(), 1);
                prop_assert!(!lines[0].contains('\n'));
                let (name, rest) = lines[0].split_once(':').unwrap();
                prop_assert!(name.starts_with("consul.c") && rest.starts_with("1|c"));
                let bars = if dialect == Dialect::Statsd { 1 } else { 2 };
                prop_assert_eq!(rest.matches('|').count(), bars);
            }
        }

        #[test]
        fn packets_have_all_lines_and_a_limit(
            lines in prop::collection::vec("[a-z]{0,40}", 0..50),
        ) {
            let packets = packets(&lines, 30);
            prop_assert!(packets.iter().all(|packet| packet.len() <= 30));
            let short: Vec<&String> = lines.iter().filter(|line| line.len() < 30).collect();
            let all = packets.concat();
            let sent: Vec<&str> = all.split_terminator('\n').collect();
            prop_assert_eq!(sent, short);
        }
    }
}
