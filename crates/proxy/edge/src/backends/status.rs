//! Builds the balancer's status report, which lists each instance once even if several backends
//! contain it.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;

use tribune_api::balancing::{BalancedInstance, BalancedService};
use tribune_balancer::LoadBalancer;
use tribune_balancer::route::BY_HOST;
use tribune_routes::model::Subset;
use tribune_routes::report::is_ejected;
use tribune_sorted::SortedMap;

use super::{LeftOutRow, Slot};

/// The status report for one service. Different routes may select different sets of the service's
/// instances (backends), and the report merges these sets into one list.
#[derive(Default)]
struct Report {
    /// The filters with which the backends select instances. An empty string means no filter.
    filters: BTreeSet<String>,
    instances: Vec<BalancedInstance>,
    /// The index of each instance in `instances`, by node name and service id.
    positions: HashMap<(String, String), usize>,
    /// Identifies the request and error counters that have already been added to the figures in
    /// `instances`. Several backends can share one instance's counters, which must be added only
    /// once.
    counted: HashSet<CountersId>,
}

/// Identifies the request counters of one instance. Backends with the same connection settings and
/// port share these counters. The status report uses this id to avoid adding them to its totals
/// twice.
#[derive(PartialEq, Eq, Hash)]
struct CountersId {
    /// The index of the instance in `Report::instances`.
    position: usize,
    /// The memory address of the backend's `Family`, which holds its connection settings and pools.
    /// It is used only as an id, to recognise backends that share their request counters.
    family_address: usize,
    port: Option<u16>,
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

/// Builds the load balancer's status report, with one entry for each service.
///
/// `slots` holds the backends whose instances are listed. `left_out` adds the instances that get no
/// traffic because their route tags are unusable, each with its service name. `listen` is the
/// address shown for each service.
pub(crate) fn of(
    slots: &[Arc<Slot>],
    left_out: Vec<(String, BalancedInstance)>,
    listen: SocketAddr,
    balancer: &LoadBalancer,
) -> Vec<BalancedService> {
    let mut reports = SortedMap::<String, Report>::new();
    for slot in slots {
        let Some(backend) = slot.backend.load_full() else {
            continue;
        };
        let key = &slot.key;
        let family = backend.family();
        // The backend `BY_HOST` picks a service from each request's host name, so it has many
        // services to report. Any other backend has one.
        let is_by_host = key.service == BY_HOST;
        let services = if is_by_host {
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
            let filter = if is_by_host {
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

    reports
        .into_iter()
        .map(|(name, report)| report.into_service(name, &balancer.datacenter, listen))
        .collect()
}

impl Report {
    fn into_service(self, name: String, datacenter: &str, listen: SocketAddr) -> BalancedService {
        // The filter is shown only if all backends of the service have the same one.
        let filter = match self.filters.first() {
            Some(filter) if self.filters.len() == 1 => filter.clone(),
            _ => String::new(),
        };
        BalancedService {
            listen: listen.to_string(),
            service: if datacenter.is_empty() {
                name
            } else {
                format!("{name}.{datacenter}")
            },
            filter,
            instances: self.instances,
        }
    }

    /// Adds `instance` to the report. Several routes may use the same instance, so the report may
    /// already have an entry for it. The counters and the status of `instance` are then merged into
    /// that entry.
    fn add(&mut self, instance: BalancedInstance, family_address: usize, port: Option<u16>) {
        let name = (instance.node.clone(), instance.id.clone());
        let position_if_new = self.instances.len();
        let position = *self.positions.entry(name).or_insert(position_if_new);
        let has_new_counters = self.counted.insert(CountersId {
            position,
            family_address,
            port,
        });
        let Some(listed) = self.instances.get_mut(position) else {
            // The report has no entry for this instance yet. Pushing puts it at `position_if_new`.
            self.instances.push(instance);
            return;
        };
        if has_new_counters {
            listed.open += instance.open;
            listed.requests += instance.requests;
            listed.errors += instance.errors;
            listed.p50 = listed.p50.max(instance.p50);
            listed.p99 = listed.p99.max(instance.p99);
        }
        if overrides_status(&instance, listed) {
            listed.out = instance.out;
            listed.out_for = instance.out_for;
            listed.retry_in = instance.retry_in;
        }
    }
}

/// True if the report should show the status of `instance` instead of `listed`, which describes the
/// same instance in another backend.
///
/// If any backend has ejected the instance, the ejection that ends last is shown. If none has, the
/// instance is shown as in use as long as at least one backend uses it.
fn overrides_status(instance: &BalancedInstance, listed: &BalancedInstance) -> bool {
    let is_ejected_longer = instance.retry_in > listed.retry_in;
    // `out` holds the reason why an instance gets no requests.
    let gets_requests = instance.out.is_empty();
    is_ejected_longer || (gets_requests && !is_ejected(listed))
}
