//! The keys inside a `service` block.

use super::key::{BlockKey, block_keys};

pub const KEYS: &[BlockKey] = block_keys! {
    "service.name" "string" "required"
        : "The name that clients look up, as in `web.service.consul`. All instances of a service \
           share it. Use letters, digits and hyphens so that it works in DNS.";
    "service.id" "string" "the name"
        : "Identifies this instance on its agent. Set it if a node runs several instances of the \
           same service.";
    "service.address" "string" "the node's address"
        : "The IP address or host name at which clients reach the instance. Set it if the instance \
           has its own address, as a container may.";
    "service.port" "integer" "none"
        : "The port at which clients reach the instance. DNS returns it in SRV records.";
    "service.ports" "list of blocks" "none"
        : "Several named ports, instead of `service.port`. Exactly one of them must be the \
           default.";
    "service.ports.name" "string" "required" : "The name of the port, such as `\"metrics\"`.";
    "service.ports.port" "integer" "required" : "The number of the port.";
    "service.ports.default" "boolean" "`false`"
        : "Marks the port that clients get if they do not ask for one by name.";
    "service.socket_path" "string" "none"
        : "The path of a Unix socket at which the instance listens, instead of an address and a \
           port.";
    "service.tags" "list of strings" "none"
        : "Labels by which clients can select instances, as in `v2.web.service.consul`.";
    "service.meta" "map of strings" "none"
        : "Names and values that describe the instance, such as its version. Clients can read them \
           and filter by them.";
    "service.tagged_addresses" "map of blocks" "derived from the address"
        : "Additional addresses of the instance, under names such as `lan`, `wan` and `virtual`. \
           Set `wan` if other datacenters need a different address.";
    "service.tagged_addresses.address" "string" "none" : "The IP address or host name.";
    "service.tagged_addresses.port" "integer" "none" : "The port at that address.";
    "service.weights" "block" ""
        : "The instance's share of the traffic, relative to other instances. SRV records report \
           the weight, and load balancers follow it.";
    "service.weights.passing" "integer" "`1`; required in the block"
        : "The weight while all checks pass. Raise it for an instance that can handle more \
           requests than the others.";
    "service.weights.warning" "integer" "`1`; `0` if the block omits it"
        : "The weight while a check has a warning.";
    "service.locality" "block" ""
        : "Where the instance is, if that differs from the node's `locality`.";
    "service.locality.region" "string" "the node's region" : "The region that the instance is in.";
    "service.locality.zone" "string" "the node's zone" : "The zone that the instance is in.";
    "service.check" "block" "none"
        : "A health check of this instance, with the keys of [`check`](#check). You can repeat the \
           block. Without a check, the instance counts as healthy as long as its node is.";
    "service.checks" "list of blocks" "none"
        : "Several health checks of this instance, each with the keys of [`check`](#check).";
    "service.token" "string (secret)" "`acl.tokens.config_file_service_registration`"
        : "The token with which the agent registers this instance and updates its checks. It needs \
           `service:write` on the service.";
    "service.enable_tag_override" "boolean" "`false`"
        : "Lets other applications change the instance's tags in the catalog. Without it, the \
           agent reverts such changes.";
    "service.kind" "string" "an ordinary service"
        : "Makes the instance a part of the mesh: `\"connect-proxy\"`, `\"ingress-gateway\"` or \
           `\"terminating-gateway\"`. Mesh gateways and API gateways can be registered, but \
           Tribune cannot run them.";
    "service.ai" "block" "none"
        : "Describes the service's role in an AI application, as in Consul. Tribune stores and \
           returns the block, but does not act on it.";
    "service.connect" "block" "" : "How the instance takes part in the service mesh.";
    "service.connect.sidecar_service" "block" "none"
        : "Also registers a sidecar proxy for the instance, with the ID `ID-sidecar-proxy`. An \
           empty block is enough: the sidecar gets a free port, two checks, and the service's \
           address, tags and token. The block accepts the keys of `service`, most usefully \
           `service.proxy`.";
    "service.connect.native" "boolean" "`false`"
        : "Declares that the application handles the mesh's certificates and intentions itself, \
           and needs no sidecar.";
    "service.connect.peer_meta" "map" "none"
        : "Belongs to Consul's cluster peering, which Tribune does not support. Leave it unset.";
    "service.proxy" "block" ""
        : "The settings of a proxy. Put the block into `service.connect.sidecar_service`, or into \
           a service that has a `service.kind`.";
    "service.proxy.destination_service_name" "string" "in a sidecar, its service's name"
        : "The service that this proxy accepts calls for. A proxy that is registered on its own \
           requires it.";
    "service.proxy.destination_service_id" "string" "in a sidecar, its service's ID"
        : "The instance on this agent that the proxy belongs to.";
    "service.proxy.local_service_address" "string" "`\"127.0.0.1\"`"
        : "The address to which the proxy forwards incoming calls. Set it if the application does \
           not listen on the loopback address.";
    "service.proxy.local_service_port" "integer" "in a sidecar, its service's port"
        : "The port to which the proxy forwards incoming calls.";
    "service.proxy.upstreams" "list of blocks" "none"
        : "The services that the application calls through the proxy. The proxy opens a local port \
           for each one.";
    "service.proxy.upstreams.destination_name" "string" "required"
        : "The name of the service or prepared query to call.";
    "service.proxy.upstreams.destination_type" "string" "`\"service\"`"
        : "Set it to `\"prepared_query\"` if `destination_name` names a prepared query.";
    "service.proxy.upstreams.datacenter" "string" "the agent's datacenter"
        : "The datacenter in which to call the service. The proxy must be able to reach the \
           sidecars there directly.";
    "service.proxy.upstreams.local_bind_port" "integer" "required"
        : "The local port that the application connects to in order to reach this upstream.";
    "service.proxy.upstreams.local_bind_address" "string" "`\"127.0.0.1\"`"
        : "The address on which the proxy listens for this upstream. Anyone who can connect to it \
           calls the upstream with this service's identity.";
    "service.proxy.upstreams.destination_peer" "string" "none"
        : "Not supported, because Tribune has no cluster peering. If it is set, the upstream's \
           port stays closed.";
    "service.proxy.upstreams.destination_port" "string" "none"
        : "Not supported, because proxies cannot call named ports. If it is set, the upstream's \
           port stays closed.";
    "service.proxy.upstreams.destination_namespace" "string" "none"
        : "Has no effect, because namespaces are a feature of Consul Enterprise.";
    "service.proxy.upstreams.destination_partition" "string" "none"
        : "Has no effect, because partitions are a feature of Consul Enterprise.";
    "service.proxy.upstreams.local_bind_socket_path" "string" "none"
        : "Has no effect, because proxies do not listen on Unix sockets. Use `local_bind_port`.";
    "service.proxy.upstreams.local_bind_socket_mode" "string" "none"
        : "Has no effect, because proxies do not listen on Unix sockets.";
    "service.proxy.upstreams.mesh_gateway" "block" "none"
        : "Has no effect, because Tribune does not support mesh gateways.";
    "service.proxy.upstreams.centrally_configured" "boolean" "`false`"
        : "Marks an upstream that comes from a configuration entry. Leave it unset in files.";
    "service.proxy.expose" "block" ""
        : "Opens individual HTTP paths of the application to callers that have no mesh \
           certificate.";
    "service.proxy.expose.checks" "boolean" "`false`"
        : "Exposes the paths of the service's HTTP and gRPC checks. Turn it on if the agent can \
           reach the application only through the proxy.";
    "service.proxy.expose.paths" "list of blocks" "none"
        : "The paths to expose, for example for a metrics scraper.";
    "service.proxy.expose.paths.path" "string" "`\"/\"`"
        : "The HTTP path to expose, such as `\"/metrics\"`.";
    "service.proxy.expose.paths.listener_port" "integer" "required"
        : "The port on which the proxy serves the path.";
    "service.proxy.expose.paths.local_path_port" "integer" "required"
        : "The port on which the application serves the path.";
    "service.proxy.expose.paths.protocol" "string" "`\"http\"`"
        : "The protocol that the application speaks on that port: `\"http\"` or `\"http2\"`.";
    "service.proxy.expose.paths.parsed_from_check" "boolean" "`false`"
        : "Marks a path that was derived from a check. Leave it unset in files.";
    "service.proxy.access_logs" "block" ""
        : "Makes the proxy log each request or TCP connection. To turn this on for all proxies, \
           use the `proxy-defaults` entry.";
    "service.proxy.access_logs.enabled" "boolean" "`false`" : "Turns the access log on.";
    "service.proxy.access_logs.type" "string" "`\"stdout\"`"
        : "Where the log goes: `\"stdout\"`, `\"stderr\"` or `\"file\"`.";
    "service.proxy.access_logs.path" "string" "none"
        : "The file to write the log to. Set it together with `type = \"file\"`. Without a path, \
           that type logs to standard output.";
    "service.proxy.access_logs.json_format" "string" "none"
        : "A custom JSON format for Envoy's log lines.";
    "service.proxy.access_logs.text_format" "string" "none"
        : "A custom text format for Envoy's log lines, instead of `json_format`.";
    "service.proxy.access_logs.disable_listener_logs" "boolean" "`false`"
        : "Accepted for compatibility with Consul. It has no effect.";
    "service.proxy.mode" "string" "`\"direct\"`"
        : "How the application's traffic reaches the proxy. Only `\"direct\"` works; \
           `\"transparent\"` is stored with a warning.";
    "service.proxy.transparent_proxy" "block" "none"
        : "Has no effect, because Tribune has no transparent proxy.";
    "service.proxy.mesh_gateway" "block" "none"
        : "Has no effect, because Tribune does not support mesh gateways.";
    "service.proxy.envoy_extensions" "list of blocks" "none"
        : "Stored, but never applied. An extension that is marked as required, or that authorizes \
           requests, is refused.";
    "service.proxy.local_service_ports" "list of blocks" "none"
        : "Has no effect, because proxies do not support named ports. Use `local_service_port`.";
    "service.proxy.local_service_socket_path" "string" "none"
        : "Not supported, because proxies cannot forward to a Unix socket. If it is set, the proxy \
           accepts no incoming calls.";
};
