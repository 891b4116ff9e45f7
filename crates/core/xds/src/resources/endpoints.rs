//! Builds the xDS resource that lists the instances (endpoints) of an Envoy cluster.
//!
//! Each instance gets a `Rank`, and the instances of equal rank form one priority level. Within a
//! level, they are grouped into localities by region, zone and weight.

use std::collections::BTreeSet;
use std::net::IpAddr;

use tribune_balancer_core::Instance;
use tribune_ordering::Order as _;
use tribune_sorted::SortedMap;

use crate::inputs::Pool;
use crate::messages::{
    Assignment, EndpointGroup, HealthStatus, address, count, message, split_address,
};

/// Envoy's overprovisioning factor, in percent. With this value, a priority level keeps all traffic
/// as long as one of 1,000 of its instances is healthy.
const OVERPROVISIONING: u32 = 100_000;
/// The largest weight of one instance. The weights of a priority level must add up to less than
/// 2^32.
const WEIGHT_MAX: u32 = 65_535;

/// The instances of an Envoy cluster, sorted so that those which should get traffic first come
/// first.
pub(super) struct Endpoints {
    ranked: Vec<(Rank, Instance)>,
}

/// The sort key that decides an instance's priority in Envoy. Traffic goes only to the instances
/// with the lowest `Rank`. The fields are compared in order.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// True if the instance is reported to Envoy as degraded, so that Envoy avoids it as long as
    /// any failover destination has a healthy instance. It is set only for sidecars and gateways,
    /// when the instance's own agent seems to be unreachable or restarting.
    is_degraded: bool,
    /// True if the instance is not healthy in the catalog, but probably only because its agent is
    /// unreachable or restarting. When a service has no healthy instance left, such instances are
    /// still sent to Envoy for a grace period, since they may well work.
    is_agent_away: bool,
    /// 0 for an instance of the requested service, 1 for an instance of its first failover
    /// destination, and so on. For a sidecar or gateway this is always 0, because such a proxy gets
    /// a separate Envoy cluster for each failover destination.
    failover: usize,
    is_drained: bool,
    has_no_weight: bool,
    is_in_other_zone: bool,
}

impl Endpoints {
    /// A single instance at `address`, or none if the address has no port.
    pub fn fixed(address: &str) -> Endpoints {
        let address = address.replace("localhost:", "127.0.0.1:");
        let (_host, port) = split_address(&address);
        let has_port = port > 0;
        if !has_port {
            return Endpoints { ranked: Vec::new() };
        }
        let instance = Instance {
            address,
            ..Instance::default()
        };
        Endpoints {
            ranked: vec![(Rank::default(), instance)],
        }
    }

    /// Returns the endpoints of one upstream for an Envoy proxy, sorted by priority. `pool` holds
    /// the upstream's instances. Availability zones do not affect the priority.
    pub fn of_proxy(pool: Option<&Pool>) -> Endpoints {
        let no_zone = "";
        let mut endpoints = Endpoints::of_direct(pool.as_slice(), no_zone);
        // Mark instances with an unreachable agent as degraded, so that Envoy prefers a healthy
        // failover destination. A low priority would count only within one Envoy cluster, and each
        // destination is a separate cluster.
        //
        // The list stays sorted: it comes from a single pool, and `is_agent_away` has the same
        // value for all instances of a pool.
        for (rank, _) in &mut endpoints.ranked {
            rank.is_degraded = rank.is_agent_away;
        }
        endpoints
    }

    /// Returns the endpoints for a client in the availability zone `zone`, sorted by priority. The
    /// first element of `pools` holds the instances of the service itself. The others hold the
    /// instances of its failover destinations, in order.
    pub fn of_direct(pools: &[&Pool], zone: &str) -> Endpoints {
        let mut ranked = Vec::new();
        for (failover, Pool { selection, .. }) in pools.iter().enumerate() {
            for instance in selection.targets().map(|target| &target.instance) {
                let rank = Rank {
                    is_degraded: false,
                    is_agent_away: selection.is_away(),
                    failover,
                    is_drained: instance.is_drained,
                    has_no_weight: instance.weight == 0,
                    is_in_other_zone: !zone.is_empty() && instance.zone != zone,
                };
                ranked.push((rank, instance.clone()));
            }
        }
        ranked.order_by_key(|(rank, _)| *rank);
        // Clients reject the whole list if an address is incomplete, or is in it twice.
        let mut seen_addresses = BTreeSet::new();
        ranked.retain(|(_, instance)| {
            let (host, port) = split_address(&instance.address);
            let is_complete = !host.is_empty() && port > 0;
            is_complete && seen_addresses.insert(instance.address.clone())
        });
        Endpoints { ranked }
    }

    pub fn is_empty(&self) -> bool {
        self.ranked.is_empty()
    }

    pub fn hosts(&self) -> impl Iterator<Item = &str> {
        self.ranked.iter().map(|(_, instance)| host_of(instance))
    }

    pub fn has_host_names(&self) -> bool {
        !self.hosts().all(is_ip)
    }

    pub fn drop_host_names(&mut self) {
        self.ranked.retain(|(_, instance)| is_ip(host_of(instance)));
    }

    pub fn only_first(&self) -> Endpoints {
        let ranked = self.ranked.iter().take(1).cloned().collect();
        Endpoints { ranked }
    }

    /// Builds the endpoints resource, with one priority level for each rank of instances.
    pub fn assignment(&self, cluster_name: &str) -> Assignment {
        let mut endpoints = Vec::new();
        let levels = self
            .ranked
            .chunk_by(|(rank, _), (next_rank, _)| rank == next_rank);
        for (priority, level) in (0_u32..).zip(levels) {
            add_localities(level, priority, &mut endpoints);
        }
        let policy = message!(AssignmentPolicy {
            overprovisioning_factor: OVERPROVISIONING
        });
        message!(Assignment {
            cluster_name,
            endpoints,
            policy
        })
    }
}

/// Groups the instances of one priority level into localities, and appends these to `groups`.
///
/// gRPC obeys locality weights but not endpoint weights, so each distinct weight gets its own
/// locality.
fn add_localities(level: &[(Rank, Instance)], priority: u32, groups: &mut Vec<EndpointGroup>) {
    let mut localities = SortedMap::<_, Vec<_>>::new();
    for (rank, instance) in level {
        let weight = instance.weight.clamp(1, WEIGHT_MAX);
        let health_status = if rank.is_degraded {
            HealthStatus::Degraded
        } else {
            HealthStatus::Healthy
        };
        let endpoint = message!(Endpoint {
            address: address(&instance.address)
        });
        let locality = localities
            .entry((&instance.region, &instance.zone, weight))
            .or_default();
        locality.push(message!(LbEndpoint {
            endpoint,
            health_status,
            load_balancing_weight: weight
        }));
    }
    for ((region, zone, weight), lb_endpoints) in localities {
        let total_weight = u64::from(weight) * lb_endpoints.len() as u64;
        groups.push(message!(EndpointGroup {
            locality: message!(Locality {
                region,
                zone,
                sub_zone: format!("weight-{weight}")
            }),
            load_balancing_weight: count(total_weight),
            lb_endpoints,
            priority,
        }));
    }
}

/// Merges the localities of each priority level into one locality of weight 1.
///
/// Normally, a locality's weight is the sum of the weights of its endpoints. For a hash ring, gRPC
/// multiplies the weight of an endpoint by that of its locality, so the endpoint's weight would
/// count twice.
pub(super) fn join_localities(assignment: &mut Assignment) {
    // `dedup_by` removes `next` if the closure returns true, so its endpoints are moved first.
    assignment.endpoints.dedup_by(|next, first| {
        let has_same_priority = next.priority == first.priority;
        if has_same_priority {
            first.lb_endpoints.append(&mut next.lb_endpoints);
        }
        has_same_priority
    });
    for group in &mut assignment.endpoints {
        group.locality = Some(message!(Locality {
            sub_zone: format!("priority-{}", group.priority)
        }));
        group.load_balancing_weight = count(1);
    }
}

fn host_of(instance: &Instance) -> &str {
    let (host, _port) = split_address(&instance.address);
    host
}

pub(super) fn is_ip(host: &str) -> bool {
    host.parse::<IpAddr>().is_ok()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_drained_instance_comes_after_one_without_weight() {
        let instance = |host: &str, weight, is_drained| Instance {
            id: host.to_owned(),
            address: format!("{host}:80"),
            weight,
            is_drained,
            ..Instance::default()
        };
        let instances = vec![
            instance("drained", 1, true),
            instance("weightless", 0, false),
            instance("normal", 1, false),
        ];
        let mut pool = Pool::default();
        pool.selection = pool.selection.update(instances, Duration::ZERO);
        let endpoints = Endpoints::of_proxy(Some(&pool));
        assert_eq!(
            endpoints.hosts().collect::<Vec<_>>(),
            ["normal", "weightless", "drained"]
        );
        let groups = endpoints.assignment("db").endpoints;
        assert_eq!(
            groups
                .iter()
                .map(|group| group.priority)
                .collect::<Vec<_>>(),
            [0, 1, 2]
        );
    }
}
