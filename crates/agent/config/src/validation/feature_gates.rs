//! Rules about `feature_gates.bootstrap`, the initial feature gates of a new cluster.
//! Source: Consul 2.1 documentation, "Feature gates".

use std::collections::BTreeMap;

use serde_json::Value as Json;
use tribune_api::operator::feature;

use crate::error::Findings;
use crate::settings::Settings;

const KEY: &str = "feature_gates.bootstrap";

/// Validates the configured feature gates, and returns whether each is enabled, by name.
pub fn read(settings: &Settings, findings: &mut Findings) -> BTreeMap<String, bool> {
    let gates: BTreeMap<String, Json> = settings.get(KEY);
    let is_server = settings.is_dev() || settings.get("server");
    if !gates.is_empty() && !is_server && !settings.has_wrong_type("server") {
        findings.rule(format!("{KEY} requires server = true"));
    }
    for (name, value) in &gates {
        if !feature::is_known(name) {
            findings.rule(format!("{KEY} contains unknown feature {name:?}"));
        } else if !value.is_boolean() {
            findings.value(format!("{KEY}[{name:?}]: {value} must be true or false"));
        }
    }
    settings.get(KEY)
}
