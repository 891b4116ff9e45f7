//! The result of a probe, which the `why` commands send with `-try`. A probe follows the path of a
//! real request, and records one step for each stage that it reaches.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ProbeStep {
    pub stage: Stage,
    pub result: StepResult,
    /// What happened, for people to read.
    pub detail: String,
}

impl ProbeStep {
    pub fn passed(stage: Stage, detail: impl Into<String>) -> ProbeStep {
        ProbeStep::new(stage, StepResult::Passed, detail.into())
    }

    pub fn failed(stage: Stage, detail: impl Into<String>) -> ProbeStep {
        ProbeStep::new(stage, StepResult::Failed, detail.into())
    }

    pub fn not_tested(stage: Stage, detail: impl Into<String>) -> ProbeStep {
        ProbeStep::new(stage, StepResult::NotTested, detail.into())
    }

    fn new(stage: Stage, result: StepResult, detail: String) -> ProbeStep {
        ProbeStep {
            stage,
            result,
            detail,
        }
    }

    pub fn has_failed(&self) -> bool {
        self.result == StepResult::Failed
    }
}

/// A part of the path of a request. Each kind of probe passes only some of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Stage {
    /// An agent's DNS port returns the instances of the service.
    Dns,
    /// The source's proxy accepts the connection of its application.
    Listener,
    /// A proxy selects an instance. A front door also waits for its response.
    Instance,
    /// The instance's host name is resolved.
    Name,
    Tcp,
    Tls,
    /// A front door finds a route.
    Route,
    /// The route's middlewares, and its redirect or fixed response.
    Middleware,
    Intention,
    /// The destination's proxy connects to its application.
    Application,
    /// Everything after the connection, if a front door does not say how far the probe has come.
    Response,
    /// A stage that only a later version knows.
    #[serde(other)]
    Other,
}

impl Stage {
    pub fn name(self) -> &'static str {
        match self {
            Stage::Dns => "dns",
            Stage::Listener => "listener",
            Stage::Instance => "instance",
            Stage::Name => "name",
            Stage::Tcp => "tcp",
            Stage::Tls => "tls",
            Stage::Route => "route",
            Stage::Middleware => "middleware",
            Stage::Intention => "intention",
            Stage::Application => "application",
            Stage::Response => "response",
            Stage::Other => "other",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StepResult {
    Passed,
    Failed,
    #[serde(other)]
    NotTested,
}
