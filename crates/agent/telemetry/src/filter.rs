//! Selects the series to show: by the rule with the longest matching prefix, else by the default.
//!
//! Source: Consul 2.1 documentation, "Telemetry parameters": `prefix_filter`, `filter_default`.

use tribune_config::runtime::TelemetryConfig;

/// Decides which metrics are shown, according to `prefix_filter` and `filter_default`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Filter {
    default: bool,
    /// Each rule is a name prefix, and whether metrics with that prefix are shown.
    rules: Vec<(String, bool)>,
}

impl Filter {
    pub fn new(config: &TelemetryConfig) -> Filter {
        let mut rules = Vec::new();
        for rule in &config.prefix_filter {
            // A rule without a sign is ignored. Loading the configuration has warned about it.
            if let Some(prefix) = rule.strip_prefix('+') {
                rules.push((prefix.to_owned(), true));
            } else if let Some(prefix) = rule.strip_prefix('-') {
                rules.push((prefix.to_owned(), false));
            }
        }
        Filter {
            default: config.filter_default,
            rules,
        }
    }

    /// Whether to show a metric, given its full name including `metrics_prefix`. If two rules have
    /// the same prefix, the one that hides the metric wins.
    pub fn allows(&self, name: &str) -> bool {
        let matching = self
            .rules
            .iter()
            .filter(|(prefix, _)| name.starts_with(prefix.as_str()));
        let longest = matching.max_by_key(|(prefix, allows)| (prefix.len(), !allows));
        longest.map_or(self.default, |(_, allows)| *allows)
    }
}
