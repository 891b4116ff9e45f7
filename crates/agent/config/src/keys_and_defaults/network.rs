//! The configuration keys for the node, its addresses, and the agents that it joins.
//!
//! A row is `field "key" Type "default" marks : "documentation";`. The struct field is optional: a
//! key without one has no effect, unless it is marked `used`. The marks are:
//! - `flag("name")` and `help("text")`: the command-line flag that sets the key, and its help.
//! - `dev("value")`: the default under `-dev`.
//! - `reload`: a reload applies a new value, without a restart.
//! - `used`: code reads the key by name.
//! - `guards`: a security setting that the agent enforces.
//! - `idle("reason")`: a security setting that the agent can safely ignore.

use super::row::{KeyType, Row, keys, settings};
use super::values;

settings! { NodeConfig "The identity of the node."
    name "node_name" Text "" flag("node")
        help("name of this node; by default the host name")
        : "The name of this node in the catalog and in DNS. It must be unique in the datacenter, \
           so set it if your machines do not have distinct host names.";
    id "node_id" Text "" flag("node-id")
        help("UUID of this node; by default generated at the first start")
        : "A UUID that identifies this node even if its name changes. The agent generates one at \
           its first start and keeps it in `data_dir`, so you rarely need to set it.";
    meta "node_meta" Map "" flag("node-meta") reload
        help("label for this node, as NAME:VALUE; may be repeated")
        : "Labels for this node, such as `rack = \"r4\"`. Clients can filter nodes and services by \
           them. With the flag, write `-node-meta=NAME:VALUE` once for each label.";
    datacenter "datacenter" Text "dc1" flag("datacenter")
        help("name of the datacenter that this agent belongs to")
        : "The name of the datacenter that this agent belongs to, which must be the same on all of \
           its agents. The name may contain letters, digits, `-` and `_`, and is converted to \
           lower case.";
    primary_datacenter "primary_datacenter" Text ""
        : "The datacenter that owns the ACL policies, global tokens, configuration entries and the \
           root CA of the mesh. If you connect several datacenters, set the same value in all of \
           them.";
    kv_replication "kv_replication" Map "" reload
        : "Replicates KV prefixes from other datacenters into this one: `\"app/\" = \"east\"` \
           replicates all keys under `app/` from the datacenter east. Set it on the servers. You \
           can list up to 64 prefixes, which must end with a slash and must not overlap.";
    region "locality.region" Text "" : "The region that this node is in, such as `\"eu-west\"`.";
    zone "locality.zone" Text ""
        : "The availability zone that this node is in. It has an effect only together with \
           `region`.";
    tagged_addresses "tagged_addresses" Map ""
        : "Additional addresses of this node, by name. The catalog lists them with the node, for \
           clients that need a particular one.";
    uses_wan_addresses "translate_wan_addrs" Bool "false"
        : "Returns the WAN addresses of nodes and services in other datacenters, in DNS and in the \
           HTTP API. Turn it on if the private addresses of one datacenter cannot be reached from \
           another.";
}

/// The addresses of the agent.
pub const NETWORK: &[Row] = keys! {
    "bind_addr" Text "0.0.0.0" dev("127.0.0.1") flag("bind") used guards
        help("IP address on which to listen for other agents")
        : "The IP address on which the agent listens for other agents. Set it if the machine is on \
           several networks and the cluster should use only one of them. This key and the other \
           address keys accept [templates](../user/nodes/addresses.md).";
    "client_addr" Text "127.0.0.1" flag("client") used guards
        help("IP addresses on which to serve HTTP, DNS and gRPC")
        : "The IP addresses on which the agent serves HTTP, HTTPS, DNS and gRPC, separated by \
           spaces. By default only applications on the same machine can connect. Turn on access \
           control before you open these ports to other machines.";
    "addresses.dns" Text "" used guards : "The IP addresses on which the agent serves DNS.";
    "addresses.http" Text "" used guards
        : "The IP addresses on which the agent serves the HTTP API and the UI. For a Unix socket, \
           write `unix://` and its path.";
    "addresses.https" Text "" used guards
        : "The IP addresses on which the agent serves HTTPS, if `ports.https` is set. Unix sockets \
           are not supported here.";
    "addresses.grpc" Text "" used guards
        : "The IP addresses on which the agent serves gRPC without TLS, if `ports.grpc` is set. \
           For a Unix socket, write `unix://` and its path.";
    "addresses.grpc_tls" Text "" used guards
        : "The IP addresses on which the agent serves gRPC over TLS.";
    "advertise_addr" Text "" flag("advertise") used
        help("IP address at which other agents reach this node; by default that of -bind")
        : "The IP address that other agents use to reach this node, and that the catalog and DNS \
           return for it. If `bind_addr` is `\"0.0.0.0\"`, the agent picks one of the machine's \
           addresses. Set this key if the agent picks the wrong one, or runs behind NAT.";
    "advertise_addr_ipv4" Text "" used
        : "The IPv4 address of a node that has both IPv4 and IPv6, which the catalog lists as the \
           tagged address `lan_ipv4`. If `advertise_addr` is not set and `bind_addr` is an IPv4 \
           address, this also becomes the node's main address.";
    "advertise_addr_ipv6" Text "" used
        : "The IPv6 address of a node that has both IPv4 and IPv6, which the catalog lists as the \
           tagged address `lan_ipv6`. If `advertise_addr` is not set and `bind_addr` is an IPv6 \
           address, this also becomes the node's main address.";
    "advertise_addr_wan" Text "" flag("advertise-wan") used
        help("IP address at which other datacenters reach this node")
        : "The IP address at which other datacenters reach this node. Set it if they cannot reach \
           `advertise_addr`.";
    "advertise_addr_wan_ipv4" Text "" used
        : "The IPv4 address at which other datacenters reach a node that has both IPv4 and IPv6. \
           The catalog lists it as the tagged address `wan_ipv4`.";
    "advertise_addr_wan_ipv6" Text "" used
        : "The IPv6 address at which other datacenters reach a node that has both IPv4 and IPv6. \
           The catalog lists it as the tagged address `wan_ipv6`.";
    "serf_lan" Text "" flag("serf-lan-bind") used guards
        help("IP address for gossip within the datacenter; by default that of -bind")
        : "The IP address on which the agent listens for gossip within its datacenter. Set it only \
           if gossip needs a different address than `bind_addr`.";
    "serf_wan" Text "" flag("serf-wan-bind") used guards
        help("IP address for gossip between datacenters; by default that of -bind")
        : "The IP address on which a server listens for gossip from other datacenters. Set it only \
           if that traffic needs a different address than `bind_addr`.";
    "unix_sockets.user" Text "" used guards
        : "The user who owns the sockets, as a name or a numeric ID.";
    "unix_sockets.group" Text "" used guards
        : "The group that owns the sockets, as a name or a numeric ID.";
    "unix_sockets.mode" Text "" used guards
        : "The permissions of the sockets as an octal string, such as `\"770\"`.";
    "ports.dns" Int "8600" flag("dns-port") used
        help("port for DNS, or -1 to turn it off")
        : "The port for DNS queries, over UDP and TCP. Use -1 to turn DNS off.";
    "ports.http" Int "8500" flag("http-port") used
        help("port for the HTTP API and the UI, or -1 to turn it off")
        : "The port for the HTTP API and the UI, without TLS. Use -1 to turn it off, for example \
           to serve only HTTPS.";
    "ports.https" Int "-1" flag("https-port") used
        help("port for HTTPS, or -1 to turn it off")
        : "The port for the HTTP API and the UI over TLS, usually 8501. It needs a certificate, \
           from `tls.https.cert_file` or from `auto_encrypt.tls`.";
    "ports.grpc" Int "-1" dev("8502") flag("grpc-port") used
        help("port for gRPC without TLS, or -1 to turn it off")
        : "The port from which Envoy and gRPC clients get their configuration (xDS), without TLS. \
           Set it, usually to 8502, on agents that serve such clients.";
    "ports.grpc_tls" Int "" flag("grpc-tls-port") used
        help("port for gRPC over TLS, or -1 to turn it off; 8503 on servers")
        : "The port from which Envoy and gRPC clients get their configuration over TLS, or -1 to \
           turn it off. The port stays closed unless the agent has a certificate, such as the one \
           in `tls.grpc.cert_file`. If you set neither this key nor `addresses.grpc_tls`, it opens \
           only on addresses that also serve the HTTP API.";
    "ports.server" Int "8300" flag("server-port") used
        help("port on which a server accepts connections from other agents")
        : "The TCP port on which a server accepts connections from other agents. Every agent in \
           the datacenter must be able to reach it. A client agent opens this port only if \
           `keeper` is set, which makes it answer other agents' service lookups while no server is \
           reachable.";
    "ports.serf_lan" Int "8301" flag("serf-lan-port") used
        help("port for gossip within the datacenter, or -1 to turn it off")
        : "The port for gossip within the datacenter, over UDP and TCP. All agents must be able to \
           reach each other on it. Only a single server without other agents can turn it off with \
           -1.";
    "ports.serf_wan" Int "8302" flag("serf-wan-port") used
        help("port for gossip between datacenters, or -1 to turn it off")
        : "The port for gossip between the servers of different datacenters, over UDP and TCP. Use \
           -1 to turn it off if you have only one datacenter.";
    "ports.load_balancer" Int "8580" used
        : "The port of the built-in load balancer, which forwards each HTTP request to the service \
           named in its `Host` header. It serves only services that have the key `load-balanced` \
           in their metadata, and runs only on client agents and with `-dev`. Use -1 to turn it \
           off.";
    "ports.sidecar_min_port" Int "21000" used
        : "The lowest port that the agent assigns to a sidecar proxy that has no port of its \
           own.";
    "ports.sidecar_max_port" Int "21255" used
        : "The highest port that the agent assigns to a sidecar proxy that has no port of its \
           own.";
    "ports.expose_min_port" Int "21500" used
        : "The lowest port that the agent assigns to a health check that a proxy exposes with \
           `service.proxy.expose.checks`.";
    "ports.expose_max_port" Int "21755" used
        : "The highest port that the agent assigns to a health check that a proxy exposes with \
           `service.proxy.expose.checks`.";
    "ports.proxy_min_port" Int "20000" : "Left over from older versions of Consul.";
    "ports.proxy_max_port" Int "20255" : "Left over from older versions of Consul.";
};

settings! { JoinConfig "The agents to join, and gossip."
    agents "retry_join" List "" flag("retry-join")
        help("address of an agent to join, tried until it answers; may be repeated")
        : "The agents to contact in order to join the cluster, usually the servers. Each entry is \
           an IP address or a host name with an optional port, or a [cloud \
           auto-join](../user/platforms/cloud-auto-join.md) query. The agent keeps trying until \
           one of them answers, so machines can start in any order.";
    wan_agents "retry_join_wan" List "" flag("retry-join-wan")
        help("address of a server in another datacenter to join; may be repeated")
        : "The servers of other datacenters to contact, in the same form as `retry_join`. Set it \
           on servers to connect datacenters.";
    retry_interval "retry_interval" Duration "30s" flag("retry-interval")
        help("longest pause between attempts to join the cluster")
        : "The longest pause between two attempts to reach the agents in `retry_join`. The first \
           attempts follow each other more quickly.";
    retry_interval_wan "retry_interval_wan" Duration "30s" flag("retry-interval-wan")
        help("longest pause between attempts to join other datacenters")
        : "The longest pause between two attempts to reach the servers in `retry_join_wan`.";
    retry_max "retry_max" Count "0" flag("retry-max")
        help("exit if not joined after this many retry intervals, or 0 to keep trying")
        : "Makes the agent exit with an error if it has not joined the cluster after this many \
           periods of `retry_interval`. With 0, the agent keeps trying forever.";
    "retry_max_wan" Count "0" flag("retry-max-wan")
        help("has no effect: a server keeps trying to join other datacenters")
        : "A server never stops trying to join other datacenters.";
    "primary_gateways" List "" flag("primary-gateway")
        help("has no effect: mesh gateways are not supported")
        : "Mesh gateways, cluster peering and serverless functions are not supported.";
    "primary_gateways_interval" Duration "30s"
        : "Mesh gateways, cluster peering and serverless functions are not supported.";
    rejoins_after_leave "rejoin_after_leave" Bool "false" flag("rejoin")
        help("join the cluster again after having left it")
        : "Makes an agent that has left the cluster contact the agents that it knew when it starts \
           again. You do not need this if you set `retry_join`.";
    reconnect_timeout "reconnect_timeout" Duration "72h"
        : "How long a failed node stays in the list of members before it is removed. Lower it if \
           your machines are replaced often and never come back.";
    wan_reconnect_timeout "reconnect_timeout_wan" Duration "72h"
        : "How long a failed server of another datacenter stays in the list of WAN members before \
           it is removed.";
    "advertise_reconnect_timeout" Duration "0s"
        : "Each agent applies its own `reconnect_timeout` to all failed nodes.";
    "server_rejoin_age_max" Duration "168h" idle("the cluster refuses servers that it removed")
        : "The cluster refuses any server that it has removed, no matter how long that server was \
           offline.";
    allowed_networks "serf_lan_allowed_cidrs" Cidrs "" flag("serf-lan-allowed-cidrs") guards
        help("network whose agents may take part in gossip; may be repeated")
        : "The networks whose agents may take part in this datacenter's gossip, such as \
           `[\"10.0.0.0/8\"]`. Include the agent's own network. If the list is empty, all networks \
           are allowed.";
    wan_allowed_networks "serf_wan_allowed_cidrs" Cidrs "" flag("serf-wan-allowed-cidrs") guards
        help("network whose servers may gossip between datacenters; may be repeated")
        : "The networks whose servers may take part in the gossip between datacenters. Include the \
           server's own network. If the list is empty, all networks are allowed.";
    label "gossip_label" Text "tribune"
        : "A label that the agent puts on its gossip messages. Agents with different labels ignore \
           each other, which keeps separate clusters from merging by accident. Consul's agents \
           have no label, so set it to `\"\"` in a cluster that was migrated from Consul.";
    serves_consul_agents "serve_consul_agents" Bool "false"
        : "Lets Consul's client agents join this cluster and use its servers during a \
           [migration](../user/migration/README.md); on a client agent, it only sets \
           `gossip_label` to `\"\"`, because Consul's agents have no label. Unlike Consul's, \
           Tribune's servers normally require callers on the server port to prove that they know \
           the gossip key, which Consul's agents cannot do. This setting admits callers without \
           that proof, so protect the port with `tls.internal_rpc.verify_incoming`.";
    starts_in_standby "start_in_standby" Bool "false"
        : "Makes a new, empty cluster refuse writes until a \
           [migration](../user/migration/README.md) from Consul switches over to it. It applies \
           only to servers with `serve_consul_agents` or an empty `gossip_label`, and never to a \
           cluster that has data.";
    "encrypt" Secret "" flag("encrypt") used guards
        help("key that encrypts gossip, as `tribune keygen` prints it")
        : "The key that encrypts gossip, which must be the same on all agents: 16 or 32 bytes in \
           Base64, as `tribune keygen` prints it. Without a key, anyone who can reach the agent \
           can join the cluster. To change the key of a running cluster, use `tribune keyring`.";
    verifies_incoming "encrypt_verify_incoming" Bool "true" reload guards
        : "Rejects gossip that is not encrypted, if the agent has a key. Turn it off only while \
           you add encryption to a running cluster.";
    verifies_outgoing "encrypt_verify_outgoing" Bool "true" reload guards
        : "Encrypts the gossip that this agent sends, if it has a key. Turn it off only while you \
           add encryption to a running cluster.";
    disable_keyring_file "disable_keyring_file" Bool "false" dev("true")
        flag("disable-keyring-file") guards
        help("do not save the gossip keys on disk")
        : "Keeps the gossip keys in memory instead of saving them in `data_dir`. After a restart \
           the agent then has only the key in `encrypt`, and forgets changes made with `tribune \
           keyring`.";
    gossip_interval "gossip_lan.gossip_interval" Duration "200ms"
        : "How often the agent gossips membership changes, such as a join or a failure, to other \
           agents. A shorter interval spreads changes faster and uses more bandwidth.";
    gossip_nodes "gossip_lan.gossip_nodes" Count "3"
        : "The number of randomly chosen agents to which the agent sends each round of gossip.";
    probe_interval "gossip_lan.probe_interval" Duration "500ms"
        : "How often the agent probes one other agent to see whether it is alive. A longer \
           interval causes less traffic, but failures are detected later.";
    probe_timeout "gossip_lan.probe_timeout" Duration "200ms"
        : "How long the agent waits for the answer to a probe before it asks other agents to try. \
           Keep it above the round-trip time of your network. The agent never waits longer than \
           `probe_interval`, so you may have to raise both.";
    suspicion_mult "gossip_lan.suspicion_mult" Count "3"
        : "Scales the time that an unresponsive agent has to answer before it is declared failed. \
           Raise it if short pauses make healthy nodes appear to fail.";
    retransmit_mult "gossip_lan.retransmit_mult" Count "4"
        : "Scales how many times the agent repeats each gossip message. Raise it if your network \
           loses many packets.";
    wan_gossip_interval "gossip_wan.gossip_interval" Duration "500ms" dev("100ms")
        : "How often a server gossips membership changes, such as a join or a failure, to the \
           other servers of all datacenters.";
    wan_gossip_nodes "gossip_wan.gossip_nodes" Count "3"
        : "The number of randomly chosen servers to which a server sends each round of gossip.";
    wan_probe_interval "gossip_wan.probe_interval" Duration "5s" dev("100ms")
        : "How often a server probes one other server to see whether it is alive.";
    wan_probe_timeout "gossip_wan.probe_timeout" Duration "3s" dev("100ms")
        : "How long a server waits for the answer to a probe before it asks other servers to try. \
           Keep it above the round-trip time between your datacenters. The server never waits \
           longer than `probe_interval`, so you may have to raise both.";
    wan_suspicion_mult "gossip_wan.suspicion_mult" Count "6" dev("3")
        : "Scales the time that an unresponsive server has to answer before it is declared failed. \
           Raise it if the links between your datacenters often stall.";
    wan_retransmit_mult "gossip_wan.retransmit_mult" Count "4"
        : "Scales how many times a server repeats each gossip message. Raise it if the links \
           between your datacenters lose many packets.";
}
