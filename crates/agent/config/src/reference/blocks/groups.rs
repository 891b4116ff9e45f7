//! The blocks that only group other keys, such as `ports`.

use super::key::{BlockKey, block_keys};

pub const KEYS: &[BlockKey] = block_keys! {
    "locality" "block" ""
        : "Where this node is. DNS and load balancers can use it to prefer nearby instances.";
    "addresses" "block" ""
        : "Overrides `client_addr` for individual protocols, for example to offer DNS to other \
           machines while HTTP stays local. Each key takes one or more addresses, separated by \
           spaces.";
    "ports" "block" "" : "The ports on which the agent listens.";
    "unix_sockets" "block" ""
        : "The owner and permissions of the Unix sockets in `addresses`. Use them to decide which \
           local users can reach the agent.";
    "gossip_lan" "block" ""
        : "How quickly the agents of a datacenter detect failures and tell each other about them. \
           The defaults suit a local network. No value may be zero.";
    "gossip_wan" "block" ""
        : "Like `gossip_lan`, for the gossip between the servers of different datacenters.";
    "acl" "block" "" : "The settings of [access control](../user/access/README.md).";
    "acl.tokens" "block" ""
        : "The tokens that the agent uses for its own work. Files that contain them should be \
           readable only by the agent's user.";
    "tls" "block" ""
        : "The certificates of the agent, and how it verifies those of others. A reload reads the \
           files again.";
    "tls.defaults" "block" ""
        : "The TLS settings for all connections. The blocks `tls.internal_rpc`, `tls.https` and \
           `tls.grpc` override them key by key.";
    "tls.internal_rpc" "block" "" : "The TLS settings for connections between agents.";
    "tls.https" "block" "" : "The TLS settings for `ports.https`.";
    "tls.grpc" "block" "" : "The TLS settings for `ports.grpc_tls`.";
    "auto_encrypt" "block" ""
        : "Lets the servers issue the certificates of client agents, so that you only have to \
           distribute the CA's certificate.";
    "audit" "block" "" : "The settings of the audit log, which records who did what.";
    "connect" "block" "" : "The settings of the [service mesh](../user/mesh/README.md).";
    "dns_config" "block" "" : "How the agent answers DNS queries.";
    "http_config" "block" "" : "How the agent answers requests to its HTTP API.";
    "ui_config" "block" "" : "The settings of the [web UI](../user/ui/README.md).";
    "flap" "block" ""
        : "Keeps a flapping check, whose status changes again and again, from moving its instance \
           in and out of DNS. Each change adds to the check's penalty score, which decays over \
           time. While the score is high, the reported status can get worse but not better.";
    "limits" "block" "" : "Limits that protect the agent and the servers from their clients.";
    "limits.request_limits" "block" ""
        : "Limits the rate of requests on each server. Session renewals, deregistrations and the \
           agents' updates of their own services are exempt.";
    "performance" "block" ""
        : "Timeouts for elections, for requests during an election, and for gRPC connections.";
    "autopilot" "block" ""
        : "How the leader adds new servers and removes failed ones. These keys apply only when a \
           cluster is created. To change them later, run `tribune operator autopilot \
           set-config`.";
    "backup" "block" ""
        : "Makes the leader take [backups](../user/backup.md) on a schedule, once you set a \
           directory or a command. Put the block on every server, since any of them can become the \
           leader.";
    "telemetry" "block" "" : "Which metrics the agent reports, and where it sends them.";
};
