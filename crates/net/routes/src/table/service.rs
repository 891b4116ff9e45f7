//! What the instances of one service declare. Each set of tags is read once.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::model::{BackendKey, Declarations, Part, Target};
use crate::settings::Settings;
use crate::tags;

/// An instance in the catalog.
#[derive(Clone, Copy, Debug)]
pub struct Registration<'a> {
    pub tags: &'a [String],
    /// The index of its last change. If instances disagree, the highest one counts.
    pub index: u64,
}

#[derive(Default)]
pub(super) struct Service {
    by_tags: BTreeMap<Vec<String>, TagSet>,
    /// The different things that the instances declare, the latest first.
    pub versions: Vec<Arc<Version>>,
}

struct TagSet {
    /// The highest among its instances.
    index: u64,
    version: Arc<Version>,
}

#[derive(PartialEq, Eq)]
pub(super) struct Version {
    pub declarations: Declarations,
    backends: BTreeSet<BackendKey>,
}

impl Service {
    /// `old` saves reading the tags that it has, and must come from the same settings.
    pub fn read(
        name: &str,
        instances: &[Registration<'_>],
        settings: &Settings,
        old: Option<&Service>,
    ) -> Service {
        let mut latest_first = instances.to_vec();
        latest_first.sort_by_key(|instance| (Reverse(instance.index), instance.tags));
        let mut service = Service::default();
        for Registration { tags, index } in latest_first {
            if service.by_tags.contains_key(tags) {
                continue;
            }
            let known = old.and_then(|old| old.by_tags.get(tags)).map(|set| set.version.clone());
            let mut version =
                known.unwrap_or_else(|| Arc::new(Version::read(name, tags, settings)));
            match service.versions.iter().find(|other| **other == version) {
                Some(equal) => version = equal.clone(),
                None => service.versions.push(version.clone()),
            }
            service.by_tags.insert(tags.to_vec(), TagSet { index, version });
        }
        service
    }

    pub fn is_gone(&self) -> bool {
        self.by_tags.is_empty()
    }

    /// One for each set of tags.
    pub fn registrations(&self) -> Vec<Registration<'_>> {
        self.by_tags.iter().map(|(tags, set)| Registration { tags, index: set.index }).collect()
    }

    pub fn declarations(&self) -> impl Iterator<Item = &Declarations> {
        self.versions.iter().map(|version| &version.declarations)
    }
}

impl Version {
    fn read(service: &str, instance_tags: &[String], settings: &Settings) -> Version {
        let declarations = match settings.routes_from_tags {
            true => tags::read(service, instance_tags, settings),
            false => Declarations::default(),
        };
        let Declarations { routes, middlewares, services, .. } = &declarations;
        let actions = routes.iter().filter_map(|route| match &route.target {
            Target::Action(action) => Some(action),
            Target::Service(_) => None,
        });
        let parts = routes.iter().map(|route| &route.parts).chain(middlewares.values()).flatten();
        let of_steps = parts.filter_map(|part| match part {
            Part::Step(step) => step.backend(),
            _ => None,
        });
        let of_actions = actions.chain(services.values()).flat_map(|action| action.backends());
        let backends = of_actions.chain(of_steps).cloned().collect();
        Version { declarations, backends }
    }
}

/// The backends that an instance with these tags belongs to.
pub(super) fn declared_backends<'a>(
    (name, known): (&str, Option<&'a Service>),
    tags: &[String],
    settings: &Settings,
) -> Cow<'a, BTreeSet<BackendKey>> {
    match known.and_then(|service| service.by_tags.get(tags)) {
        Some(set) => Cow::Borrowed(&set.version.backends),
        None => Cow::Owned(Version::read(name, tags, settings).backends),
    }
}
