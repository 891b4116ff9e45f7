//! The keys inside a `check` block, on its own or within a service.

use super::key::{BlockKey, block_keys};

pub const KEYS: &[BlockKey] = block_keys! {
    "check.name" "string" "generated inside a service"
        : "The name that the UI and the API show for the check. A check outside a service needs a \
           name or a `check.id`.";
    "check.id" "string" "the name, or `service:ID` inside a service"
        : "Identifies the check on its agent. Set it if an application reports to the check, or if \
           two checks have the same name. The checks of a service with several are numbered, as in \
           `service:web:1`.";
    "check.check_id" "string" "none" : "Another name for `check.id`.";
    "check.service_id" "string" "none"
        : "The service instance that the check belongs to. Without it, the check belongs to the \
           node, and its failure affects all services there. It is ignored inside a `service` \
           block.";
    "check.token" "string (secret)" "`service.token` or `acl.tokens.agent`"
        : "The token with which the agent registers and updates the check. Without it, a check of \
           a service uses the service's token, and a check of the node uses `acl.tokens.agent`. \
           The key is ignored inside a `service` block.";
    "check.notes" "string" "none"
        : "A description for people, such as what to do when the check fails.";
    "check.status" "string" "`\"critical\"`"
        : "The status until the first result: `\"passing\"`, `\"warning\"` or `\"critical\"`. The \
           default keeps clients away from an instance that has not been checked yet.";
    "check.interval" "duration" "none"
        : "The time between the starts of two runs, at least one second. All checks except TTL and \
           alias checks require it. A service's check that has only an interval connects to the \
           service's own address and port.";
    "check.timeout" "duration" "`\"10s\"`, or `\"30s\"` for a command"
        : "How long one run may take before it counts as failed.";
    "check.http" "string" "none"
        : "A URL to request. A 2xx status is passing, 429 is a warning, and anything else is \
           critical.";
    "check.method" "string" "`\"GET\"`" : "The method of an HTTP check's request.";
    "check.header" "map of lists of strings" "none"
        : "The headers of an HTTP check's request, such as `{ Accept = [\"text/plain\"] }`.";
    "check.body" "string" "none" : "The body of an HTTP check's request.";
    "check.disable_redirects" "boolean" "`false`"
        : "Stops an HTTP check from following redirects. By default it follows up to ten.";
    "check.tcp" "string" "none"
        : "A host and port to connect to. The check passes if the connection succeeds.";
    "check.tcp_use_tls" "boolean" "`false`" : "Makes a TCP check also complete a TLS handshake.";
    "check.udp" "string" "none"
        : "A host and port to send a datagram to. The check passes on a reply or on silence, and \
           fails on an error such as a closed port.";
    "check.grpc" "string" "none"
        : "The host and port of a server that implements the gRPC health protocol. Add `/SERVICE` \
           to ask about one of its services.";
    "check.grpc_use_tls" "boolean" "`false`" : "Makes a gRPC check connect over TLS.";
    "check.h2ping" "string" "none"
        : "A host and port to send an HTTP/2 ping to. The check passes if the server answers.";
    "check.h2ping_use_tls" "boolean" "`true`"
        : "Makes an HTTP/2 ping check connect over TLS. Turn it off for a server that speaks \
           HTTP/2 in plain text.";
    "check.tls_server_name" "string" "the host of the target"
        : "The name that the target's certificate must have. Set it if you check by IP address.";
    "check.tls_skip_verify" "boolean" "`false`"
        : "Accepts any certificate from the target, such as a self-signed one.";
    "check.ttl" "duration" "none"
        : "Makes the application report its own status, for example with `PUT \
           /v1/agent/check/pass/ID`. The check turns critical if no report arrives for this \
           long.";
    "check.args" "list of strings" "none"
        : "A command and its arguments, which the agent runs without a shell. Exit code 0 is \
           passing, 1 is a warning, and anything else is critical. It needs \
           `enable_local_script_checks`.";
    "check.script_args" "list of strings" "none" : "An older name for `check.args`.";
    "check.docker_container_id" "string" "none"
        : "Runs the command in `check.args` inside this Docker container. The agent reaches Docker \
           through `DOCKER_HOST`, or else its usual socket.";
    "check.shell" "string" "none"
        : "Has no effect, because the agent runs `check.args` directly, even in a container. A \
           check that sets this key gets a warning, even if it is registered through the API. To \
           use a shell, write `args = [\"/bin/sh\", \"-c\", \"COMMAND\"]`.";
    "check.alias_service" "string" "none"
        : "The ID of a service instance whose health this check mirrors. The instance is on this \
           agent, unless you set `check.alias_node`.";
    "check.alias_node" "string" "none"
        : "The node that runs the instance in `check.alias_service`. If you set no service, the \
           check mirrors the health of the node itself.";
    "check.os_service" "string" "none" : "Refused, because Tribune cannot check Windows services.";
    "check.success_before_passing" "integer" "`0`"
        : "How many runs in a row must succeed before a failed check passes again. The first \
           result of a new check always applies at once. The key has no effect on TTL and alias \
           checks.";
    "check.failures_before_critical" "integer" "`0`"
        : "How many runs in a row must fail before the check turns critical. The first result of a \
           new check always applies at once. The key has no effect on TTL and alias checks.";
    "check.failures_before_warning" "integer" "`check.failures_before_critical`"
        : "How many runs in a row must fail before the check shows a warning. It cannot be higher \
           than `check.failures_before_critical`.";
    "check.deregister_critical_service_after" "duration" "never"
        : "Removes the check's service once the check has been critical for this long. Set it for \
           instances that may be killed before they can deregister.";
    "check.output_max_size" "integer" "`check_output_max_size`"
        : "The number of bytes of this check's output to keep. It can only lower the agent's \
           limit.";
};
