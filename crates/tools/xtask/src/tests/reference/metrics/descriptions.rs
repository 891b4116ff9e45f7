//! The description of every metric, in the order of the page.

use super::MetricType::{Counter, Gauge, Summary};
use super::{Group, Metric};

pub const GROUPS: &[Group] = &[
    HEALTH,
    RAFT,
    REQUESTS,
    STATE,
    BACKUPS,
    REPLICATION,
    CLIENTS,
    HTTP,
    CATALOG,
    DNS,
    CERTIFICATES,
    XDS,
    BALANCERS,
    SIDECARS,
    RUNTIME,
    PROCESS,
    HOST,
];

const HEALTH: Group = Group {
    title: "Cluster health",
    introduction: "Every agent exports these metrics, unless the entry says otherwise.",
    prometheus_prefix: "consul_",
    metrics: &[
        Metric {
            name: "problems",
            metric_type: Gauge,
            unit: "problems",
            labels: &["kind", "severity"],
            description: "How many [problems](problems.md) of each kind and severity `tribune \
                status` reports. The kind `unchecked`, with the severity `unknown`, counts the \
                reasons why something could not be checked. Only servers export this metric, so \
                take the `max` over the servers.",
        },
        Metric {
            name: "raft.leader_known",
            metric_type: Gauge,
            unit: "0 or 1",
            labels: &["datacenter"],
            description: "1 if this agent knows a leader. Without a leader, writes fail.",
        },
        Metric {
            name: "autopilot.healthy",
            metric_type: Gauge,
            unit: "0 or 1",
            labels: &[],
            description: "1 if all servers are healthy, and 0 if one is not or there is no \
                leader. A client agent estimates this from gossip, so it notices a server that is \
                down, but not one that is behind.",
        },
        Metric {
            name: "autopilot.failure_tolerance",
            metric_type: Gauge,
            unit: "servers",
            labels: &[],
            description: "How many more servers can fail before the cluster loses its quorum. The \
                value is 0 while there is no leader.",
        },
        Metric {
            name: "server.isLeader",
            metric_type: Gauge,
            unit: "0 or 1",
            labels: &[],
            description: "1 if this server is the leader. Only servers export this metric.",
        },
        Metric {
            name: "server.disk.used_percent",
            metric_type: Gauge,
            unit: "percent",
            labels: &[],
            description: "How full the file system of the data directory is. Only servers with a \
                data directory export this metric, and they update it every ten seconds.",
        },
        Metric {
            name: "members.servers",
            metric_type: Gauge,
            unit: "agents",
            labels: &["datacenter"],
            description: "The servers that this agent knows through gossip. Failed servers count, \
                but those that have left do not.",
        },
        Metric {
            name: "members.clients",
            metric_type: Gauge,
            unit: "agents",
            labels: &["datacenter"],
            description: "The client agents that this agent knows through gossip. Failed agents \
                count, but those that have left do not.",
        },
        Metric {
            name: "agent.reload.failed",
            metric_type: Gauge,
            unit: "0 or 1",
            labels: &[],
            description: "1 if the agent rejected its configuration at the last reload, and still \
                uses the previous one.",
        },
        Metric {
            name: "sync.failed",
            metric_type: Gauge,
            unit: "destinations",
            labels: &[],
            description: "How many `sync` blocks and programs on this node could not apply their \
                keys at the last update. The metric appears only on agents that have one.",
        },
        Metric {
            name: "version",
            metric_type: Gauge,
            unit: "always 1",
            labels: &["version", "pre_release"],
            description: "The labels give the version of Consul whose API this agent offers. They \
                do not give Tribune's own version.",
        },
    ],
};

const RAFT: Group = Group {
    title: "Raft and the disk",
    introduction: "Servers export these metrics. Raft is the protocol with which they agree on a \
        log of writes.",
    prometheus_prefix: "consul_",
    metrics: &[
        Metric {
            name: "raft.apply",
            metric_type: Counter,
            unit: "entries",
            labels: &[],
            description: "The entries that this server has appended to its Raft log. The rate \
                shows how busy the cluster is with writes.",
        },
        Metric {
            name: "raft.commitTime",
            metric_type: Summary,
            unit: "milliseconds",
            labels: &[],
            description: "The time from appending a batch of entries to the log until readers can \
                see its effect.",
        },
        Metric {
            name: "raft.commitNumLogs",
            metric_type: Gauge,
            unit: "entries",
            labels: &[],
            description: "The size of the batch that was applied last.",
        },
        Metric {
            name: "raft.leader.dispatchLog",
            metric_type: Summary,
            unit: "milliseconds",
            labels: &[],
            description: "The time to write a batch of entries to the log and sync it to disk. \
                High values point to a slow disk.",
        },
        Metric {
            name: "raft.leader.dispatchNumLogs",
            metric_type: Gauge,
            unit: "entries",
            labels: &[],
            description: "The size of the batch that was appended to the log last.",
        },
        Metric {
            name: "raft.last_index",
            metric_type: Gauge,
            unit: "log index",
            labels: &[],
            description: "The index of the last entry in this server's log.",
        },
        Metric {
            name: "raft.applied_index",
            metric_type: Gauge,
            unit: "log index",
            labels: &[],
            description: "The index of the last entry that this server has applied to its state. \
                A server whose value stays below the leader's is behind.",
        },
        Metric {
            name: "raft.fsm.apply",
            metric_type: Summary,
            unit: "milliseconds",
            labels: &[],
            description: "The time to apply one log entry to the state.",
        },
        Metric {
            name: "raft.fsm.lastRestoreDuration",
            metric_type: Gauge,
            unit: "milliseconds",
            labels: &[],
            description: "How long this server took to load its state when it started.",
        },
        Metric {
            name: "raft.thread.main.saturation",
            metric_type: Summary,
            unit: "fraction, 0 to 1",
            labels: &[],
            description: "The share of time in which the server was busy with consensus or with \
                applying entries. Near 1, the server cannot keep up with more writes.",
        },
        Metric {
            name: "raft.thread.fsm.saturation",
            metric_type: Summary,
            unit: "fraction, 0 to 1",
            labels: &[],
            description: "The share of time that the server spent on applying entries.",
        },
        Metric {
            name: "raft.state.candidate",
            metric_type: Counter,
            unit: "elections",
            labels: &[],
            description: "The elections that this server has started.",
        },
        Metric {
            name: "raft.state.leader",
            metric_type: Counter,
            unit: "elections",
            labels: &[],
            description: "The elections that this server has won. Frequent increases mean that \
                the leadership is unstable.",
        },
        Metric {
            name: "raft.state.follower",
            metric_type: Counter,
            unit: "changes",
            labels: &[],
            description: "How often this server has started to follow a new leader.",
        },
        Metric {
            name: "raft.verify_leader",
            metric_type: Counter,
            unit: "reads",
            labels: &[],
            description: "The reads for which the leadership had to be confirmed first.",
        },
        Metric {
            name: "raft.snapshot.persist",
            metric_type: Summary,
            unit: "milliseconds",
            labels: &[],
            description: "The time to write a snapshot of the state to the data directory.",
        },
        Metric {
            name: "fsm.persist",
            metric_type: Summary,
            unit: "milliseconds",
            labels: &[],
            description: "The same measurement as `raft.snapshot.persist`. Consul has both names.",
        },
        Metric {
            name: "raft.wal.log_appends",
            metric_type: Counter,
            unit: "batches",
            labels: &[],
            description: "The batches that were written to the log on disk.",
        },
        Metric {
            name: "raft.wal.log_entries_written",
            metric_type: Counter,
            unit: "entries",
            labels: &[],
            description: "The entries that were written to the log on disk.",
        },
        Metric {
            name: "raft.wal.log_entry_bytes_written",
            metric_type: Counter,
            unit: "bytes",
            labels: &[],
            description: "The total size of the entries that were written to the log on disk.",
        },
    ],
};

const REQUESTS: Group = Group {
    title: "Requests to servers",
    introduction: "Servers export these metrics.",
    prometheus_prefix: "consul_",
    metrics: &[
        Metric {
            name: "rpc.request",
            metric_type: Counter,
            unit: "requests",
            labels: &[],
            description: "The reads, writes and other requests that this server has received, \
                from other agents or through its own API.",
        },
        Metric {
            name: "rpc.request_error",
            metric_type: Counter,
            unit: "requests",
            labels: &[],
            description: "The requests that failed, and the writes that were refused.",
        },
        Metric {
            name: "rpc.query",
            metric_type: Counter,
            unit: "reads",
            labels: &[],
            description: "The reads that this server has received.",
        },
        Metric {
            name: "rpc.queries_blocking",
            metric_type: Gauge,
            unit: "queries",
            labels: &[],
            description: "The blocking queries that are waiting for a change on this server.",
        },
        Metric {
            name: "rpc.rate_limit.exceeded",
            metric_type: Counter,
            unit: "requests",
            labels: &["limit_type"],
            description: "The requests that exceeded `limits.request_limits`, including those \
                that the mode `permissive` let through. The label is `global/read` or \
                `global/write`.",
        },
        Metric {
            name: "rpc.accept_conn",
            metric_type: Counter,
            unit: "connections",
            labels: &[],
            description: "The connections that this server has accepted on its server port.",
        },
        Metric {
            name: "rpc.raft_handoff",
            metric_type: Counter,
            unit: "connections",
            labels: &[],
            description: "The connections that other servers have opened to this one for Raft \
                messages.",
        },
        Metric {
            name: "rpc.consul_connections",
            metric_type: Gauge,
            unit: "connections",
            labels: &[],
            description: "The open connections from Consul's agents to this server.",
        },
        Metric {
            name: "rpc.dropped_messages",
            metric_type: Counter,
            unit: "messages",
            labels: &[],
            description: "The messages for other servers that were dropped because they could not \
                be queued, for example while a server is unreachable.",
        },
        Metric {
            name: "kvs.apply",
            metric_type: Summary,
            unit: "milliseconds",
            labels: &[],
            description: "The time to complete a write to the key/value store.",
        },
        Metric {
            name: "txn.apply",
            metric_type: Summary,
            unit: "milliseconds",
            labels: &[],
            description: "The time to complete a transaction that writes.",
        },
        Metric {
            name: "txn.read",
            metric_type: Summary,
            unit: "milliseconds",
            labels: &[],
            description: "The time to answer a transaction that only reads.",
        },
        Metric {
            name: "session.apply",
            metric_type: Summary,
            unit: "milliseconds",
            labels: &[],
            description: "The time to create or destroy a session.",
        },
        Metric {
            name: "session.renew",
            metric_type: Summary,
            unit: "milliseconds",
            labels: &[],
            description: "The time to renew a session.",
        },
        Metric {
            name: "catalog.register",
            metric_type: Summary,
            unit: "milliseconds",
            labels: &[],
            description: "The time to register or update a node, service or check in the catalog.",
        },
        Metric {
            name: "catalog.deregister",
            metric_type: Summary,
            unit: "milliseconds",
            labels: &[],
            description: "The time to remove a node, service or check from the catalog.",
        },
    ],
};

const STATE: Group = Group {
    title: "Stored data",
    introduction: "Servers export these metrics. The values may be up to five seconds old.",
    prometheus_prefix: "consul_",
    metrics: &[
        Metric {
            name: "state.nodes",
            metric_type: Gauge,
            unit: "nodes",
            labels: &["datacenter"],
            description: "The nodes in the catalog.",
        },
        Metric {
            name: "state.services",
            metric_type: Gauge,
            unit: "services",
            labels: &["datacenter"],
            description: "The distinct service names in the catalog.",
        },
        Metric {
            name: "state.service_instances",
            metric_type: Gauge,
            unit: "instances",
            labels: &["datacenter"],
            description: "The service instances in the catalog.",
        },
        Metric {
            name: "state.connect_instances",
            metric_type: Gauge,
            unit: "instances",
            labels: &["datacenter", "kind"],
            description: "The instances of each kind that belong to the service mesh, such as \
                proxies and gateways.",
        },
        Metric {
            name: "state.config_entries",
            metric_type: Gauge,
            unit: "entries",
            labels: &["datacenter", "kind"],
            description: "The configuration entries of each kind.",
        },
        Metric {
            name: "state.kv_entries",
            metric_type: Gauge,
            unit: "keys",
            labels: &["datacenter"],
            description: "The keys in the key/value store.",
        },
        Metric {
            name: "state.peerings",
            metric_type: Gauge,
            unit: "always 0",
            labels: &["datacenter"],
            description: "Tribune has no cluster peering. The metric exists for dashboards that \
                were made for Consul.",
        },
        Metric {
            name: "session_ttl.active",
            metric_type: Gauge,
            unit: "sessions",
            labels: &[],
            description: "The sessions that have a TTL.",
        },
    ],
};

const BACKUPS: Group = Group {
    title: "Backups",
    introduction: "Servers export these metrics if [backups are scheduled](../user/backup.md).",
    prometheus_prefix: "consul_",
    metrics: &[
        Metric {
            name: "backup.age",
            metric_type: Gauge,
            unit: "seconds",
            labels: &[],
            description: "The time since the last successful backup began. Until a backup \
                succeeds, the age counts from the first attempt.",
        },
        Metric {
            name: "backup.interval",
            metric_type: Gauge,
            unit: "seconds",
            labels: &[],
            description: "The configured time between two backups.",
        },
        Metric {
            name: "backup.last_success",
            metric_type: Gauge,
            unit: "Unix time in seconds",
            labels: &[],
            description: "When the last successful backup began, or 0 if none has succeeded.",
        },
        Metric {
            name: "backup.late",
            metric_type: Gauge,
            unit: "0 or 1",
            labels: &[],
            description: "1 if no backup has succeeded for more than two intervals.",
        },
        Metric {
            name: "backup.failed",
            metric_type: Counter,
            unit: "attempts",
            labels: &[],
            description: "The backups that failed on this server. The metric appears with the \
                first failure.",
        },
    ],
};

const REPLICATION: Group = Group {
    title: "Replication between datacenters",
    introduction: "Servers export these metrics if their datacenter [replicates \
        data](../user/datacenters/copies.md) from another one. The label `copy` is a key prefix \
        or `tokens and policies`, and `source` is the datacenter that the data comes from.",
    prometheus_prefix: "consul_",
    metrics: &[
        Metric {
            name: "copies.lag",
            metric_type: Gauge,
            unit: "seconds",
            labels: &["copy", "source"],
            description: "How far the replica is behind its source.",
        },
        Metric {
            name: "copies.failing",
            metric_type: Gauge,
            unit: "0 or 1",
            labels: &["copy", "source"],
            description: "1 while replication fails.",
        },
        Metric {
            name: "copies.differences",
            metric_type: Gauge,
            unit: "items",
            labels: &["copy", "source"],
            description: "How many replicated keys, tokens or other items differ between this \
                datacenter and the one that it replicates them from, after a restore or the \
                promotion of a new primary. `tribune operator copies` lists them.",
        },
        Metric {
            name: "copies.primary_disputed",
            metric_type: Gauge,
            unit: "0 or 1",
            labels: &[],
            description: "1 while another datacenter names a different primary datacenter. The \
                metric appears once this server has heard which primary another datacenter names.",
        },
    ],
};

const CLIENTS: Group = Group {
    title: "Client agents",
    introduction: "Only client agents export these metrics.",
    prometheus_prefix: "consul_",
    metrics: &[
        Metric {
            name: "client.rpc",
            metric_type: Counter,
            unit: "requests",
            labels: &[],
            description: "The requests that this agent has sent to the servers.",
        },
        Metric {
            name: "client.rpc.failed",
            metric_type: Counter,
            unit: "requests",
            labels: &[],
            description: "The requests to the servers that failed.",
        },
        Metric {
            name: "client.rpc.exceeded",
            metric_type: Counter,
            unit: "requests",
            labels: &[],
            description: "The requests that this agent refused to send, because they exceeded \
                `limits.rpc_rate`.",
        },
        Metric {
            name: "client.views",
            metric_type: Gauge,
            unit: "views",
            labels: &[],
            description: "How many views this agent holds. A view is a local copy of some of the \
                servers' data, such as the instances of one service.",
        },
        Metric {
            name: "keeper.services",
            metric_type: Gauge,
            unit: "services",
            labels: &[],
            description: "How many services this agent holds as a keeper. A keeper is a client \
                agent that answers lookups from other agents when no server does. Only keepers \
                export this metric.",
        },
    ],
};

const HTTP: Group = Group {
    title: "The HTTP API",
    introduction: "Every agent exports these metrics for the requests that it receives. A metric \
        with the label `service` has a separate series for each of up to 1,024 services, and \
        counts all further services as `other`. A name disappears after an hour without requests.",
    prometheus_prefix: "consul_",
    metrics: &[
        Metric {
            name: "api.http",
            metric_type: Summary,
            unit: "milliseconds",
            labels: &["method", "path"],
            description: "The time to answer a request, including the time that a blocking query \
                waits. The label `path` names the endpoint: `v1.kv._` stands for everything below \
                `/v1/kv/`.",
        },
        Metric {
            name: "cache.fetch_success",
            metric_type: Counter,
            unit: "requests",
            labels: &["result_not_modified"],
            description: "The requests with `?cached` that the agent could not answer from its \
                cache. The label `result_not_modified` is always `false`.",
        },
        Metric {
            name: "catalog.service.query",
            metric_type: Counter,
            unit: "requests",
            labels: &["service"],
            description: "The successful requests to `/v1/catalog/service/NAME`.",
        },
        Metric {
            name: "catalog.service.not-found",
            metric_type: Counter,
            unit: "requests",
            labels: &["service"],
            description: "The requests to `/v1/catalog/service/NAME` that found no instance.",
        },
        Metric {
            name: "catalog.connect.query",
            metric_type: Counter,
            unit: "requests",
            labels: &["service"],
            description: "The successful requests to `/v1/catalog/connect/NAME`.",
        },
        Metric {
            name: "catalog.connect.not-found",
            metric_type: Counter,
            unit: "requests",
            labels: &["service"],
            description: "The requests to `/v1/catalog/connect/NAME` that found no instance.",
        },
        Metric {
            name: "health.service.query",
            metric_type: Counter,
            unit: "requests",
            labels: &["service"],
            description: "The successful requests to `/v1/health/service/NAME`.",
        },
        Metric {
            name: "health.service.not-found",
            metric_type: Counter,
            unit: "requests",
            labels: &["service"],
            description: "The requests to `/v1/health/service/NAME` that found no instance.",
        },
        Metric {
            name: "health.connect.query",
            metric_type: Counter,
            unit: "requests",
            labels: &["service"],
            description: "The successful requests to `/v1/health/connect/NAME`.",
        },
        Metric {
            name: "health.connect.not-found",
            metric_type: Counter,
            unit: "requests",
            labels: &["service"],
            description: "The requests to `/v1/health/connect/NAME` that found no instance.",
        },
    ],
};

const CATALOG: Group = Group {
    title: "Catalog endpoints",
    introduction: "Every agent has three counters for each of these endpoints: for all requests, \
        for successes and for server errors. The label `node` is the agent's own name.",
    prometheus_prefix: "consul_",
    metrics: &[
        Metric {
            name: "client.api.catalog_register",
            metric_type: Counter,
            unit: "requests",
            labels: &["node"],
            description: "All requests to `/v1/catalog/register`.",
        },
        Metric {
            name: "client.api.success.catalog_register",
            metric_type: Counter,
            unit: "requests",
            labels: &["node"],
            description: "The requests to `/v1/catalog/register` that succeeded.",
        },
        Metric {
            name: "client.rpc.error.catalog_register",
            metric_type: Counter,
            unit: "requests",
            labels: &["node"],
            description: "The requests to `/v1/catalog/register` that got a 5xx status.",
        },
        Metric {
            name: "client.api.catalog_deregister",
            metric_type: Counter,
            unit: "requests",
            labels: &["node"],
            description: "All requests to `/v1/catalog/deregister`.",
        },
        Metric {
            name: "client.api.success.catalog_deregister",
            metric_type: Counter,
            unit: "requests",
            labels: &["node"],
            description: "The requests to `/v1/catalog/deregister` that succeeded.",
        },
        Metric {
            name: "client.rpc.error.catalog_deregister",
            metric_type: Counter,
            unit: "requests",
            labels: &["node"],
            description: "The requests to `/v1/catalog/deregister` that got a 5xx status.",
        },
        Metric {
            name: "client.api.catalog_datacenters",
            metric_type: Counter,
            unit: "requests",
            labels: &["node"],
            description: "All requests to `/v1/catalog/datacenters`.",
        },
        Metric {
            name: "client.api.success.catalog_datacenters",
            metric_type: Counter,
            unit: "requests",
            labels: &["node"],
            description: "The requests to `/v1/catalog/datacenters` that succeeded.",
        },
        Metric {
            name: "client.rpc.error.catalog_datacenters",
            metric_type: Counter,
            unit: "requests",
            labels: &["node"],
            description: "The requests to `/v1/catalog/datacenters` that got a 5xx status.",
        },
        Metric {
            name: "client.api.catalog_nodes",
            metric_type: Counter,
            unit: "requests",
            labels: &["node"],
            description: "All requests to `/v1/catalog/nodes`.",
        },
        Metric {
            name: "client.api.success.catalog_nodes",
            metric_type: Counter,
            unit: "requests",
            labels: &["node"],
            description: "The requests to `/v1/catalog/nodes` that succeeded.",
        },
        Metric {
            name: "client.rpc.error.catalog_nodes",
            metric_type: Counter,
            unit: "requests",
            labels: &["node"],
            description: "The requests to `/v1/catalog/nodes` that got a 5xx status.",
        },
        Metric {
            name: "client.api.catalog_services",
            metric_type: Counter,
            unit: "requests",
            labels: &["node"],
            description: "All requests to `/v1/catalog/services`.",
        },
        Metric {
            name: "client.api.success.catalog_services",
            metric_type: Counter,
            unit: "requests",
            labels: &["node"],
            description: "The requests to `/v1/catalog/services` that succeeded.",
        },
        Metric {
            name: "client.rpc.error.catalog_services",
            metric_type: Counter,
            unit: "requests",
            labels: &["node"],
            description: "The requests to `/v1/catalog/services` that got a 5xx status.",
        },
        Metric {
            name: "client.api.catalog_service_nodes",
            metric_type: Counter,
            unit: "requests",
            labels: &["node"],
            description: "All requests to `/v1/catalog/service/NAME`.",
        },
        Metric {
            name: "client.api.success.catalog_service_nodes",
            metric_type: Counter,
            unit: "requests",
            labels: &["node"],
            description: "The requests to `/v1/catalog/service/NAME` that succeeded.",
        },
        Metric {
            name: "client.rpc.error.catalog_service_nodes",
            metric_type: Counter,
            unit: "requests",
            labels: &["node"],
            description: "The requests to `/v1/catalog/service/NAME` that got a 5xx status.",
        },
        Metric {
            name: "client.api.catalog_node_services",
            metric_type: Counter,
            unit: "requests",
            labels: &["node"],
            description: "All requests to `/v1/catalog/node/NODE`.",
        },
        Metric {
            name: "client.api.success.catalog_node_services",
            metric_type: Counter,
            unit: "requests",
            labels: &["node"],
            description: "The requests to `/v1/catalog/node/NODE` that succeeded.",
        },
        Metric {
            name: "client.rpc.error.catalog_node_services",
            metric_type: Counter,
            unit: "requests",
            labels: &["node"],
            description: "The requests to `/v1/catalog/node/NODE` that got a 5xx status.",
        },
        Metric {
            name: "client.api.catalog_node_service_list",
            metric_type: Counter,
            unit: "requests",
            labels: &["node"],
            description: "All requests to `/v1/catalog/node-services/NODE`.",
        },
        Metric {
            name: "client.api.success.catalog_node_service_list",
            metric_type: Counter,
            unit: "requests",
            labels: &["node"],
            description: "The requests to `/v1/catalog/node-services/NODE` that succeeded.",
        },
        Metric {
            name: "client.rpc.error.catalog_node_service_list",
            metric_type: Counter,
            unit: "requests",
            labels: &["node"],
            description: "The requests to `/v1/catalog/node-services/NODE` that got a 5xx status.",
        },
    ],
};

const DNS: Group = Group {
    title: "DNS",
    introduction: "Every agent that serves DNS exports these metrics. The label `node` is the \
        agent's own name.",
    prometheus_prefix: "consul_",
    metrics: &[
        Metric {
            name: "dns.domain_query",
            metric_type: Summary,
            unit: "milliseconds",
            labels: &["node"],
            description: "The time to answer a query for a name in Tribune's domain. Use the \
                summary's count for the number of queries.",
        },
        Metric {
            name: "dns.ptr_query",
            metric_type: Summary,
            unit: "milliseconds",
            labels: &["node"],
            description: "The time to answer a reverse lookup.",
        },
        Metric {
            name: "dns.stale_queries",
            metric_type: Counter,
            unit: "queries",
            labels: &[],
            description: "The queries that were answered while the datacenter had no leader, so \
                that the answer may have been out of date.",
        },
    ],
};

const CERTIFICATES: Group = Group {
    title: "Certificates",
    introduction: "An agent exports these metrics for the certificates that it uses. The time \
        until an expiry stays at 0 once the certificate has expired.",
    prometheus_prefix: "consul_",
    metrics: &[
        Metric {
            name: "certificate.expiry",
            metric_type: Gauge,
            unit: "seconds",
            labels: &["usage", "file", "subject"],
            description: "The time until a certificate expires. The label `usage` says what the \
                certificate is for, such as `https`, `internal_rpc` or `auto_encrypt`.",
        },
        Metric {
            name: "certificate.expires_soon",
            metric_type: Gauge,
            unit: "0 or 1",
            labels: &["usage", "file", "subject"],
            description: "1 if a certificate expires within 30 days, or has expired. For a \
                certificate from `auto_encrypt`, the value is 1 only when its renewal is long \
                overdue.",
        },
        Metric {
            name: "agent.tls.cert.expiry",
            metric_type: Gauge,
            unit: "seconds",
            labels: &[],
            description: "The time until the first of the agent's own certificates expires. CA \
                certificates and those of load balancers do not count.",
        },
        Metric {
            name: "mesh.active-root-ca.expiry",
            metric_type: Gauge,
            unit: "seconds",
            labels: &["datacenter"],
            description: "The time until the active root of the built-in CA expires. Only servers \
                export this metric.",
        },
        Metric {
            name: "mesh.active-signing-ca.expiry",
            metric_type: Gauge,
            unit: "seconds",
            labels: &["datacenter"],
            description: "The same value as `mesh.active-root-ca.expiry`. Consul has both names.",
        },
    ],
};

const XDS: Group = Group {
    title: "Envoy and gRPC clients",
    introduction: "Agents export these metrics about xDS, the protocol with which they configure \
        Envoy and gRPC applications.",
    prometheus_prefix: "consul_",
    metrics: &[
        Metric {
            name: "xds.server.streams",
            metric_type: Gauge,
            unit: "streams",
            labels: &[],
            description: "The xDS clients that are connected to this agent.",
        },
        Metric {
            name: "xds.server.rejecting",
            metric_type: Gauge,
            unit: "streams",
            labels: &[],
            description: "The connected clients that currently reject a part of their \
                configuration. The agent's log gives the reason.",
        },
        Metric {
            name: "xds.server.updates",
            metric_type: Counter,
            unit: "updates",
            labels: &[],
            description: "The configuration updates that this agent has sent.",
        },
        Metric {
            name: "xds.server.rejections",
            metric_type: Counter,
            unit: "updates",
            labels: &[],
            description: "The configuration updates that clients have rejected.",
        },
    ],
};

const BALANCERS: Group = Group {
    title: "Load balancers",
    introduction: "An agent exports these metrics for the [load \
        balancers](../user/load-balancing.md) that it runs. `tribune lb` exports them with the \
        prefix `tribune_` instead of `consul_`. The label `balancer` is the address that the \
        balancer listens on, and `instance` has the form `NODE/ID`.",
    prometheus_prefix: "consul_",
    metrics: &[
        Metric {
            name: "load_balancer.requests",
            metric_type: Gauge,
            unit: "requests",
            labels: &["balancer", "service", "instance"],
            description: "The requests that the balancer has sent to an instance since it first \
                saw that instance. Although its type is gauge, the value is a running total.",
        },
        Metric {
            name: "load_balancer.errors",
            metric_type: Gauge,
            unit: "requests",
            labels: &["balancer", "service", "instance"],
            description: "The requests to an instance that got no response, or one with status \
                502, 503 or 504. Although its type is gauge, the value is a running total.",
        },
        Metric {
            name: "load_balancer.open_requests",
            metric_type: Gauge,
            unit: "requests",
            labels: &["balancer", "service", "instance"],
            description: "The requests or TCP connections to an instance that are in progress.",
        },
        Metric {
            name: "load_balancer.in_use",
            metric_type: Gauge,
            unit: "0 or 1",
            labels: &["balancer", "service", "instance"],
            description: "1 if the balancer currently sends requests to the instance. `tribune \
                why service` explains a 0.",
        },
        Metric {
            name: "load_balancer.p50_seconds",
            metric_type: Gauge,
            unit: "seconds",
            labels: &["balancer", "service", "instance"],
            description: "The median time until an instance's response headers arrived, over the \
                last minute. The value is 0 if there were no requests.",
        },
        Metric {
            name: "load_balancer.p99_seconds",
            metric_type: Gauge,
            unit: "seconds",
            labels: &["balancer", "service", "instance"],
            description: "The 99th percentile of the time until an instance's response headers \
                arrived, over the last minute. The value is 0 if there were no requests.",
        },
        Metric {
            name: "load_balancer.failing",
            metric_type: Gauge,
            unit: "0 or 1",
            labels: &["balancer"],
            description: "1 if requests fail because a load balancer that acts as a [front \
                door](../user/front-door/README.md) cannot read the catalog, or lacks the \
                certificate that it needs to call services in the mesh.",
        },
        Metric {
            name: "load_balancer.outdated",
            metric_type: Gauge,
            unit: "0 or 1",
            labels: &["balancer"],
            description: "1 if a load balancer that acts as a [front \
                door](../user/front-door/README.md) still serves requests, but cannot update its \
                routes from service tags or renew its certificate for the mesh.",
        },
        Metric {
            name: "load_balancer.closed_routes",
            metric_type: Gauge,
            unit: "routes",
            labels: &["balancer"],
            description: "The routes that a load balancer has disabled because it refuses the \
                service tags that define them. They answer with status 503, and `tribune lb \
                routes` shows the reasons.",
        },
        Metric {
            name: "load_balancer.refused_tags",
            metric_type: Gauge,
            unit: "warnings",
            labels: &["balancer"],
            description: "The number of warnings about service tags that made a load balancer \
                disable a route, which then answers 503, or ignore the route. A service is not \
                counted if `allowed_hosts` allows it no host.",
        },
        Metric {
            name: "load_balancer.responses",
            metric_type: Gauge,
            unit: "responses",
            labels: &["balancer", "route", "service", "code"],
            description: "The responses that a front door has sent for a route, by status code. \
                The value is a running total, which begins again when the route changes.",
        },
        Metric {
            name: "load_balancer.certificate_expiry",
            metric_type: Gauge,
            unit: "seconds",
            labels: &["balancer", "name", "file"],
            description: "The time until a certificate of a front door expires. The label `name` \
                is its first name, and `file` is empty for a certificate from ACME.",
        },
    ],
};

const SIDECARS: Group = Group {
    title: "Sidecar proxies",
    introduction: "The [built-in proxy](../user/mesh/operating.md) exports these metrics itself, \
        without authentication. Envoy has its own metrics instead. A call is an HTTP request or a \
        TCP connection. The label `listener` is `inbound`, `upstream`, `ingress` or `exposed`. \
        The labels `source` and `destination` name the calling and the called service, and \
        `source` is empty for a caller without a certificate.",
    prometheus_prefix: "",
    metrics: &[
        Metric {
            name: "tribune_proxy_requests_total",
            metric_type: Counter,
            unit: "calls",
            labels: &["listener", "source", "destination"],
            description: "The calls that the proxy has allowed, including those that then failed.",
        },
        Metric {
            name: "tribune_proxy_errors_total",
            metric_type: Counter,
            unit: "calls",
            labels: &["listener", "source", "destination"],
            description: "The calls that failed, for example with a 5xx status or a response that \
                broke off. Denied calls are not errors.",
        },
        Metric {
            name: "tribune_proxy_denied_total",
            metric_type: Counter,
            unit: "calls",
            labels: &["listener", "source", "destination"],
            description: "The calls that intentions have denied.",
        },
        Metric {
            name: "tribune_proxy_instance_requests_total",
            metric_type: Counter,
            unit: "calls",
            labels: &["service", "address"],
            description: "The calls that the proxy has sent to one instance of a service.",
        },
        Metric {
            name: "tribune_proxy_instance_errors_total",
            metric_type: Counter,
            unit: "calls",
            labels: &["service", "address"],
            description: "The calls to one instance that got no response, or one with status 502, \
                503 or 504.",
        },
        Metric {
            name: "tribune_proxy_instance_open_requests",
            metric_type: Gauge,
            unit: "calls",
            labels: &["service", "address"],
            description: "The calls to one instance that are in progress.",
        },
        Metric {
            name: "tribune_proxy_certificate_expiry_timestamp_seconds",
            metric_type: Gauge,
            unit: "Unix time in seconds",
            labels: &["service"],
            description: "When the proxy's certificate for a service expires, or 0 if the proxy \
                has none yet.",
        },
    ],
};

const RUNTIME: Group = Group {
    title: "The agent's runtime",
    introduction: "Every agent exports these metrics. They have the names of Consul's metrics \
        about the Go runtime, and hold the closest equivalent.",
    prometheus_prefix: "consul_",
    metrics: &[
        Metric {
            name: "runtime.alloc_bytes",
            metric_type: Gauge,
            unit: "bytes",
            labels: &[],
            description: "The agent's resident memory.",
        },
        Metric {
            name: "runtime.sys_bytes",
            metric_type: Gauge,
            unit: "bytes",
            labels: &[],
            description: "The agent's virtual memory. Much of it is only reserved, so watch \
                `runtime.alloc_bytes` instead.",
        },
        Metric {
            name: "runtime.num_goroutines",
            metric_type: Gauge,
            unit: "tasks",
            labels: &[],
            description: "The asynchronous tasks that exist in the agent.",
        },
        Metric {
            name: "runtime.heap_objects",
            metric_type: Gauge,
            unit: "always 0",
            labels: &[],
            description: "Tribune does not count the objects on its heap.",
        },
        Metric {
            name: "runtime.total_gc_pause_ns",
            metric_type: Gauge,
            unit: "always 0",
            labels: &[],
            description: "Tribune has no garbage collector, so it never pauses for one.",
        },
        Metric {
            name: "runtime.total_gc_runs",
            metric_type: Gauge,
            unit: "always 0",
            labels: &[],
            description: "Tribune has no garbage collector, so there are no runs to count.",
        },
    ],
};

const PROCESS: Group = Group {
    title: "The process",
    introduction: "Agents and `tribune lb` export these standard metrics, in the Prometheus \
        format only. They have no prefix, and filters do not apply to them. A metric is left out \
        if the operating system does not provide it.",
    prometheus_prefix: "",
    metrics: &[
        Metric {
            name: "process_cpu_seconds_total",
            metric_type: Counter,
            unit: "seconds",
            labels: &[],
            description: "The processor time that the process has used.",
        },
        Metric {
            name: "process_resident_memory_bytes",
            metric_type: Gauge,
            unit: "bytes",
            labels: &[],
            description: "The resident memory of the process.",
        },
        Metric {
            name: "process_virtual_memory_bytes",
            metric_type: Gauge,
            unit: "bytes",
            labels: &[],
            description: "The virtual memory of the process.",
        },
        Metric {
            name: "process_open_fds",
            metric_type: Gauge,
            unit: "file descriptors",
            labels: &[],
            description: "The files and sockets that the process has open.",
        },
        Metric {
            name: "process_max_fds",
            metric_type: Gauge,
            unit: "file descriptors",
            labels: &[],
            description: "How many files and sockets the process may have open.",
        },
        Metric {
            name: "process_start_time_seconds",
            metric_type: Gauge,
            unit: "Unix time in seconds",
            labels: &[],
            description: "When the process started.",
        },
    ],
};

const HOST: Group = Group {
    title: "The machine",
    introduction: "An agent exports these metrics if you set `telemetry.enable_host_metrics`. The \
        disk metrics describe the file system of the data directory, or of `/` if there is no \
        data directory. The processor metrics cover the time since the metrics were last read, so \
        the first response lacks them.",
    prometheus_prefix: "consul_",
    metrics: &[
        Metric {
            name: "host.cpu.total",
            metric_type: Gauge,
            unit: "percent",
            labels: &["cpu"],
            description: "The share of time in which a processor was not idle.",
        },
        Metric {
            name: "host.cpu.user",
            metric_type: Gauge,
            unit: "percent",
            labels: &["cpu"],
            description: "The share of time in which a processor ran applications.",
        },
        Metric {
            name: "host.cpu.system",
            metric_type: Gauge,
            unit: "percent",
            labels: &["cpu"],
            description: "The share of time in which a processor ran the kernel.",
        },
        Metric {
            name: "host.cpu.idle",
            metric_type: Gauge,
            unit: "percent",
            labels: &["cpu"],
            description: "The share of time in which a processor was idle.",
        },
        Metric {
            name: "host.cpu.iowait",
            metric_type: Gauge,
            unit: "percent",
            labels: &["cpu"],
            description: "The share of time in which a processor waited for input or output, if \
                the operating system reports it.",
        },
        Metric {
            name: "host.memory.total",
            metric_type: Gauge,
            unit: "bytes",
            labels: &[],
            description: "The machine's total memory.",
        },
        Metric {
            name: "host.memory.available",
            metric_type: Gauge,
            unit: "bytes",
            labels: &[],
            description: "The memory that applications can still get, including caches that the \
                kernel can give up.",
        },
        Metric {
            name: "host.memory.free",
            metric_type: Gauge,
            unit: "bytes",
            labels: &[],
            description: "The memory that is not used at all, not even for caches.",
        },
        Metric {
            name: "host.memory.used",
            metric_type: Gauge,
            unit: "bytes",
            labels: &[],
            description: "The memory that is in use.",
        },
        Metric {
            name: "host.memory.used_percent",
            metric_type: Gauge,
            unit: "percent",
            labels: &[],
            description: "The share of the machine's memory that is in use.",
        },
        Metric {
            name: "host.disk.size",
            metric_type: Gauge,
            unit: "bytes",
            labels: &["path"],
            description: "The size of the file system.",
        },
        Metric {
            name: "host.disk.used",
            metric_type: Gauge,
            unit: "bytes",
            labels: &["path"],
            description: "The space that is in use.",
        },
        Metric {
            name: "host.disk.available",
            metric_type: Gauge,
            unit: "bytes",
            labels: &["path"],
            description: "The space that is still available.",
        },
        Metric {
            name: "host.disk.used_percent",
            metric_type: Gauge,
            unit: "percent",
            labels: &["path"],
            description: "How full the file system is.",
        },
        Metric {
            name: "host.disk.inodes_percent",
            metric_type: Gauge,
            unit: "percent",
            labels: &["path"],
            description: "The share of the file system's inodes that are in use.",
        },
        Metric {
            name: "host.uptime",
            metric_type: Gauge,
            unit: "seconds",
            labels: &[],
            description: "The time since the machine started.",
        },
    ],
};
