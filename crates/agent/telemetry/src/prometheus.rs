//! Renders metrics in Prometheus' text format. Dots become underscores and samples become
//! summaries. The metrics of the process come last, under the names that all exporters use.
//!
//! Source: the Prometheus documentation, "Exposition formats", text format 0.0.4;
//! transcripts/agent/metrics.txt for the type.

use std::fmt::Write as _;

use tribune_metrics::{Labels, QUANTILES, Reading, Snapshot};
use tribune_os::machine::process::Process;

/// Renders all metrics. `prefix` is put before the name of each, except for those of the process.
pub(super) fn text(snapshot: &Snapshot, prefix: &str) -> String {
    let mut page = Page {
        text: String::new(),
        last_header: String::new(),
    };
    for gauge in &snapshot.gauges {
        let name = metric_name(prefix, gauge.name);
        page.header(&name, "gauge");
        page.row(&name, &gauge.labels, gauge.value);
    }
    for reading in &snapshot.counters {
        let name = metric_name(prefix, reading.name);
        page.header(&name, "counter");
        page.row(&name, &reading.labels, reading.total_sum);
    }
    for reading in &snapshot.samples {
        page.summary(&metric_name(prefix, reading.name), reading);
    }
    page.process(&tribune_os::machine::process());
    page.text
}

/// The text that is being written for Prometheus.
struct Page {
    text: String,
    /// The metric whose `HELP` and `TYPE` lines were written last.
    last_header: String,
}

impl Page {
    /// Writes a metric's `HELP` and `TYPE` lines. Consecutive rows of one metric share these lines.
    fn header(&mut self, name: &str, kind: &str) {
        if self.last_header != name {
            let _ = writeln!(self.text, "# HELP {name} {name}\n# TYPE {name} {kind}");
            name.clone_into(&mut self.last_header);
        }
    }

    fn row(&mut self, name: &str, labels: &Labels, value: f64) {
        let quantile = None;
        self.row_with_quantile(name, labels, quantile, value);
    }

    /// Writes one line: `name{labels} value`. A quantile is added as the last label.
    fn row_with_quantile(
        &mut self,
        name: &str,
        labels: &Labels,
        quantile: Option<f64>,
        value: f64,
    ) {
        let quantile_label = quantile.map(|quantile| ("quantile", quantile.to_string()));
        let labels: Vec<String> = labels
            .iter()
            .chain(&quantile_label)
            .map(|(name, value)| label(name, value))
            .collect();
        let _ = if labels.is_empty() {
            writeln!(self.text, "{name} {value}")
        } else {
            writeln!(self.text, "{name}{{{}}} {value}", labels.join(","))
        };
    }

    /// Writes a sample as a summary: a line for each quantile, then its sum and its count.
    fn summary(&mut self, name: &str, reading: &Reading) {
        self.header(name, "summary");
        for (position, quantile) in QUANTILES.iter().enumerate() {
            // A sample without recent values has no quantiles, which Prometheus represents as NaN.
            let value = reading
                .quantiles
                .and_then(|values| values.get(position).copied());
            self.row_with_quantile(
                name,
                &reading.labels,
                Some(*quantile),
                value.unwrap_or(f64::NAN),
            );
        }
        let count = tribune_metrics::count_as_f64(reading.total_count);
        self.row(&format!("{name}_sum"), &reading.labels, reading.total_sum);
        self.row(&format!("{name}_count"), &reading.labels, count);
    }

    /// Writes those metrics of the process that the operating system provides.
    fn process(&mut self, process: &Process) {
        let rows = [
            ("process_cpu_seconds_total", "counter", process.cpu_s),
            ("process_max_fds", "gauge", process.fds_max),
            ("process_open_fds", "gauge", process.fds),
            (
                "process_resident_memory_bytes",
                "gauge",
                process.resident_bytes,
            ),
            ("process_start_time_seconds", "gauge", process.start_unix_s),
            (
                "process_virtual_memory_bytes",
                "gauge",
                process.virtual_bytes,
            ),
        ];
        for (name, kind, value) in rows {
            let Some(value) = value else { continue };
            self.header(name, kind);
            self.row(name, &Labels::new(), value);
        }
    }
}

/// Formats one label as `name="value"`, with its value escaped.
fn label(name: &str, value: &str) -> String {
    let value = value
        .replace('\\', "\\\\")
        .replace('"', "\\\"")
        .replace('\n', "\\n");
    format!("{}=\"{value}\"", cleaned(name))
}

/// Builds a Prometheus metric name: `consul` and `raft.commitTime` become `consul_raft_commitTime`.
fn metric_name(prefix: &str, name: &str) -> String {
    cleaned(&super::joined(&[prefix, name]))
}

/// Replaces characters that Prometheus does not allow in names by underscores.
fn cleaned(name: &str) -> String {
    let is_allowed =
        |symbol: char| symbol.is_ascii_alphanumeric() || symbol == '_' || symbol == ':';
    name.chars()
        .map(|symbol| if is_allowed(symbol) { symbol } else { '_' })
        .collect()
}
