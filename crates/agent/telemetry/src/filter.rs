//! Selects the series to show: by the rule with the longest matching prefix, else by the default.
//!
//! Source: Consul 2.1 documentation, "Telemetry parameters": `prefix_filter`, `filter_default`.

use tribune_config::runtime::TelemetryConfig;

/// See the module.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Filter {
    default: bool,
    /// Prefixes of names, and whether to show such names.
    rules: Vec<(String, bool)>,
}

impl Filter {
    pub fn new(config: &TelemetryConfig) -> Filter {
        let rule = |rule: &String| match rule.split_at_checked(1) {
            Some(("+", prefix)) => Some((prefix.to_owned(), true)),
            Some(("-", prefix)) => Some((prefix.to_owned(), false)),
            // The configuration warns about other rules.
            _ => None,
        };
        let rules = config.prefix_filter.iter().filter_map(rule).collect();
        Filter {
            default: config.filter_default,
            rules,
        }
    }

    /// Whether to show a series, by its name with the prefix. Of two rules for the same prefix, the
    /// one that hides wins.
    pub fn allows(&self, name: &str) -> bool {
        let fitting = self
            .rules
            .iter()
            .filter(|(prefix, _)| name.starts_with(prefix.as_str()));
        let longest = fitting.max_by_key(|(prefix, allows)| (prefix.len(), !allows));
        longest.map_or(self.default, |(_, allows)| *allows)
    }
}
