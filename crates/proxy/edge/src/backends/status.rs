//! Builds the balancer's status report, which lists each instance once even if several backends
//! contain it.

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
    /// The index of each instance in `instances`, by node name and service id.
    positions: HashMap<(String, String), usize>,
    /// Identifies the counters that are already included in the totals. Each entry holds the index
    /// in `instances`, the memory address of the backend's `Family` (its shared connection
    /// settings), and the port. Backends with the same `Family` and port share their counters,
    /// which must be added only once.
    counted: HashSet<(usize, usize, Option<u16>)>,
}

/// Builds the status of an instance that is excluded from routing because its route tags cannot be
/// used. Returns the status together with the name of the service.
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
            let filter = if key.service == BY_HOST {
                balancer.filter.clone()
            } else if let Subset::Selected { filter, .. } = &key.subset {
                filter.clone()
            } else {
                String::new()
            };
            report.filters.insert(filter);
            for instance in instances {
                report.add(instance, Arc::as_ptr(family).addr(), key.port);
            }
        }
    }

    for (service, instance) in left_out {
        let report = reports.entry(service).or_default();
        // An instance with unusable route tags may be in the report already, because a route from
        // the configuration file ignores those tags and may still use the instance.
        if !report
            .positions
            .contains_key(&(instance.node.clone(), instance.id.clone()))
        {
            report.instances.push(instance);
        }
    }

    let mut services = Vec::new();
    for (name, report) in reports {
        // The filter is shown only if all backends of the service have the same one.
        let filter = match report.filters.first() {
            Some(filter) if report.filters.len() == 1 => filter.clone(),
            _ => String::new(),
        };
        services.push(BalancedService {
            listen: listen.to_string(),
            service: if datacenter.is_empty() {
                name
            } else {
                format!("{name}.{datacenter}")
            },
            filter,
            instances: report.instances,
        });
    }
    services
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
            known.p50 = known.p50.max(instance.p50);
            known.p99 = known.p99.max(instance.p99);
        }
        // Several backends can contain the same instance. If any of them has ejected it, report the
        // ejection that ends last. If none has, report the instance as in use as long as at least
        // one backend uses it.
        let is_ejected_longer = instance.retry_in > known.retry_in;
        let is_in_use = instance.out.is_empty() && !is_ejected(known);
        if is_ejected_longer || is_in_use {
            known.out = instance.out;
            known.out_for = instance.out_for;
            known.retry_in = instance.retry_in;
        }
    }
}

fn is_ejected(instance: &BalancedInstance) -> bool {
    !instance.retry_in.to_std().is_zero()
}
