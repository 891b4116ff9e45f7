//! What an agent can tell while its server is too old to make a diagnosis: the services and nodes
//! that the server lists as failing. An upgrade is no time to be blind.

use tribune_api::catalog::rules::SIDECAR_SUFFIX;
use tribune_api::listing::{Health, ListedCheck, ListedNode, ListedService, Page};
use tribune_api::messages::{
    NODE_MAINTENANCE_CHECK, SERVICE_DRAIN_CHECK, SERVICE_MAINTENANCE_CHECK,
};
use tribune_ordering::Order;
use tribune_state::ServiceName;
use tribune_state::catalog::{CheckRow, SERF_HEALTH};

use crate::finding::Finding;
use crate::report::{
    Area, Diagnosis, GapSubject, Omitted, ProblemKind, Severity, Unchecked, UncheckedReason,
};
use crate::rules::of_check;

/// The first pages of the failing rows. A page is absent if it could not be read.
#[derive(Debug, Default)]
pub struct FailingRows {
    pub services: Option<Page<ListedService>>,
    pub nodes: Option<Page<ListedNode>>,
}

/// `remote` is the datacenter again, for a viewer in another one.
pub fn of_old_servers(datacenter: &str, rows: &FailingRows, remote: Option<&str>) -> Diagnosis {
    let services = rows.services.as_ref().map_or(&[][..], |page| &page.rows);
    let nodes = rows.nodes.as_ref().map_or(&[][..], |page| &page.rows);
    let mut findings: Vec<_> = nodes
        .iter()
        .filter_map(|node| of_node(node, services))
        .collect();
    findings.extend(
        services
            .iter()
            .filter_map(|service| of_service(service, services)),
    );
    findings.order_by(Finding::compare_urgency);
    let unlisted = [
        (
            ProblemKind::NodeCheckFailing,
            rows.nodes.as_ref().map(unlisted),
        ),
        (
            ProblemKind::ServiceFailing,
            rows.services.as_ref().map(unlisted),
        ),
    ];
    let omitted = unlisted.into_iter().filter_map(|(kind, count)| {
        Some(Omitted {
            kind,
            severity: Severity::Warning,
            count: count.filter(|count| *count > 0)?,
            is_muted: false,
        })
    });
    let problems = findings
        .into_iter()
        .map(|finding| finding.into_problem(remote))
        .collect();
    let unchecked = Unchecked::new(
        Area::ALL.to_vec(),
        UncheckedReason::OldServers,
        GapSubject::Areas,
    );
    Diagnosis::new(datacenter, problems, omitted.collect(), vec![unchecked])
}

fn of_node(node: &ListedNode, services: &[ListedService]) -> Option<Finding> {
    let check = node.problem.as_ref()?;
    let kind = match check.check_id.as_str() {
        SERF_HEALTH => ProblemKind::NodeLost,
        NODE_MAINTENANCE_CHECK => ProblemKind::NodeMaintenance,
        _ => ProblemKind::NodeCheckFailing,
    };
    let mut finding = of_listed(kind, &node.name, check);
    let is_planned = kind == ProblemKind::NodeMaintenance;
    finding.severity = Severity::critical_if(node.status == Health::Critical && !is_planned);
    finding.total = node.instances;
    let is_here = |check: &ListedCheck| check.service_id.is_empty() && check.node == node.name;
    for service in services
        .iter()
        .filter(|row| row.problem.as_ref().is_some_and(is_here))
    {
        let effects = &mut finding.effects_if_root;
        let is_down = service.status == Health::Critical;
        let names = if is_down {
            &mut effects.unavailable
        } else {
            &mut effects.affected
        };
        names.insert(service.name.clone());
    }
    Some(finding)
}

/// None if its node or the service of this sidecar is the cause.
fn of_service(service: &ListedService, all: &[ListedService]) -> Option<Finding> {
    let check = service
        .problem
        .as_ref()
        .filter(|check| !check.service_id.is_empty())?;
    let served = service.name.strip_suffix(SIDECAR_SUFFIX);
    let is_cause = |other: &ListedService| {
        served == Some(other.name.as_str())
            && other.instances.critical >= service.instances.critical
    };
    if all.iter().any(is_cause) {
        return None;
    }
    let kind = match &check.check_id {
        id if id.starts_with(SERVICE_MAINTENANCE_CHECK) => ProblemKind::ServiceMaintenance,
        id if id.starts_with(SERVICE_DRAIN_CHECK) => ProblemKind::ServiceDrained,
        _ => ProblemKind::ServiceFailing,
    };
    let mut finding = of_listed(kind, &service.name, check);
    finding.subject.service.clone_from(&service.name);
    finding.count = service.instances.warning + service.instances.critical;
    finding.total = finding.count + service.instances.passing;
    if service.status == Health::Critical {
        finding
            .effects_if_root
            .unavailable
            .insert(service.name.clone());
        finding.severity = Severity::critical_if(kind == ProblemKind::ServiceFailing);
    }
    Some(finding)
}

fn of_listed(kind: ProblemKind, name: &str, check: &ListedCheck) -> Finding {
    let row = CheckRow {
        node: check.node.as_str().into(),
        id: check.check_id.as_str().into(),
        name: check.name.as_str().into(),
        output: check.output.clone(),
        service_id: check.service_id.as_str().into(),
        ..CheckRow::default()
    };
    let finding = of_check(kind, ServiceName::from(name).folded().as_str(), &row, 0);
    let since_ms = Some(u64::from(check.since) * 1000).filter(|since_ms| *since_ms > 0);
    Finding {
        since_ms,
        is_flapping: check.flapping,
        ..finding
    }
}

fn unlisted<T>(page: &Page<T>) -> usize {
    page.total.saturating_sub(page.rows.len())
}
