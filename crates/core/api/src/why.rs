//! The answer of `agent/why/service/<name>`: why clients get an instance or not. Consul has no such
//! route. Programs may rely on the kinds of reasons and on their fields.
//! Invariant: `In` is true if and only if there are no reasons.

use serde::{Deserialize, Serialize};

use crate::balancing::BalancedService;
use crate::duration::GoDuration;
use crate::duration::json::as_text;
use crate::json::is_default;

/// The instances of a service, and why clients get each of them or not.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Why {
    pub service: String,
    /// False if neither the catalog nor the answering agent has such a service.
    pub known: bool,
    /// The most similar names of known services, if this one is unknown.
    pub nearest: Vec<String>,
    /// If the service is unknown: its latest removal by the answering agent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub removed: Option<WhyRemoval>,
    /// The setting `dns_config.only_passing`: whether DNS leaves out warnings.
    pub dns_only_passing: bool,
    pub instances: Vec<WhyInstance>,
    /// The number of instances on all pages, if the request has a `limit`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub total: Option<usize>,
    /// The load balancers of the answering agent that serve it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub balancers: Vec<BalancedService>,
}

/// A removal because a check was critical for longer than `DeregisterCriticalServiceAfter`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct WhyRemoval {
    #[serde(rename = "ID")]
    pub id: String,
    #[serde(rename = "CheckID")]
    pub check_id: String,
    #[serde(serialize_with = "as_text")]
    pub ago: GoDuration,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct WhyInstance {
    pub node: String,
    #[serde(rename = "ID")]
    pub id: String,
    /// The address that clients get: the instance's own or its node's.
    pub address: String,
    pub port: i64,
    pub tags: Vec<String>,
    /// Its current weight in DNS. With 0 it is in answers, but clients that use weights avoid
    /// it.
    pub weight: i64,
    /// For health reads with `passing`.
    pub passing: WhyEligibility,
    #[serde(rename = "DNS")]
    pub dns: WhyEligibility,
    pub checks: Vec<WhyCheck>,
}

/// Whether one kind of read returns the instance.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct WhyEligibility {
    pub r#in: bool,
    pub reasons: Vec<Reason>,
    /// Problems that some clients have with the instance although it is in.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

/// Why an instance is left out.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "Kind", rename_all = "kebab-case")]
pub enum Reason {
    /// Its node is in maintenance.
    #[serde(rename_all = "PascalCase")]
    NodeMaintenance { notes: String },
    /// The instance is in maintenance.
    #[serde(rename_all = "PascalCase")]
    ServiceMaintenance { notes: String },
    /// A check of its node is in this state.
    #[serde(rename_all = "PascalCase")]
    NodeCheck {
        #[serde(rename = "CheckID")]
        check_id: String,
        status: String,
    },
    /// A check of its own is in this state.
    #[serde(rename_all = "PascalCase")]
    ServiceCheck {
        #[serde(rename = "CheckID")]
        check_id: String,
        status: String,
    },
    /// The instance lacks this tag of the query.
    #[serde(rename_all = "PascalCase")]
    MissingTag { tag: String },
    /// DNS cannot express its name or its address.
    #[serde(rename_all = "PascalCase")]
    NotForDns { why: String },
    /// The agent has registered it, but not synced it to the catalog yet.
    NotInCatalog,
}

/// A check that concerns an instance.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct WhyCheck {
    #[serde(rename = "CheckID")]
    pub check_id: String,
    pub name: String,
    #[serde(rename = "Type")]
    pub kind: String,
    /// Empty for a check of the node.
    #[serde(rename = "ServiceID")]
    pub service_id: String,
    pub status: String,
    pub output: String,
    pub notes: String,
    /// Its runs, if the answering agent runs the check.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub runs: Option<WhyRuns>,
}

/// The runs of a check. Durations are relative to the time of the answer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct WhyRuns {
    pub results: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last: Option<WhyLastRun>,
    /// How long the current run has taken.
    #[serde(serialize_with = "as_text", skip_serializing_if = "is_default")]
    pub running_for: GoDuration,
    /// The time until its next run.
    #[serde(serialize_with = "as_text", skip_serializing_if = "is_default")]
    pub next_due_in: GoDuration,
    /// The time until a TTL check expires.
    #[serde(serialize_with = "as_text", skip_serializing_if = "is_default")]
    pub expires_in: GoDuration,
    pub successes_in_a_row: u32,
    pub failures_in_a_row: u32,
    /// How often its state has changed.
    pub transitions: u64,
    /// How long it stays in its worse state because it changes too often.
    #[serde(serialize_with = "as_text", skip_serializing_if = "is_default")]
    pub damped_for: GoDuration,
    /// The time until its service is removed, if it stays critical.
    #[serde(serialize_with = "as_text", skip_serializing_if = "is_default")]
    pub removal_in: GoDuration,
    /// True if its state is not synced to the catalog yet.
    pub untold: bool,
    /// The port that it tests, if clients of the service get another one.
    #[serde(skip_serializing_if = "is_default")]
    pub other_port: u16,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct WhyLastRun {
    #[serde(serialize_with = "as_text")]
    pub ago: GoDuration,
    #[serde(serialize_with = "as_text")]
    pub took: GoDuration,
    /// How late the run began.
    #[serde(serialize_with = "as_text")]
    pub late: GoDuration,
    /// Its result, before thresholds and damping.
    pub found: String,
}
