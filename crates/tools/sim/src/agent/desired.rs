//! The requests of clients in a short form.

use std::time::Duration;

use tribune_agent_core::{Declarations, DeclaredService, Request, TtlUpdate};
use tribune_api::agent::{CheckRegistration, ServiceDefinition};
use tribune_state::catalog::{CheckStatus, NodeRow};

/// The address of all services on the agent.
pub const HOST: &str = "10.0.0.1";

/// A request.
#[derive(Clone, Debug, PartialEq)]
pub enum Desired {
    Register {
        service: DesiredService,
        replace: bool,
    },
    /// The services in the configuration files, sent at each start.
    Declare(Vec<DesiredService>),
    Deregister(String),
    RegisterCheck(DesiredCheck),
    DeregisterCheck(String),
    Ttl {
        check: String,
        status: CheckStatus,
        output: String,
    },
    Maintain {
        service: Option<String>,
        enable: bool,
        reason: String,
    },
    SyncNow,
}

/// A service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DesiredService {
    pub id: String,
    pub name: String,
    pub port: u16,
    pub tags: Vec<String>,
    /// True if the tags in the catalog take precedence.
    pub tag_override: bool,
    /// Registrations with the same version are equal.
    pub version: u64,
    pub checks: Vec<DesiredCheck>,
}

/// A check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DesiredCheck {
    pub id: String,
    /// Empty for a check of the node.
    pub service: String,
    pub version: u64,
    pub kind: Kind,
    pub remove_after: Option<Duration>,
    pub initial: Option<CheckStatus>,
}

/// The kinds of checks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    Ttl(Duration),
    Http(Probe),
    Tcp(Probe),
    /// It has no target of its own, and checks the address of its service.
    ServiceAddress(Probe),
    /// It has the status of another service.
    Alias(String),
    /// It marks a service or the node as in maintenance.
    Maintenance,
}

/// The settings of a check with probes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Probe {
    pub port: u16,
    pub every: Duration,
    pub timeout: Duration,
    /// The successes before passing, the failures before warning, and the failures before critical.
    pub thresholds: [u32; 3],
}

impl Kind {
    /// The settings of the probes, if the check has any.
    pub fn probe(&self) -> Option<&Probe> {
        match self {
            Kind::Http(probe) | Kind::Tcp(probe) | Kind::ServiceAddress(probe) => Some(probe),
            _ => None,
        }
    }

    /// The type of the check in the API.
    pub fn name(&self) -> &'static str {
        match self {
            Kind::Ttl(_) => "ttl",
            Kind::Http(_) => "http",
            Kind::Tcp(_) | Kind::ServiceAddress(_) => "tcp",
            Kind::Alias(_) => "alias",
            Kind::Maintenance => "maintenance",
        }
    }
}

impl DesiredCheck {
    /// True if both describe the same check. Only the initial status may differ.
    pub fn is_same(&self, other: &DesiredCheck) -> bool {
        DesiredCheck {
            initial: other.initial.clone(),
            ..self.clone()
        } == *other
    }

    /// The notes, which contain the version.
    pub fn notes(&self) -> String {
        format!("v{}", self.version)
    }

    fn registration(&self) -> CheckRegistration {
        let mut check = CheckRegistration {
            id: self.id.clone(),
            service_id: self.service.clone(),
            name: format!("check {}", self.id),
            notes: self.notes(),
            status: self
                .initial
                .as_ref()
                .map(|status| status.as_str().to_owned())
                .unwrap_or_default(),
            ..CheckRegistration::default()
        };
        if let Some(after) = self.remove_after {
            check.deregister_critical_service_after = span(after);
        }
        if let Some(probe) = self.kind.probe() {
            check.interval = span(probe.every);
            check.timeout = span(probe.timeout);
            let [success, warning, critical] = probe.thresholds.map(i64::from);
            check.success_before_passing = success;
            check.failures_before_warning = warning;
            check.failures_before_critical = critical;
        }
        match &self.kind {
            Kind::Ttl(ttl) => check.ttl = span(*ttl),
            Kind::Http(probe) => check.http = format!("http://{HOST}:{}/", probe.port),
            Kind::Tcp(probe) => check.tcp = format!("{HOST}:{}", probe.port),
            Kind::Alias(service) => check.alias_service.clone_from(service),
            Kind::ServiceAddress(_) | Kind::Maintenance => {}
        }
        check
    }
}

/// Converts a duration to the format of the API.
fn span<T: std::str::FromStr + Default>(span: Duration) -> T {
    format!("{}ms", span.as_millis())
        .parse()
        .unwrap_or_default()
}

impl DesiredService {
    fn definition(&self) -> ServiceDefinition {
        let checks = self
            .checks
            .iter()
            .map(|check| check.registration().into_definition());
        let mut definition = ServiceDefinition {
            id: self.id.clone(),
            name: self.name.clone(),
            port: i64::from(self.port),
            tags: Some(self.tags.clone()),
            enable_tag_override: self.tag_override,
            ..ServiceDefinition::default()
        };
        definition.address = HOST.to_owned();
        definition.meta = Some([("v".to_owned(), self.version.to_string())].into());
        definition.checks = Some(checks.collect());
        definition
    }

    fn declared(&self) -> DeclaredService {
        DeclaredService {
            definition: self.definition(),
            source: String::new(),
        }
    }
}

impl Desired {
    /// The request for the agent's core.
    pub fn to_request(&self) -> Request {
        match self {
            Desired::Register { service, replace } => Request::RegisterService {
                definition: Box::new(service.definition()),
                replace_existing_checks: *replace,
            },
            Desired::Declare(services) => Request::Declare(Declarations {
                services: services.iter().map(DesiredService::declared).collect(),
                checks: Vec::new(),
            }),
            Desired::Deregister(id) => Request::DeregisterService(id.as_str().into()),
            Desired::RegisterCheck(check) => Request::RegisterCheck(Box::new(check.registration())),
            Desired::DeregisterCheck(id) => Request::DeregisterCheck(id.as_str().into()),
            Desired::Ttl {
                check,
                status,
                output,
            } => Request::UpdateTtl(TtlUpdate {
                check: check.as_str().into(),
                status: status.clone(),
                output: output.clone(),
            }),
            Desired::Maintain {
                service,
                enable,
                reason,
            } => Request::Maintain {
                token: Default::default(),
                service: service.as_deref().map(Into::into),
                enable: *enable,
                reason: reason.clone(),
            },
            Desired::SyncNow => Request::SyncNow,
        }
    }
}

/// The agent's node.
pub const NODE: &str = "node1";

/// The row of the agent's node.
pub fn node() -> NodeRow {
    NodeRow {
        id: "11111111-2222-3333-4444-555555555555".into(),
        node: NODE.into(),
        address: HOST.into(),
        datacenter: "dc1".into(),
        ..NodeRow::default()
    }
}

/// The ports of services and targets.
pub const PORTS: std::ops::Range<u16> = 8000..8008;
