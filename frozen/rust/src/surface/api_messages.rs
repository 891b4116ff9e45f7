//! The items of `api::messages`.

use std::fmt::Display;

use tribune_client::api;

const _: &str = api::messages::ACCESS_RESTRICTED;
const _: &str = api::messages::ACL_DISABLED;
const _: &str = api::messages::ALIAS_NO_CHECKS;
const _: &str = api::messages::ALIAS_PASSING;
const _: &str = api::messages::BAD_CHECK_STATUS;
const _: &str = api::messages::BAD_NODE_ID_FORMAT;
const _: &str = api::messages::BAD_NODE_ID_LENGTH;
const _: &str = api::messages::BAD_STATUS_IN_SERVICE;
const _: &str = api::messages::CACHED_AND_CONSISTENT;
const _: &str = api::messages::CHECK_INTERVAL_AND_TTL;
const _: &str = api::messages::CHECK_NEEDS_INTERVAL;
const _: &str = api::messages::CHECK_NEEDS_TTL;
const _: &str = api::messages::CHECK_OUTPUT_SIZE;
const _: &str = api::messages::CHECK_WARNING_ABOVE_CRITICAL;
const _: &str = api::messages::CONNECT_DISABLED;
const _: &str = api::messages::COORDINATES_DISABLED;
const _: &str = api::messages::DOCKER_NEEDS_ARGS;
const _: &str = api::messages::ENDPOINT_BLOCKED;
const _: &str = api::messages::INCOMPATIBLE_COORDINATE;
const _: &str = api::messages::INVALID_COORDINATE;
const _: &str = api::messages::INVALID_INDEX;
const _: &str = api::messages::INVALID_PASSING;
const _: &str = api::messages::INVALID_SERVICE_ADDRESS;
const _: &str = api::messages::INVALID_WAIT;
const _: &str = api::messages::METRICS_PROXY_DISABLED;
const _: &str = api::messages::MISSING_CHECK_NAME;
const _: &str = api::messages::MISSING_CHECK_STATE;
const _: &str = api::messages::MISSING_COORDINATE;
const _: &str = api::messages::MISSING_ENABLE;
const _: &str = api::messages::MISSING_EVENT_NAME;
const _: &str = api::messages::MISSING_GATEWAY_NAME;
const _: &str = api::messages::MISSING_KEY;
const _: &str = api::messages::MISSING_NODE_NAME;
const _: &str = api::messages::MISSING_SERVICE_ID;
const _: &str = api::messages::MISSING_SERVICE_KIND;
const _: &str = api::messages::MISSING_SERVICE_NAME;
const _: &str = api::messages::MISSING_SESSION;
const _: &str = api::messages::MUST_PROVIDE_ADDRESS;
const _: &str = api::messages::MUST_PROVIDE_NODE;
const _: &str = api::messages::MUST_PROVIDE_PEER;
const _: &str = api::messages::MUST_PROVIDE_SERVICE;
const _: &str = api::messages::MUST_PROVIDE_SERVICE_NAME;
const _: &str = api::messages::NAMESPACES_ENTERPRISE;
const _: &str = api::messages::NAMESPACES_OTHER_EDITION;
const _: &str = api::messages::NATIVE_NEEDS_PORT;
const _: &str = api::messages::NODE_MAINTENANCE_CHECK;
const _: &str = api::messages::NODE_MAINTENANCE_NAME;
const _: &str = api::messages::NODE_MAINTENANCE_REASON;
const _: &str = api::messages::NOT_V1;
const _: &str = api::messages::NO_LEADER;
const _: &str = api::messages::NO_PATH_TO_DATACENTER;
const _: &str = api::messages::NO_PEER;
const _: &str = api::messages::NO_SUCH_ENDPOINT;
const _: &str = api::messages::OS_SERVICE_UNSUPPORTED;
const _: &str = api::messages::PARTITIONS_ENTERPRISE;
const _: &str = api::messages::PARTITIONS_OTHER_EDITION;
const _: &str = api::messages::PEER_AMBIGUOUS;
const _: &str = api::messages::PEER_MISSING;
const _: &str = api::messages::PEM_NOT_BOOLEAN;
const _: &str = api::messages::PORTS_NEED_DEFAULT;
const _: &str = api::messages::PORTS_NEED_NAME;
const _: &str = api::messages::PORTS_NEED_PORT;
const _: &str = api::messages::PORTS_ONE_DEFAULT;
const _: &str = api::messages::PORT_AND_PORTS;
const _: &str = api::messages::PROMETHEUS_OFF;
const _: &str = api::messages::PROXY_NEEDS_DESTINATION;
const _: &str = api::messages::PROXY_NEEDS_PORT;
const _: &str = api::messages::PROXY_WILDCARD;
const _: &str = api::messages::ROBOTS;
const _: &str = api::messages::SAMENESS_GROUPS_ENTERPRISE;
const _: &str = api::messages::SCRIPTS_DISABLED;
const _: &str = api::messages::SCRIPTS_OF_FILES_DISABLED;
const _: &str = api::messages::SEGMENTS_UNSUPPORTED;
const _: &str = api::messages::SEGMENT_WITH_WAN;
const _: &str = api::messages::SERVICE_DRAIN_CHECK;
const _: &str = api::messages::SERVICE_MAINTENANCE_CHECK;
const _: &str = api::messages::SERVICE_MAINTENANCE_NAME;
const _: &str = api::messages::SERVICE_MAINTENANCE_REASON;
const _: &str = api::messages::SESSION_MUST_PROVIDE_NODE;
const _: &str = api::messages::SIDECAR_CHECK_LISTENING;
const _: &str = api::messages::SIDECAR_ID;
const _: &str = api::messages::SIDECAR_NESTED;
const _: &str = api::messages::SIDECAR_PORTS_USED;
const _: &str = api::messages::STALE_AND_CONSISTENT;
const _: &str = api::messages::TAG_WITHOUT_SERVICE;
const _: &str = api::messages::TOO_MANY_STREAMS;
const _: &str = api::messages::TTL_EXPIRED;
const _: &str = api::messages::TXN_MUST_PROVIDE_KEY;
const _: &str = api::messages::UI_DISABLED;
const _: &str = api::messages::UPSTREAM_NEEDS_NAME;
const _: &str = api::messages::UPSTREAM_NEEDS_PORT;
const _: &str = api::messages::UTILIZATION_ENTERPRISE;
const _: &str = api::messages::WEIGHTS_PASSING;
const _: &str = api::messages::WEIGHTS_RANGE;
const _: &str = api::messages::WEIGHTS_WARNING;
fn messages_alias_failing(name: &str, output: &str) -> String {
    api::messages::alias_failing(name, output)
}
fn messages_alias_not_read(node: &str, why: &str) -> String {
    api::messages::alias_not_read(node, why)
}
fn messages_alias_service_unknown(id: &str, node: &str) -> String {
    api::messages::alias_service_unknown(id, node)
}
fn messages_check_has_no_ttl(id: &str) -> String {
    api::messages::check_has_no_ttl(id)
}
fn messages_check_service_unknown(id: &str) -> String {
    api::messages::check_service_unknown(id)
}
fn messages_errors(mistakes: &[String]) -> String {
    api::messages::errors(mistakes)
}
fn messages_event_too_large(bytes: usize, bytes_max: usize) -> String {
    api::messages::event_too_large(bytes, bytes_max)
}
fn messages_filter_refused(error: &impl Display) -> String {
    api::messages::filter_refused(error)
}
fn messages_gateway_needs_port(kind: &str) -> String {
    api::messages::gateway_needs_port(kind)
}
fn messages_invalid_cache_control(directive: &str, value: &str) -> String {
    api::messages::invalid_cache_control(directive, value)
}
fn messages_invalid_check(why: &str) -> String {
    api::messages::invalid_check(why)
}
fn messages_invalid_check_status(status: &str) -> String {
    api::messages::invalid_check_status(status)
}
fn messages_invalid_meta_of_service(node: &str, id: &str, complaint: &str) -> String {
    api::messages::invalid_meta_of_service(node, id, complaint)
}
fn messages_invalid_service_meta(complaint: &str) -> String {
    api::messages::invalid_service_meta(complaint)
}
fn messages_join_failed(address: &str, why: &str) -> String {
    api::messages::join_failed(address, why)
}
fn messages_join_unresolved(name: &str, host: &str) -> String {
    api::messages::join_unresolved(name, host)
}
fn messages_kv_value_too_large(bytes: usize, bytes_max: usize) -> String {
    api::messages::kv_value_too_large(bytes, bytes_max)
}
fn messages_method_not_allowed(method: &str) -> String {
    api::messages::method_not_allowed(method)
}
fn messages_no_address_of_server(id: &str) -> String {
    api::messages::no_address_of_server(id)
}
fn messages_no_leader(cause: &str) -> String {
    api::messages::no_leader(cause)
}
fn messages_no_peer(name: &str, value: &str) -> String {
    api::messages::no_peer(name, value)
}
fn messages_no_such_member(name: &str) -> String {
    api::messages::no_such_member(name)
}
fn messages_not_a_u64(text: &str) -> String {
    api::messages::not_a_u64(text)
}
fn messages_one_error(error: &str) -> String {
    api::messages::one_error(error)
}
fn messages_port_name_not_unique(name: &str) -> String {
    api::messages::port_name_not_unique(name)
}
fn messages_service_check_name(service: &str) -> String {
    api::messages::service_check_name(service)
}
fn messages_session_not_found(id: &str) -> String {
    api::messages::session_not_found(id)
}
fn messages_sidecar_check_alias(id: &str) -> String {
    api::messages::sidecar_check_alias(id)
}
fn messages_ttl_expired(last_output: &str) -> String {
    api::messages::ttl_expired(last_output)
}
fn messages_ttl_output_cut(kept: &str, kept_bytes: usize, bytes: usize) -> String {
    api::messages::ttl_output_cut(kept, kept_bytes, bytes)
}
fn messages_txn_too_large(bytes: usize, bytes_max: usize) -> String {
    api::messages::txn_too_large(bytes, bytes_max)
}
fn messages_txn_too_many_ops(ops: usize, ops_max: usize) -> String {
    api::messages::txn_too_many_ops(ops, ops_max)
}
fn messages_txn_value_too_large(key: &str, bytes: usize, bytes_max: usize) -> String {
    api::messages::txn_value_too_large(key, bytes, bytes_max)
}
fn messages_unknown_check_id(id: &str) -> String {
    api::messages::unknown_check_id(id)
}
fn messages_unknown_local_service(id: &str) -> String {
    api::messages::unknown_local_service(id)
}
fn messages_unknown_log_level(name: &str) -> String {
    api::messages::unknown_log_level(name)
}
fn messages_unknown_service_id(id: &str) -> String {
    api::messages::unknown_service_id(id)
}
fn messages_unsupported_service_kind(kind: &str) -> String {
    api::messages::unsupported_service_kind(kind)
}
fn messages_upstream_bind_twice(place: &str) -> String {
    api::messages::upstream_bind_twice(place)
}
fn messages_upstream_twice(kind: &str, name: &str, peer: &str, datacenter: &str) -> String {
    api::messages::upstream_twice(kind, name, peer, datacenter)
}
fn messages_validation_failed(mistakes: &[String]) -> String {
    api::messages::validation_failed(mistakes)
}
