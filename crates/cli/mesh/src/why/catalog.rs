//! What `why connection` reads of the cluster: entries, instances, and the state of their proxies.

use std::fmt::Display;

use serde::de::DeserializeOwned;
use tribune_api::health::{CheckServiceNode, HealthCheck};
use tribune_api::service::panic_threshold::is_maintenance;
use tribune_cli_base::failed;
use tribune_mesh_model::codec::Opaque;
use tribune_mesh_model::entry::Entry;
use tribune_mesh_model::stream::{NOTE_START, XdsClient};
use tribune_mesh_model::{EntryTables, kind};
use tribune_mesh_rules::plan::PlanInputs;

use super::{PROBES_MAX, Stop};
use crate::Agent;
use crate::agent::Params;

/// What a plan depends on, apart from intentions.
const KINDS: [&str; 8] = [
    kind::PROXY_DEFAULTS,
    kind::MESH,
    kind::DEFAULTS,
    kind::ROUTER,
    kind::SPLITTER,
    kind::RESOLVER,
    kind::INGRESS,
    kind::TERMINATING,
];

pub(super) struct Catalog {
    pub agent: Agent,
    pub entries: EntryTables,
    datacenter: String,
}

impl Catalog {
    pub fn read(agent: Agent, datacenter: Option<&str>) -> Result<Catalog, Stop> {
        let mut catalog = Catalog {
            agent,
            entries: EntryTables::default(),
            datacenter: String::new(),
        };
        catalog.datacenter = match datacenter {
            Some(name) => name.to_lowercase(),
            // The agent's own comes first.
            None => catalog
                .get::<Vec<String>>("/v1/catalog/datacenters", "", &[])?
                .into_iter()
                .next()
                .unwrap_or_default(),
        };
        for kind in KINDS {
            for Opaque(json) in catalog.get::<Vec<Opaque>>("/v1/config/", kind, &[])? {
                let (entry, _) =
                    Entry::decode_as(kind, &json).map_err(unknown("/v1/config/", kind))?;
                catalog.entries.put(entry.to_row());
            }
        }
        Ok(catalog)
    }

    /// The default stands in for what does not exist.
    pub fn get<T: DeserializeOwned + Default>(
        &self,
        route: &str,
        name: &str,
        params: Params<'_>,
    ) -> Result<T, Stop> {
        let found = self
            .agent
            .find::<Option<T>>(route, name, params)
            .map_err(unknown(route, name))?;
        Ok(found.flatten().unwrap_or_default())
    }

    pub fn inputs<'a>(&'a self, wildcard: &'a [String]) -> PlanInputs<'a> {
        PlanInputs {
            entries: &self.entries,
            datacenter: &self.datacenter,
            domain: "",
            allows_by_default: false,
            wildcard,
            forbidden: &[],
            agent_memory_bytes: 0,
        }
    }

    /// Asks the agents of these proxies whether each has its current configuration. Returns what
    /// else they say.
    ///
    /// # Errors
    /// With the first proxy that has not.
    pub fn check_configuration(
        &self,
        proxies: &[CheckServiceNode],
        service: &str,
    ) -> Result<Vec<String>, Stop> {
        let mut notes = Vec::new();
        for (name, row) in self.states(proxies) {
            match (row.fault(), row.state) {
                (Some(why), _) => return Err(Stop::Broken(format!("the Envoy {name} {why}"))),
                (None, Some(state))
                    if state.outdated.is_some()
                        || state.forbidden.iter().any(|name| name == service) =>
                {
                    return Err(Stop::Broken(format!("{name} {state}")));
                }
                (None, state) => notes.extend(state.map(|state| format!("{name} {state}"))),
            }
        }
        Ok(notes)
    }

    /// An Envoy that has rejected its configuration explains why its check fails.
    pub fn rejection(&self, proxies: &[CheckServiceNode]) -> Option<String> {
        self.states(proxies)
            .find_map(|(name, row)| Some(format!("the Envoy {name} {}", row.fault()?)))
    }

    /// The ones whose checks show a fault come first. An agent that cannot be asked,
    /// for example without `agent:read`, is skipped.
    fn states(&self, proxies: &[CheckServiceNode]) -> impl Iterator<Item = (String, XdsClient)> {
        let has_note = |proxy: &&CheckServiceNode| {
            let mut lines = proxy.checks.iter().flat_map(|check| check.output.lines());
            lines.any(|line| line.starts_with(NOTE_START))
        };
        let (noted, others): (Vec<_>, Vec<_>) = proxies.iter().partition(has_note);
        noted.into_iter().chain(others).take(PROBES_MAX).flat_map(
            |CheckServiceNode { node, service, .. }| {
                let params = [
                    ("service-id", &*service.id),
                    ("datacenter", &node.datacenter),
                ];
                let rows = self.agent.get::<Vec<XdsClient>>(
                    "/v1/node/load-balancers/",
                    &node.node,
                    &params,
                );
                let name = format!("{} on {}", service.id, node.node);
                rows.unwrap_or_default()
                    .into_iter()
                    .map(move |row| (name.clone(), row))
            },
        )
    }
}

pub(super) fn unknown<E: Display>(route: &str, name: &str) -> impl Fn(E) -> Stop {
    move |error| Stop::Unknown(failed(&format!("Error reading {route}{name}"))(error))
}

pub(super) fn no_sidecar(shown: impl Display, service: &str) -> String {
    format!(
        "{shown} has no sidecar that your token may read: add connect.sidecar_service, or see \
 `why service {service}`"
    )
}

pub(super) fn failing_check(
    instance: &CheckServiceNode,
    only_passing: bool,
) -> Option<&HealthCheck> {
    let fails = |check: &&HealthCheck| {
        check.status == "critical" || only_passing && check.status != "passing"
    };
    instance.checks.iter().find(fails)
}

/// The worst check of an instance, in words.
pub(super) fn fault(instance: &CheckServiceNode) -> String {
    // A sidecar's alias check fails too during maintenance, but lacks the reason.
    if let Some(check) = instance
        .checks
        .iter()
        .find(|check| is_maintenance(&check.check_id))
    {
        let reason = first_line(&check.notes);
        return format!(
            "the instance on {} is in maintenance{reason}",
            instance.node.node
        );
    }
    let check = failing_check(instance, false).or(failing_check(instance, true));
    let HealthCheck {
        name,
        status,
        output,
        ..
    } = check.cloned().unwrap_or_default();
    let output = first_line(&output);
    format!(
        "the check {name:?} on {} is {status}{output}",
        instance.node.node
    )
}

/// The start of a check's text, to append to a message. It is empty if the check has no text.
fn first_line(text: &str) -> String {
    // An alias check ends in a colon if the check that it follows has no output.
    let line = text
        .lines()
        .next()
        .unwrap_or_default()
        .trim_end_matches([':', ' ']);
    if line.is_empty() {
        String::new()
    } else {
        format!(": {line:.200}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maintenance_is_named_with_its_reason_instead_of_the_alias_check() {
        let mut sidecar = CheckServiceNode::default();
        sidecar.node.node = "n1".to_owned();
        sidecar.checks.push(HealthCheck {
            name: "alias".to_owned(),
            status: "critical".to_owned(),
            output: "Aliased check failing: ".to_owned(),
            ..HealthCheck::default()
        });
        assert_eq!(
            fault(&sidecar),
            "the check \"alias\" on n1 is critical: Aliased check failing"
        );
        sidecar.checks.push(HealthCheck {
            check_id: "_service_maintenance:api".to_owned(),
            status: "critical".to_owned(),
            notes: "new version".to_owned(),
            ..HealthCheck::default()
        });
        assert_eq!(
            fault(&sidecar),
            "the instance on n1 is in maintenance: new version"
        );
    }
}
