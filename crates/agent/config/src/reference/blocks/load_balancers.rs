//! The keys of a `load_balancer` block that every load balancer has.

use super::key::{BlockKey, block_keys};

pub const KEYS: &[BlockKey] = block_keys! {
    "load_balancer.listen" "string" "none"
        : "The address on which to accept clients, such as `\"127.0.0.1:8080\"`, or `\":8080\"` \
           for all addresses. It is required unless you set `listen_https` or `listeners`.";
    "load_balancer.service" "string" "none"
        : "The service that receives all requests that match no route. With `\"*\"`, the request's \
           host names the service, as `web` or `web.service.consul`.";
    "load_balancer.tags" "list of strings" "none"
        : "Uses only the instances of `service` that have all of these tags.";
    "load_balancer.filter" "string" "none"
        : "Uses only the instances of `service` that match this filter expression, such as \
           `\"Service.Meta.version == 2\"`.";
    "load_balancer.datacenter" "string" "the agent's datacenter"
        : "The datacenter in which to find all services of this load balancer.";
    "load_balancer.protocol" "string" "`\"http\"`"
        : "`\"http\"` balances each request, and includes HTTP/2, WebSocket and gRPC. Use \
           `\"tcp\"` to balance whole connections, for example to a database.";
    "load_balancer.policy" "string" "`\"round_robin\"`"
        : "How to choose an instance. `\"round_robin\"` takes them in turn, and \
           `\"least_requests\"` takes the less busy of two, which suits requests of uneven cost. \
           `\"hash\"` sends requests with the same `hash_on` value to the same instance.";
    "load_balancer.hash_on" "string" "`\"client\"`"
        : "What the policy `\"hash\"` uses as its key: `\"client\"` for the client's address, \
           `\"header:NAME\"` or `\"cookie:NAME\"`. A request without that header or cookie is \
           hashed by its address.";
    "load_balancer.prefer" "string" "`\"any\"`"
        : "Prefers instances on the same `\"node\"`, or in the same `\"zone\"` or `\"region\"`. \
           Other instances get requests only if the nearby ones cannot take them.";
    "load_balancer.retries" "integer" "`2`"
        : "How many times a failed request is retried on another instance, if that is safe. To \
           protect overloaded instances, only one request in five is retried after a burst of \
           1,000 retries.";
    "load_balancer.max_requests" "integer" "`1024`"
        : "The maximum number of requests that one instance handles at a time. An instance at the \
           limit receives no more. WebSockets and streams of server-sent events do not \
           count.";
    "load_balancer.slow_start" "duration" "`\"0s\"`"
        : "The time over which a new instance ramps up to its full share of requests. Set it for \
           applications that need to warm up.";
    "load_balancer.trusted_proxies" "list of networks" "none"
        : "The proxies in front of this load balancer. Only their `X-Forwarded-For` and \
           `Forwarded` headers are believed, so set it if rules and logs should see the real \
           client.";
    "load_balancer.allow_on_server" "boolean" "`false`"
        : "Allows this block on a server. Servers refuse it by default, because balancing takes \
           CPU time and memory from the cluster.";
    "load_balancer.instance_tls" "boolean" "`false`" : "Connects to the instances over TLS.";
    "load_balancer.instance_ca_file" "string" "the system's CAs"
        : "A PEM file with the CA certificates that verify the instances, or with their \
           self-signed certificate.";
    "load_balancer.instance_server_name" "string" "the instance's address"
        : "The name that the certificates of the instances must have.";
    "load_balancer.instance_skip_verify" "boolean" "`false`"
        : "Accepts any certificate from the instances. Prefer `instance_ca_file`.";
    "load_balancer.connect_timeout" "duration" "`\"1s\"`"
        : "How long to wait for a connection to an instance.";
    "load_balancer.response_timeout" "duration" "`\"60s\"`"
        : "How long an instance has to begin its response after the request has ended. Raise it \
           for slow requests and long polling.";
    "load_balancer.request_timeout" "duration" "no limit"
        : "How long an instance has to send its whole response, counted from when the client has \
           finished sending the request. Retries count towards this time.";
    "load_balancer.drain_timeout" "duration" "`\"30s\"`"
        : "How long requests in progress may take to finish when the load balancer stops.";
    "load_balancer.idle_timeout" "duration" "`\"125s\"`"
        : "How long a client's HTTP connection stays open without a request. Keep it above the \
           idle timeout of any proxy in front.";
    "load_balancer.instance_idle_timeout" "duration" "`\"4s\"`"
        : "How long an idle HTTP/1.1 connection to an instance is kept for reuse, or 0 to never \
           reuse one. Keep it below the instance's own idle timeout.";
    "load_balancer.dead_peer_timeout" "duration" "`\"60s\"`"
        : "A client or an instance counts as dead if its machine acknowledges nothing for this \
           long.";
    "load_balancer.send_timeout" "duration" "no limit"
        : "Disconnects a client that reads nothing for this long. Buffers can hide a lot of slow \
           reading, so choose minutes.";
    "load_balancer.half_close_timeout" "duration" "`\"30s\"`"
        : "Some HTTP/1 clients close the sending side of their connection and still expect a \
           response. The load balancer drops such a request if the instance sends nothing for this \
           long. With 0, it drops the request at once.";
    "load_balancer.continue_timeout" "duration" "`\"5s\"`"
        : "How long to wait for an instance to answer a request's `Expect: 100-continue` header. \
           After that, the load balancer itself tells the client to send the body.";
    "load_balancer.handshake_timeout" "duration" "`\"10s\"`"
        : "How long a client has to complete its TLS handshake. The same limit applies to the \
           HTTP/2 handshake with an instance.";
    "load_balancer.discard_timeout" "duration" "`\"30s\"`"
        : "How long a client may keep sending a request's body after the response has been sent, \
           as when an instance rejects an upload early. The load balancer discards that data.";
    "load_balancer.max_connections" "integer" "`10000`"
        : "The maximum number of client connections and HTTP/2 requests on each listener. At the \
           limit, idle connections are closed and new ones wait.";
    "load_balancer.max_streams" "integer" "`1024`"
        : "The maximum number of concurrent requests on one HTTP/2 connection.";
    "load_balancer.max_headers" "integer" "`100`"
        : "The maximum number of headers in an HTTP/1.1 request or response.";
    "load_balancer.max_header_bytes" "integer" "`65536`"
        : "The maximum size of the headers of a request or a response, in bytes. A larger request \
           gets status 431, and a larger response becomes a 502.";
    "load_balancer.max_retry_bytes" "integer" "`65536`"
        : "The largest request body, in bytes, that is kept for a retry. A request with a larger \
           body is not retried once the body is being sent.";
    "load_balancer.stream_window_bytes" "integer" "`262144`"
        : "The HTTP/2 flow-control window: how many bytes of a request or response may be sent but \
           not yet read. Raise it to speed up large transfers over long distances.";
};
