//! The kinds of problems. Alerts and scripts match their names, so a name keeps its meaning.

use serde::{Deserialize, Serialize};

macro_rules! problem_kinds {
    ($($variant:ident $name:literal)*) => {
        /// In the order in which problems of one severity are listed: causes before effects.
        #[derive(
            Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize,
        )]
        pub enum ProblemKind {
            $(#[serde(rename = $name)] $variant,)*
            /// A kind of a later version.
            #[default]
            #[serde(other, rename = "other")]
            Other,
        }

        impl ProblemKind {
            pub const ALL: &[ProblemKind] = &[$(ProblemKind::$variant),*];

            pub fn name(self) -> &'static str {
                match self {
                    $(ProblemKind::$variant => $name,)*
                    ProblemKind::Other => "other",
                }
            }
        }
    };
}

problem_kinds! {
    NoServers "no-servers"
    NoLeader "no-leader"
    Standby "standby"
    ConsulServers "consul-servers"
    ConsulAgentsUnserved "consul-agents-unserved"
    ConsulAgentStreams "consul-agent-streams"
    ConsulAgentCertificate "consul-agent-certificate"
    ClockDiffers "clock-differs"
    ServerUnhealthy "server-unhealthy"
    DiskFailing "disk-failing"
    TooFewServers "too-few-servers"
    DatacenterUnreachable "datacenter-unreachable"
    DatacenterNoLeader "datacenter-no-leader"
    DatacenterNameShared "datacenter-name-shared"
    PrimaryDisputed "primary-disputed"
    NodeLost "node-lost"
    NodeCutOff "node-cut-off"
    NodeCheckFailing "node-check-failing"
    TokenRefused "token-refused"
    AgentFailing "agent-failing"
    ReportsMissing "reports-missing"
    ServiceMissing "service-missing"
    ServiceFailing "service-failing"
    SidecarFailing "sidecar-failing"
    ProxyFailing "proxy-failing"
    BalancerFailing "balancer-failing"
    BalancerTags "balancer-tags"
    RequestsFailing "requests-failing"
    CallsFailing "calls-failing"
    CallsDenied "calls-denied"
    ProxyOutdated "proxy-outdated"
    ConfigurationRefused "configuration-refused"
    RolloutFailed "rollout-failed"
    CopyFailing "copy-failing"
    CopyDiffers "copy-differs"
    CertificateExpiring "certificate-expiring"
    BalancerCertificate "balancer-certificate"
    CaExpiring "ca-expiring"
    CaNotValidYet "ca-not-valid-yet"
    OldRootKept "old-root-kept"
    BackupFailed "backup-failed"
    BackupLate "backup-late"
    CheckFlapping "check-flapping"
    ReleasesDiffer "releases-differ"
    NodeMaintenance "node-maintenance"
    ServiceMaintenance "service-maintenance"
    ServiceDrained "service-drained"
}
