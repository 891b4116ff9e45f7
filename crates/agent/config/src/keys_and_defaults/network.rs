//! The configuration keys for the node, its addresses, and the agents that it joins.
//!
//! A row is `field "key" Type "default" marks : "documentation";`. The struct field is optional: a
//! key without one has no effect, unless it is marked `used`. The marks are:
//! - `flag("name")`: the command-line flag that sets the key.
//! - `dev("value")`: the default under `-dev`.
//! - `reload`: a reload applies a new value, without a restart.
//! - `used`: code reads the key by name.
//! - `guards`: a security setting that the agent enforces.
//! - `idle("reason")`: a security setting that the agent can safely ignore.

use super::row::{KeyType, Row, keys, settings};
use super::values;

settings! { NodeConfig "The identity of the node."
    name "node_name" Text "" flag("node") : "name of the node; the host name if empty";
    id "node_id" Text "" flag("node-id")
        : "id of the node, a UUID; generated at first start if empty";
    meta "node_meta" Map "" flag("node-meta") reload : "names and values that describe the node";
    datacenter "datacenter" Text "dc1" flag("datacenter") : "datacenter the node is in";
    primary_datacenter "primary_datacenter" Text ""
        : "datacenter that holds ACLs, intentions and the root CA";
    kv_replication "kv_replication" Map "" reload
        : "prefixes of keys that servers copy, each with its source datacenter";
    region "locality.region" Text "" : "region the node is in";
    zone "locality.zone" Text "" : "zone of the region the node is in";
    tagged_addresses "tagged_addresses" Map "" : "additional addresses of the node by name";
    uses_wan_addresses "translate_wan_addrs" Bool "false"
        : "answer with WAN addresses for other datacenters";
}

/// The addresses of the agent.
pub const NETWORK: &[Row] = keys! {
    "bind_addr" Text "0.0.0.0" dev("127.0.0.1") flag("bind") used guards
        : "address for traffic within the cluster";
    "client_addr" Text "127.0.0.1" flag("client") used guards
        : "addresses for clients: HTTP, DNS, gRPC";
    "addresses.dns" Text "" used guards : "addresses for DNS; client_addr if empty";
    "addresses.http" Text "" used guards
        : "addresses for HTTP, or unix:// and a path; client_addr if empty";
    "addresses.https" Text "" used guards
        : "addresses for HTTPS, or unix:// and a path; client_addr if empty";
    "addresses.grpc" Text "" used guards
        : "addresses for gRPC, or unix:// and a path; client_addr if empty";
    "addresses.grpc_tls" Text "" used guards : "addresses for gRPC over TLS; client_addr if empty";
    "advertise_addr" Text "" flag("advertise") used
        : "address others reach the node at; bind_addr if empty";
    "advertise_addr_ipv4" Text "" used : "IPv4 address others reach the node at";
    "advertise_addr_ipv6" Text "" used : "IPv6 address others reach the node at";
    "advertise_addr_wan" Text "" flag("advertise-wan") used
        : "address other datacenters reach the node at";
    "advertise_addr_wan_ipv4" Text "" used : "IPv4 address other datacenters reach the node at";
    "advertise_addr_wan_ipv6" Text "" used : "IPv6 address other datacenters reach the node at";
    "serf_lan" Text "" flag("serf-lan-bind") used guards
        : "gossip address within the datacenter; bind_addr if empty";
    "serf_wan" Text "" flag("serf-wan-bind") used guards
        : "gossip address between datacenters; bind_addr if empty";
    "unix_sockets.user" Text "" used guards : "owner of unix sockets, name or number";
    "unix_sockets.group" Text "" used guards : "group of unix sockets, name or number";
    "unix_sockets.mode" Text "" used guards : "permissions of unix sockets, in octal";
    "ports.dns" Int "8600" flag("dns-port") used : "DNS port, -1 to disable";
    "ports.http" Int "8500" flag("http-port") used : "HTTP port, -1 to disable";
    "ports.https" Int "-1" flag("https-port") used : "HTTPS port, -1 to disable";
    "ports.grpc" Int "-1" dev("8502") flag("grpc-port") used : "gRPC port, -1 to disable";
    "ports.grpc_tls" Int "" flag("grpc-tls-port") used
        : "gRPC TLS port, -1 to disable; 8503 on servers";
    "ports.server" Int "8300" flag("server-port") used
        : "server port for traffic within the cluster";
    "ports.serf_lan" Int "8301" flag("serf-lan-port") used
        : "gossip port within the datacenter, -1 to disable";
    "ports.serf_wan" Int "8302" flag("serf-wan-port") used
        : "gossip port between datacenters, -1 to disable";
    "ports.load_balancer" Int "8580" used
        : "port for balanced services on client agents, and with -dev; -1 for none";
    "ports.sidecar_min_port" Int "21000" used : "first port given to sidecars";
    "ports.sidecar_max_port" Int "21255" used : "last port given to sidecars";
    "ports.expose_min_port" Int "21500" used : "first port given to exposed checks";
    "ports.expose_max_port" Int "21755" used : "last port given to exposed checks";
    "ports.proxy_min_port" Int "20000" : "has no effect";
    "ports.proxy_max_port" Int "20255" : "has no effect";
};

settings! { JoinConfig "The agents to join, and gossip."
    agents "retry_join" List "" flag("retry-join") : "agents to join, each tried until it answers";
    wan_agents "retry_join_wan" List "" flag("retry-join-wan")
        : "servers of other datacenters to join, each tried until it answers";
    retry_interval "retry_interval" Duration "30s" flag("retry-interval")
        : "time between attempts to join";
    retry_interval_wan "retry_interval_wan" Duration "30s" flag("retry-interval-wan")
        : "time between attempts to join other datacenters";
    retry_max "retry_max" Count "0" flag("retry-max")
        : "attempts to join before the agent gives up, 0 for no limit";
    "retry_max_wan" Count "0" flag("retry-max-wan")
        : "attempts to join other datacenters before the agent gives up, 0 for no limit";
    "primary_gateways" List "" flag("primary-gateway") : "mesh gateways of the primary datacenter";
    "primary_gateways_interval" Duration "30s" : "time between attempts to reach primary_gateways";
    rejoins_after_leave "rejoin_after_leave" Bool "false" flag("rejoin")
        : "join the cluster again after having left it";
    reconnect_timeout "reconnect_timeout" Duration "72h" : "when a failed node is forgotten";
    wan_reconnect_timeout "reconnect_timeout_wan" Duration "72h"
        : "when a failed server of another datacenter is forgotten";
    "advertise_reconnect_timeout" Duration "0s" : "when others forget this client after it failed";
    "server_rejoin_age_max" Duration "168h" idle("the cluster refuses servers that it removed")
        : "a server that was offline for longer than this refuses to start";
    allowed_networks "serf_lan_allowed_cidrs" Cidrs "" flag("serf-lan-allowed-cidrs") guards
        : "networks of the agents that may take part in gossip; all if empty";
    wan_allowed_networks "serf_wan_allowed_cidrs" Cidrs "" flag("serf-wan-allowed-cidrs") guards
        : "as serf_lan_allowed_cidrs, for gossip between datacenters";
    label "gossip_label" Text "tribune"
        : "label of gossip messages; agents with another label are in another pool";
    serves_consul_agents "serve_consul_agents" Bool "false"
        : "serve Consul's client agents, and join their pool; a client agent only joins it";
    starts_in_standby "start_in_standby" Bool "false"
        : "server: a cluster that has no data and has never had a mode waits in standby";
    "encrypt" Secret "" flag("encrypt") used guards
        : "gossip encryption key: 16 or 32 bytes in base64";
    verifies_incoming "encrypt_verify_incoming" Bool "true" reload guards
        : "refuse incoming gossip that is not encrypted";
    verifies_outgoing "encrypt_verify_outgoing" Bool "true" reload guards
        : "encrypt outgoing gossip";
    disable_keyring_file "disable_keyring_file" Bool "false" dev("true")
        flag("disable-keyring-file") guards
        : "do not keep gossip keys on disk";
    gossip_interval "gossip_lan.gossip_interval" Duration "200ms"
        : "time between gossip messages within the datacenter";
    gossip_nodes "gossip_lan.gossip_nodes" Count "3"
        : "nodes gossiped to at a time within the datacenter";
    probe_interval "gossip_lan.probe_interval" Duration "500ms"
        : "time between probes within the datacenter";
    probe_timeout "gossip_lan.probe_timeout" Duration "200ms"
        : "time a probe may take within the datacenter";
    suspicion_mult "gossip_lan.suspicion_mult" Count "3"
        : "how long a suspected node has to answer";
    retransmit_mult "gossip_lan.retransmit_mult" Count "4" : "how often a message is retransmitted";
    wan_gossip_interval "gossip_wan.gossip_interval" Duration "500ms" dev("100ms")
        : "time between gossip messages to other datacenters";
    wan_gossip_nodes "gossip_wan.gossip_nodes" Count "3"
        : "nodes gossiped to at a time in other datacenters";
    wan_probe_interval "gossip_wan.probe_interval" Duration "5s" dev("100ms")
        : "time between probes of other datacenters";
    wan_probe_timeout "gossip_wan.probe_timeout" Duration "3s" dev("100ms")
        : "time a probe of another datacenter may take";
    wan_suspicion_mult "gossip_wan.suspicion_mult" Count "6" dev("3")
        : "how long a suspected server of another datacenter has to answer";
    wan_retransmit_mult "gossip_wan.retransmit_mult" Count "4"
        : "retransmissions of messages to other datacenters";
}
