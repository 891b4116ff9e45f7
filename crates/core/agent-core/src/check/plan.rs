//! Turns a check's definition into a plan: what runs, and when. A definition has optional fields
//! for every kind of check, and they can contradict each other. This module validates them and
//! fills in the defaults once, so that the code which runs checks sees only one valid kind.
//!
//! Source: Consul 2.1 documentation, "Health checks"; transcripts agent/check.txt,
//! agent/types.txt.

use std::sync::Arc;
use std::time::Duration;

use tribune_api::agent::CheckDefinition;
use tribune_api::duration::GoDuration;
use tribune_api::messages;
use tribune_state::ids::{CheckId, NodeName, ServiceId};

use crate::check::probe::{DockerProbe, GrpcProbe, HttpProbe, ProbeSpec, TcpProbe, TlsProbe};
use crate::check::thresholds::Thresholds;
use crate::effect::Note;
use crate::error::RequestError;

/// The validated definition of a health check, with defaults filled in. When a check is registered
/// again, the agent compares the old and the new `CheckPlan` to see whether the definition has
/// changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CheckPlan {
    pub name: String,
    pub notes: String,
    /// The check's type in Consul's API, such as `http` or `ttl`.
    pub kind: &'static str,
    pub run: Run,
    /// The interval as text for clients.
    pub interval: String,
    /// The check's timeout as the HTTP API shows it, in Go's duration format, such as `10s`.
    pub timeout: String,
    pub thresholds: Thresholds,
    pub output_bytes_max: usize,
    /// How long the check may be critical before its service is removed.
    pub remove_after: Option<Duration>,
}

/// How a check gets its status.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Run {
    /// The agent runs a probe at an interval.
    Probe(ProbePlan),
    /// A client must report the status at least this often.
    Ttl(Duration),
    /// An alias check of a service on this agent. The status follows that service's checks.
    Alias(ServiceId),
    /// An alias check of another node. The status follows checks that are read from the catalog.
    Follow(NodeName, ServiceId),
    /// The status never changes.
    #[default]
    Fixed,
}

/// The probe of a check, and how often it runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ProbePlan {
    pub spec: Arc<ProbeSpec>,
    pub every: Duration,
    pub timeout: Duration,
    /// True if the check's definition has no URL, address or script. A check like that tests
    /// whether its service's own port accepts connections. It runs immediately after registration,
    /// and is retried rapidly until it succeeds or one interval has passed.
    pub eager: bool,
}

/// What the validation of a check needs to know about the service that the check belongs to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CheckScope<'a> {
    /// The `host:port` that the check's service advertises, if the service has a port.
    pub target: Option<&'a str>,
    /// True if the check is nested in a service's definition, and false if it is registered on its
    /// own. The HTTP API shows an omitted interval or timeout as `""` for a nested check, and as
    /// `"0s"` otherwise.
    pub within_service: bool,
}

/// The limits that the agent's configuration sets for checks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CheckLimits {
    /// The error message with which script and Docker checks are refused, or `None` if the agent
    /// allows them.
    pub scripts_refused: Option<&'static str>,
    pub output_bytes_max: usize,
    pub remove_after_min: Duration,
}

/// Smaller intervals are raised to this. Source: Consul 2.1 documentation, "Health checks".
pub(crate) const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The default timeout of probes. Source: Consul 2.1 documentation, "Health checks".
const TIMEOUT: Duration = Duration::from_secs(10);
/// The default timeout of script and Docker checks.
///
/// Source: Consul 2.1 documentation, "Health checks".
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(30);

/// The kinds of health checks. If a definition sets the fields of several kinds, the kind that
/// comes first in this enum wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CheckKind {
    Grpc,
    Http,
    Ttl,
    Tcp,
    Udp,
    Alias,
    Docker,
    Script,
    H2ping,
    OsService,
}

impl CheckKind {
    /// The kind of check that a definition describes, with its name in Consul's API.
    fn of(check: &CheckDefinition) -> Option<(CheckKind, &'static str)> {
        let has_args =
            |args: &Option<Vec<String>>| args.as_ref().is_some_and(|args| !args.is_empty());
        let is_alias = !check.alias_node.is_empty() || !check.alias_service.is_empty();
        if !check.grpc.is_empty() {
            Some((CheckKind::Grpc, "grpc"))
        } else if !check.http.is_empty() {
            Some((CheckKind::Http, "http"))
        } else if check.ttl > GoDuration::ZERO {
            Some((CheckKind::Ttl, "ttl"))
        } else if !check.tcp.is_empty() {
            Some((CheckKind::Tcp, "tcp"))
        } else if !check.udp.is_empty() {
            Some((CheckKind::Udp, "udp"))
        } else if is_alias {
            Some((CheckKind::Alias, "alias"))
        } else if !check.docker_container_id.is_empty() {
            Some((CheckKind::Docker, "docker"))
        } else if has_args(&check.args) || has_args(&check.script_args) {
            Some((CheckKind::Script, "script"))
        } else if !check.h2ping.is_empty() {
            Some((CheckKind::H2ping, "h2ping"))
        } else if !check.os_service.is_empty() {
            Some((CheckKind::OsService, "os_service"))
        } else {
            None
        }
    }
}

/// Validates a check's definition, and works out what the check runs and how often. Error messages
/// come without Consul's prefix `Invalid check: `.
///
/// # Errors
/// Refuses the definitions that Consul refuses, with one exception. A check that has an interval
/// but nothing to probe becomes a TCP check of its service's address, if the service has a port.
pub(crate) fn plan(
    check: &CheckDefinition,
    scope: CheckScope<'_>,
    limits: CheckLimits,
) -> Result<CheckPlan, RequestError> {
    let (kind, run) = kind_and_run(check, scope, limits)?;
    let duration_text = |span: GoDuration| match span {
        GoDuration::ZERO if scope.within_service => String::new(),
        other => other.to_string(),
    };
    Ok(CheckPlan {
        name: check.name.clone(),
        notes: check.notes.clone(),
        kind,
        run,
        interval: duration_text(check.interval),
        timeout: duration_text(check.timeout),
        thresholds: Thresholds {
            success_before_passing: threshold_count(check.success_before_passing),
            failures_before_warning: threshold_count(check.failures_before_warning),
            failures_before_critical: threshold_count(check.failures_before_critical),
        },
        output_bytes_max: match usize::try_from(check.output_max_size) {
            Ok(0) | Err(_) => limits.output_bytes_max,
            Ok(bytes) => bytes.min(limits.output_bytes_max),
        },
        remove_after: positive(check.deregister_critical_service_after)
            .map(|after| after.max(limits.remove_after_min)),
    })
}

/// Validates a check's definition. Returns its type in Consul's API, and how it gets its status.
fn kind_and_run(
    check: &CheckDefinition,
    scope: CheckScope<'_>,
    limits: CheckLimits,
) -> Result<(&'static str, Run), RequestError> {
    if let Some((kind, api_name)) = CheckKind::of(check) {
        let has_kind = true;
        refuse_contradictions(check, has_kind)?;
        return Ok((api_name, run_of_kind(check, kind, limits)?));
    }

    // A definition with an interval but nothing to probe becomes a TCP check of its service.
    let has_interval = check.interval > GoDuration::ZERO;
    let service_address = if has_interval { scope.target } else { None };
    refuse_contradictions(check, service_address.is_some())?;
    let address = service_address.ok_or_else(|| invalid(messages::CHECK_NEEDS_TTL))?;
    let spec = ProbeSpec::Tcp(TcpProbe {
        address: address.to_owned(),
        tls: None,
    });
    let eager = true;
    Ok(("tcp", probe(check, spec, eager)))
}

/// Returns a message for the agent's log for each setting of a check that was outside the agent's
/// limits, such as an interval below the minimum. `given` holds the configured values, and `plan`
/// the values in use.
pub(crate) fn adjustments(id: &CheckId, given: &CheckDefinition, plan: &CheckPlan) -> Vec<Note> {
    let mut notes = Vec::new();

    let configured = given.interval.to_std();
    if let Run::Probe(ProbePlan { every, .. }) = plan.run
        && configured < every
    {
        notes.push(Note::IntervalRaised {
            check: id.clone(),
            configured,
            every,
        });
    }

    let configured_bytes = given.output_max_size;
    let used_bytes = plan.output_bytes_max;
    if usize::try_from(configured_bytes).is_ok_and(|bytes| bytes > used_bytes) {
        notes.push(Note::OutputLimitLowered {
            check: id.clone(),
            configured_bytes,
            used_bytes,
        });
    }

    let configured = given.deregister_critical_service_after.to_std();
    if let Some(used) = plan.remove_after
        && configured < used
    {
        notes.push(Note::RemovalDelayed {
            check: id.clone(),
            configured,
            used,
        });
    }
    notes
}

fn refuse_contradictions(check: &CheckDefinition, has_kind: bool) -> Result<(), RequestError> {
    let has_interval = check.interval > GoDuration::ZERO;
    let has_ttl = check.ttl > GoDuration::ZERO;
    let needs_interval = asks_for_probe(check);
    let message = if has_interval && has_ttl {
        messages::CHECK_INTERVAL_AND_TTL
    } else if needs_interval && !has_interval {
        messages::CHECK_NEEDS_INTERVAL
    } else if !has_kind {
        messages::CHECK_NEEDS_TTL
    } else if check.output_max_size < 0 {
        messages::CHECK_OUTPUT_SIZE
    } else if check.failures_before_warning > check.failures_before_critical {
        messages::CHECK_WARNING_ABOVE_CRITICAL
    } else {
        return Ok(());
    };
    Err(invalid(message))
}

/// Returns true if the definition sets the fields of a probe, such as `TCP` or `HTTP`.
fn asks_for_probe(check: &CheckDefinition) -> bool {
    // Clear the TTL, because a definition with both `TTL` and `TCP`, for example, counts as a TTL
    // check in `CheckKind::of`.
    let without_ttl = CheckDefinition {
        ttl: GoDuration::ZERO,
        ..check.clone()
    };
    !matches!(
        CheckKind::of(&without_ttl),
        None | Some((CheckKind::Alias, _))
    )
}

/// Works out how a check of this kind gets its status. Fails if the agent cannot or may not run it.
fn run_of_kind(
    check: &CheckDefinition,
    kind: CheckKind,
    limits: CheckLimits,
) -> Result<Run, RequestError> {
    let is_program = matches!(kind, CheckKind::Docker | CheckKind::Script);
    if is_program && let Some(message) = limits.scripts_refused {
        return Err(RequestError::Refused(message.to_owned()));
    }
    let spec = match kind {
        CheckKind::Ttl => return Ok(Run::Ttl(check.ttl.to_std())),
        CheckKind::Alias => return Ok(alias(check)),
        CheckKind::OsService => {
            return Err(RequestError::Refused(
                messages::OS_SERVICE_UNSUPPORTED.to_owned(),
            ));
        }
        CheckKind::Http => ProbeSpec::Http(http(check)),
        CheckKind::Tcp => {
            let tls = check.tcp_use_tls.then(|| tls(check));
            ProbeSpec::Tcp(TcpProbe {
                address: check.tcp.clone(),
                tls,
            })
        }
        CheckKind::Udp => ProbeSpec::Udp(check.udp.clone()),
        CheckKind::Grpc => ProbeSpec::Grpc(grpc(check)),
        CheckKind::H2ping => {
            let tls = check.h2ping_use_tls.unwrap_or(true).then(|| tls(check));
            ProbeSpec::H2ping(TcpProbe {
                address: check.h2ping.clone(),
                tls,
            })
        }
        CheckKind::Script => ProbeSpec::Script(args(check)),
        CheckKind::Docker if args(check).is_empty() => {
            return Err(invalid(messages::DOCKER_NEEDS_ARGS));
        }
        CheckKind::Docker => ProbeSpec::Docker(DockerProbe {
            container: check.docker_container_id.clone(),
            args: args(check),
        }),
    };
    let eager = false;
    Ok(probe(check, spec, eager))
}

fn alias(check: &CheckDefinition) -> Run {
    let service = check.alias_service.as_str().into();
    match check.alias_node.as_str() {
        "" => Run::Alias(service),
        node => Run::Follow(node.into(), service),
    }
}

/// The command of a script: `args`, or else the older `script_args`.
fn args(check: &CheckDefinition) -> Vec<String> {
    let current_args = check.args.as_ref().filter(|args| !args.is_empty());
    current_args
        .or(check.script_args.as_ref())
        .cloned()
        .unwrap_or_default()
}

fn grpc(check: &CheckDefinition) -> GrpcProbe {
    let (address, service) = check.grpc.split_once('/').unwrap_or((&check.grpc, ""));
    GrpcProbe {
        address: address.to_owned(),
        service: service.to_owned(),
        tls: check.grpc_use_tls.then(|| tls(check)),
    }
}

fn probe(check: &CheckDefinition, spec: ProbeSpec, eager: bool) -> Run {
    let default_timeout = if spec.is_program() {
        PROGRAM_TIMEOUT
    } else {
        TIMEOUT
    };
    Run::Probe(ProbePlan {
        spec: Arc::new(spec),
        every: check.interval.to_std().max(INTERVAL_MIN),
        timeout: positive(check.timeout).unwrap_or(default_timeout),
        eager,
    })
}

fn http(check: &CheckDefinition) -> HttpProbe {
    HttpProbe {
        url: check.http.clone(),
        method: match check.method.as_str() {
            "" => "GET".to_owned(),
            given => given.to_owned(),
        },
        headers: check.header.clone().unwrap_or_default(),
        body: check.body.clone(),
        follow_redirects: !check.disable_redirects,
        tls: tls(check),
    }
}

fn tls(check: &CheckDefinition) -> TlsProbe {
    TlsProbe {
        server_name: check.tls_server_name.clone(),
        skip_verify: check.tls_skip_verify,
    }
}

fn positive(span: GoDuration) -> Option<Duration> {
    (span > GoDuration::ZERO).then(|| span.to_std())
}

/// Converts a threshold to `u32`. Negative values become 0, and larger ones saturate.
fn threshold_count(threshold: i64) -> u32 {
    u32::try_from(threshold.max(0)).unwrap_or(u32::MAX)
}

fn invalid(text: &str) -> RequestError {
    RequestError::Invalid(text.to_owned())
}
