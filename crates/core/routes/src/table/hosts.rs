//! The hosts whose requests a route may match.

use std::collections::BTreeSet;

use tribune_ordering::CollectOrdered as _;

use crate::model::Route;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Hosts {
    Named(BTreeSet<String>),
    Any,
}

impl Default for Hosts {
    fn default() -> Hosts {
        Hosts::none()
    }
}

impl Hosts {
    pub fn none() -> Hosts {
        Hosts::Named(BTreeSet::new())
    }

    pub fn is_empty(&self) -> bool {
        matches!(self, Hosts::Named(names) if names.is_empty())
    }

    pub fn of(route: &Route) -> Hosts {
        match route.condition.exact_hosts() {
            Some(names) => Hosts::Named(names.into_iter().map(str::to_owned).collect_set()),
            None => Hosts::Any,
        }
    }

    pub fn add(&mut self, other: &Hosts) {
        match (&mut *self, other) {
            (Hosts::Named(names), Hosts::Named(more)) => names.extend(more.iter().cloned()),
            _ => *self = Hosts::Any,
        }
    }

    pub fn overlap(&self, other: &Hosts) -> bool {
        match (self, other) {
            (Hosts::Named(names), Hosts::Named(others)) => !names.is_disjoint(others),
            _ => !self.is_empty() && !other.is_empty(),
        }
    }

    pub fn in_common_with(&self, other: &Hosts) -> Hosts {
        match (self, other) {
            (Hosts::Named(names), Hosts::Named(others)) => {
                Hosts::Named(names.intersection(others).cloned().collect_set())
            }
            (Hosts::Any, narrower) | (narrower, Hosts::Any) => narrower.clone(),
        }
    }
}
