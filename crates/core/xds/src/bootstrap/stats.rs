//! Where Envoy sends its metrics and traces, and the labels that it takes from the names of
//! clusters and listeners. Envoy calls a label a *tag*, and a receiver of metrics a *sink*.
//!
//! Source: Consul 2.1 documentation, "Envoy proxy metrics", for the names of the labels.

use std::collections::BTreeSet;

use tribune_mesh_model::settings::ProxyConfig;

use super::envoy_file::{
    Addressed, Extension, GeneratedOrCustom, StatsConfig, StatsTag, Telemetry,
};
use super::{BootstrapError, ProxyOptions, embedded, link, listen_address};

/// A template for the regular expressions that extract labels from the name of an Envoy cluster's
/// metric. `<LABEL:` opens the group with the value of a label, and `>` closes it.
///
/// For example, the metric `cluster.v1.db.default.dc1.internal.abc.consul.upstream_rq` gets these
/// labels:
///
/// - `service_subset` is `v1`, `service` is `db`, and `namespace` is `default`.
/// - `datacenter` is `dc1`, `routing_type` is `internal`, and `trust_domain` is `abc`.
/// - `target` is `v1.db.default.dc1`.
/// - `full_target` is `v1.db.default.dc1.internal.abc`.
const CLUSTER_TEMPLATE: &str = concat!(
    r"^cluster\.(<full_target:(?:<custom_hash:[^.]+>~)?<target:(?:<service_subset:[^.~]+>\.)?",
    r"<service:[^.~]+>\.<namespace:default>\.<datacenter:[^.]+>>",
    r"\.<routing_type:internal|query>\.<trust_domain:[^.]+>>\.consul\.)",
);
/// A template for the regular expressions that extract labels, such as the service and the
/// datacenter, from the name of an upstream listener's metric. `<LABEL:` opens the group that
/// captures the value of a label, and `>` closes it.
const UPSTREAM_TEMPLATE: &str = concat!(
    r"^(?:tcp|http)\.upstream\.",
    r"(<service:[^.]+>\.<namespace:default>\.<partition:default>\.<datacenter:[^.]+>\.)",
);

/// Builds the metrics and tracing settings for the proxy of `service`.
pub(super) fn telemetry(
    service: &str,
    config: &ProxyConfig,
    options: &ProxyOptions<'_>,
) -> Result<Telemetry, BootstrapError> {
    // `embedded` parses a setting into a list of JSON objects, which is empty if it is not set.
    // Where Envoy takes only one object, `pop` picks the last.
    let stats_config = match embedded("envoy_stats_config_json", &config.stats_config_json)?.pop() {
        Some(user_config) => GeneratedOrCustom::Users(user_config),
        None => GeneratedOrCustom::Own(labels(service, config, options)),
    };

    let user_sinks = embedded(
        "envoy_extra_stats_sinks_json",
        &config.extra_stats_sinks_json,
    )?;
    let mut stats_sinks: Vec<_> = user_sinks
        .into_iter()
        .map(GeneratedOrCustom::Users)
        .collect();
    for (setting, url, sink_type) in [
        ("envoy_statsd_url", &config.statsd_url, "StatsdSink"),
        (
            "envoy_dogstatsd_url",
            &config.dogstatsd_url,
            "DogStatsdSink",
        ),
    ] {
        let expanded_url = sink_url(url, options.variable);
        if expanded_url.is_empty() {
            continue;
        }
        let address = if expanded_url.starts_with("unix://") {
            link::address(&expanded_url)
        } else {
            let host_and_port = expanded_url.trim_start_matches("udp://");
            link::address(&listen_address(setting, host_and_port)?.to_string())
        };
        let type_url = format!("type.googleapis.com/envoy.config.metrics.v3.{sink_type}");
        stats_sinks.push(GeneratedOrCustom::Own(Extension::new(
            setting,
            &type_url,
            Addressed { address },
        )));
    }

    let flush_ms = config.stats_flush_interval.to_std().as_millis();
    Ok(Telemetry {
        stats_config,
        stats_sinks,
        stats_flush_interval: (flush_ms > 0)
            .then(|| format!("{}.{:03}s", flush_ms / 1000, flush_ms % 1000)),
        tracing: embedded("envoy_tracing_json", &config.tracing_json)?.pop(),
    })
}

/// Builds the labels of all metrics: those with fixed values, and those taken from a metric's name.
fn labels(service: &str, config: &ProxyConfig, options: &ProxyOptions<'_>) -> StatsConfig {
    // A user's tag has the form `name=value`. Without a value, it gets the value 1.
    let user_tags = config
        .stats_tags
        .iter()
        .map(|tag| tag.split_once('=').unwrap_or((tag, "1")));
    let fixed = user_tags.chain([
        ("local_cluster", service),
        ("consul.source.service", service),
        ("consul.source.namespace", "default"),
        ("consul.source.partition", "default"),
        ("consul.source.datacenter", options.datacenter),
    ]);
    // Envoy refuses a label that is empty or appears twice. Of two labels with the same name, the
    // user's comes first and is kept.
    let fixed = fixed.filter(|(label, value)| !label.is_empty() && !value.is_empty());
    let mut stats_tags: Vec<_> = fixed
        .map(|(label, value)| StatsTag {
            tag_name: label.to_owned(),
            fixed_value: value.to_owned(),
            regex: String::new(),
        })
        .collect();
    stats_tags.extend(extracted_tags("consul.destination", CLUSTER_TEMPLATE));
    stats_tags.extend(extracted_tags("consul.upstream", UPSTREAM_TEMPLATE));
    if options.has_deprecated_tags {
        stats_tags.extend(extracted_tags("consul", CLUSTER_TEMPLATE));
    }
    let mut seen = BTreeSet::new();
    stats_tags.retain(|tag| seen.insert(tag.tag_name.clone()));
    StatsConfig {
        stats_tags,
        use_all_default_tags: true,
    }
}

/// Builds the rules (Envoy's `StatsTag`) by which Envoy extracts labels from the names of metrics.
///
/// `template` is a regular expression. Its outer capture group encloses the text that Envoy removes
/// from a metric's name. Inside it, each label has a group of the form `<LABEL:pattern>`. Envoy
/// takes a label's value from the second capture group. So each label gets its own rule, in which
/// the groups of the other labels do not capture.
fn extracted_tags(prefix: &str, template: &str) -> impl Iterator<Item = StatsTag> {
    labels_in(template).map(move |label| StatsTag {
        tag_name: format!("{prefix}.{label}"),
        fixed_value: String::new(),
        regex: regex_capturing(template, label),
    })
}

/// Returns the names of the metric labels in `template`, a regular expression that has a group of
/// the form `<LABEL:pattern>` for each label. For example, `<service:[^.]+>` yields `service`.
fn labels_in(template: &str) -> impl Iterator<Item = &str> {
    template
        .split('<')
        .skip(1)
        .filter_map(|group| group.split_once(':'))
        .map(|(label, _pattern)| label)
}

/// Turns a template into a regex that captures the value of the label `wanted`, and of no other.
fn regex_capturing(template: &str, wanted: &str) -> String {
    let mut regex = template.replace('>', ")");
    for label in labels_in(template) {
        let group_start = if label == wanted { "(" } else { "(?:" };
        regex = regex.replace(&format!("<{label}:"), group_start);
    }
    regex
}

/// Expands environment variables in the URL of a metrics sink. A URL that starts with `$` is read
/// as a whole as `$NAME`. In other URLs, `${HOST_IP}` is replaced.
fn sink_url(url: &str, variable: &dyn Fn(&str) -> Option<String>) -> String {
    match url.strip_prefix('$') {
        // The setting has the form `$NAME`. Use that environment variable only if it contains a
        // `udp://` or `unix://` URL. Otherwise it might hold a secret, and the error message about
        // the invalid URL would print it.
        Some(name) => variable(name)
            .filter(|value| value.starts_with("udp://") || value.starts_with("unix://"))
            .unwrap_or(url.to_owned()),
        None => url.replace("${HOST_IP}", &variable("HOST_IP").unwrap_or_default()),
    }
}
