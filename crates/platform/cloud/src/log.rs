//! What the searches for one entry tell the operator: where they look, and which settings they
//! ignore. Each line is logged once, however often the search is repeated.

use std::collections::BTreeSet;
use std::fmt::Display;

use tribune_config::CloudJoin;
use tribune_kubernetes::KubeconfigLog;

use crate::environment::Environment;

/// Pods come and go, and each may cause a warning of its own.
const WARNINGS_MAX: usize = 100;

pub struct SearchLog {
    /// Without its secrets.
    entry: String,
    /// The latest one that a search has determined.
    pub(crate) location: Option<String>,
    pub(crate) warnings: BTreeSet<String>,
    pub(crate) kubeconfig: KubeconfigLog,
}

impl SearchLog {
    pub fn new(join: &CloudJoin) -> SearchLog {
        SearchLog {
            entry: join.to_string(),
            location: None,
            warnings: BTreeSet::new(),
            kubeconfig: KubeconfigLog::default(),
        }
    }

    /// Adds the region, project, subscription or namespace to the reason for a failure.
    pub fn explain(&self, reason: impl Display) -> String {
        match &self.location {
            Some(location) => format!("in {location}: {reason}"),
            None => reason.to_string(),
        }
    }

    /// `location` completes "in ...".
    pub(crate) fn set_location(&mut self, location: String) {
        if self.location.is_none() {
            tracing::info!(cloud = %self.entry, "searching for agents to join in {location}");
        }
        self.location = Some(location);
    }

    pub(crate) fn warn(&mut self, warning: String) {
        if self.warnings.len() < WARNINGS_MAX && !self.warnings.contains(&warning) {
            tracing::warn!(cloud = %self.entry, "{warning}");
            self.warnings.insert(warning);
        }
    }

    pub(crate) fn ignore(&mut self, setting: impl Display, why: impl Display) {
        self.warn(format!("the search for agents ignores {setting}: {why}"));
    }

    /// Names the variables that are set, but never their values.
    pub(crate) fn ignore_variables(&mut self, environment: &Environment, all: &[Unsupported]) {
        for Unsupported { variables, advice } in all {
            for name in *variables {
                let value = environment.value(name);
                if value.is_some_and(|value| !value.eq_ignore_ascii_case("false")) {
                    self.ignore(name, advice);
                }
            }
        }
    }
}

/// Variables that could change the result of a search with the provider's own tools.
pub(crate) struct Unsupported {
    pub variables: &'static [&'static str],
    pub advice: &'static str,
}
