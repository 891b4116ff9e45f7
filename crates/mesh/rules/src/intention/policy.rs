//! Decides on the connections and requests that reach a proxy.
//!
//! Invariant: a rule that cannot be applied denies.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::Value;
use tribune_balancer::matcher::path;

use super::Rule;
use crate::request::{Request, RequestMatch};
use crate::{Fields, WILDCARD};

/// The rules of one service, ready for use.
#[derive(Debug)]
pub struct Policy(Vec<(String, Arc<Decision>)>);

/// What one caller may do.
#[derive(Debug, Default)]
pub struct Decision {
    /// The name of its intention.
    pub name: String,
    allows: bool,
    /// Each with whether it denies.
    permissions: Vec<(RequestMatch, bool)>,
}

impl Policy {
    pub fn new(rules: &[Rule]) -> Policy {
        Policy(rules.iter().map(|rule| (rule.source.clone(), Decision::new(rule).into())).collect())
    }

    pub fn of(&self, caller: &str) -> Arc<Decision> {
        let found = self.0.iter().find(|(source, _)| source == caller || source == WILDCARD);
        found.map(|(_, decision)| decision.clone()).unwrap_or_default()
    }
}

/// The field `HTTP` of a permission, with the path in the form that rules see. A path with `//`
/// stands for the one without too, which is one of its readings.
pub fn normal_forms(http: &Value) -> Vec<Value> {
    let (name, normal) = match (http.text("PathExact"), http.text("PathPrefix")) {
        ("", "") => return vec![http.clone()],
        ("", prefix) => ("PathPrefix", path::canonical_prefix(prefix)),
        (whole, _) => ("PathExact", path::canonical(whole)),
    };
    let with = |path: String| {
        let mut form = http.clone();
        form.set(name, path.into());
        form
    };
    BTreeSet::from([path::merged(&normal), normal]).into_iter().map(with).collect()
}

impl Decision {
    fn new(Rule { name, allows, permissions, .. }: &Rule) -> Decision {
        let all = permissions.iter().flat_map(|permission| {
            let denies = permission.text("Action") != "allow";
            let forms = normal_forms(permission.at("HTTP")).into_iter();
            forms.map(move |form| Ok((RequestMatch::new(&form)?, denies)))
        });
        match all.collect::<Result<_, String>>() {
            Ok(permissions) => Decision { name: name.clone(), allows: *allows, permissions },
            Err(why) => Decision { name: format!("{name}: {why}"), ..Decision::default() },
        }
    }

    pub fn reads_requests(&self) -> bool {
        !self.permissions.is_empty()
    }

    /// True if the connection may carry something.
    pub fn allows_connection(&self, is_http: bool) -> bool {
        if self.reads_requests() { is_http } else { self.allows }
    }

    /// The request has a normalized path. It must pass in every reading of that.
    pub fn allows_request(&self, request: &Request<'_>) -> bool {
        let allows = |path: &str| {
            let mut all = self.permissions.iter();
            let found = all.find(|(it, denies)| it.matches(&Request { path, ..*request }, *denies));
            found.map_or(self.allows, |(_, denies)| !denies)
        };
        if self.reads_requests() {
            path::in_all_readings(request.path, allows) == Some(true)
        } else {
            self.allows
        }
    }
}
