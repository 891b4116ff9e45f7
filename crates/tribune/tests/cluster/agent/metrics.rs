//! What a running server exports to Prometheus agrees with docs/reference/metrics.md.
//!
//! The generator of that page finds the names of the metrics in the source. Types and labels are
//! known only at run time, so they are compared here.

use tribune_testkit::reference;

use crate::{server, start, temp_dir};

/// One line of Prometheus's text format, with the type that precedes it.
struct Series<'a> {
    name: &'a str,
    prometheus_type: &'a str,
    labels: Vec<&'a str>,
}

/// Returns the first series of each metric.
fn first_series(text: &str) -> Vec<Series<'_>> {
    let mut found = Vec::new();
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        let Some(declaration) = line.strip_prefix("# TYPE ") else {
            continue;
        };
        let (name, prometheus_type) = declaration.split_once(' ').expect("a name and a type");
        found.push(Series {
            name,
            prometheus_type,
            labels: label_names(lines.next().expect("a series")),
        });
    }
    found
}

/// Returns the names of the labels in a line such as `name{a="1",b="2"} 3`, without `quantile`.
fn label_names(line: &str) -> Vec<&str> {
    let Some((_, labels)) = line.split_once('{') else {
        return Vec::new();
    };
    labels
        .split("\",")
        .filter_map(|label| label.split_once('='))
        .map(|(name, _)| name)
        .filter(|name| *name != "quantile")
        .collect()
}

/// Returns true if a table of the page has a row with this name, type and labels.
fn is_documented(series: &Series<'_>, page: &str) -> bool {
    let row_start = format!("| `{}` | {} |", series.name, series.prometheus_type);
    let row_end = if series.labels.is_empty() {
        "| none |".to_owned()
    } else {
        format!("| `{}` |", series.labels.join("`, `"))
    };
    page.lines()
        .any(|line| line.starts_with(&row_start) && line.ends_with(&row_end))
}

#[test]
fn a_server_exports_the_types_and_labels_that_the_reference_gives() {
    let folder = temp_dir();
    let telemetry = r#"telemetry { prometheus_retention_time = "1m" enable_host_metrics = true }"#;
    let agent = start(&server(folder.path()).config(telemetry));
    // Some metrics appear only with the first request that they count.
    agent.get("/v1/health/service/missing").unwrap();
    agent.get("/v1/catalog/service/missing").unwrap();
    let text = agent.get("/v1/agent/metrics?format=prometheus").unwrap();

    let page = std::fs::read_to_string(reference::folder().join("metrics.md")).unwrap();
    let exported = first_series(&text);
    assert!(exported.len() > 50, "{text}");
    for series in exported {
        assert!(
            is_documented(&series, &page),
            "the reference has no {} {} with the labels {:?}",
            series.prometheus_type,
            series.name,
            series.labels
        );
    }
}
