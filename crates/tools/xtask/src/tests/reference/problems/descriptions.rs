//! The description of every kind of problem, in the order of the page.

use super::Severity::{Critical, CriticalIf, Warning};
use super::{Group, Problem};

pub const GROUPS: &[Group] = &[
    OUTCOMES,
    SERVERS,
    NODES,
    SERVICES,
    MESH,
    BALANCERS,
    CONFIGURATION,
    DATACENTERS,
    CERTIFICATES,
    BACKUPS,
    MIGRATION,
];

const OUTCOMES: Group = Group {
    title: "Failing requests and jobs",
    problems: &[
        Problem {
            kind: "requests-failing",
            severity: CriticalIf("at least half of the recent requests fail on one node"),
            meaning: "DNS lookups of a service, or requests for it at a load balancer, have been \
                failing for at least five seconds. No other problem explains why. The problem \
                shows the last error, and the nodes on which the requests fail.",
            action: "Read the cause. For example, a refused connection means that nothing listens \
                at the registered address and port, even if the health check passes. Run `tribune \
                why service NAME` to compare the catalog with what has happened to real requests.",
            guide: "why.md",
        },
        Problem {
            kind: "service-missing",
            severity: CriticalIf("at least half of the recent requests fail on one node"),
            meaning: "Callers ask DNS, the HTTP API, a load balancer or the mesh for a service \
                that has no instance in the catalog. This happens when a crashed instance has \
                been deregistered, or when a route has a misspelled name. Lookups by DNS or the \
                API count only if the service has existed before.",
            action: "Start and register an instance. If the service is gone on purpose, remove \
                the route, stop the caller, or mute the problem. It ends soon after the last \
                request.",
            guide: "why.md",
        },
        Problem {
            kind: "agent-failing",
            severity: CriticalIf(
                "at least half of the recent requests fail, or the failure makes the catalog \
                    wrong or a port unusable",
            ),
            meaning: "A part of an agent or a load balancer has been failing for at least five \
                seconds, such as its HTTP API, one of its ports, its writes to the catalog or a \
                reload. The field `Part` names the part. The same failure on three or more nodes \
                is one problem.",
            action: "Follow the problem's next step, which depends on the cause. If the cause is \
                unknown, the problem shows the raw error, and the agent's log has the details.",
            guide: "platforms/status.md",
        },
        Problem {
            kind: "reports-missing",
            severity: CriticalIf("the process runs a load balancer, and its agent has not left"),
            meaning: "A load balancer, or an agent that was reporting a failure, has sent no \
                report for ten seconds, and has not said that it is shutting down. It may have \
                crashed, or it may hang. If the agent of a `tribune lb` process has left the \
                cluster, the process may still run, but it gets no updates.",
            action: "See whether the process still runs, read its log, and restart it. If it is \
                gone for good, mute the problem. The servers forget a silent process after an \
                hour.",
            guide: "platforms/status.md",
        },
    ],
};

const SERVERS: Group = Group {
    title: "Servers",
    problems: &[
        Problem {
            kind: "no-servers",
            severity: Critical,
            meaning: "The agent that you asked cannot reach any server of its datacenter. Nothing \
                else can be checked until it does.",
            action: "Read the cause, and run `tribune members` to see whether the servers are \
                alive. The agent's log has the errors of its connections to the server port, 8300 \
                by default. To reload the agent while it has no servers, send it SIGHUP.",
            guide: "when-servers-fail.md",
        },
        Problem {
            kind: "no-leader",
            severity: Critical,
            meaning: "The servers have no leader, or the server that answered cannot reach the \
                leader, so writes fail. A leader that has not answered for four seconds counts as \
                no leader.",
            action: "Follow the problem's next step, which depends on why there is no leader. If \
                servers have failed, start them again. A majority of the servers must be able to \
                reach each other.",
            guide: "when-servers-fail.md",
        },
        Problem {
            kind: "server-unhealthy",
            severity: CriticalIf(
                "the cluster cannot afford to lose another server, or a service has lost its last \
                    healthy instance with this server",
            ),
            meaning: "A server does not answer, answers late, or is behind the leader's log. A \
                server that was healthy has eight seconds to restart before it is reported.",
            action: "Start or repair that server before you stop any other. `tribune operator \
                autopilot state` shows the health of each server.",
            guide: "when-servers-fail.md",
        },
        Problem {
            kind: "disk-failing",
            severity: CriticalIf(
                "the disk is a server's, and the cluster cannot afford to lose another server",
            ),
            meaning: "An agent cannot write to its data directory or to a log file, for example \
                because the disk is full, read-only or stalled. A server is also reported if its \
                disk has less than 16 MiB free.",
            action: "Free some space or repair the disk, but do not delete the agent's own files. \
                The agent's log has the details.",
            guide: "when-servers-fail.md",
        },
        Problem {
            kind: "too-few-servers",
            severity: Warning,
            meaning: "The cluster has exactly two voting servers, which cannot survive the loss \
                of either, or it has fewer than `bootstrap_expect`. A single voter is also \
                reported while gossip still lists failed servers of its cluster.",
            action: "Add a server. If you removed servers on purpose, keep an odd number, set \
                `bootstrap_expect` to that number, and restart the servers one at a time. Remove \
                failed servers that will not return with `tribune force-leave NODE`.",
            guide: "cluster.md",
        },
        Problem {
            kind: "clock-differs",
            severity: Warning,
            meaning: "An agent's clock differs from the clocks of the others by more than a \
                minute. Agents use their clocks to issue and check certificates and tokens.",
            action: "Correct the clock, and keep it synchronized, for example with NTP.",
            guide: "when-servers-fail.md",
        },
    ],
};

const NODES: Group = Group {
    title: "Nodes",
    problems: &[
        Problem {
            kind: "node-lost",
            severity: Critical,
            meaning: "A node's agent no longer answers gossip, so its service instances count as \
                unhealthy.",
            action: "Start the agent again. If the machine is gone for good, remove it with \
                `tribune force-leave NODE`.",
            guide: "cluster.md",
        },
        Problem {
            kind: "node-cut-off",
            severity: Critical,
            meaning: "A node's agent answers gossip, but cannot use the server port of any \
                server. The agent cannot update the catalog, so the health that the catalog shows \
                for its services may be wrong. Five or more such nodes are reported as one \
                problem.",
            action: "Follow the problem's next step, which depends on the cause that the agent \
                has observed. The agent's log has the exact error. After you correct its \
                configuration, send the agent SIGHUP to reload it.",
            guide: "when-servers-fail.md",
        },
        Problem {
            kind: "node-check-failing",
            severity: CriticalIf("the check is critical"),
            meaning: "A health check of a whole node is not passing. While the check is critical, \
                all instances on that node count as unhealthy.",
            action: "Fix what the check's output reports on that node.",
            guide: "checks.md",
        },
        Problem {
            kind: "token-refused",
            severity: Critical,
            meaning: "The servers refuse a token with which an agent writes its node, services or \
                checks, so the catalog may be wrong about that node. The agent tries again every \
                five seconds.",
            action: "Replace the token that the cause names, or register the service again with a \
                valid token. If the cause names no token, find it with `tribune acl report`.",
            guide: "access/README.md",
        },
        Problem {
            kind: "node-maintenance",
            severity: Warning,
            meaning: "A node is in maintenance mode, so clients do not get its instances.",
            action: "When the work is done, run `tribune maint -disable -node=NODE`.",
            guide: "nodes/maintenance.md",
        },
        Problem {
            kind: "releases-differ",
            severity: Warning,
            meaning: "The agents run different releases of Tribune. This is normal during an \
                upgrade.",
            action: "Finish the upgrade, servers first. `tribune members` shows the release of \
                each agent.",
            guide: "cluster.md",
        },
    ],
};

const SERVICES: Group = Group {
    title: "Services",
    problems: &[
        Problem {
            kind: "service-failing",
            severity: CriticalIf("the service has no healthy instance left"),
            meaning: "A health check of one or more instances of a service is not passing. A new \
                or restarted instance has up to 15 seconds to pass before it is reported, unless \
                requests fail because of it. While another instance is usable, a new one has five \
                minutes.",
            action: "Fix what the check's output reports. `tribune why service NAME` shows which \
                instances clients still get.",
            guide: "checks.md",
        },
        Problem {
            kind: "check-flapping",
            severity: Warning,
            meaning: "The status of a check has changed at least four times in ten minutes. \
                A few restarts or outages of an instance do not count.",
            action: "Find out why the result changes. To tolerate short failures, raise the \
                check's `failures_before_critical`.",
            guide: "checks.md",
        },
        Problem {
            kind: "service-maintenance",
            severity: Warning,
            meaning: "One or more instances of a service are in maintenance mode, so clients do \
                not get them. This is reported after five minutes, or at once if no other \
                instance is usable.",
            action: "When the work is done, run `tribune maint -disable -node=NODE -service=ID`.",
            guide: "nodes/maintenance.md",
        },
        Problem {
            kind: "service-drained",
            severity: Warning,
            meaning: "Someone has drained one or more instances of a service, to take them out of \
                use. This is reported after five minutes, or at once if no other \
                instance is usable.",
            action: "When the work is done, run `tribune services undrain -node=NODE ID`, or end \
                the drain in the web UI.",
            guide: "nodes/maintenance.md",
        },
    ],
};

const MESH: Group = Group {
    title: "The service mesh",
    problems: &[
        Problem {
            kind: "sidecar-failing",
            severity: CriticalIf("the service has no healthy sidecar left"),
            meaning: "A health check of a service's sidecar proxy is failing, usually because the \
                proxy is not running.",
            action: "Start the proxy on that node, or read its log.",
            guide: "mesh/operating.md",
        },
        Problem {
            kind: "proxy-failing",
            severity: CriticalIf("all usable instances of the service are affected"),
            meaning: "A proxy hangs or cannot open one of its ports. Its health check still \
                passes, so callers keep using it.",
            action: "Restart a proxy that hangs. If a port is taken, free it or choose another.",
            guide: "mesh/operating.md",
        },
        Problem {
            kind: "proxy-outdated",
            severity: Warning,
            meaning: "A proxy is running, but its configuration or its certificate is out of \
                date.",
            action: "Fix the cause that the problem gives. If the proxy's token is no longer \
                valid, restart the proxy with a new one.",
            guide: "mesh/operating.md",
        },
        Problem {
            kind: "calls-failing",
            severity: Critical,
            meaning: "Proxies report that calls to a service fail, and no other problem explains \
                why. Only the built-in proxy reports its calls; Envoy does not.",
            action: "Run `tribune why connection CALLER SERVICE` to find the step at which the \
                calls fail. For a service in another datacenter, run `tribune status \
                -datacenter=NAME`.",
            guide: "why.md",
        },
        Problem {
            kind: "calls-denied",
            severity: Warning,
            meaning: "Intentions denied at least three calls from one service to another in the \
                last minute. The problem lasts as long as the intentions deny that caller \
                outright. If they decide for each request, by HTTP rules, it lasts as long as \
                they deny 90% of the calls.",
            action: "If the calls are wanted, allow them with an intention. Otherwise, remove the \
                upstream from the caller.",
            guide: "mesh/intentions.md",
        },
    ],
};

const BALANCERS: Group = Group {
    title: "Load balancers",
    problems: &[
        Problem {
            kind: "balancer-failing",
            severity: CriticalIf("the balancer cannot serve some or all of its routes"),
            meaning: "A front door (a load balancer that routes by its settings and by service \
                tags) cannot read the catalog, or cannot get or renew its certificate for the \
                mesh. It may still be serving the routes that it already knows. The usual cause \
                is that its ACL token is rejected or lacks a permission.",
            action: "Fix the cause that the problem gives. `tribune lb routes -node=NODE` shows \
                the state of the balancer, which tries again by itself.",
            guide: "front-door/README.md",
        },
        Problem {
            kind: "balancer-tags",
            severity: Warning,
            meaning: "A load balancer refuses the tags with which a service defines its routes. \
                It has either disabled those routes, so that they answer 503, or ignored them.",
            action: "Run `tribune lb routes -node=NODE` to see the reason. Correct the service's \
                tags, or the balancer's settings.",
            guide: "front-door/README.md",
        },
        Problem {
            kind: "balancer-certificate",
            severity: CriticalIf("the certificate has expired or expires today, in UTC"),
            meaning: "A load balancer cannot order or read a certificate, or has one that will \
                expire soon.",
            action: "Fix the cause that the problem gives, or replace the certificate's file. The \
                balancer tries again by itself.",
            guide: "front-door/certificates.md",
        },
    ],
};

const CONFIGURATION: Group = Group {
    title: "Application configuration",
    problems: &[
        Problem {
            kind: "configuration-refused",
            severity: Warning,
            meaning: "One or more nodes cannot apply the keys under a prefix, for example because \
                a `check` command rejects the new files.",
            action: "Run `tribune kv applied PREFIX` to see each node's error. Then push a \
                correction, or revert the change with `tribune kv undo`.",
            guide: "configuration/nodes.md",
        },
        Problem {
            kind: "rollout-failed",
            severity: Warning,
            meaning: "A staged rollout of keys has failed. The problem is reported until you \
                write or push those keys again, or for about an hour.",
            action: "Run `tribune kv steps PREFIX` to see where the rollout stopped. Correct the \
                keys, and push them again.",
            guide: "configuration/push.md",
        },
    ],
};

const DATACENTERS: Group = Group {
    title: "Datacenters",
    problems: &[
        Problem {
            kind: "datacenter-unreachable",
            severity: CriticalIf(
                "this datacenter replicates data from that one, or you asked for the status of \
                    that one",
            ),
            meaning: "No server of another datacenter answers.",
            action: "Check that its servers are running, and test the links to them with `tribune \
                why datacenter NAME`.",
            guide: "datacenters/README.md",
        },
        Problem {
            kind: "datacenter-no-leader",
            severity: CriticalIf("this datacenter replicates data from that one"),
            meaning: "The servers of another datacenter answer, but have no leader.",
            action: "Run `tribune status -datacenter=NAME` to find the servers that have failed \
                there, and start them again.",
            guide: "when-servers-fail.md",
        },
        Problem {
            kind: "datacenter-name-shared",
            severity: Critical,
            meaning: "Several separate clusters use the same datacenter name.",
            action: "Run `tribune operator datacenters`, and stop or rename all but one of those \
                clusters.",
            guide: "datacenters/README.md",
        },
        Problem {
            kind: "primary-disputed",
            severity: Critical,
            meaning: "The datacenters disagree about which of them is the primary. A token or \
                intention that you delete in one keeps working in another.",
            action: "Run `tribune operator datacenters` to see which primary each datacenter \
                names. Then finish moving the primary, or choose one with `tribune operator \
                promote`.",
            guide: "datacenters/primary.md",
        },
        Problem {
            kind: "copy-failing",
            severity: CriticalIf("replication fails with an error and the replica is behind"),
            meaning: "Replication of tokens, configuration entries or keys from another \
                datacenter fails or does not keep up.",
            action: "Run `tribune why datacenter NAME` to test the links, and check the token in \
                `acl.tokens.replication`.",
            guide: "datacenters/copies.md",
        },
        Problem {
            kind: "copy-differs",
            severity: Warning,
            meaning: "After a restore or the promotion of a new primary, some keys, tokens or \
                configuration entries in this datacenter no longer match the datacenter that they \
                are replicated from. There, they are missing or different. That datacenter \
                reports the problem too, with an ID that ends in `/copy`.",
            action: "Run `tribune operator copies` to see the differences, and choose which \
                version to keep.",
            guide: "datacenters/copies.md",
        },
    ],
};

const CERTIFICATES: Group = Group {
    title: "Certificates",
    problems: &[
        Problem {
            kind: "certificate-expiring",
            severity: CriticalIf("the certificate has expired or expires today, in UTC"),
            meaning: "A certificate that an agent uses expires within 30 days, or has expired. A \
                certificate from `auto_encrypt` is reported only when its renewal is long \
                overdue.",
            action: "Run `tribune operator certificates` on that node to find the file. Replace \
                the file, and send the agent SIGHUP. For `auto_encrypt`, the agent's log says why \
                the renewal fails.",
            guide: "security/README.md",
        },
        Problem {
            kind: "ca-expiring",
            severity: CriticalIf("the root has expired or expires today, in UTC"),
            meaning: "The root certificate of the built-in CA expires soon. The leader normally \
                replaces the root halfway through its lifetime, but has not done so.",
            action: "Replace the root with `tribune operator certificates -rotate`. If that \
                fails, the error says why.",
            guide: "security/README.md",
        },
        Problem {
            kind: "ca-not-valid-yet",
            severity: Critical,
            meaning: "The root certificate of the built-in CA is valid only from a time in the \
                future, so a server's clock is wrong, or was wrong when the root was created.",
            action: "Check the servers' clocks. Once they are right, replace the root with \
                `tribune operator certificates -rotate`.",
            guide: "when-servers-fail.md",
        },
        Problem {
            kind: "old-root-kept",
            severity: Warning,
            meaning: "The primary datacenter keeps trusting an old root of the built-in CA, \
                because a datacenter that does not answer may still use that root.",
            action: "Bring that datacenter back. If it is gone for good, run `tribune operator \
                remove-datacenter NAME`.",
            guide: "security/README.md",
        },
    ],
};

const BACKUPS: Group = Group {
    title: "Backups",
    problems: &[
        Problem {
            kind: "backup-failed",
            severity: Warning,
            meaning: "The last scheduled backup failed.",
            action: "Run `tribune operator backup` to see the error, and repair the destination. \
                The leader tries again within a minute.",
            guide: "backup.md",
        },
        Problem {
            kind: "backup-late",
            severity: Warning,
            meaning: "Two intervals have passed without a scheduled backup, and no attempt has \
                reported a failure. This happens if the current leader has no `backup` block.",
            action: "Give every server the same `backup` block, and read the leader's log.",
            guide: "backup.md",
        },
    ],
};

const MIGRATION: Group = Group {
    title: "Migration from Consul",
    problems: &[
        Problem {
            kind: "standby",
            severity: CriticalIf("none of Consul's servers is running"),
            meaning: "This cluster is in standby, and accepts no writes. This is normal before a \
                migration from Consul, and after a rollback.",
            action: "If a migration is under way, finish it with `tribune migrate run`, or roll \
                it back with `tribune migrate back`. If the cluster has no data and Consul is \
                gone, restore a backup, and run `tribune operator mode -set=serving`.",
            guide: "migration/troubleshooting.md",
        },
        Problem {
            kind: "consul-servers",
            severity: Critical,
            meaning: "Consul's servers are running in the same gossip pool, although this cluster \
                is not in standby, the mode in which it refuses writes during a migration. \
                Requests from the agents that choose those servers fail. If there are enough \
                Consul servers to elect a leader, this cluster accepts no writes.",
            action: "Stop Consul's servers, and keep them from starting again.",
            guide: "migration/troubleshooting.md",
        },
        Problem {
            kind: "consul-agents-unserved",
            severity: CriticalIf("Consul's agents can use none of this cluster's servers"),
            meaning: "The gossip pool has client agents of Consul, but not all of this cluster's \
                servers accept their requests. The problem is also reported if those agents use \
                another Tribune cluster in the same pool, or would do so after a migration.",
            action: "Set `serve_consul_agents` on every server, and check that `tribune operator \
                mode` shows `serving`. If two Tribune clusters share the gossip pool, stop the \
                servers of the unwanted cluster, and run `tribune force-leave` for each of those \
                servers.",
            guide: "migration/troubleshooting.md",
        },
        Problem {
            kind: "consul-agent-streams",
            severity: Critical,
            meaning: "A Consul agent tries to use Consul's streaming backend, which Tribune does \
                not offer. That agent's blocking and cached reads of a service's health fail. The \
                problem is reported until two minutes after the last attempt.",
            action: "Set `use_streaming_backend = false` on Consul's agents.",
            guide: "migration/troubleshooting.md",
        },
        Problem {
            kind: "consul-agent-certificate",
            severity: Critical,
            meaning: "A server has refused the certificate of a Consul agent, or has refused to \
                sign a new one. The problem is reported until the agent succeeds, or for two \
                minutes after the last refusal.",
            action: "If you have rebuilt the cluster, restore its backup. Otherwise, search the \
                servers' logs for the agent's name to find the reason.",
            guide: "migration/troubleshooting.md",
        },
    ],
};
