//! The new items of `api`.

use std::collections::BTreeMap;
use std::fmt::{Debug, Display};

use serde::{Serialize, Serializer};
use tribune_client::api;
use tribune_client::api::duration::GoDuration;
use tribune_client::api::operator::datacenter::{DatacenterReport, Link, Replication};
use tribune_client::api::service::panic_threshold::{self, MassFailure};

use super::{Auto, Data, Json};

all_fields! { api::kv::push::KeysOrigin => cluster: String, start_index: u64 }
implements! { api::kv::push::KeysOrigin => Auto + Data + Json + Default + Eq }

all_fields! { api::kv::push::NodeKeysWithOrigin =>
    keys: api::kv::push::NodeKeys, origin: Option<api::kv::push::KeysOrigin>
}
implements! { api::kv::push::NodeKeysWithOrigin => Auto + Json + Clone + Debug }

all_fields! { api::listing::KnownService =>
    name: String, status: api::listing::Health, instances: api::listing::HealthCounts, age_ms: u64
}
implements! { api::listing::KnownService => Auto + Data + Json + Eq }

some_fields! { api::operator::backup::TokenChanges =>
    kept: Vec<String>, removed: Vec<String>, added: Vec<String>
}
implements! { api::operator::backup::TokenChanges => Auto + Data + Json + Default + Eq }

all_fields! { api::operator::backup::SavedBackup => node: String, path: String }
implements! { api::operator::backup::SavedBackup => Auto + Data + Json + Default + Eq }

all_fields! { api::operator::datacenter::DatacenterStatus =>
    name: String, servers: usize, alive_servers: usize, round_trip_ms: Option<f64>, error: String,
    report: Option<api::operator::datacenter::DatacenterReport>
}
implements! { api::operator::datacenter::DatacenterStatus => Auto + Data + Json + Default }

all_fields! { api::operator::datacenter::DatacenterReport =>
    has_leader: bool, primary: String, replication: Vec<api::operator::datacenter::Replication>,
    incomplete: bool
}
implements! { api::operator::datacenter::DatacenterReport => Auto + Data + Json + Default + Eq }

all_fields! { api::operator::datacenter::Replication =>
    prefix: String, source: String, lag_ms: u64, error: String
}
implements! { api::operator::datacenter::Replication => Auto + Data + Json + Default + Eq }

all_fields! { api::operator::datacenter::LinkTest =>
    from: String, to: String, link: api::operator::datacenter::Link,
    state: api::operator::datacenter::LinkState, detail: String
}
implements! { api::operator::datacenter::LinkTest => Auto + Data + Json + Eq }

all_variants! { api::operator::datacenter::Link =>
    Gossip, Port, Tls, Key, Primary, Token, Replication
}
implements! { api::operator::datacenter::Link => Auto + Data + Json + Copy + Eq + PartialOrd + Ord }

all_variants! { api::operator::datacenter::LinkState => Unused, Ok, Untested, Broken }
implements! { api::operator::datacenter::LinkState =>
    Auto + Data + Json + Copy + Eq + PartialOrd + Ord
}

all_fields! { api::operator::trends::ClusterTrend =>
    server: String, now: u64, points: Vec<api::operator::trends::ClusterPoint>
}
implements! { api::operator::trends::ClusterTrend => Auto + Data + Json + Default }

all_fields! { api::operator::trends::ClusterPoint =>
    time: u64, writes_per_second: f64, commit_ms: Option<f64>, elections: u64, has_leader: bool,
    disk_used_percent: Option<f64>
}
implements! { api::operator::trends::ClusterPoint => Auto + Data + Json + Copy + Default }

all_fields! { api::operator::trends::ServiceTrend =>
    now: u64, points: Vec<api::operator::trends::ServicePoint>
}
implements! { api::operator::trends::ServiceTrend => Auto + Data + Json + Default + Eq }

all_fields! { api::operator::trends::ServicePoint => time: u64, passing: u32, total: u32 }
implements! { api::operator::trends::ServicePoint => Auto + Data + Json + Copy + Default + Eq }

all_fields! { api::prepared_query::PreparedQuery =>
    id: String, name: String, session: String, token: api::acl::Credential,
    template: api::prepared_query::QueryTemplate, service: api::prepared_query::ServiceQuery,
    dns: api::prepared_query::QueryDns, create_index: u64, modify_index: u64
}
implements! { api::prepared_query::PreparedQuery => Auto + Data + Json + Default + Eq }

all_fields! { api::prepared_query::QueryTemplate =>
    kind: String, regexp: String, remove_empty_tags: bool
}
implements! { api::prepared_query::QueryTemplate => Auto + Data + Json + Default + Eq }

all_fields! { api::prepared_query::ServiceQuery =>
    service: String, sameness_group: String, failover: api::prepared_query::QueryFailover,
    only_passing: bool, ignore_check_ids: Option<Vec<String>>, near: String,
    tags: Option<Vec<String>>, node_meta: Option<BTreeMap<String, String>>,
    service_meta: Option<BTreeMap<String, String>>, connect: bool, peer: String
}
implements! { api::prepared_query::ServiceQuery => Auto + Data + Json + Default + Eq }

all_fields! { api::prepared_query::QueryFailover =>
    nearest_n: i64, datacenters: Option<Vec<String>>,
    targets: Option<Vec<api::prepared_query::FailoverTarget>>
}
implements! { api::prepared_query::QueryFailover => Auto + Data + Json + Default + Eq }

all_fields! { api::prepared_query::FailoverTarget =>
    peer: String, datacenter: String, service: String
}
implements! { api::prepared_query::FailoverTarget => Auto + Data + Json + Default + Eq }

all_fields! { api::prepared_query::QueryDns => ttl: String }
implements! { api::prepared_query::QueryDns => Auto + Data + Json + Default + Eq }

all_fields! { api::prepared_query::QueryResult =>
    service: String, nodes: Vec<api::health::CheckServiceNode>, dns: api::prepared_query::QueryDns,
    datacenter: String, peer_name: String, failovers: usize, meta: api::prepared_query::QueryMeta
}
implements! { api::prepared_query::QueryResult => Auto + Clone + Debug + Serialize }

all_fields! { api::prepared_query::QueryExplanation =>
    query: api::prepared_query::PreparedQuery, meta: api::prepared_query::QueryMeta
}
implements! { api::prepared_query::QueryExplanation => Auto + Clone + Debug + Serialize }

all_fields! { api::prepared_query::QueryMeta =>
    index: u64, last_contact: u64, known_leader: bool, consistency_level: &'static str,
    not_modified: bool, backend: u8, results_filtered_by_acls: bool
}
implements! { api::prepared_query::QueryMeta => Auto + Clone + Debug + Default + Serialize }

some_fields! { api::operator::backup::RestoreReport =>
    tokens: Option<api::operator::backup::TokenChanges>,
    previous: Option<api::operator::backup::SavedBackup>, other_datacenter: Option<String>
}

const _: Option<api::push::KeysOrigin> = None::<api::kv::push::KeysOrigin>;
const _: Option<api::push::NodeKeysWithOrigin> = None::<api::kv::push::NodeKeysWithOrigin>;

const _: &str = api::operator::datacenter::ALL_DATACENTERS;
const _: &str = api::operator::datacenter::UNANSWERED_HEADER;
fn report_key_copies(this: &DatacenterReport) -> impl Iterator<Item = &Replication> {
    this.key_copies()
}
fn replication_subject(this: &Replication) -> &str {
    this.subject()
}
fn link_name(this: Link) -> &'static str {
    this.name()
}

const _: &str = panic_threshold::PANIC_THRESHOLD;
implements! { MassFailure => Auto + Data + Copy + Eq + Display }
fn mass_failure_of<'a>(
    instances: impl Iterator<Item = (bool, Option<&'a str>)>,
) -> Option<MassFailure> {
    MassFailure::of(instances)
}
fn percentage(text: &str) -> Option<usize> {
    panic_threshold::percentage(text)
}
fn is_maintenance(check_id: &str) -> bool {
    panic_threshold::is_maintenance(check_id)
}

fn host_and_port(host: &str, port: impl Display) -> String {
    api::address::host_and_port(host, port)
}
fn shown(text: &str) -> String {
    api::decode::parse::shown(text)
}
fn as_text<S: Serializer>(span: &GoDuration, serializer: S) -> Result<S::Ok, S::Error> {
    api::duration::json::as_text(span, serializer)
}
fn as_nanos<S: Serializer>(span: &GoDuration, serializer: S) -> Result<S::Ok, S::Error> {
    api::duration::json::as_nanos(span, serializer)
}
