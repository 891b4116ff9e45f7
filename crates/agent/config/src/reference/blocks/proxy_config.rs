//! The keys that Tribune reads from the free-form `config` map of a proxy and of an upstream.

use super::key::{BlockKey, block_keys};

pub const PROXY_KEYS: &[BlockKey] = block_keys! {
    "service.proxy.config" "map" "none"
        : "Options of the proxy, which override those in the `service-defaults` and \
           `proxy-defaults` entries. Tribune reads the following keys. Any other key has no \
           effect, and the agent and `tribune validate` warn about it.";
    "service.proxy.config.protocol" "string" "from the configuration entries, or `\"tcp\"`"
        : "The protocol of a sidecar's application: `\"tcp\"`, `\"http\"`, `\"http2\"` or \
           `\"grpc\"`. Prefer to set it in the `service-defaults` entry, where callers see it too.";
    "service.proxy.config.bind_address" "string" "the registered IP address, or all addresses"
        : "The address on which the proxy listens. Set it if the registered address is not one of \
           this machine's, as in a container.";
    "service.proxy.config.bind_port" "integer" "the registered port"
        : "The port on which a sidecar or a terminating gateway listens for calls from the mesh. \
           Set it if the registered port is forwarded to a different one.";
    "service.proxy.config.local_connect_timeout_ms" "integer" "`5000`"
        : "How many milliseconds a sidecar waits for a connection to its application.";
    "service.proxy.config.local_request_timeout_ms" "integer" "no limit"
        : "How many milliseconds a sidecar's application has to send its whole HTTP response. \
           Without this key, the built-in proxy waits one hour for the response to begin.";
    "service.proxy.config.local_idle_timeout_ms" "integer" "Envoy's default"
        : "How many milliseconds an incoming HTTP request may go without any traffic, or 0 for no \
           limit. Only Envoy applies it.";
    "service.proxy.config.max_inbound_connections" "integer" "`0`"
        : "The maximum number of connections that a sidecar or a terminating gateway accepts from \
           callers at a time. With 0, this key sets no limit.";
    "service.proxy.config.connect_timeout_ms" "integer"
        "from the `service-resolver` entry, or `5000`"
        : "How many milliseconds a gateway waits for a connection to a service. On a terminating \
           gateway, a timeout in the service's `service-resolver` entry takes precedence.";
    "service.proxy.config.trusted_proxies" "list of networks" "none"
        : "The proxies in front of an ingress gateway. The gateway takes the client's address from \
           the `X-Forwarded-For` header only if the request comes from one of them.";
    "service.proxy.config.envoy_gateway_bind_addresses" "map of blocks" "none"
        : "Additional addresses on which a gateway listens, each under a name of your choice. The \
           built-in proxy applies this key too.";
    "service.proxy.config.envoy_gateway_bind_addresses.address" "string" "`\"0.0.0.0\"`"
        : "The IP address to listen on.";
    "service.proxy.config.envoy_gateway_bind_addresses.port" "integer" "the gateway's port"
        : "The port on which a terminating gateway listens at this address. An ingress gateway \
           always uses the ports in its configuration entry.";
    "service.proxy.config.envoy_gateway_no_default_bind" "boolean" "`false`"
        : "Makes a gateway listen only on `envoy_gateway_bind_addresses`, and not on its usual \
           address. It has no effect without that key.";
    "service.proxy.config.envoy_prometheus_bind_addr" "string" "none"
        : "The address and port on which the proxy serves Prometheus metrics, without \
           authentication, such as `\"127.0.0.1:9102\"`. The built-in proxy applies this key too. \
           Envoy needs a restart after a change.";
    "service.proxy.config.envoy_stats_bind_addr" "string" "none"
        : "The address and port on which to serve the `/stats` pages of Envoy's admin API. Only \
           Envoy applies it, when `tribune connect envoy` starts.";
    "service.proxy.config.envoy_stats_tags" "list of strings" "none"
        : "Labels to add to all metrics, each written as `\"name=value\"`. Only Envoy applies it, \
           when `tribune connect envoy` starts.";
    "service.proxy.config.envoy_stats_flush_interval" "duration" "Envoy's default"
        : "How often the proxy sends its metrics to collectors such as statsd. Only Envoy applies \
           it, when `tribune connect envoy` starts.";
    "service.proxy.config.envoy_stats_config_json" "string" "none"
        : "Envoy's `stats_config` as JSON, which replaces the labels that Tribune generates and \
           those in `envoy_stats_tags`. Only Envoy applies it, when `tribune connect envoy` \
           starts.";
    "service.proxy.config.envoy_statsd_url" "string" "none"
        : "The statsd server that receives the metrics, such as `\"udp://127.0.0.1:8125\"`. Only \
           Envoy applies it, when `tribune connect envoy` starts.";
    "service.proxy.config.envoy_dogstatsd_url" "string" "none"
        : "The Datadog agent that receives the metrics, as a `udp://` or `unix://` URL. Only Envoy \
           applies it, when `tribune connect envoy` starts.";
    "service.proxy.config.envoy_tracing_json" "string" "none"
        : "Envoy's `tracing` configuration as JSON. Only Envoy applies it, when `tribune connect \
           envoy` starts.";
    "service.proxy.config.envoy_extra_stats_sinks_json" "string" "none"
        : "JSON objects to add to Envoy's `stats_sinks`, for other kinds of metrics collectors. \
           Only Envoy applies it, when `tribune connect envoy` starts.";
    "service.proxy.config.envoy_extra_static_clusters_json" "string" "none"
        : "JSON objects to add to Envoy's static clusters, for example to reach a tracing \
           collector. Only Envoy applies it, when `tribune connect envoy` starts.";
    "service.proxy.config.envoy_extra_static_listeners_json" "string" "none"
        : "JSON objects to add to Envoy's static listeners. Only Envoy applies it, when `tribune \
           connect envoy` starts.";
    "service.proxy.config.envoy_public_listener_json" "string" "none"
        : "Not supported. A custom listener might restrict access, so a proxy with this key denies \
           all callers instead of ignoring it.";
    "service.proxy.config.idle_timeout_ms" "integer" "`125000`"
        : "How many milliseconds a client's HTTP connection stays open without a request. Only the \
           built-in proxy applies it, in the same way as `load_balancer.idle_timeout`.";
    "service.proxy.config.instance_idle_timeout_ms" "integer" "`4000`"
        : "How many milliseconds an idle HTTP/1.1 connection to an instance is kept for reuse. \
           Only the built-in proxy applies it, in the same way as \
           `load_balancer.instance_idle_timeout`.";
    "service.proxy.config.dead_peer_timeout_ms" "integer" "`60000`"
        : "How many milliseconds to wait for a TCP acknowledgement before treating the other end \
           of a connection as dead. Only the built-in proxy applies it, in the same way as \
           `load_balancer.dead_peer_timeout`.";
    "service.proxy.config.send_timeout_ms" "integer" "`0`"
        : "How many milliseconds a client may read nothing before it is disconnected, or 0 for no \
           limit. Only the built-in proxy applies it, in the same way as \
           `load_balancer.send_timeout`.";
    "service.proxy.config.half_close_timeout_ms" "integer" "`30000`"
        : "How many milliseconds to wait for more of a response after an HTTP/1 client has closed \
           its sending side. Only the built-in proxy applies it, in the same way as \
           `load_balancer.half_close_timeout`.";
    "service.proxy.config.continue_timeout_ms" "integer" "`5000`"
        : "How many milliseconds to wait for an instance to answer `Expect: 100-continue`. Only \
           the built-in proxy applies it, in the same way as `load_balancer.continue_timeout`.";
    "service.proxy.config.handshake_timeout_ms" "integer" "`10000`"
        : "How many milliseconds a TLS handshake with a client, or an HTTP/2 handshake with an \
           instance, may take. Only the built-in proxy applies it, in the same way as \
           `load_balancer.handshake_timeout`.";
    "service.proxy.config.discard_timeout_ms" "integer" "`30000`"
        : "How many milliseconds a client may keep sending a request's body after the response has \
           been sent. Only the built-in proxy applies it, in the same way as \
           `load_balancer.discard_timeout`.";
    "service.proxy.config.max_connections" "integer" "`10000`"
        : "The maximum number of client connections and HTTP/2 requests on each listener. Only the \
           built-in proxy applies it, in the same way as `load_balancer.max_connections`.";
    "service.proxy.config.max_streams" "integer" "`1024`"
        : "The maximum number of concurrent requests on one HTTP/2 connection. Only the built-in \
           proxy applies it, in the same way as `load_balancer.max_streams`.";
    "service.proxy.config.max_headers" "integer" "`100`"
        : "The maximum number of headers in an HTTP/1.1 request or response. Only the built-in \
           proxy applies it, in the same way as `load_balancer.max_headers`.";
    "service.proxy.config.max_header_bytes" "integer" "`65536`"
        : "The maximum size of the headers of a request or a response, in bytes. Only the built-in \
           proxy applies it, in the same way as `load_balancer.max_header_bytes`.";
    "service.proxy.config.max_retry_bytes" "integer" "`65536`"
        : "The largest request body, in bytes, that is kept for a retry. Only the built-in proxy \
           applies it, in the same way as `load_balancer.max_retry_bytes`.";
    "service.proxy.config.stream_window_bytes" "integer" "`262144`"
        : "The HTTP/2 flow-control window of each request, in bytes. Only the built-in proxy \
           applies it, in the same way as `load_balancer.stream_window_bytes`.";
};

pub const UPSTREAM_KEYS: &[BlockKey] = block_keys! {
    "service.proxy.upstreams.config" "map" "none"
        : "Options for calls to this upstream, which override those in configuration entries. \
           Tribune reads the following keys. Any other key has no effect, and `tribune validate` \
           does not report it.";
    "service.proxy.upstreams.config.protocol" "string"
        "from the configuration entries, or `\"tcp\"`"
        : "The protocol with which to call the upstream: `\"tcp\"`, `\"http\"`, `\"http2\"` or \
           `\"grpc\"`. With `\"tcp\"`, the upstream's `service-router` and `service-splitter` \
           entries do not apply.";
    "service.proxy.upstreams.config.connect_timeout_ms" "integer"
        "from the configuration entries, or `5000`"
        : "How many milliseconds the proxy waits for a connection to an instance of the upstream.";
    "service.proxy.upstreams.config.limits" "block" ""
        : "Limits the load that this proxy puts on the upstream. The built-in proxy applies each \
           limit to each instance, and Envoy to all instances together.";
    "service.proxy.upstreams.config.limits.max_connections" "integer"
        "1024 with Envoy, otherwise no limit"
        : "The maximum number of connections to the upstream. The built-in proxy ignores it for \
           HTTP/2 and gRPC, and answers HTTP/1.1 requests above the limit with status 503.";
    "service.proxy.upstreams.config.limits.max_pending_requests" "integer" "`1024`"
        : "The maximum number of requests that may wait for a connection to the upstream. Only \
           Envoy applies it.";
    "service.proxy.upstreams.config.limits.max_concurrent_requests" "integer"
        "1024 with Envoy, otherwise no limit"
        : "The maximum number of HTTP requests to the upstream that may be in progress at a time.";
    "service.proxy.upstreams.config.limits.passive_health_check" "block" "none"
        : "Has no effect inside `limits`. Use \
           `service.proxy.upstreams.config.passive_health_check` instead.";
    "service.proxy.upstreams.config.passive_health_check" "block" ""
        : "Ejects an instance whose calls keep failing, which means that the proxy sends it no \
           traffic for a while. Only Envoy applies this block, as its outlier detection.";
    "service.proxy.upstreams.config.passive_health_check.interval" "duration" "Envoy's default"
        : "How often Envoy decides which instances to eject or to bring back.";
    "service.proxy.upstreams.config.passive_health_check.max_failures" "integer" "Envoy's default"
        : "How many calls in a row must fail before an instance is ejected.";
    "service.proxy.upstreams.config.passive_health_check.consecutive_5xx" "integer" "`max_failures`"
        : "Another name for `max_failures`. If you set both, this key wins.";
    "service.proxy.upstreams.config.passive_health_check.enforcing_consecutive_5xx" "integer"
        "Envoy's default"
        : "The chance, in percent, that an instance is really ejected when it reaches \
           `max_failures`.";
    "service.proxy.upstreams.config.passive_health_check.consecutive_gateway_failure" "integer"
        "Envoy's default"
        : "How many responses in a row must have status 502, 503 or 504 before an instance is \
           ejected. Set `enforcing_consecutive_gateway_failure` too.";
    "service.proxy.upstreams.config.passive_health_check.enforcing_consecutive_gateway_failure"
        "integer" "Envoy's default"
        : "The chance, in percent, that an instance is really ejected when it reaches \
           `consecutive_gateway_failure`.";
    "service.proxy.upstreams.config.passive_health_check.max_ejection_percent" "integer"
        "Envoy's default"
        : "The highest percentage of the upstream's instances that may be ejected at a time.";
    "service.proxy.upstreams.config.passive_health_check.base_ejection_time" "duration"
        "Envoy's default"
        : "How long an instance stays ejected the first time. Repeated ejections last longer.";
    "service.proxy.upstreams.config.mesh_gateway" "block" "none"
        : "Has no effect, because Tribune does not support mesh gateways.";
};
