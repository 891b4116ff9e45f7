//! What the load balancers do, for the API and the metrics.

use std::sync::{Arc, PoisonError, RwLock};

use tribune_api::balancing::{BalancedInstance, BalancedService};
use tribune_balancer::proxy::Observer;
use tribune_metrics::{ComputedGauge, Registry, count_as_f64};

/// The running load balancers. A clone shows the same ones.
#[derive(Clone, Debug, Default)]
pub struct Observers(Arc<RwLock<Vec<Observer>>>);

impl Observers {
    pub fn replace(&self, observers: Vec<Observer>) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = observers;
    }

    /// The services of all load balancers.
    pub fn status(&self) -> Vec<BalancedService> {
        let observers = self.0.read().unwrap_or_else(PoisonError::into_inner);
        observers.iter().flat_map(Observer::status).collect()
    }

    /// One row for each load balancer, without instances. It includes those that choose the service
    /// by the host of a request, which have no status before their first one.
    pub fn listeners(&self) -> Vec<BalancedService> {
        let observers = self.0.read().unwrap_or_else(PoisonError::into_inner);
        observers.iter().filter_map(Observer::listener).collect()
    }

    /// Adds gauges for each instance.
    pub fn register(&self, registry: &Registry) {
        let balancers = self.clone();
        registry.compute(move |gauges| {
            for BalancedService { listen, service, instances, .. } in balancers.status() {
                for instance in instances {
                    let id = format!("{}/{}", instance.node, instance.id);
                    let labels = vec![
                        ("balancer", listen.clone()),
                        ("service", service.clone()),
                        ("instance", id),
                    ];
                    let gauge =
                        |(name, value)| ComputedGauge { name, labels: labels.clone(), value };
                    gauges.extend(values(&instance).map(gauge));
                }
            }
        });
    }
}

fn values(instance: &BalancedInstance) -> [(&'static str, f64); 6] {
    let seconds = |time: tribune_api::duration::GoDuration| time.to_std().as_secs_f64();
    [
        ("load_balancer.requests", count_as_f64(instance.requests)),
        ("load_balancer.errors", count_as_f64(instance.errors)),
        ("load_balancer.open_requests", f64::from(instance.open)),
        ("load_balancer.in_use", if instance.out.is_empty() { 1.0 } else { 0.0 }),
        ("load_balancer.p50_seconds", seconds(instance.p50)),
        ("load_balancer.p99_seconds", seconds(instance.p99)),
    ]
}
