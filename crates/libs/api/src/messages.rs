//! The texts of errors and check outputs that clients may look for, and that therefore follow
//! Consul's wording. Messages that contain a value are functions. HTTP statuses are decided in
//! http-api/src/error.rs.
//!
//! A transcript is a recording of requests to Consul with its responses. The comments name the
//! transcript that each message comes from.
//!
//! Invariant: a message differs from its transcript only if
//! docs/reference/details/consul-differences.md lists the difference.

// Consul's general HTTP responses. Source: Consul's behaviour, as recorded in
// transcripts/status/paths.txt, kv/errors.txt.
pub const NOT_V1: &str =
    "Invalid URL path: if attempting to use the HTTP API, ensure the path starts with '/v1/'";
pub const NO_SUCH_ENDPOINT: &str = "Invalid URL path: not a recognized HTTP API endpoint";
pub const ACL_DISABLED: &str = "ACL support disabled";
pub const UTILIZATION_ENTERPRISE: &str = "operator utilization requires Consul Enterprise";
pub const ROBOTS: &str = "# http://www.robotstxt.org\nUser-agent: *\nDisallow: /";

// Consul's responses to requests that the agent's configuration forbids. Source: Consul's
// behaviour, as recorded in transcripts/status/http.txt.
pub const ENDPOINT_BLOCKED: &str = "Endpoint is blocked by agent configuration";
pub const ACCESS_RESTRICTED: &str = "Access is restricted";
pub const UI_DISABLED: &str = "Consul Agent: UI disabled. To enable, set \
                               ui_config.enabled=true in the agent configuration and restart.";

// Consul's errors for a missing key and for invalid query parameters. Source: Consul's behaviour,
// as recorded in transcripts/kv/errors.txt.
pub const MISSING_KEY: &str = "Missing key name";
pub const INVALID_INDEX: &str = "Invalid index";
pub const INVALID_WAIT: &str = "Invalid wait time";
pub const STALE_AND_CONSISTENT: &str =
    "Cannot specify ?stale with ?consistent, conflicting semantics.";
pub const NO_PATH_TO_DATACENTER: &str = "No path to datacenter";
pub const NAMESPACES_ENTERPRISE: &str =
    "Invalid query parameter: \"ns\" - Namespaces are a Consul Enterprise feature";
pub const PARTITIONS_ENTERPRISE: &str =
    "Invalid query parameter: \"partition\" - Partitions are a Consul Enterprise feature";
/// The error for a request that names an admin partition, which only Consul Enterprise has.
///
/// Source: Consul's responses, as recorded in transcripts/peering/basic.txt.
pub const PARTITIONS_OTHER_EDITION: &str = "Partitions are a Consul Enterprise feature";
pub const NAMESPACES_OTHER_EDITION: &str = "Namespaces are a Consul Enterprise feature";
pub const CACHED_AND_CONSISTENT: &str =
    "Cannot specify ?cached with ?consistent, conflicting semantics.";

// Consul's errors for requests about the agent itself. Source: Consul's behaviour, as recorded in
// transcripts/agent/node.txt.
pub const PROMETHEUS_OFF: &str =
    "Prometheus is not enabled since its retention time is not positive";
pub const SEGMENTS_UNSUPPORTED: &str =
    "Network segments are not supported in this version of Consul";
pub const SEGMENT_WITH_WAN: &str = "Cannot provide a segment with wan=true";

/// The errors of `operator/raft/`. Source: Consul's behaviour, as recorded in transcripts
/// status/basic, status/paths.
pub const NO_PEER: &str = "cannot find peer";
pub const PEER_MISSING: &str =
    "Must specify either ?id with the server's ID or ?address with IP:port of peer to remove";
pub const PEER_AMBIGUOUS: &str = "Must specify only one of ?id or ?address";

/// The error for a Raft peer that does not exist. `name` is the parameter that identified the
/// peer: `id` or `address`. Source: Consul's behaviour, as recorded in transcripts status/basic,
/// status/paths.
pub fn no_peer(name: &str, value: &str) -> String {
    format!("{name} {value:?} was not found in the Raft configuration")
}

/// The error for a request to transfer Raft leadership to a server whose node id is unknown.
///
/// Source: Consul's responses, as recorded in transcripts/status/paths.txt.
pub fn no_address_of_server(id: &str) -> String {
    format!("Could not find address for server id {id}")
}

pub fn unknown_log_level(name: &str) -> String {
    format!("Unknown log level: {name}")
}

pub fn no_such_member(name: &str) -> String {
    format!("agent: No node found with name '{name}'")
}

/// Formats a single error in the way that Consul prints lists of errors.
pub fn one_error(error: &str) -> String {
    errors(&[error.to_owned()])
}

/// Formats several validation errors in the way that Consul prints lists of errors.
///
/// Source: Consul's behaviour, as recorded in transcripts/agent/registration.txt,
/// random/catalog8.txt.
pub fn errors(mistakes: &[String]) -> String {
    let noun = if mistakes.len() == 1 {
        "error"
    } else {
        "errors"
    };
    let mut text = format!("{} {noun} occurred:\n", mistakes.len());
    for mistake in mistakes {
        text.push_str(&format!("\t* {mistake}\n"));
    }
    text
}

pub fn join_unresolved(name: &str, host: &str) -> String {
    format!("Failed to resolve {name}: lookup {host}: no such host")
}

pub fn join_failed(address: &str, why: &str) -> String {
    format!("Failed to join {address}: {why}")
}

/// This message is Tribune's own, because Consul does not limit the number of streams.
pub const TOO_MANY_STREAMS: &str = "too many streams of logs and metrics: close one of them";

pub const NO_LEADER: &str = "No cluster leader";

/// Adds a cause to `NO_LEADER`. Consul's message comes first, because clients look for it.
pub fn no_leader(cause: &str) -> String {
    format!("{NO_LEADER}: {cause}")
}

// Consul's errors for invalid session requests. Source: Consul's behaviour, as recorded in
// transcripts/session/basic.txt.
pub const MISSING_SESSION: &str = "Missing session";
pub const SESSION_MUST_PROVIDE_NODE: &str = "Must provide Node";

// Consul's error for a KV operation without a key. Source: Consul's behaviour, as recorded in
// transcripts/txn/basic.txt.
pub const TXN_MUST_PROVIDE_KEY: &str = "Must provide key";

// Consul's errors for invalid catalog requests. Source: Consul's behaviour, as recorded in
// transcripts/catalog/basic.txt.
pub const MISSING_SERVICE_NAME: &str = "Missing service name";
pub const MISSING_NODE_NAME: &str = "Missing node name";
pub const MUST_PROVIDE_ADDRESS: &str = "Must provide address if SkipNodeUpdate is not set";
pub const MUST_PROVIDE_NODE: &str = "Must provide node";
pub const MUST_PROVIDE_SERVICE_NAME: &str =
    "Must provide service name (Service.Service) when service ID is provided";
pub const MUST_PROVIDE_SERVICE: &str = "Must provide service name (Service.Service)";
pub const BAD_NODE_ID_LENGTH: &str = "Bad node ID: uuid string is wrong length";
pub const BAD_NODE_ID_FORMAT: &str = "Bad node ID: uuid is improperly formatted";

// Consul's errors for invalid health queries. Source: Consul's behaviour, as recorded in
// transcripts/health/basic.txt.
pub const MISSING_CHECK_STATE: &str = "Missing check state";
pub const INVALID_PASSING: &str = "Invalid value for ?passing";

// Consul's error for a query of a sameness group. Source: Consul's behaviour, as recorded in
// transcripts/health/more.txt.
pub const SAMENESS_GROUPS_ENTERPRISE: &str = "sameness groups are not supported in consul CE";

// The errors for network coordinates. Only `INCOMPATIBLE_COORDINATE` is Consul's wording. Source:
// Consul's behaviour, as recorded in transcripts/status/paths.txt.
pub const INCOMPATIBLE_COORDINATE: &str = "incompatible coordinate";
pub const INVALID_COORDINATE: &str = "coordinate holds a number that is not finite";
pub const MISSING_COORDINATE: &str = "Missing Coord: an update needs the coordinate of its node";
pub const COORDINATES_DISABLED: &str = "Coordinate support disabled";

// Consul's errors for the endpoints that its web UI uses. Source: Consul's behaviour, as recorded
// in transcripts/internal/ui.txt.
pub const METRICS_PROXY_DISABLED: &str = "Metrics proxy is not enabled";
pub const MISSING_GATEWAY_NAME: &str = "Missing gateway name";
pub const MISSING_SERVICE_KIND: &str = "Missing service kind";
pub const MUST_PROVIDE_PEER: &str = "must provide PeerName";

// Consul's errors for invalid user events. Source: Consul's behaviour, as recorded in
// transcripts/event/basic.txt, event/more.txt.
pub const MISSING_EVENT_NAME: &str = "Missing name";
pub const TAG_WITHOUT_SERVICE: &str = "Cannot provide tag filter without service filter";

// Consul's errors for a check with an invalid name or status. Source: Consul's behaviour, as
// recorded in transcripts/agent/service.txt, agent/check.txt.
pub const MISSING_CHECK_NAME: &str = "Missing check name";
pub const BAD_CHECK_STATUS: &str = "Bad check status";
// Consul's error for a service definition whose check has an invalid status. Source: Consul's
// behaviour, as recorded in transcripts/random/agent10.txt.
pub const BAD_STATUS_IN_SERVICE: &str = "Status for checks must 'passing', 'warning', 'critical'";
pub const MISSING_ENABLE: &str = "Missing value for enable";
pub const INVALID_SERVICE_ADDRESS: &str = "Invalid service address";
pub const SCRIPTS_DISABLED: &str = "Scripts are disabled on this agent from remote calls; \
                                    to enable, configure 'enable_script_checks' to true";
/// The refusal of a script check in a configuration file. Unlike checks that are registered over
/// HTTP, such a check is also allowed by `enable_local_script_checks`.
pub const SCRIPTS_OF_FILES_DISABLED: &str = "Scripts are disabled on this agent; to enable, \
    configure 'enable_local_script_checks' or 'enable_script_checks' to true";
pub const CHECK_NEEDS_TTL: &str = "TTL must be > 0 for TTL checks";
pub const CHECK_NEEDS_INTERVAL: &str =
    "Interval must be > 0 for Script, HTTP, H2PING, TCP, UDP or OSService checks";
pub const CHECK_INTERVAL_AND_TTL: &str = "Interval and TTL cannot both be specified";
pub const CHECK_OUTPUT_SIZE: &str = "MaxOutputMaxSize must be positive";
pub const CHECK_WARNING_ABOVE_CRITICAL: &str =
    "FailuresBeforeWarning can't be higher than FailuresBeforeCritical";
pub const OS_SERVICE_UNSUPPORTED: &str = "not implemented";
// The error for a Docker check without a command. We have no recording of Consul's wording for this
// case, so the text is modelled on the errors above.
pub const DOCKER_NEEDS_ARGS: &str = "Args must name the command of a Docker check";

// Consul's errors for invalid service definitions. Source: Consul's behaviour, as recorded in
// transcripts/agent/registration.txt.
pub const WEIGHTS_PASSING: &str = "Invalid Weights: Passing must be greater than 0";
pub const WEIGHTS_WARNING: &str = "Invalid Weights: Warning must be greater or equal than 0";
pub const WEIGHTS_RANGE: &str = "Invalid Weights: DNS Weight must be between 0 and 65535";
pub const PROXY_NEEDS_DESTINATION: &str =
    "Proxy.DestinationServiceName must be non-empty for Connect proxy services";
pub const PROXY_WILDCARD: &str =
    "Proxy.DestinationServiceName must not be a wildcard for Connect proxy services";
// Consul's error for a Connect native service without a port. Source: Consul's behaviour, as
// recorded in transcripts/random/dns6.txt.
pub const NATIVE_NEEDS_PORT: &str = "Port or SocketPath must be set for a Connect native service.";
pub const PROXY_NEEDS_PORT: &str = "Port or SocketPath must be set for a connect-proxy";
pub const UPSTREAM_NEEDS_NAME: &str = "upstream destination name cannot be empty";
pub const UPSTREAM_NEEDS_PORT: &str =
    "upstream local bind port or local socket path must be defined and nonzero";
pub const PORT_AND_PORTS: &str = "Cannot set both Port and Ports";
pub const PORTS_NEED_DEFAULT: &str = "One of the Ports must be marked as Default";
pub const PORTS_ONE_DEFAULT: &str = "Only one of the Ports can be marked as Default";
pub const PORTS_NEED_NAME: &str = "Ports.Name cannot be empty";
pub const PORTS_NEED_PORT: &str = "Ports.Port must be greater than zero";
pub const SIDECAR_NESTED: &str = "A SidecarService cannot have a nested SidecarService";
pub const SIDECAR_ID: &str =
    "A SidecarService cannot specify an ID as this is managed by the agent";

// The error when every port in the range for sidecars is already taken.
pub const SIDECAR_PORTS_USED: &str = "no free port for the sidecar: all of its range are in use";

// The texts that Consul uses as the outputs and names of checks. Source: Consul's behaviour, as
// recorded in transcripts/agent/runs.txt, agent/registration.txt, agent/alias.txt.
pub const TTL_EXPIRED: &str = "TTL expired";
pub const SIDECAR_CHECK_LISTENING: &str = "Connect Sidecar Listening";
pub const ALIAS_NO_CHECKS: &str = "No checks found.";
pub const ALIAS_PASSING: &str = "All checks passing.";

/// The error that `/v1/operator/datacenters` shows for a datacenter that does not respond. Consul
/// has no such message.
pub const NO_SERVER_ANSWERS: &str = "no server answers";
/// The state that `/v1/operator/copies` shows for a revoked token that the primary datacenter has
/// not deleted yet. Consul has no such message.
pub const REVOCATION_PENDING: &str = "revocation pending";

// Consul's errors for the endpoints of the mesh. Source: Consul's behaviour, as recorded in
// transcripts/connect/ca.txt, connect/off.txt.
pub const PEM_NOT_BOOLEAN: &str = "The 'pem' query parameter must be a boolean value";
pub const CONNECT_DISABLED: &str = "Connect must be enabled in order to use this endpoint";

// Consul's texts and check ids for maintenance mode. Source: Consul's behaviour, as recorded in
// transcripts/agent/maintenance.txt.
pub const NODE_MAINTENANCE_REASON: &str = "Maintenance mode is enabled for this node, \
                                           but no reason was provided. This is a default message.";
pub const SERVICE_MAINTENANCE_REASON: &str = "Maintenance mode is enabled for this service, \
                                              but no reason was provided. This is a default \
                                              message.";
pub const MISSING_SERVICE_ID: &str = "Missing service ID";
pub const NODE_MAINTENANCE_CHECK: &str = "_node_maintenance";
pub const SERVICE_MAINTENANCE_CHECK: &str = "_service_maintenance:";
/// The id prefix of the warning check that marks an instance as drained. The id of the instance
/// follows. Consul has no such check.
pub const SERVICE_DRAIN_CHECK: &str = "_service_drain:";
pub const NODE_MAINTENANCE_NAME: &str = "Node Maintenance Mode";
pub const SERVICE_MAINTENANCE_NAME: &str = "Service Maintenance Mode";

/// The error for an update of a TTL check with an unknown status.
///
/// Source: Consul's responses, as recorded in transcripts/agent/check.txt.
pub fn invalid_check_status(status: &str) -> String {
    format!("Invalid check status: '{status}'")
}

/// The error for a request that registers an invalid health check. `why` says what is wrong with
/// the check.
///
/// Source: Consul's responses, as recorded in transcripts/agent/service.txt.
pub fn invalid_check(why: &str) -> String {
    format!("Invalid check: {why}")
}

/// The error for an invalid service definition. It lists all `mistakes`.
///
/// Source: Consul's responses, as recorded in transcripts/agent/registration.txt.
pub fn validation_failed(mistakes: &[String]) -> String {
    format!("Validation failed: {}", errors(mistakes))
}

/// The error for a service with invalid metadata. `complaint` says what is wrong with it.
///
/// Source: Consul's responses, as recorded in transcripts/agent/registration.txt.
pub fn invalid_service_meta(complaint: &str) -> String {
    format!("Invalid Service Meta: {complaint}")
}

/// The error for a gateway that is registered without a port.
///
/// Source: Consul's responses, as recorded in transcripts/agent/registration.txt.
pub fn gateway_needs_port(kind: &str) -> String {
    format!("Port must be non-zero for a {kind}")
}

/// The error for a service that gives two of its ports the same name.
///
/// Source: Consul's responses, as recorded in transcripts/agent/registration.txt.
pub fn port_name_not_unique(name: &str) -> String {
    format!("Ports.Name \"{name}\" has to be unique")
}

/// The error for a proxy that lists the same upstream twice.
///
/// Source: Consul's responses, as recorded in transcripts/agent/registration.txt.
pub fn upstream_twice(kind: &str, name: &str, peer: &str, datacenter: &str) -> String {
    format!(
        "upstreams cannot contain duplicates of [type=\"{kind}\", name=\"{name}\", \
         partition=\"\", namespace=\"\", peer=\"{peer}\", datacenter=\"{datacenter}\"]"
    )
}

/// The error for a proxy in which two upstreams listen on the same local address. `place` is that
/// address and port, or the path of a Unix socket.
///
/// Source: Consul's responses, as recorded in transcripts/agent/registration.txt.
pub fn upstream_bind_twice(place: &str) -> String {
    format!(
        "upstreams cannot contain duplicates by local bind address and port or unix path; \
         \"{place}\" is specified twice"
    )
}

/// The default name for a check of a service. Source: Consul's behaviour, as recorded in
/// transcripts/agent/check.txt.
pub fn service_check_name(service: &str) -> String {
    format!("Service '{service}' check")
}

/// The name of a sidecar's default alias check, which mirrors the health of the service `id`.
///
/// Source: Consul's responses, as recorded in transcripts/agent/registration.txt.
pub fn sidecar_check_alias(id: &str) -> String {
    format!("Connect Sidecar Aliasing {id}")
}

/// The output that is stored for a TTL check if the client sent more than the size limit. `kept` is
/// the output after it was cut to `kept_bytes`, and `bytes` is its original length.
///
/// Source: Consul's responses, as recorded in transcripts/agent/types.txt.
pub fn ttl_output_cut(kept: &str, kept_bytes: usize, bytes: usize) -> String {
    format!("{kept} ... (captured {kept_bytes} of {bytes} bytes)")
}

/// The output of a TTL check that was not updated in time. It includes the check's previous output,
/// if there was any.
///
/// Source: Consul's responses, as recorded in transcripts/agent/runs.txt, for a check without
/// previous output.
pub fn ttl_expired(last_output: &str) -> String {
    if last_output.is_empty() {
        return TTL_EXPIRED.to_owned();
    }
    format!("{TTL_EXPIRED} (last output before timeout follows): {last_output}")
}

/// The output of an alias check when the service that it mirrors is not on the node.
///
/// Source: Consul's responses, as recorded in transcripts/agent/runs.txt, agent/alias.txt.
pub fn alias_service_unknown(id: &str, node: &str) -> String {
    format!("Service {id} could not be found on node {node}")
}

/// The output of an alias check when one of the checks that it mirrors is failing.
///
/// Source: Consul's behaviour, as recorded in transcripts/agent/alias.txt.
pub fn alias_failing(name: &str, output: &str) -> String {
    format!("Aliased check \"{name}\" failing: {output}")
}

/// The output of an alias check when the node whose health it mirrors cannot be read from the
/// catalog. Unlike most messages in this file, the wording is Tribune's own and not copied from
/// Consul.
pub fn alias_not_read(node: &str, why: &str) -> String {
    format!("Node {node} could not be read from the catalog: {why}")
}

/// The error for a request, such as a deregistration, that names a service id which is not
/// registered with the agent.
///
/// Source: Consul's responses, as recorded in transcripts/agent/service.txt.
pub fn unknown_service_id(id: &str) -> String {
    format!(
        "Unknown service ID \"{id}\". Ensure that the service ID is passed, not the service name."
    )
}

/// The error for a request about a service that is not registered with the agent.
///
/// Source: Consul's responses, as recorded in transcripts/agent/service.txt.
pub fn unknown_local_service(id: &str) -> String {
    format!("unknown service ID: {id}")
}

/// The error for a request to update or deregister a check that is not registered with the agent.
///
/// Source: Consul's responses, as recorded in transcripts/agent/check.txt.
pub fn unknown_check_id(id: &str) -> String {
    format!("Unknown check ID \"{id}\". Ensure that the check ID is passed, not the check name.")
}

/// The error for a request that sets the status of a check which is not a TTL check.
///
/// Source: Consul's responses, as recorded in transcripts/agent/types.txt.
pub fn check_has_no_ttl(id: &str) -> String {
    format!("CheckID \"{id}\" does not have associated TTL")
}

/// The error for a request that registers a check for a service which is not registered with the
/// agent.
///
/// Source: Consul's responses, as recorded in transcripts/agent/check.txt.
pub fn check_service_unknown(id: &str) -> String {
    format!("ServiceID \"{id}\" does not exist")
}

/// The error for a request to renew a session that does not exist.
///
/// Source: Consul's behaviour, as recorded in transcripts/session/basic.txt.
pub fn session_not_found(id: &str) -> String {
    format!("Session id '{id}' not found")
}

/// The error for a KV write whose value exceeds the size limit.
///
/// Source: Consul's responses, as recorded in transcripts/kv/limits.txt.
pub fn kv_value_too_large(bytes: usize, bytes_max: usize) -> String {
    format!(
        "Request body({bytes} bytes) too large, max size: {bytes_max} bytes. See \
         https://developer.hashicorp.com/docs/agent/config/config-files#kv_max_value_size."
    )
}

/// The error for a KV value in a transaction that exceeds the size limit.
///
/// Source: Consul's responses, as recorded in transcripts/kv/limits.txt.
pub fn txn_value_too_large(key: &str, bytes: usize, bytes_max: usize) -> String {
    format!("Value for key \"{key}\" is too large ({bytes} > {bytes_max} bytes)")
}

/// The error for a transaction that exceeds the size limit. Consul's wording for this case is not
/// known, so the text is modelled on `kv_value_too_large`.
pub fn txn_too_large(bytes: usize, bytes_max: usize) -> String {
    format!(
        "Request body({bytes} bytes) too large, max size: {bytes_max} bytes. See \
         https://developer.hashicorp.com/docs/agent/config/config-files#txn_max_req_len."
    )
}

/// The error for a service that is written to the catalog with invalid metadata. `complaint` says
/// what is wrong with the metadata.
///
/// Source: Consul's responses, as recorded in transcripts/random/catalog2.txt.
pub fn invalid_meta_of_service(node: &str, id: &str, complaint: &str) -> String {
    format!(
        "failed inserting service: Invalid Service Meta for node {node} and serviceID {id}: \
         {complaint}"
    )
}

/// The error for a transaction that has more than `ops_max` operations.
///
/// Source: Consul's responses, as recorded in transcripts/txn/more.txt.
pub fn txn_too_many_ops(ops: usize, ops_max: usize) -> String {
    format!("Transaction contains too many operations ({ops} > {ops_max})")
}

/// The error for a user event whose payload exceeds the size limit.
///
/// Source: Consul's responses, as recorded in transcripts/event/more.txt.
pub fn event_too_large(bytes: usize, bytes_max: usize) -> String {
    format!(
        "Event payload too large, received {bytes} bytes, max size: {bytes_max} bytes. \
         User events should be kept small for efficient gossip propagation."
    )
}

/// The error for a request with an HTTP method that the endpoint does not support.
///
/// Source: Consul's responses, as recorded in transcripts/kv/errors.txt.
pub fn method_not_allowed(method: &str) -> String {
    format!("method {method} not allowed")
}

/// The error of Go's parser for unsigned integers. Source: Consul's behaviour, as recorded in
/// transcripts/kv/errors.txt.
pub fn not_a_u64(text: &str) -> String {
    let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let reason = if is_number {
        "value out of range"
    } else {
        "invalid syntax"
    };
    format!("strconv.ParseUint: parsing \"{text}\": {reason}")
}

/// The error for an invalid expression in the `filter` parameter.
///
/// Source: Consul's behaviour, as recorded in transcripts/catalog/basic.txt, health/more.txt.
pub fn filter_refused(error: &impl std::fmt::Display) -> String {
    format!("Failed to create boolean expression evaluator: {error}")
}

/// The error for a malformed `Cache-Control` header. The wording is Tribune's own.
pub fn invalid_cache_control(directive: &str, value: &str) -> String {
    format!("Invalid Cache-Control {directive}: {value:?} is not a number of seconds")
}

/// The error for a request for the topology of a kind of service that has none.
///
/// Source: Consul's responses, as recorded in transcripts/internal/ui.txt.
pub fn unsupported_service_kind(kind: &str) -> String {
    format!("Unsupported service kind {kind:?}")
}

// The remaining messages do not exist in Consul. Tribune's command-line tools look for these exact
// texts.

/// The KV history records a reason for each change to a key. This is the default reason when a user
/// undoes a change to KV keys, and gives neither a reason nor an index to go back to.
pub const UNDO_REASON: &str = "undo";
/// The reason that an agent records in the KV history for an undo to a given index, if the user
/// gives none. The index is appended, as in `undo to index 42`. Other undos get [`UNDO_REASON`].
pub const UNDO_TO_INDEX_REASON: &str = "undo to index ";
/// When a change of the gossip keys fails, the error message lists the errors. This sentence is
/// added after the list if the change had to reach several datacenters at once, and no gossip pool
/// has applied it.
pub const KEYRING_UNCHANGED: &str = "Nothing was changed.";
/// Part of the error message for a change to the gossip encryption keys that succeeded in only some
/// gossip pools. The message lists the errors, then this text, and then the pools in which the
/// change succeeded.
pub const KEYRING_CHANGED_IN: &str = "The change was made in ";
/// Precedes the list of a Consul agent's files that Tribune cannot import.
pub const TAKEOVER_FAILED: &str = "cannot take over the files of Consul's agent: ";
/// Precedes the reason why a client cannot use the file with its token.
pub const TOKEN_FILE_FAILED: &str = "Error loading token file: ";
