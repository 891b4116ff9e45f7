//! The agent, the catalog, health, load balancing and the cluster.

use std::collections::BTreeMap;
use std::fmt::{Debug, Display};
use std::time::Duration;

use serde::de::DeserializeOwned;
use tribune_client as client;
use tribune_client::api;

use super::{Auto, Data};

implements! { ['a] client::agent::Agent<'a> => Send + Sync + Unpin + Debug }
fn agent_agent_itself(this: &client::agent::Agent<'_>) -> client::Read<api::agent::Self_> {
    this.itself()
}
fn agent_agent_version(this: &client::agent::Agent<'_>) -> client::Read<api::agent::Version> {
    this.version()
}
fn agent_agent_members(this: &client::agent::Agent<'_>) -> client::Read<Vec<api::agent::Member>> {
    this.members()
}
fn agent_agent_services(
    this: &client::agent::Agent<'_>,
) -> client::Read<BTreeMap<String, api::service::AgentService>> {
    this.services()
}
fn agent_agent_why(this: &client::agent::Agent<'_>, service: &str) -> client::Read<api::why::Why> {
    this.why(service)
}
fn agent_agent_service(
    this: &client::agent::Agent<'_>,
    id: &str,
) -> client::Read<Option<api::service::AgentService>> {
    this.service(id)
}
fn agent_agent_checks(
    this: &client::agent::Agent<'_>,
) -> client::Read<BTreeMap<String, api::health::HealthCheck>> {
    this.checks()
}
fn agent_agent_register_service(
    this: &client::agent::Agent<'_>,
    service: &api::service::ServiceDefinition,
) -> client::Write<()> {
    this.register_service(service)
}
fn agent_agent_replace_service(
    this: &client::agent::Agent<'_>,
    service: &api::service::ServiceDefinition,
) -> client::Write<()> {
    this.replace_service(service)
}
fn agent_agent_deregister_service(this: &client::agent::Agent<'_>, id: &str) -> client::Write<()> {
    this.deregister_service(id)
}
fn agent_agent_register_check(
    this: &client::agent::Agent<'_>,
    check: &api::agent::CheckRegistration,
) -> client::Write<()> {
    this.register_check(check)
}
fn agent_agent_deregister_check(this: &client::agent::Agent<'_>, id: &str) -> client::Write<()> {
    this.deregister_check(id)
}
fn agent_agent_update_check(
    this: &client::agent::Agent<'_>,
    check_id: &str,
    status: &str,
    output: &str,
) -> client::Write<()> {
    this.update_check(check_id, status, output)
}
fn agent_agent_maintenance(
    this: &client::agent::Agent<'_>,
    reason: Option<&str>,
) -> client::Write<()> {
    this.maintenance(reason)
}
fn agent_agent_service_maintenance(
    this: &client::agent::Agent<'_>,
    id: &str,
    reason: Option<&str>,
) -> client::Write<()> {
    this.service_maintenance(id, reason)
}
fn agent_agent_join(this: &client::agent::Agent<'_>, address: &str) -> client::Write<()> {
    this.join(address)
}
fn agent_agent_leave(this: &client::agent::Agent<'_>) -> client::Write<()> {
    this.leave()
}
fn agent_agent_force_leave(
    this: &client::agent::Agent<'_>,
    node: &str,
    prune: bool,
) -> client::Write<()> {
    this.force_leave(node, prune)
}
fn agent_agent_monitor(
    this: &client::agent::Agent<'_>,
    level: &str,
    as_json: bool,
) -> impl Future<Output = Result<client::monitor::LogStream, client::Error>> + Send {
    this.monitor(level, as_json)
}
fn agent_agent_reload(this: &client::agent::Agent<'_>) -> client::Write<()> {
    this.reload()
}

all_variants! { client::balanced::Prefer => Any, Region, Zone, Node }
implements! { client::balanced::Prefer => Auto + Data + Copy + Default + Eq + DeserializeOwned }

all_variants! { client::balanced::RequestResult => Good, Failed, Unreachable }
implements! { client::balanced::RequestResult => Auto + Data + Copy + Eq }

implements! { client::balanced::BalancedService => Send + Sync + Unpin + Clone + Debug }
fn balanced_balanced_service_tag(
    this: client::balanced::BalancedService,
    tag: impl Display,
) -> client::balanced::BalancedService {
    this.tag(tag)
}
fn balanced_balanced_service_filter(
    this: client::balanced::BalancedService,
    expression: impl Into<String>,
) -> client::balanced::BalancedService {
    this.filter(expression)
}
fn balanced_balanced_service_least_requests(
    this: client::balanced::BalancedService,
) -> client::balanced::BalancedService {
    this.least_requests()
}
fn balanced_balanced_service_prefer(
    this: client::balanced::BalancedService,
    prefer: client::balanced::Prefer,
) -> client::balanced::BalancedService {
    this.prefer(prefer)
}
fn balanced_balanced_service_attempt_timeout(
    this: client::balanced::BalancedService,
    time: Duration,
) -> client::balanced::BalancedService {
    this.attempt_timeout(time)
}
fn balanced_balanced_service_repeatable(
    this: client::balanced::BalancedService,
) -> client::balanced::BalancedService {
    this.repeatable()
}
fn balanced_balanced_service_key(
    this: &client::balanced::BalancedService,
    key: impl AsRef<[u8]>,
) -> client::balanced::BalancedService {
    this.key(key)
}
fn balanced_balanced_service_request<
    T,
    F: FnMut(String) -> A,
    A: Future<Output = Result<T, client::Failure>>,
>(
    this: &client::balanced::BalancedService,
    send: F,
) -> impl Future<Output = Result<T, client::Error>> {
    this.request::<T, F, A>(send)
}
fn balanced_balanced_service_request_is_send<
    T: Send,
    F: FnMut(String) -> A + Send,
    A: Future<Output = Result<T, client::Failure>> + Send,
>(
    this: &client::balanced::BalancedService,
    send: F,
) -> impl Future<Output = Result<T, client::Error>> + Send {
    this.request::<T, F, A>(send)
}
fn balanced_balanced_service_request_is_sync<
    T: Send + Sync,
    F: FnMut(String) -> A + Send + Sync,
    A: Future<Output = Result<T, client::Failure>> + Send + Sync,
>(
    this: &client::balanced::BalancedService,
    send: F,
) -> impl Future<Output = Result<T, client::Error>> + Sync {
    this.request::<T, F, A>(send)
}
fn balanced_balanced_service_pick(
    this: &client::balanced::BalancedService,
) -> impl Future<Output = Result<client::balanced::PickedInstance, client::Error>> + Send + Sync {
    this.pick()
}

implements! { client::balanced::PickedInstance => Auto + Debug }
fn balanced_picked_instance_address(this: &client::balanced::PickedInstance) -> &str {
    this.address()
}
fn balanced_picked_instance_report(
    this: &client::balanced::PickedInstance,
    result: client::balanced::RequestResult,
) {
    this.report(result)
}

implements! { ['a] client::catalog::Catalog<'a> => Send + Sync + Unpin + Debug }
fn catalog_catalog_datacenters(this: &client::catalog::Catalog<'_>) -> client::Read<Vec<String>> {
    this.datacenters()
}
fn catalog_catalog_nodes(
    this: &client::catalog::Catalog<'_>,
) -> client::Read<Vec<api::catalog::Node>> {
    this.nodes()
}
fn catalog_catalog_services(
    this: &client::catalog::Catalog<'_>,
) -> client::Read<BTreeMap<String, Vec<String>>> {
    this.services()
}
fn catalog_catalog_service(
    this: &client::catalog::Catalog<'_>,
    name: &str,
) -> client::Read<Vec<api::service::ServiceNode>> {
    this.service(name)
}
fn catalog_catalog_node(
    this: &client::catalog::Catalog<'_>,
    name: &str,
) -> client::Read<api::catalog::NodeServiceList> {
    this.node(name)
}
fn catalog_catalog_register(
    this: &client::catalog::Catalog<'_>,
    registration: &api::catalog::CatalogRegistration,
) -> client::Write<()> {
    this.register(registration)
}
fn catalog_catalog_deregister(
    this: &client::catalog::Catalog<'_>,
    deregistration: &api::catalog::CatalogDeregistration,
) -> client::Write<()> {
    this.deregister(deregistration)
}
fn coordinate_round_trip_s(
    from: &api::coordinate::Coordinate,
    to: &api::coordinate::Coordinate,
) -> Option<f64> {
    client::coordinate::round_trip_s(from, to)
}

implements! { ['a] client::coordinate::Coordinates<'a> => Send + Sync + Unpin + Debug }
fn coordinate_coordinates_nodes(
    this: &client::coordinate::Coordinates<'_>,
) -> client::Read<Vec<api::coordinate::CoordinateEntry>> {
    this.nodes()
}
fn coordinate_coordinates_datacenters(
    this: &client::coordinate::Coordinates<'_>,
) -> client::Read<Vec<api::coordinate::DatacenterMap>> {
    this.datacenters()
}

implements! { ['a] client::health::Health<'a> => Send + Sync + Unpin + Debug }
fn health_health_service(
    this: &client::health::Health<'_>,
    name: &str,
) -> client::Read<Vec<api::health::CheckServiceNode>> {
    this.service(name)
}
fn health_health_passing(
    this: &client::health::Health<'_>,
    name: &str,
) -> client::Read<Vec<api::health::CheckServiceNode>> {
    this.passing(name)
}
fn health_health_checks(
    this: &client::health::Health<'_>,
    service: &str,
) -> client::Read<Vec<api::health::HealthCheck>> {
    this.checks(service)
}
fn health_health_node(
    this: &client::health::Health<'_>,
    node: &str,
) -> client::Read<Vec<api::health::HealthCheck>> {
    this.node(node)
}
fn health_health_state(
    this: &client::health::Health<'_>,
    state: &str,
) -> client::Read<Vec<api::health::HealthCheck>> {
    this.state(state)
}
same_type! { client::monitor::LogStream => client::Download }

implements! { ['a] client::status::Operator<'a> => Send + Sync + Unpin + Debug }
fn status_operator_raft_configuration(
    this: &client::status::Operator<'_>,
) -> client::Read<api::operator::RaftConfiguration> {
    this.raft_configuration()
}
fn status_operator_remove_peer(this: &client::status::Operator<'_>, id: &str) -> client::Write<()> {
    this.remove_peer(id)
}
fn status_operator_remove_peer_at(
    this: &client::status::Operator<'_>,
    address: &str,
) -> client::Write<()> {
    this.remove_peer_at(address)
}
fn status_operator_transfer_leader(
    this: &client::status::Operator<'_>,
    id: Option<&str>,
) -> client::Write<api::operator::TransferLeader> {
    this.transfer_leader(id)
}
fn status_operator_autopilot(
    this: &client::status::Operator<'_>,
) -> client::Read<api::operator::AutopilotConfiguration> {
    this.autopilot()
}
fn status_operator_set_autopilot(
    this: &client::status::Operator<'_>,
    settings: &api::operator::AutopilotConfiguration,
) -> client::Write<bool> {
    this.set_autopilot(settings)
}
fn status_operator_features(
    this: &client::status::Operator<'_>,
) -> client::Read<Vec<api::operator::feature::FeatureGate>> {
    this.features()
}
fn status_operator_feature(
    this: &client::status::Operator<'_>,
    name: &str,
) -> client::Read<api::operator::feature::FeatureGate> {
    this.feature(name)
}
fn status_operator_set_feature(
    this: &client::status::Operator<'_>,
    name: &str,
    enabled: bool,
    cas: u64,
) -> client::Write<api::operator::feature::FeatureGateChanged> {
    this.set_feature(name, enabled, cas)
}
fn status_operator_usage(
    this: &client::status::Operator<'_>,
) -> client::Read<api::operator::Usage> {
    this.usage()
}
fn status_operator_autopilot_state(
    this: &client::status::Operator<'_>,
) -> client::Read<api::operator::AutopilotState> {
    this.autopilot_state()
}

implements! { ['a] client::status::Status<'a> => Send + Sync + Unpin + Debug }
fn status_status_leader(this: &client::status::Status<'_>) -> client::Read<String> {
    this.leader()
}
fn status_status_peers(this: &client::status::Status<'_>) -> client::Read<Vec<String>> {
    this.peers()
}
