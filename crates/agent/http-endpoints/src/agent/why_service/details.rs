//! The response of `agent/why/service`, with the fields that the client's type `Why` lacks.
//! Programs construct that type, so it cannot gain any.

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
    /// True if the request asks for sidecars, and no server can name them.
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
    /// The service that it is a sidecar of.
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
    /// Of its worst check, unless all pass.
    #[serde(skip_serializing_if = "Option::is_none")]
    output: Option<String>,
}

impl DetailedWhy {
    /// `rows` has the row of each instance, in the same order. `endpoints` are those in the mesh.
    pub fn new(why: Why, rows: &[&Instance], endpoints: &[Instance]) -> DetailedWhy {
        let nodes: HashSet<_> = rows.iter().map(|row| &row.node.node).collect();
        let nearby = endpoints
            .iter()
            .filter(|endpoint| nodes.contains(&endpoint.node.node));
        let sidecars = Sidecars::new(nearby.map(|endpoint| (&*endpoint.service, endpoint)))
            .keep_lowest_by(|sidecar| instance_health(sidecar));
        let detailed = |(why, row): (WhyInstance, &&Instance)| {
            let place = locality(&row.node, &row.service).unwrap_or_default();
            let worst = sidecars
                .of(&row.service)
                .min_by_key(|sidecar| instance_health(sidecar));
            DetailedInstance {
                why,
                kind: row.service.kind.to_string(),
                meta: row
                    .service
                    .meta
                    .as_ref()
                    .map(Into::into)
                    .unwrap_or_default(),
                weights: row.service.weights,
                region: place.region,
                zone: place.zone,
                sidecar_of: row.service.proxy_destination.to_string(),
                sidecar: worst.map(|sidecar| ShownSidecar::new(sidecar)),
            }
        };
        DetailedWhy {
            service: why.service,
            known: why.known,
            nearest: why.nearest,
            removed: why.removed,
            dns_only_passing: why.dns_only_passing,
            instances: why.instances.into_iter().zip(rows).map(detailed).collect(),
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

/// The memory that the metadata of an instance takes in the response, and on its way there.
pub(super) fn bytes(instance: &Instance) -> usize {
    let pairs = instance.service.meta.iter().flat_map(|meta| meta.iter());
    pairs
        .map(|(key, value)| 2 * (key.len() + value.len()))
        .sum()
}
