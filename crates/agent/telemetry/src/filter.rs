//! Selects the metrics to show: by the rule with the longest matching prefix, else by the default.
//!
//! Source: Consul 2.1 documentation, "Telemetry parameters": `prefix_filter`, `filter_default`.

use tribune_config::runtime::TelemetryConfig;

/// Decides which metrics are shown, according to `prefix_filter` and `filter_default`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Filter {
    allows_by_default: bool,
    rules: Vec<Rule>,
}

/// Shows or hides the metrics whose names start with `prefix`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Rule {
    prefix: String,
    allows: bool,
}

impl Filter {
    pub fn new(config: &TelemetryConfig) -> Filter {
        let mut rules = Vec::new();
        for rule in &config.prefix_filter {
            // A rule without a sign is ignored. Loading the configuration has warned about it.
            if let Some(prefix) = rule.strip_prefix('+') {
                rules.push(Rule {
                    prefix: prefix.to_owned(),
                    allows: true,
                });
            } else if let Some(prefix) = rule.strip_prefix('-') {
                rules.push(Rule {
                    prefix: prefix.to_owned(),
                    allows: false,
                });
            }
        }
        Filter {
            allows_by_default: config.filter_default,
            rules,
        }
    }

    /// Whether to show a metric, given its full name including `metrics_prefix`. If two rules have
    /// the same prefix, the one that hides the metric wins.
    pub fn allows(&self, name: &str) -> bool {
        let matching = self
            .rules
            .iter()
            .filter(|rule| name.starts_with(rule.prefix.as_str()));
        let longest = matching.max_by_key(|rule| (rule.prefix.len(), !rule.allows));
        longest.map_or(self.allows_by_default, |rule| rule.allows)
    }
}
