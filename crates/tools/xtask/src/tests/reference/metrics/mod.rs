//! Generates docs/reference/metrics.md.
//!
//! The descriptions are test data, so they cost the program nothing. They must cover exactly the
//! names that `names` finds in the source. The cluster test `agent::metrics` compares the types and
//! labels on the page with those of a running server.

mod descriptions;
mod names;

use std::collections::BTreeSet;

use tribune_testkit::reference::{self, Details};

use self::descriptions::GROUPS;

const SOURCE: &str = "crates/tools/xtask/src/tests/reference/metrics";

/// One section of the page.
struct Group {
    title: &'static str,
    /// Says which processes export these metrics.
    introduction: &'static str,
    /// What Prometheus shows before each name, with the default configuration.
    prometheus_prefix: &'static str,
    metrics: &'static [Metric],
}

struct Metric {
    name: &'static str,
    metric_type: MetricType,
    unit: &'static str,
    /// In the order in which they are exported.
    labels: &'static [&'static str],
    description: &'static str,
}

enum MetricType {
    Counter,
    Gauge,
    Summary,
}

impl MetricType {
    fn name(&self) -> &'static str {
        match self {
            MetricType::Counter => "counter",
            MetricType::Gauge => "gauge",
            MetricType::Summary => "summary",
        }
    }
}

fn page() -> String {
    let details = Details::load();
    let mut blocks = vec![
        include_str!("introduction.txt").to_owned(),
        reference::table_of_contents(GROUPS.iter().map(|group| group.title)),
    ];
    for group in GROUPS {
        blocks.push(format!("## {}", group.title));
        blocks.push(group.introduction.to_owned());
        for metric in group.metrics {
            blocks.push(format!("### `{}`", metric.name));
            blocks.push(metric.description.to_owned());
            blocks.push(table(metric, group.prometheus_prefix));
            // Without a dot, a name such as `version` could be a command's or a field's.
            if metric.name.contains('.') {
                blocks.extend(details.links(metric.name));
            }
        }
    }
    reference::assemble_page(SOURCE, &blocks)
}

fn table(metric: &Metric, prometheus_prefix: &str) -> String {
    let name = metric.name.replace(['.', '-'], "_");
    let labels = if metric.labels.is_empty() {
        "none".to_owned()
    } else {
        format!("`{}`", metric.labels.join("`, `"))
    };
    format!(
        "| in Prometheus | type | unit | labels |\n\
         |---|---|---|---|\n\
         | `{prometheus_prefix}{name}` | {} | {} | {labels} |",
        metric.metric_type.name(),
        metric.unit
    )
}

#[test]
fn the_page_is_up_to_date() {
    reference::assert_up_to_date("metrics.md", &page());
}

#[test]
fn exactly_the_metrics_in_the_source_are_described() {
    let mut described = BTreeSet::new();
    for metric in GROUPS.iter().flat_map(|group| group.metrics) {
        let name = metric.name;
        assert!(!metric.description.is_empty(), "{name} has no description");
        assert!(described.insert(name.to_owned()), "{name} is there twice");
    }

    let file = format!("{SOURCE}/descriptions.rs");
    reference::assert_same_names(&file, &described, &names::in_source());
}
