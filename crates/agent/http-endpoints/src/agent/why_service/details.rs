//! The response of `/v1/agent/why/service`, which adds fields to the client library's type `Why`.
//! Other programs construct `Why`, so adding fields to it would break them.

use std::collections::{BTreeMap, HashSet};

use serde::Serialize;
use tribune_api::balancing::BalancedService;
use tribune_api::json::is_default;
use tribune_api::listing::Health;
use tribune_api::why::{Why, WhyInstance, WhyRemoval};
use tribune_dns::locality;
use tribune_state::catalog::{CheckStatus, Instance, Weights};
use tribune_state::listing::{Sidecars, instance_health, is_alias};

/// The output of a sidecar's check is cut after this length.
const OUTPUT_BYTES_MAX: usize = 1024;

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct DetailedWhy {
    service: String,
    known: bool,
    nearest: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    removed: Option<WhyRemoval>,
    dns_only_passing: bool,
    instances: Vec<DetailedInstance>,
    #[serde(skip_serializing_if = "Option::is_none")]
    total: Option<usize>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    balancers: Vec<BalancedService>,
    /// True if the request asked for sidecars, but no server was available to list them.
    #[serde(skip_serializing_if = "is_default")]
    pub sidecars_unknown: bool,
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
        let nearby = endpoints
            .iter()
            .filter(|endpoint| nodes.contains(&endpoint.node.node));
        let sidecars = Sidecars::new(nearby.map(|endpoint| (&*endpoint.service, endpoint)))
            .keep_lowest_by(|sidecar| instance_health(sidecar));
        let mut instances = Vec::with_capacity(rows.len());
        for (instance, row) in why.instances.into_iter().zip(rows) {
            let locality = locality(&row.node, &row.service).unwrap_or_default();
            let worst = sidecars
                .of(&row.service)
                .min_by_key(|sidecar| instance_health(sidecar));
            instances.push(DetailedInstance {
                why: instance,
                kind: row.service.kind.to_string(),
                meta: row
                    .service
                    .meta
                    .as_ref()
                    .map(Into::into)
                    .unwrap_or_default(),
                weights: row.service.weights,
                region: locality.region,
                zone: locality.zone,
                sidecar_of: row.service.proxy_destination.to_string(),
                sidecar: worst.map(|sidecar| ShownSidecar::new(sidecar)),
            });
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
        }
    }
}

impl ShownSidecar {
    fn new(sidecar: &Instance) -> ShownSidecar {
        let mut sidecar = sidecar.clone();
        sidecar.checks.retain(|check| !is_alias(check));
        let failing = sidecar
            .checks
            .iter()
            .filter(|check| check.status != CheckStatus::Passing);
        let worst = failing.min_by_key(|check| check.status != CheckStatus::Critical);
        let output = worst.map(|check| {
            let text: &str = if check.output.is_empty() {
                &check.notes
            } else {
                &check.output
            };
            text.split_at(text.floor_char_boundary(OUTPUT_BYTES_MAX))
                .0
                .to_owned()
        });
        ShownSidecar {
            id: sidecar.service.id.to_string(),
            service: sidecar.service.service.to_string(),
            status: instance_health(&sidecar),
            port: sidecar.service.port,
            output,
        }
    }
}

/// Estimates the memory that an instance's metadata adds to a response. The metadata counts twice,
/// because it is first cloned into the response struct and then encoded as JSON.
pub(super) fn bytes(instance: &Instance) -> usize {
    let pairs = instance.service.meta.iter().flat_map(|meta| meta.iter());
    pairs
        .map(|(key, value)| 2 * (key.len() + value.len()))
        .sum()
}
