//! Reports each instance once, however many backends have it.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;

use tribune_api::balancing::{BalancedInstance, BalancedService};
use tribune_balancer::LoadBalancer;
use tribune_balancer::route::BY_HOST;
use tribune_routes::model::Subset;
use tribune_sorted::SortedMap;

use super::{LeftOutRow, Slot};

#[derive(Default)]
struct Report {
    filters: BTreeSet<String>,
    instances: Vec<BalancedInstance>,
    /// Of each instance, by node and id.
    positions: HashMap<(String, String), usize>,
    /// Backends of one family count together: the position of an instance, the family, the port.
    counted: HashSet<(usize, usize, Option<u16>)>,
}

/// Describes an instance that is left out, and returns it with the name of its service.
pub(crate) fn of_left_out(left_out: &LeftOutRow<'_>) -> Option<(String, BalancedInstance)> {
    let warning = left_out.warnings.first()?;
    let instance = BalancedInstance {
        node: left_out.row.node.node.clone(),
        id: left_out.row.service.id.clone(),
        address: left_out.row.address(),
        out: format!("its tags cannot be used: {}", warning.problem),
        ..BalancedInstance::default()
    };
    Some((warning.service.clone(), instance))
}

pub(crate) fn of(
    slots: &[Arc<Slot>],
    left_out: Vec<(String, BalancedInstance)>,
    listen: SocketAddr,
    balancer: &LoadBalancer,
) -> Vec<BalancedService> {
    let datacenter = &balancer.datacenter;
    let mut reports = SortedMap::<String, Report>::new();
    for slot in slots {
        let Some(backend) = slot.backend.load_full() else {
            continue;
        };
        let key = &slot.key;
        let family = backend.family();
        let services = if key.service == BY_HOST {
            family.named_services(listen)
        } else {
            vec![BalancedService {
                service: key.service.clone(),
                instances: backend.status(),
                ..BalancedService::default()
            }]
        };
        for BalancedService {
            service, instances, ..
        } in services
        {
            let report = reports.entry(service).or_default();
            report.filters.insert(match &key.subset {
                _ if key.service == BY_HOST => balancer.filter.clone(),
                Subset::Selected { filter, .. } => filter.clone(),
                Subset::All | Subset::Declared(_) => String::new(),
            });
            for instance in instances {
                report.add(instance, Arc::as_ptr(family).addr(), key.port);
            }
        }
    }
    for (service, instance) in left_out {
        let report = reports.entry(service).or_default();
        // The routes of the settings ignore tags, so they may still use the instance.
        if !report
            .positions
            .contains_key(&(instance.node.clone(), instance.id.clone()))
        {
            report.instances.push(instance);
        }
    }
    let describe = |(
        name,
        Report {
            filters, instances, ..
        },
    ): (String, Report)| BalancedService {
        listen: listen.to_string(),
        service: if datacenter.is_empty() {
            name
        } else {
            format!("{name}.{datacenter}")
        },
        filter: filters
            .first()
            .filter(|_| filters.len() == 1)
            .cloned()
            .unwrap_or_default(),
        instances,
    };
    reports.into_iter().map(describe).collect()
}

impl Report {
    fn add(&mut self, instance: BalancedInstance, family: usize, port: Option<u16>) {
        let name = (instance.node.clone(), instance.id.clone());
        let position = *self.positions.entry(name).or_insert(self.instances.len());
        let is_new = self.counted.insert((position, family, port));
        let Some(known) = self.instances.get_mut(position) else {
            return self.instances.push(instance);
        };
        if is_new {
            known.open += instance.open;
            known.requests += instance.requests;
            known.errors += instance.errors;
            (known.p50, known.p99) = (known.p50.max(instance.p50), known.p99.max(instance.p99));
        }
        // A failure by any route is worth reporting, but not that one route prefers others.
        if instance.retry_in > known.retry_in || instance.out.is_empty() && !is_ejected(known) {
            known.out = instance.out;
            known.out_for = instance.out_for;
            known.retry_in = instance.retry_in;
        }
    }
}

fn is_ejected(instance: &BalancedInstance) -> bool {
    !instance.retry_in.to_std().is_zero()
}
