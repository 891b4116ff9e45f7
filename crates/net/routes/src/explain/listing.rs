//! All routes and warnings of a table, as text that other programs and versions can show.

use serde::{Deserialize, Serialize};
use tribune_ordering::Order as _;

use super::LeftOutInstances;
use crate::model::{Action, Effect, Origin, Route, Split, Step, Warning};
use crate::table::Table;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Listing {
    /// Of those that match a request, the first wins.
    pub routes: Vec<RouteRow>,
    pub warnings: Vec<WarningRow>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct RouteRow {
    /// `settings`, `fabio` or `traefik`.
    pub source: String,
    /// The service whose tags declare it; empty for the settings.
    pub service: String,
    /// The setting, the tag or the router.
    pub origin: String,
    pub protocol: String,
    /// Empty for all.
    pub listeners: Vec<String>,
    pub hosts: Vec<String>,
    pub condition: String,
    pub steps: Vec<String>,
    pub action: String,
    pub backends: Vec<BackendRow>,
    pub closed: bool,
    pub needs_client_certificate: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct BackendRow {
    pub service: String,
    /// With its instances, its share, and how they are called.
    pub description: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct WarningRow {
    pub service: String,
    /// A tag or a Traefik name; empty for the whole service.
    pub subject: String,
    pub problem: String,
    /// What has become of the route: `served`, `closed` or `dropped`.
    pub effect: String,
    /// The first few instances that it leaves out, and the number of the others.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub instances: String,
    /// All of the above in one line.
    pub text: String,
}

pub fn listing(table: &Table, left_out: &LeftOutInstances) -> Listing {
    let mut entries = Vec::from_iter(table.entries());
    entries.order_by(|one, other| one.rank().cmp(&other.rank()));
    Listing {
        routes: entries
            .iter()
            .map(|entry| RouteRow::of(&entry.route))
            .collect(),
        warnings: table
            .warnings()
            .iter()
            .map(|warning| WarningRow::of(warning, left_out))
            .collect(),
    }
}

impl RouteRow {
    pub(super) fn of(route: &Route) -> RouteRow {
        let source = match route.origin {
            Origin::Settings { .. } | Origin::Fallback => "settings",
            Origin::Fabio { .. } => "fabio",
            Origin::Traefik { .. } => "traefik",
        };
        let splits = match &route.action {
            Action::Forward(forward) => forward.splits.as_slice(),
            _ => &[],
        };
        let backend = |split: &Split| BackendRow {
            service: split.backend.service.clone(),
            description: split.to_string(),
        };
        RouteRow {
            source: source.to_owned(),
            service: route.origin.service().unwrap_or_default().to_owned(),
            origin: route.origin.to_string(),
            protocol: route.transport.to_string(),
            listeners: route.listeners.clone(),
            hosts: route
                .condition
                .named_hosts()
                .into_iter()
                .map(str::to_owned)
                .collect(),
            condition: route.condition.to_string(),
            steps: route.steps.iter().map(Step::to_string).collect(),
            action: route.action.to_string(),
            backends: splits.iter().map(backend).collect(),
            closed: route.is_closed(),
            needs_client_certificate: route.tls.needs_client_certificate,
        }
    }
}

impl WarningRow {
    pub(super) fn of(warning: &Warning, left_out: &LeftOutInstances) -> WarningRow {
        let effect = match warning.effect {
            Effect::Served => "served",
            Effect::Closed => "closed",
            Effect::Dropped | Effect::InstanceLeftOut => "dropped",
        };
        WarningRow {
            service: warning.service.clone(),
            subject: warning.subject.clone(),
            problem: warning.problem.to_string(),
            effect: effect.to_owned(),
            instances: left_out.names(warning).unwrap_or_default(),
            text: format!("{warning}{}", left_out.suffix(warning)),
        }
    }
}
