//! The problems of services: one of each kind for a service, however many instances have it. A
//! sidecar counts as a part of the instance that it serves.

use tribune_api::catalog::rules::SIDECAR_SUFFIX;
use tribune_api::messages::{SERVICE_DRAIN_CHECK, SERVICE_MAINTENANCE_CHECK};
use tribune_api::service::NodeService;
use tribune_mesh_model::stream::{NOTE_HANGS, fails_calls};
use tribune_ordering::Order;
use tribune_sorted::SortedMap;
use tribune_state::catalog::{CheckRow, ServiceRow};
use tribune_state::paged_lists::is_sidecar;
use tribune_state::{NodeName, ServiceName};

use super::standing::CatalogHealth;
use super::{ALIAS, is_critical, is_failing, is_flapping, of_check, proxy_note, since_ms};
use crate::finding::Finding;
use crate::report::{ProblemKind, Severity};

/// What one check says about an instance.
#[derive(Clone, Copy)]
struct Symptom<'a> {
    kind: ProblemKind,
    check: &'a CheckRow,
    /// For a sidecar, the service that it serves.
    service: &'a ServiceName,
    is_of_sidecar: bool,
}

impl Symptom<'_> {
    fn is_echo(&self) -> bool {
        self.check.kind == ALIAS
    }

    fn hangs(&self) -> bool {
        proxy_note(self.check).is_some_and(|note| note.contains(NOTE_HANGS))
    }

    fn is_failure(&self) -> bool {
        matches!(
            self.kind,
            ProblemKind::ServiceFailing | ProblemKind::SidecarFailing
        )
    }
}

pub(super) fn find(standing: &CatalogHealth<'_>) -> Vec<Finding> {
    let mut by_instance = SortedMap::<(NodeName, String), Vec<Symptom<'_>>>::new();
    for check in standing
        .checks
        .iter()
        .filter(|check| !check.service_id.is_empty())
    {
        let Some(row) = standing.tables.service(&check.node, &check.service_id) else {
            continue;
        };
        let Some(kind) = kind_of(check, row, standing) else {
            continue;
        };
        let is_of_sidecar = is_sidecar(row);
        let service = if is_of_sidecar {
            &row.proxy_destination
        } else {
            &row.service
        };
        let instance = (check.node.folded(), served_instance(row));
        let symptom = Symptom {
            kind,
            check,
            service,
            is_of_sidecar,
        };
        by_instance.entry(instance).or_default().push(symptom);
    }
    let mut by_service = SortedMap::<_, Vec<Symptom<'_>>>::new();
    for symptom in by_instance.into_values().flat_map(causes) {
        by_service
            .entry((symptom.service.folded(), symptom.kind))
            .or_default()
            .push(symptom);
    }
    by_service
        .values()
        .filter_map(|symptoms| of_service(symptoms, standing))
        .collect()
}

fn kind_of(
    check: &CheckRow,
    row: &ServiceRow,
    standing: &CatalogHealth<'_>,
) -> Option<ProblemKind> {
    let id = check.id.as_str();
    if check.kind == ALIAS && standing.has_failing_node(check) {
        None
    } else if !is_failing(check)
        && !row.kind.is_empty()
        && let Some(note) = proxy_note(check)
    {
        Some(if fails_calls(note) {
            ProblemKind::ProxyFailing
        } else {
            ProblemKind::ProxyOutdated
        })
    } else if !is_failing(check) {
        let is_news = is_flapping(check, standing.now_ms) && check.kind != ALIAS;
        is_news.then_some(ProblemKind::CheckFlapping)
    } else if id.starts_with(SERVICE_MAINTENANCE_CHECK) {
        Some(ProblemKind::ServiceMaintenance)
    } else if id.starts_with(SERVICE_DRAIN_CHECK) {
        Some(ProblemKind::ServiceDrained)
    } else if is_sidecar(row) {
        Some(ProblemKind::SidecarFailing)
    } else {
        Some(ProblemKind::ServiceFailing)
    }
}

/// The id of the instance that a row is, or is the sidecar of.
fn served_instance(row: &ServiceRow) -> String {
    let id = row.id.as_str();
    if !is_sidecar(row) {
        return id.to_owned();
    }
    let named = NodeService::from(row).proxy.destination_service_id;
    match id.strip_suffix(SIDECAR_SUFFIX) {
        _ if !named.is_empty() => named,
        Some(instance) => instance.to_owned(),
        None => row.proxy_destination.to_string(),
    }
}

/// The symptoms of one instance that do not follow from its others, at most one of each kind.
fn causes(mut symptoms: Vec<Symptom<'_>>) -> Vec<Symptom<'_>> {
    if symptoms
        .iter()
        .any(|symptom| is_failing(symptom.check) && !symptom.is_echo())
    {
        symptoms.retain(|symptom| !(symptom.is_echo() && symptom.is_of_sidecar));
    }
    symptoms.order_by_key(|symptom| (!is_critical(symptom.check), symptom.is_of_sidecar));
    let mut causes = Vec::<Symptom<'_>>::new();
    let has_failure = symptoms.iter().any(Symptom::is_failure);
    for symptom in symptoms {
        let is_covered = |cause: &Symptom<'_>| {
            cause.kind == symptom.kind || cause.is_failure() && symptom.is_failure()
        };
        let is_same_failure = symptom.kind == ProblemKind::CheckFlapping && has_failure;
        if !is_same_failure && !causes.iter().any(is_covered) {
            causes.push(symptom);
        }
    }
    causes
}

/// The symptoms are of one kind, and of different instances of one service.
fn of_service(symptoms: &[Symptom<'_>], standing: &CatalogHealth<'_>) -> Option<Finding> {
    let worst = symptoms
        .iter()
        .min_by_key(|symptom| !is_critical(symptom.check))?;
    let kind = worst.kind;
    let service = worst.service;
    // A node's flapping check has the name of the node as its key.
    let scope = if kind == ProblemKind::CheckFlapping {
        "service/"
    } else {
        ""
    };
    let key = format!("{scope}{}", service.folded());
    let mut finding = of_check(kind, &key, worst.check, standing.now_ms);
    let usable = if worst.is_of_sidecar {
        standing.sidecars(service)
    } else {
        standing.instances(service)
    };
    finding.subject.service = service.to_string();
    finding.count = symptoms.len();
    finding.total = usable.total.max(symptoms.len());
    for symptom in symptoms {
        finding.nodes.insert(symptom.check.node.to_string());
        finding.note_time(since_ms(symptom.check).filter(|_| is_failing(symptom.check)));
    }
    let is_unavailable = is_critical(worst.check) && usable.count == 0;
    if is_unavailable {
        finding.effects.unavailable.insert(service.to_string());
    }
    if is_unavailable || worst.is_failure() && is_critical(worst.check) {
        finding.effects.breaks.insert(service.folded());
    }
    finding.severity = Severity::critical_if(is_unavailable && worst.is_failure());
    if kind == ProblemKind::ProxyFailing {
        // Their checks pass, so they still count as usable.
        let in_use = symptoms
            .iter()
            .filter(|symptom| standing.is_usable(symptom.check))
            .count();
        finding.severity = Severity::critical_if(in_use > 0 && in_use >= usable.count);
        if symptoms.iter().any(Symptom::hangs) {
            finding.effects.breaks.insert(service.folded());
        }
    }
    Some(finding)
}
