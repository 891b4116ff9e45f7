//! Adds instance names to the warnings about instances that are left out of the routes. The routing
//! table knows only sets of tags, so the caller that tracks the instances supplies their names.

use std::fmt;

use tribune_sorted::SortedMap;

use crate::model::Warning;

/// The service instances that the load balancer excludes from routing, grouped by the warning that
/// explains why.
#[derive(Default)]
pub struct LeftOutInstances {
    by_warning: SortedMap<Warning, InstanceNames>,
}

#[derive(Default)]
struct InstanceNames {
    /// The names of the instances that were left out of the routes for the same reason, in the
    /// order in which they were added. Only the first `NAMED_INSTANCES_MAX` names are kept.
    first: Vec<String>,
    /// How many instances were left out of the routes for the same reason. This can be larger than
    /// `first.len()`, because only the first few names are kept.
    count: usize,
}

impl LeftOutInstances {
    pub fn add(&mut self, warning: &Warning, id: &str, node: &str) {
        let names = self.by_warning.entry(warning.clone()).or_default();
        names.count += 1;
        if names.first.len() < NAMED_INSTANCES_MAX {
            names
                .first
                .push(format!("{:?} on {:?}", shortened(id), shortened(node)));
        }
    }

    /// Returns the names of the instances that are excluded from routing because of `warning`,
    /// ready to append to the warning's text. Returns an empty string if there are none.
    pub fn suffix(&self, warning: &Warning) -> String {
        self.names(warning)
            .map(|names| format!(": {names}"))
            .unwrap_or_default()
    }

    /// Names the first few instances that are excluded from routing because of `warning`, and says
    /// how many more there are.
    pub(super) fn names(&self, warning: &Warning) -> Option<String> {
        self.by_warning.get(warning).map(ToString::to_string)
    }
}

impl fmt::Display for InstanceNames {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.first.join(", "))?;
        if self.count > self.first.len() {
            write!(out, " and {} more", self.count - self.first.len())?;
        }
        Ok(())
    }
}

fn shortened(name: &str) -> String {
    name.chars().take(NAME_CHARS_MAX).collect()
}

/// A warning lists at most this many instances, so that it fits on one line however large the
/// deployment is.
const NAMED_INSTANCES_MAX: usize = 3;
/// Longer instance ids and node names are truncated. The ids that Nomad generates fit this limit.
const NAME_CHARS_MAX: usize = 100;
