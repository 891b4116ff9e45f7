//! The items of `api::why`, `api::listing`, `api::balancing`, `api::internal`.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::hash::Hash;
use std::panic::{RefUnwindSafe, UnwindSafe};

use serde::Serialize;
use serde::de::DeserializeOwned;
use tribune_client::api;

use super::{Auto, Data, Json};

all_fields! { api::balancing::BalancedInstance =>
    node: String, id: String, address: String, out: String, out_for: api::duration::GoDuration,
    retry_in: api::duration::GoDuration, open: u32, requests: u64, errors: u64,
    p50: api::duration::GoDuration, p99: api::duration::GoDuration
}
implements! { api::balancing::BalancedInstance => Auto + Data + Json + Default + Eq }

all_fields! { api::balancing::BalancedService =>
    listen: String, service: String, filter: String,
    instances: Vec<api::balancing::BalancedInstance>
}
implements! { api::balancing::BalancedService => Auto + Data + Json + Default + Eq }

all_fields! { api::internal::CatalogOverview =>
    nodes: Option<Vec<api::internal::HealthSummary>>,
    services: Option<Vec<api::internal::HealthSummary>>,
    checks: Option<Vec<api::internal::HealthSummary>>
}
implements! { api::internal::CatalogOverview => Auto + Data + Json + Default + Eq }

all_fields! { api::internal::GatewayConfig =>  }
implements! { api::internal::GatewayConfig => Auto + Data + Json + Default + Eq }

all_fields! { api::internal::HealthSummary =>
    name: String, total: usize, passing: usize, warning: usize, critical: usize
}
implements! { api::internal::HealthSummary => Auto + Data + Json + Default + Eq }

all_fields! { api::internal::NodeInfo =>
    id: String, node: String, peer_name: String, address: String,
    tagged_addresses: Option<api::catalog::TextMap>, meta: Option<api::catalog::TextMap>,
    services: Vec<api::service::NodeService>, checks: Vec<api::health::HealthCheck>
}
implements! { api::internal::NodeInfo => Auto + Data + Json + Default }

all_fields! { api::internal::ServiceSummary =>
    kind: String, name: String, datacenter: String, tags: Option<Vec<String>>, nodes: Vec<String>,
    external_sources: Option<Vec<String>>, instance_count: usize, checks_passing: usize,
    checks_warning: usize, checks_critical: usize, gateway_config: api::internal::GatewayConfig,
    transparent_proxy: bool, connect_native: bool, peer_name: String, connected_with_proxy: bool,
    connected_with_gateway: bool
}
implements! { api::internal::ServiceSummary => Auto + Data + Json + Default + Eq }

all_fields! { api::internal::ServiceTopology =>
    protocol: String, transparent_proxy: bool, upstreams: Vec<api::internal::ServiceSummary>,
    downstreams: Vec<api::internal::ServiceSummary>, filtered_by_acls: bool
}
implements! { api::internal::ServiceTopology => Auto + Data + Json + Default + Eq }

all_variants! { api::listing::Health => Critical, Warning, Passing }
implements! { api::listing::Health => Auto + Data + Json + Copy + Eq + PartialOrd + Ord + Hash }

all_fields! { api::listing::HealthCounts => passing: usize, warning: usize, critical: usize }
implements! { api::listing::HealthCounts => Auto + Data + Json + Copy + Default + Eq }
fn listing_health_counts_add(this: &mut api::listing::HealthCounts, health: api::listing::Health) {
    this.add(health)
}
fn listing_health_counts_overall(this: api::listing::HealthCounts) -> api::listing::Health {
    this.overall()
}

all_fields! { api::listing::ListedCheck =>
    node: String, check_id: String, name: String, service_id: String, service_name: String,
    status: api::listing::Health, output: String, since: u32, flapping: bool
}
implements! { api::listing::ListedCheck => Auto + Data + Json + Eq }

all_fields! { api::listing::ListedInstance =>
    node: String, id: String, service: String, address: String, status: api::listing::Health,
    tags: Vec<String>, problem: Option<api::listing::ListedCheck>
}
implements! { api::listing::ListedInstance => Auto + Data + Json + Eq }

all_fields! { api::listing::ListedKey =>
    key: String, keys: usize, bytes: usize, locked: bool, excerpt: String
}
implements! { api::listing::ListedKey => Auto + Data + Json + Default + Eq }

all_fields! { api::listing::ListedNode =>
    name: String, id: String, address: String, status: api::listing::Health, instances: usize,
    meta: BTreeMap<String, String>, problem: Option<api::listing::ListedCheck>
}
implements! { api::listing::ListedNode => Auto + Data + Json + Eq }

all_fields! { api::listing::ListedService =>
    name: String, status: api::listing::Health, instances: api::listing::HealthCounts,
    tags: Vec<String>, problem: Option<api::listing::ListedCheck>
}
implements! { api::listing::ListedService => Auto + Data + Json + Eq }

all_fields! { api::listing::Page<T> =>
    total: usize, counts: api::listing::HealthCounts, rows: Vec<T>
}
implements! { [T: Send] api::listing::Page<T> => Send }
implements! { [T: Sync] api::listing::Page<T> => Sync }
implements! { [T: Unpin] api::listing::Page<T> => Unpin }
implements! { [T: UnwindSafe] api::listing::Page<T> => UnwindSafe }
implements! { [T: RefUnwindSafe] api::listing::Page<T> => RefUnwindSafe }
implements! { [T: Clone] api::listing::Page<T> => Clone }
implements! { [T: Debug] api::listing::Page<T> => Debug }
implements! { [T: PartialEq] api::listing::Page<T> => PartialEq }
implements! { [T: Eq] api::listing::Page<T> => Eq }
implements! { [T: Serialize] api::listing::Page<T> => Serialize }
implements! { [T: DeserializeOwned] api::listing::Page<T> => DeserializeOwned }

all_fields! { api::listing::SignOnMethod => name: String, display_name: String }
implements! { api::listing::SignOnMethod => Auto + Data + Json + Eq }

all_variants! { api::why::Reason =>
    NodeMaintenance { notes: String }, ServiceMaintenance { notes: String },
    NodeCheck { check_id: String, status: String },
    ServiceCheck { check_id: String, status: String }, MissingTag { tag: String },
    NotForDns { why: String }, NotInCatalog
}
implements! { api::why::Reason => Auto + Data + Json }

all_fields! { api::why::Why =>
    service: String, known: bool, nearest: Vec<String>, removed: Option<api::why::WhyRemoval>,
    dns_only_passing: bool, instances: Vec<api::why::WhyInstance>, total: Option<usize>,
    balancers: Vec<api::balancing::BalancedService>
}
implements! { api::why::Why => Auto + Data + Json + Default }

all_fields! { api::why::WhyCheck =>
    check_id: String, name: String, kind: String, service_id: String, status: String,
    output: String, notes: String, runs: Option<api::why::WhyRuns>
}
implements! { api::why::WhyCheck => Auto + Data + Json + Default }

all_fields! { api::why::WhyEligibility =>
    r#in: bool, reasons: Vec<api::why::Reason>, notes: Vec<String>
}
implements! { api::why::WhyEligibility => Auto + Data + Json + Default }

all_fields! { api::why::WhyInstance =>
    node: String, id: String, address: String, port: i64, tags: Vec<String>, weight: i64,
    passing: api::why::WhyEligibility, dns: api::why::WhyEligibility,
    checks: Vec<api::why::WhyCheck>
}
implements! { api::why::WhyInstance => Auto + Data + Json + Default }

all_fields! { api::why::WhyLastRun =>
    ago: api::duration::GoDuration, took: api::duration::GoDuration,
    late: api::duration::GoDuration, found: String
}
implements! { api::why::WhyLastRun => Auto + Data + Json + Default + Eq }

all_fields! { api::why::WhyRemoval => id: String, check_id: String, ago: api::duration::GoDuration }
implements! { api::why::WhyRemoval => Auto + Data + Json + Default + Eq }

all_fields! { api::why::WhyRuns =>
    results: u64, last: Option<api::why::WhyLastRun>, running_for: api::duration::GoDuration,
    next_due_in: api::duration::GoDuration, expires_in: api::duration::GoDuration,
    successes_in_a_row: u32, failures_in_a_row: u32, transitions: u64,
    damped_for: api::duration::GoDuration, removal_in: api::duration::GoDuration, untold: bool,
    other_port: u16
}
implements! { api::why::WhyRuns => Auto + Data + Json + Default + Eq }
