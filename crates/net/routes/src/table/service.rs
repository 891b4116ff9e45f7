//! What the instances of one service declare. Each set of tags is read once.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::iter::zip;
use std::sync::Arc;

use crate::model::{BackendKey, Condition, Declarations, Origin, Part, Target};
use crate::settings::Settings;
use crate::tags;

/// An instance in the catalog.
#[derive(Clone, Copy, Debug)]
pub struct Registration<'a> {
    pub tags: &'a [String],
    /// The index of its last change. If healthy instances disagree, the highest one counts.
    pub index: u64,
    /// False if one of its checks is critical.
    pub is_healthy: bool,
}

#[derive(Default)]
pub(super) struct Service {
    by_tags: BTreeMap<Vec<String>, TagSet>,
    /// The different things that the instances declare: the healthy first, then the latest.
    versions: Vec<Arc<Version>>,
    /// How many of the versions have a healthy instance.
    healthy_count: usize,
}

struct TagSet {
    /// The highest among its healthy instances, or among all if it has none.
    index: u64,
    is_healthy: bool,
    /// True if no healthy instance declares the same, with these tags or with others.
    is_down: bool,
    version: Arc<Version>,
}

#[derive(PartialEq, Eq)]
struct Version {
    declarations: Declarations,
    /// Sorted, and without duplicates.
    backends: Vec<BackendKey>,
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
        latest_first
            .sort_by_key(|instance| (!instance.is_healthy, Reverse(instance.index), instance.tags));
        let mut seen = BTreeSet::new();
        latest_first.retain(|instance| seen.insert(instance.tags));
        let versions = Vec::from_iter(latest_first.iter().map(|Registration { tags, .. }| {
            let known = old.and_then(|old| old.by_tags.get(*tags)).map(|set| set.version.clone());
            known.unwrap_or_else(|| Arc::new(Version::read(name, tags, settings)))
        }));
        let mut service = Service::default();
        // Each instance may have tags of its own, so a version is compared with only a few others.
        let mut by_outline = BTreeMap::<_, Vec<(&Arc<Version>, bool)>>::new();
        for (Registration { tags, index, is_healthy }, own) in zip(latest_first, &versions) {
            let similar = by_outline.entry(own.outline()).or_default();
            let equal = similar.iter().copied().find(|(other, _)| *other == own);
            let (version, is_down) = equal.unwrap_or((own, !is_healthy));
            if equal.is_none() {
                similar.push((version, is_down));
                service.versions.push(version.clone());
                service.healthy_count += usize::from(is_healthy);
            }
            let version = version.clone();
            service.by_tags.insert(tags.to_vec(), TagSet { index, is_healthy, is_down, version });
        }
        service
    }

    pub fn is_gone(&self) -> bool {
        self.by_tags.is_empty()
    }

    pub fn is_down(&self, tags: &[String]) -> bool {
        self.by_tags.get(tags).is_some_and(|set| set.is_down)
    }

    /// One for each set of tags.
    pub fn registrations(&self) -> Vec<Registration<'_>> {
        self.by_tags
            .iter()
            .map(|(tags, set)| Registration { tags, index: set.index, is_healthy: set.is_healthy })
            .collect()
    }

    pub fn declares_the_same(&self, other: &Service) -> bool {
        self.healthy_count == other.healthy_count && self.versions == other.versions
    }

    /// What the healthy instances declare, or all if none is healthy. The latest comes first.
    pub fn declarations(&self) -> impl Iterator<Item = &Declarations> {
        let decides = |(_, is_down): &(&Declarations, bool)| !is_down || self.healthy_count == 0;
        self.all_declarations().take_while(decides).map(|(declarations, _)| declarations)
    }

    /// Each with true if none of its instances is healthy. These come last.
    pub fn all_declarations(&self) -> impl Iterator<Item = (&Declarations, bool)> {
        let all = self.versions.iter().enumerate();
        all.map(|(position, version)| (&version.declarations, position >= self.healthy_count))
    }
}

impl Version {
    fn read(service: &str, instance_tags: &[String], settings: &Settings) -> Version {
        let mut declarations = match settings.routes_from_tags {
            true => tags::read(service, instance_tags, settings),
            false => Declarations::default(),
        };
        declarations.routes.shrink_to_fit();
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
        let backends = BTreeSet::from_iter(of_actions.chain(of_steps));
        let mut backends = Vec::from_iter(backends.into_iter().cloned());
        backends.shrink_to_fit();
        Version { declarations, backends }
    }

    /// Equal versions have the same.
    fn outline(&self) -> (&[BackendKey], Vec<(&Origin, &Condition)>) {
        let routes = self.declarations.routes.iter();
        (&self.backends, routes.map(|route| (&route.origin, &route.condition)).collect())
    }
}

/// The backends that an instance with these tags belongs to.
pub(super) fn declared_backends<'a>(
    (name, known): (&str, Option<&'a Service>),
    tags: &[String],
    settings: &Settings,
) -> Cow<'a, [BackendKey]> {
    match known.and_then(|service| service.by_tags.get(tags)) {
        Some(set) => Cow::Borrowed(&set.version.backends),
        None => Cow::Owned(Version::read(name, tags, settings).backends),
    }
}
