//! Finds the names of all metrics in the source code.
//!
//! Many metrics appear only in a rare state, such as after a failed backup, so no running agent
//! can list them all. Their names are string literals, in the files that use the registry.
//! A name that is computed is not found here, but by the test of a running server's metrics.

use std::collections::BTreeSet;
use std::path::PathBuf;

use regex::Regex;

use crate::tests::paths::files_below;
use crate::tests::reference::read;
use crate::workspace;

const SIDECAR_FILE: &str = "crates/proxy/sidecar/src/traffic/monitor.rs";
const PROCESS_FILE: &str = "crates/agent/telemetry/src/prometheus.rs";

/// A file that contains one of these strings may define metrics.
const SIGNS_OF_REGISTRY: [&str; 5] = [
    "tribune_metrics",
    ".counter(",
    ".gauge(",
    ".sample(",
    ".family(",
];
/// In such a file, a literal with a dot is a metric wherever it stands, even in a table.
const DOTTED_NAME: &str = r#""([a-z][a-z_]*(?:\.[a-zA-Z][\w-]*)+)""#;
/// A name without a dot is recognized by the function or the field that it is given to.
const PLAIN_NAME: &str = concat!(
    r"(?:\.(?:counter|gauge|sample|family)\(|\b(?:writer\.\w+|add_gauge)\(|",
    r#"ComputedGauge \{\s*name:)\s*"(\w+)""#
);
/// The macro `endpoint!` defines a counter with each of `ENDPOINT_PREFIXES`.
const ENDPOINT: &str = r#"endpoint!\(\s*"[^"]+",\s*"(\w+)""#;
const ENDPOINT_PREFIXES: &str = r#"concat!\("([\w.]+)", \$name\)"#;

/// Returns the name of every metric. Those of the registry lack the configurable prefix.
pub fn in_source() -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for source in registry_users() {
        names.extend(in_registry_user(&source));
    }

    let process = read(PROCESS_FILE);
    names.extend(captures(r#""(process_\w+)""#, without_tests(&process)));
    let sidecar = read(SIDECAR_FILE);
    for name in captures(r#"metrics\.add\(\s*"(\w+)""#, without_tests(&sidecar)) {
        names.insert(format!("tribune_proxy_{name}"));
    }
    names
}

/// Returns the source of each of the program's files that may define metrics.
fn registry_users() -> Vec<String> {
    let crates = workspace::root().join("crates");
    let is_shipped_rust = |path: &PathBuf| {
        let relative = path.strip_prefix(&crates).unwrap().to_string_lossy();
        relative.ends_with(".rs") && !relative.starts_with("tools/") && !relative.contains("/tests")
    };
    files_below(&crates)
        .into_iter()
        .filter(is_shipped_rust)
        .map(|path| std::fs::read_to_string(path).unwrap())
        .filter(|source| SIGNS_OF_REGISTRY.iter().any(|sign| source.contains(sign)))
        .collect()
}

fn without_tests(source: &str) -> &str {
    source
        .split_once("\nmod tests {")
        .map_or(source, |(program, _)| program)
}

/// Returns the metrics that a file which uses the registry names.
fn in_registry_user(source: &str) -> BTreeSet<String> {
    let source = without_tests(source);
    let mut names = captures(DOTTED_NAME, source);
    names.extend(captures(PLAIN_NAME, source));
    for prefix in captures(ENDPOINT_PREFIXES, source) {
        for endpoint in captures(ENDPOINT, source) {
            names.insert(format!("{prefix}{endpoint}"));
        }
    }
    names
}

/// Returns what the first group of `pattern` matches anywhere in `source`.
fn captures(pattern: &str, source: &str) -> BTreeSet<String> {
    Regex::new(pattern)
        .unwrap()
        .captures_iter(source)
        .map(|found| found[1].to_owned())
        .collect()
}

#[test]
fn each_way_to_define_a_metric_is_recognized() {
    for (source, expected) in [
        (r#"registry.counter("a.b", Vec::new())"#, "a.b"),
        (r#"registry.family("plain", "label")"#, "plain"),
        (
            r#"[("a.isUp", 1), ("a.not-found", 2)]"#,
            "a.isUp a.not-found",
        ),
        (r#"writer.labelled("plain", labels, 1.0)"#, "plain"),
        ("ComputedGauge {\n    name: \"plain\",", "plain"),
        (r#"concat!("api.", $name) endpoint!("/v1/a", "b")"#, "api.b"),
        ("\nmod tests { registry.gauge(\"a.b\") }", ""),
    ] {
        let names: Vec<String> = in_registry_user(source).into_iter().collect();
        assert_eq!(names.join(" "), expected, "{source}");
    }
}
