//! Finds what keeps a front door from serving its routes. `lb routes`, `why url`, the metrics and
//! `tribune status` all get it from here.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::sync::watch;
use tribune_acme::{Cluster, Reporter, RoutingReport, TROUBLES_MAX};
use tribune_edge::Edge;
use tribune_routes::model::{Effect, Warning};
use tribune_routes::report::Health;
use tribune_routes::table::Table;

use crate::catalog::CatalogError;
use crate::identity::Identity;
use crate::tags::Progress;

/// Servers skip a report that is too long, so long tags must not be able to hide the rest.
const TEXT_BYTES_MAX: usize = 400;

#[derive(Clone)]
pub(crate) struct Examiner {
    pub edge: Edge,
    pub progress: Arc<Progress>,
    pub identity: watch::Receiver<Option<Arc<Identity>>>,
}

/// The fields mean the same as in [`RoutingReport`].
#[derive(Default)]
pub(crate) struct Obstacles {
    pub failures: Vec<String>,
    pub delays: Vec<String>,
}

impl Examiner {
    pub fn health(&self) -> Health {
        let Obstacles { failures, delays } = self.obstacles();
        let table = self.edge.table();
        Health {
            is_failing: !failures.is_empty(),
            is_outdated: !delays.is_empty(),
            closed_routes: table.summary().closed_routes,
            refused_tags: refusals(&table).len(),
        }
    }

    pub fn obstacles(&self) -> Obstacles {
        let mut found = Obstacles::default();
        if !*self.progress.is_complete.borrow() {
            let unread =
                "the catalog has not been read yet, so only the setting routes takes requests";
            found.failures.push(unread.to_owned());
        }
        let problem = self.progress.problem.borrow().clone();
        if let Some(error) = &problem {
            let text = format!("the balancer cannot follow the catalog: {error}");
            match error.denial() {
                Some(denial) => found.failures.push(format!("{text}: {denial}")),
                None if matches!(**error, CatalogError::SeesNothing) => found.failures.push(text),
                None => found.delays.push(text),
            }
        }
        let identity = self.identity.borrow().clone();
        let lacks_identity = identity.as_ref().is_some_and(|own| own.refusal().is_some());
        let list = if lacks_identity {
            &mut found.failures
        } else {
            &mut found.delays
        };
        list.extend(identity.and_then(|identity| identity.problem()));
        if problem.is_none_or(|error| error.denial().is_none()) {
            found.failures.extend(self.unread_services(lacks_identity));
        }
        found
    }

    /// Reports an obstacle once two rounds in a row have seen one, since every start has some.
    pub fn start_reporter(self, cluster: Cluster) -> Reporter {
        let mut had_obstacles = false;
        Reporter::of_routing(cluster, move || {
            let found = self.obstacles();
            let has_obstacles = !found.failures.is_empty() || !found.delays.is_empty();
            let is_lasting = had_obstacles && has_obstacles;
            had_obstacles = has_obstacles;
            report(
                &self.edge,
                if is_lasting {
                    found
                } else {
                    Obstacles::default()
                },
            )
        })
    }

    /// The routes of the settings have queries of their own. One into the mesh starts only once
    /// the balancer has its certificate.
    fn unread_services(&self, lacks_identity: bool) -> impl Iterator<Item = String> {
        let table = self.edge.table();
        let mut hidden = BTreeSet::new();
        let mut unknown = BTreeSet::new();
        for key in &table.summary().operator_backends {
            let Some(selection) = self.edge.selection(key) else {
                continue;
            };
            if selection.is_hidden {
                hidden.insert(key.service.as_str());
            } else if !(selection.is_known || key.is_mesh && lacks_identity) {
                unknown.insert(key.service.as_str());
            }
        }
        let text = |start: &str, services: BTreeSet<&str>| {
            let names = Vec::from_iter(services).join(", ");
            (!names.is_empty()).then(|| cut(&format!("{start} {names}")))
        };
        let hidden = text("the balancer's token is refused, or may not read", hidden);
        hidden
            .into_iter()
            .chain(text("the balancer has not read the instances of", unknown))
    }
}

/// None if all is well.
fn report(edge: &Edge, Obstacles { failures, delays }: Obstacles) -> Option<RoutingReport> {
    let table = edge.table();
    let left_out = edge.left_out_instances();
    // The two parts are cut separately, so that a long warning still names its instances.
    let describe = |warning: &Warning| cut(&warning.to_string()) + &cut(&left_out.suffix(warning));
    let mut refused_tags = BTreeMap::new();
    for warning in refusals(&table) {
        if refused_tags.len() < TROUBLES_MAX {
            refused_tags
                .entry(cut(&warning.service))
                .or_insert_with(|| describe(warning));
        }
    }
    if failures.is_empty() && delays.is_empty() && refused_tags.is_empty() {
        return None;
    }
    let listener = table.settings().listeners.first();
    let cut_all = |texts: Vec<String>| texts.iter().map(|text| cut(text)).collect();
    Some(RoutingReport {
        balancer: listener
            .map(|listener| listener.address.to_string())
            .unwrap_or_default(),
        failures: cut_all(failures),
        delays: cut_all(delays),
        refused_tags,
    })
}

/// Only those about tags. A service to which `allowed_hosts` gives no host is left out on purpose.
fn refusals(table: &Table) -> Vec<&Warning> {
    let allowed = table.settings().tags.allowed_hosts.as_ref();
    let is_wanted = |service: &str| {
        !service.is_empty() && allowed.is_none_or(|hosts| hosts.condition(service).is_some())
    };
    let mut warnings = Vec::from_iter(table.warnings());
    warnings.retain(|warning| warning.effect != Effect::Served && is_wanted(&warning.service));
    warnings
}

fn cut(text: &str) -> String {
    match text.split_at(text.floor_char_boundary(TEXT_BYTES_MAX)) {
        (whole, "") => whole.to_owned(),
        (start, _) => format!("{start}…"),
    }
}
