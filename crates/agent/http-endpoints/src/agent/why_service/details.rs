//! The response of `/v1/agent/why/service`, which explains the state of a service's instances.
//!
//! It has the fields of the client library's type `Why`, and more details about each instance.
//! Other programs construct `Why`, so adding fields to that type would break them.

use std::collections::{BTreeMap, HashSet};

use serde::Serialize;
use tribune_api::balancing::BalancedService;
use tribune_api::json::is_default;
use tribune_api::listing::Health;
use tribune_api::why::{Why, WhyInstance, WhyRemoval};
use tribune_dns::locality;
use tribune_outcomes::ServiceObservations;
use tribune_state::catalog::{CheckRow, CheckStatus, Instance, Weights};
use tribune_state::paged_lists::{Sidecars, instance_health, is_alias};

/// The output of a sidecar's check is cut after this length.
const OUTPUT_BYTES_MAX: usize = 1024;

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct DetailedWhy {
    service: String,
    /// False if there is no such service.
    known: bool,
    /// If the service is unknown, the services with the most similar names.
    nearest: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    removed: Option<WhyRemoval>,
    dns_only_passing: bool,
    instances: Vec<DetailedInstance>,
    /// The number of instances on all pages, if the request has a `limit`.
    #[serde(skip_serializing_if = "Option::is_none")]
    total: Option<usize>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    balancers: Vec<BalancedService>,
    /// True if the request asked for sidecars, but no server was available to list them.
    #[serde(skip_serializing_if = "is_default")]
    pub sidecars_unknown: bool,
    #[serde(flatten)]
    pub observations: ServiceObservations,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct DetailedInstance {
    #[serde(flatten)]
    why: WhyInstance,
    #[serde(skip_serializing_if = "String::is_empty")]
    kind: String,
    meta: BTreeMap<String, String>,
    weights: Weights,
    #[serde(skip_serializing_if = "String::is_empty")]
    region: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    zone: String,
    /// If this instance is a sidecar proxy, the name of the service that it serves.
    #[serde(skip_serializing_if = "String::is_empty")]
    sidecar_of: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    sidecar: Option<ShownSidecar>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ShownSidecar {
    #[serde(rename = "ID")]
    id: String,
    service: String,
    status: Health,
    port: i64,
    /// The output of the sidecar's worst check, or `None` if all of its checks pass.
    #[serde(skip_serializing_if = "Option::is_none")]
    output: Option<String>,
}

impl DetailedWhy {
    /// Extends the explanation in `why` with facts about each instance, such as its metadata,
    /// locality and sidecar. `rows` holds the catalog row of each of `why.instances`, in the same
    /// order. `endpoints` holds the service's mesh endpoints, which include its sidecars.
    pub fn new(why: Why, rows: &[&Instance], endpoints: &[Instance]) -> DetailedWhy {
        let nodes: HashSet<_> = rows.iter().map(|row| &row.node.node).collect();
        let on_same_nodes = endpoints
            .iter()
            .filter(|endpoint| nodes.contains(&endpoint.node.node));
        // Keep only the least healthy sidecar of each destination, so that the lookups below stay
        // fast. Health is ordered from worst to best, so that is the lowest one.
        let sidecars = Sidecars::new(on_same_nodes.map(|endpoint| (&*endpoint.service, endpoint)))
            .keep_lowest_by(|sidecar| instance_health(sidecar));
        let mut instances = Vec::with_capacity(rows.len());
        for (instance, row) in why.instances.into_iter().zip(rows) {
            // An instance can still match two sidecars: one that names the instance, and one that
            // names only its service.
            let worst_sidecar = sidecars
                .of(&row.service)
                .min_by_key(|sidecar| instance_health(sidecar));
            let sidecar = worst_sidecar.map(|sidecar| ShownSidecar::new(sidecar));
            instances.push(DetailedInstance::new(instance, row, sidecar));
        }
        DetailedWhy {
            service: why.service,
            known: why.known,
            nearest: why.nearest,
            removed: why.removed,
            dns_only_passing: why.dns_only_passing,
            instances,
            total: why.total,
            balancers: why.balancers,
            sidecars_unknown: false,
            observations: ServiceObservations::default(),
        }
    }
}

impl DetailedInstance {
    fn new(why: WhyInstance, row: &Instance, sidecar: Option<ShownSidecar>) -> DetailedInstance {
        let service = &row.service;
        let locality = locality(&row.node, service).unwrap_or_default();
        DetailedInstance {
            why,
            kind: service.kind.to_string(),
            meta: service.meta.as_ref().map(Into::into).unwrap_or_default(),
            weights: service.weights,
            region: locality.region,
            zone: locality.zone,
            sidecar_of: service.proxy_destination.to_string(),
            sidecar,
        }
    }
}

impl ShownSidecar {
    fn new(sidecar: &Instance) -> ShownSidecar {
        let mut sidecar = sidecar.clone();
        // An alias check mirrors the health of the service, and says nothing about the sidecar.
        sidecar.checks.retain(|check| !is_alias(check));
        let failing = sidecar
            .checks
            .iter()
            .filter(|check| check.status != CheckStatus::Passing);
        // `false` sorts first, so this prefers a critical check.
        let worst = failing.min_by_key(|check| check.status != CheckStatus::Critical);
        let output = worst.map(|check| short_output(check));
        ShownSidecar {
            id: sidecar.service.id.to_string(),
            service: sidecar.service.service.to_string(),
            status: instance_health(&sidecar),
            port: sidecar.service.port,
            output,
        }
    }
}

/// Returns the start of a check's output, or of its notes if it has no output.
fn short_output(check: &CheckRow) -> String {
    let text: &str = if check.output.is_empty() {
        &check.notes
    } else {
        &check.output
    };
    let (start, _rest) = text.split_at(text.floor_char_boundary(OUTPUT_BYTES_MAX));
    start.to_owned()
}

/// Estimates the memory that an instance's metadata adds to a response. The metadata counts twice,
/// because it is first cloned into the response struct and then encoded as JSON.
pub(super) fn bytes(instance: &Instance) -> usize {
    let pairs = instance.service.meta.iter().flat_map(|meta| meta.iter());
    pairs
        .map(|(key, value)| 2 * (key.len() + value.len()))
        .sum()
}
