//! The response of `/v1/status/problems`. Agents pass it on as JSON, so a later version may add
//! kinds and fields.

use std::fmt;

use serde::{Deserialize, Serialize};
use tribune_api::json::is_default;
use tribune_api::time::GoTime;

use crate::wording;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Diagnosis {
    pub datacenter: String,
    pub status: Verdict,
    /// The number of problems, with those that are omitted.
    pub total: usize,
    /// The worst comes first.
    pub problems: Vec<Problem>,
    pub omitted: Vec<Omitted>,
    pub unchecked: Vec<Unchecked>,
}

impl Diagnosis {
    pub(crate) fn new(
        datacenter: &str,
        problems: Vec<Problem>,
        omitted: Vec<Omitted>,
        unchecked: Vec<Unchecked>,
    ) -> Diagnosis {
        let status = match problems.first().map(|worst| worst.severity) {
            Some(Severity::Critical) => Verdict::Critical,
            Some(Severity::Warning) => Verdict::Warning,
            None if unchecked.is_empty() => Verdict::Well,
            None => Verdict::Unknown,
        };
        let total = problems.len() + omitted.iter().map(|others| others.count).sum::<usize>();
        Diagnosis {
            datacenter: datacenter.to_owned(),
            status,
            total,
            problems,
            omitted,
            unchecked,
        }
    }

    /// Decodes a response. The crates that read one share this copy of the decoder.
    ///
    /// # Errors
    /// If the bytes are not a diagnosis in JSON.
    pub fn from_json(json: &[u8]) -> serde_json::Result<Diagnosis> {
        serde_json::from_slice(json)
    }

    /// No token exists yet, so the permissions that one lacks would be no reason for anything.
    #[must_use]
    pub fn before_first_election(self) -> Diagnosis {
        let unchecked = Unchecked::new(Area::ALL.to_vec(), UncheckedReason::NoLeader, "");
        Diagnosis::new(
            &self.datacenter,
            self.problems,
            self.omitted,
            vec![unchecked],
        )
    }

    /// The number of such problems, with those that are omitted.
    pub fn count(&self, kind: ProblemKind, severity: Severity) -> usize {
        let listed = self
            .problems
            .iter()
            .map(|problem| (problem.kind, problem.severity, 1));
        let omitted = self
            .omitted
            .iter()
            .map(|rest| (rest.kind, rest.severity, rest.count));
        let matching = listed
            .chain(omitted)
            .filter(|row| (row.0, row.1) == (kind, severity));
        matching.map(|(.., count)| count).sum()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    Well,
    Warning,
    Critical,
    /// No problem was found, but not everything was checked.
    Unknown,
}

/// One cause, with all that follows from it. Fields that do not apply to its kind are left out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Problem {
    /// The same for as long as the problem lasts, and on every server.
    #[serde(rename = "ID")]
    pub id: String,
    pub kind: ProblemKind,
    pub severity: Severity,
    /// One sentence.
    pub summary: String,
    /// It may contain the output of a check, with any characters.
    pub cause: String,
    /// That output alone.
    #[serde(skip_serializing_if = "is_default")]
    pub output: String,
    /// When it began or, if that is unknown, when the server first saw it.
    #[serde(skip_serializing_if = "is_default")]
    pub since: GoTime,
    pub next_step: String,
    /// For a shell.
    #[serde(skip_serializing_if = "is_default")]
    pub command: String,
    #[serde(flatten)]
    pub subject: Subject,
    /// So many of `total` instances have this problem. For a node, `total` is its instances.
    #[serde(skip_serializing_if = "is_default")]
    pub count: usize,
    #[serde(skip_serializing_if = "is_default")]
    pub total: usize,
    #[serde(skip_serializing_if = "is_default")]
    pub is_flapping: bool,
    /// The nodes that have this problem.
    #[serde(skip_serializing_if = "is_default")]
    pub nodes: Names,
    /// The services that it leaves without a healthy instance.
    #[serde(skip_serializing_if = "is_default")]
    pub unavailable: Names,
    /// The services that it affects, but that still have one.
    #[serde(skip_serializing_if = "is_default")]
    pub affected: Names,
    /// The services whose calls fail because of it.
    #[serde(skip_serializing_if = "is_default")]
    pub callers: Names,
    /// How those calls fail, unless that is the cause.
    #[serde(skip_serializing_if = "is_default")]
    pub calls: String,
    /// The copies that do not follow their source because of it.
    #[serde(skip_serializing_if = "is_default")]
    pub copies: Names,
}

/// What a problem is about.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Subject {
    #[serde(skip_serializing_if = "is_default")]
    pub service: String,
    /// With `service_id`, the instance that the cause is about.
    #[serde(skip_serializing_if = "is_default")]
    pub node: String,
    #[serde(rename = "ServiceID", skip_serializing_if = "is_default")]
    pub service_id: String,
    /// The name of a check.
    #[serde(skip_serializing_if = "is_default")]
    pub check: String,
    /// The service whose failing or denied calls the cause is about.
    #[serde(skip_serializing_if = "is_default")]
    pub caller: String,
    /// Another datacenter.
    #[serde(skip_serializing_if = "is_default")]
    pub datacenter: String,
    #[serde(skip_serializing_if = "is_default")]
    pub prefix: String,
    /// The host or the file of a load balancer's certificate.
    #[serde(skip_serializing_if = "is_default")]
    pub certificate: String,
    /// The day on which a certificate expires, in UTC.
    #[serde(skip_serializing_if = "is_default")]
    pub expires: String,
}

/// The first few of some names, and the number of all.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Names {
    pub names: Vec<String>,
    pub count: usize,
}

/// Such as "a, b and 3 more".
impl fmt::Display for Names {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.names.join(", "))?;
        match self.count.saturating_sub(self.names.len()) {
            0 => Ok(()),
            others => write!(out, " and {others} more"),
        }
    }
}

/// The worst comes first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Severity {
    Critical,
    #[default]
    Warning,
}

impl Severity {
    pub fn name(self) -> &'static str {
        match self {
            Severity::Critical => "critical",
            Severity::Warning => "warning",
        }
    }

    pub(crate) fn critical_if(is_critical: bool) -> Severity {
        if is_critical {
            Severity::Critical
        } else {
            Severity::Warning
        }
    }
}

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
    ServiceFailing "service-failing"
    SidecarFailing "sidecar-failing"
    ProxyFailing "proxy-failing"
    BalancerFailing "balancer-failing"
    BalancerTags "balancer-tags"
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

/// Problems beyond the limits of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Omitted {
    pub kind: ProblemKind,
    pub severity: Severity,
    pub count: usize,
}

/// What was not checked, or only in part, for one reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Unchecked {
    pub areas: Vec<Area>,
    pub reason: UncheckedReason,
    /// The permission that is missing, the datacenter that was not asked, or nodes with an Envoy.
    #[serde(default, skip_serializing_if = "is_default")]
    pub detail: String,
    /// All of that in one sentence.
    pub summary: String,
}

impl Unchecked {
    pub(crate) fn new(areas: Vec<Area>, reason: UncheckedReason, detail: &str) -> Unchecked {
        let summary = wording::unchecked(&areas, reason, detail);
        Unchecked {
            areas,
            reason,
            detail: detail.to_owned(),
            summary,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Area {
    Services,
    Nodes,
    Proxies,
    Calls,
    Configuration,
    Servers,
    Disks,
    Backups,
    Certificates,
    Releases,
    Datacenters,
    Copies,
    /// An area of a later version.
    #[serde(other)]
    Other,
}

impl Area {
    pub const ALL: [Area; 12] = [
        Area::Services,
        Area::Nodes,
        Area::Proxies,
        Area::Calls,
        Area::Configuration,
        Area::Servers,
        Area::Disks,
        Area::Backups,
        Area::Certificates,
        Area::Releases,
        Area::Datacenters,
        Area::Copies,
    ];

    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UncheckedReason {
    Permission,
    /// The agent blocks a route that shows the same.
    Blocked,
    NoServers,
    NoLeader,
    LeaderSilent,
    OldServers,
    /// The server that answers lacks recent changes.
    ServerBehind,
    /// A datacenter has joined a moment ago.
    NotAsked,
    /// Some proxies report no calls.
    NotReported,
    /// A reason of a later version.
    #[serde(other)]
    Other,
}
