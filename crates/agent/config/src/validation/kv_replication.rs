//! Validates `kv_replication`, the KV prefixes that servers copy from other datacenters.

use tribune_state::replication::KEY_ORIGINS;

use super::complete_datacenter;
use crate::error::Findings;
use crate::runtime::{Host, RuntimeConfig};
use crate::settings::Settings;

/// The limit on replicated prefixes. Each prefix costs every server a blocking query and a row in
/// its status report.
const COPIED_PREFIXES_MAX: usize = 64;

/// Checks `kv_replication`, which maps each prefix to the datacenter that it is copied from, and
/// converts the names of those datacenters to lowercase.
pub(super) fn complete(
    config: &mut RuntimeConfig,
    settings: &Settings,
    host: Host,
    findings: &mut Findings,
) {
    let sources = &mut config.node.kv_replication;
    if sources.len() > COPIED_PREFIXES_MAX {
        findings.rule(format!(
            "kv_replication has more than {COPIED_PREFIXES_MAX} prefixes"
        ));
    }
    if !sources.is_empty() && host.is_local && !config.role.server {
        findings.warn("kv_replication has no effect on a client agent: set it on the servers");
    }
    for prefix in settings.overridden_names("kv_replication") {
        let last_source = sources.get(prefix).map_or("", String::as_str);
        let reason = format!(
            "kv_replication names several sources for {prefix:?}, and only the last one, \
             {last_source:?}, counts: remove the others"
        );
        // The `validate` command treats this mistake as an error. A starting agent only warns, so
        // that a server that has been running with this configuration can still restart.
        if host.is_local {
            findings.warn(reason)
        } else {
            findings.rule(reason)
        }
    }

    // The prefixes are sorted, so a nested prefix comes after the prefix that contains it.
    let mut last_valid_prefix: Option<&str> = None;
    for (prefix, source) in sources {
        complete_datacenter(&format!("kv_replication[{prefix:?}]"), source, findings);
        if !prefix.ends_with('/') || prefix.starts_with('/') {
            findings.rule(format!(
                "kv_replication: the prefix {prefix:?} must end with a slash, and not start with it"
            ));
        } else if overlaps_bookkeeping(prefix) {
            findings.rule(format!(
                "kv_replication: each datacenter has its own {KEY_ORIGINS:?}"
            ));
        } else if let Some(outer) = last_valid_prefix
            && prefix.starts_with(outer)
        {
            findings.rule(format!(
                "kv_replication: {prefix:?} is already a part of {outer:?}"
            ));
        } else {
            last_valid_prefix = Some(prefix);
        }
    }
}

/// True if `prefix` shares keys with `KEY_ORIGINS`, under which replication keeps its own records.
fn overlaps_bookkeeping(prefix: &str) -> bool {
    KEY_ORIGINS.starts_with(prefix) || prefix.starts_with(KEY_ORIGINS)
}
