//! Finds what the Consul versions of a fleet mean for its move to Tribune. This module is pure.

use tribune_archive::ConsulVersion;
use tribune_sorted::SortedMap;

use super::findings::Finding;
use super::survey::Survey;
use crate::listed;

/// The Consul release whose real binaries the migration is tested with.
const TESTED: ConsulVersion = ConsulVersion::new(1, 8);
/// Tribune's tests replay requests that were recorded from this Consul release, but never run its
/// binaries. An operator who migrates from this release is warned about that.
const RECORDED: ConsulVersion = ConsulVersion::new(1, 21);
/// From this release on, client agents stream the health of services by default.
const STREAMING: ConsulVersion = ConsulVersion::new(1, 10);

pub(super) fn of_versions(survey: &Survey) -> Vec<Finding> {
    let mut by_version = SortedMap::<&str, Vec<&str>>::new();
    for agent in survey.agents() {
        by_version
            .entry(agent.version())
            .or_default()
            .push(&agent.name);
    }
    let mut found = Vec::new();
    for (version, names) in by_version {
        found.push(of_version(version, names));
    }
    // The agent at `-http-addr` may reveal Consul Enterprise even if the member list does not.
    let has_reported_enterprise = survey.agents().any(|agent| is_enterprise(agent.version()));
    if is_enterprise(&survey.entry.config.version) && !has_reported_enterprise {
        found.push(Finding::change("Consul Enterprise cannot move."));
    }
    found
}

/// Reports whether agents that run Consul `version` can be migrated to Tribune, and how well that
/// is tested. `names` lists those agents.
fn of_version(version: &str, names: Vec<&str>) -> Finding {
    let who = format!("Consul {version} runs on {}.", listed(names));
    if is_enterprise(version) {
        return Finding::change(format!("{who} Consul Enterprise cannot move."));
    }
    match ConsulVersion::of(version) {
        None => Finding::unchecked(format!("{who} This version is unknown.")),
        Some(release) if release < TESTED => {
            Finding::change(format!("{who} Upgrade it to 1.8 or later."))
        }
        Some(TESTED) => Finding::note(format!("{who} The move is tested with Consul 1.8.7.")),
        Some(RECORDED) => Finding::unchecked(format!(
            "{who} Tribune is tested with recorded calls of 1.21.4, but not with that \
             program. Try the move in a test datacenter first."
        )),
        Some(_) => Finding::unchecked(format!(
            "{who} Tribune is tested with Consul 1.8.7 and with recorded calls of 1.21.4, but \
             not with this version. Try the move in a test datacenter first."
        )),
    }
}

/// Finds the client agents that may use the streaming backend, which Tribune does not serve. The
/// setting is known only for the agent at `-http-addr`, so the others are judged by their version.
pub(super) fn of_streaming(survey: &Survey) -> Vec<Finding> {
    const ADVICE: &str = "Tribune does not stream to Consul's agents, so their blocking and cached \
        health queries fail without use_streaming_backend = false.";
    let asked_agent = &survey.entry.config;
    let setting = survey.entry.debug_config.use_streaming_backend;
    let mut found = Vec::new();
    if !asked_agent.server && setting == Some(true) {
        let name = &asked_agent.node_name;
        found.push(Finding::change(format!(
            "{ADVICE} Set it on {name}, and restart that agent."
        )));
    }
    let may_stream = survey.clients().filter(|agent| {
        let is_setting_known = agent.name == asked_agent.node_name && setting.is_some();
        !is_setting_known
            && ConsulVersion::of(agent.version()).is_none_or(|release| release >= STREAMING)
    });
    let names: Vec<_> = may_stream.map(|agent| &agent.name).collect();
    if !names.is_empty() {
        found.push(Finding::unchecked(format!(
            "{ADVICE} Check it on {}.",
            listed(names)
        )));
    }
    found
}

fn is_enterprise(version: &str) -> bool {
    version.contains("+ent")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::findings::tests::{severity, survey};
    use crate::plan::findings::{Severity, of_cluster};

    #[test]
    fn versions_and_streaming_are_judged() {
        use Severity::{Change, Note, Unchecked};
        type Edit = fn(&mut Survey);
        let streams: Edit = |survey| survey.entry.debug_config.use_streaming_backend = Some(true);
        let blocks: Edit = |survey| survey.entry.debug_config.use_streaming_backend = Some(false);
        let table: [(&str, Edit, &str, Option<Severity>); 8] = [
            ("1.8.7", |_| {}, "runs on a, c", Some(Note)),
            ("1.8.7", |_| {}, "use_streaming_backend", None),
            ("1.7.0", |_| {}, "Upgrade", Some(Change)),
            ("1.21.4", |_| {}, "recorded", Some(Unchecked)),
            ("1.15.0+ent", |_| {}, "Enterprise", Some(Change)),
            ("1.10.0", |_| {}, "Check it on c.", Some(Unchecked)),
            ("1.10.0", streams, "Set it on c", Some(Change)),
            ("1.10.0", blocks, "use_streaming_backend", None),
        ];
        for (version, edit, words, expected) in table {
            let mut survey = survey(version);
            edit(&mut survey);
            let found = of_cluster(&survey);
            assert_eq!(severity(&found, words), expected, "{version}: {words}");
        }
    }
}
