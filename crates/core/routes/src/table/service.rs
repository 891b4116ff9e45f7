//! What the instances of one service declare. Each set of tags is read once, the instances share
//! their regular expressions, and a set that does not fit into the service's memory is not kept.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use tribune_ordering::Order as _;
use tribune_sorted::SortedMap;

use super::conflicts::fingerprint;
use super::memory::Budget;
use super::{claims, footprint};
use crate::model::{Action, Declarations, Middleware, Pattern, Problem};
use crate::settings::{Settings, TagSettings};
use crate::tags::{self, PatternBudget};

/// An instance in the catalog.
#[derive(Clone, Copy, Debug)]
pub struct Registration<'a> {
    pub tags: &'a [String],
    /// The index of its last change. If healthy instances disagree, the highest one counts. The
    /// lowest index among the instances of a version is the age of that version.
    pub index: u64,
    pub health: Health,
}

/// Ordered from best to worst. Only the tags of a service's healthiest instances count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Health {
    /// None of the instance's checks is critical.
    Passing,
    /// The instance may well be working, but its agent is unreachable or has not run the checks
    /// yet.
    Unchecked,
    Failing,
}

#[derive(Default)]
pub(super) struct Service {
    by_tags: SortedMap<Vec<String>, TagSet>,
    /// The service's versions, which are the distinct declarations in its instances' tags. They are
    /// sorted by health, best first, and then by their latest registration, newest first.
    versions: Vec<Arc<Version>>,
    /// The positions of all versions, in the order of their earliest registrations.
    oldest_first: Vec<usize>,
    /// The health of each version's healthiest instance, by position.
    healths: Vec<Health>,
    /// The regular expressions of all versions.
    patterns: BTreeSet<Pattern>,
    /// The allowance that reading all its tags needs.
    pub demand_bytes: usize,
}

struct TagSet {
    /// The highest `Registration::index` among the healthiest instances with these tags.
    index: u64,
    /// The lowest index among all its instances.
    first_index: u64,
    health: Health,
    /// The position of its version. None if that does not fit into the memory.
    position: Option<usize>,
}

/// A set of tags while its service is read.
struct ReadSet<'a> {
    /// The latest registration among the healthiest instances with these tags.
    latest: Registration<'a>,
    /// The lowest index among all its instances.
    first_index: u64,
    /// What the tags declare. `None` until they are read, and also if they exceed the service's
    /// memory limit.
    version: Option<NumberedVersion>,
}

#[derive(PartialEq, Eq)]
struct Version {
    fingerprint: u64,
    declarations: Declarations,
    /// The memory of the declarations and their backends, without the regular expressions.
    bytes: usize,
}

/// Reads the sets of tags of one service for as long as they fit into its memory.
struct VersionReader<'a> {
    name: &'a str,
    settings: &'a Settings,
    old: Option<&'a Service>,
    budget: Budget,
    /// The versions that have been read so far, by fingerprint. Each instance may have different
    /// tags, so there can be many, and a new version is compared only with those that have its
    /// fingerprint.
    by_fingerprint: SortedMap<u64, Vec<NumberedVersion>>,
    version_count: usize,
    /// The regular expressions of the versions so far.
    patterns: BTreeSet<Pattern>,
    /// The same, together with those that the service had before.
    compiled: BTreeSet<Pattern>,
}

/// Equal versions have the same number. Numbers follow the order in which versions are read, while
/// positions follow the order of [`Service::versions`].
#[derive(Clone)]
struct NumberedVersion {
    number: usize,
    version: Arc<Version>,
}

impl Service {
    /// `old` saves reading the tags that it has, and must come from the same settings.
    pub fn read(
        name: &str,
        instances: &[Registration<'_>],
        settings: &Settings,
        allowance_bytes: usize,
        old: Option<&Service>,
    ) -> Service {
        let mut sets = sets_of_tags(instances);

        // The healthy versions get their memory first. Among them the oldest come first, so that a
        // new instance cannot displace them.
        let mut reader = VersionReader::new(name, settings, allowance_bytes, old);
        let mut in_memory_order: Vec<&mut ReadSet<'_>> = sets.iter_mut().rev().collect();
        in_memory_order.order_by_key(|set| (set.latest.health, set.first_index));
        for set in in_memory_order {
            set.version = reader.read(set.latest.tags);
        }

        let demand_bytes = reader.budget.demand_bytes();
        let mut positions_by_number: Vec<Option<usize>> = vec![None; reader.version_count];
        let mut service = Service {
            patterns: reader.patterns,
            demand_bytes,
            ..Service::default()
        };
        for ReadSet {
            latest,
            first_index,
            version,
        } in sets
        {
            let Registration {
                tags,
                index,
                health,
            } = latest;
            let position = version.and_then(|NumberedVersion { number, version }| {
                let position = positions_by_number.get_mut(number)?;
                Some(*position.get_or_insert_with(|| service.add_version(version, health)))
            });
            service.by_tags.insert(
                tags.to_vec(),
                TagSet {
                    index,
                    first_index,
                    health,
                    position,
                },
            );
        }
        service.oldest_first = positions_by_age(&service.by_tags);
        service
    }

    pub fn is_gone(&self) -> bool {
        self.by_tags.is_empty()
    }

    /// Each set of tags with the position of its version, or None if it was too large to read.
    pub fn tag_sets(&self) -> impl Iterator<Item = (&[String], Option<usize>)> {
        self.by_tags
            .iter()
            .map(|(tags, set)| (tags.as_slice(), set.position))
    }

    /// Returns registrations from which `read_service` can rebuild this service. Of all instances
    /// with the same tags, only the earliest and the latest affect the result, so these are kept.
    pub fn registrations(&self) -> Vec<Registration<'_>> {
        let mut registrations = Vec::new();
        for (tags, set) in &self.by_tags {
            for index in [set.first_index, set.index] {
                registrations.push(Registration {
                    tags,
                    index,
                    health: set.health,
                });
            }
        }
        registrations
    }

    /// The positions of all versions, in the order of their earliest registrations.
    pub fn oldest_first(&self) -> &[usize] {
        &self.oldest_first
    }

    pub fn declares_the_same(&self, other: &Service) -> bool {
        self.healths == other.healths
            && self.demand_bytes == other.demand_bytes
            && self.oldest_first == other.oldest_first
            && self.versions == other.versions
    }

    pub fn health(&self, position: usize) -> Health {
        self.healths
            .get(position)
            .copied()
            .unwrap_or(Health::Failing)
    }

    /// True if all versions define the same middlewares and Traefik services.
    pub fn has_uniform_definitions(&self) -> bool {
        let mut all = self.versions.iter().map(|version| &version.declarations);
        let Some(first) = all.next() else { return true };
        all.all(|other| other.middlewares == first.middlewares && other.services == first.services)
    }

    /// What the healthiest instances declare. The latest comes first, and the versions at the
    /// positions in `left_out` are skipped.
    pub fn declarations(&self, left_out: &BTreeSet<usize>) -> Vec<&Declarations> {
        let count = self
            .healths
            .partition_point(|health| *health == self.health(0));
        let versions = self.versions.iter().take(count).enumerate();
        let staying = versions.filter(|(position, _)| !left_out.contains(position));
        staying.map(|(_, version)| &version.declarations).collect()
    }

    /// All versions with their positions: the healthy ones first, and the oldest first among
    /// versions of equal health.
    pub fn in_memory_order(&self) -> Vec<(usize, &Declarations)> {
        let mut all = Vec::new();
        for position in self.oldest_first.iter().copied() {
            all.extend(
                self.versions
                    .get(position)
                    .map(|version| (position, &version.declarations)),
            );
        }
        all.order_by_key(|(position, _)| self.health(*position));
        all
    }

    /// The latest usable definition of each middleware, among the versions that are not left out.
    pub fn middlewares(
        &self,
        left_out: &BTreeSet<usize>,
        settings: &TagSettings,
    ) -> SortedMap<&str, &Middleware> {
        let mut all = Vec::new();
        for version in self.declarations(left_out) {
            for (name, middleware) in &version.middlewares {
                all.push((name.as_str(), middleware));
            }
        }
        latest_usable(all, |middleware| {
            claims::check_parts(&middleware.parts, settings).is_ok()
        })
    }

    /// The latest usable definition of each Traefik service, among the versions that are not left
    /// out.
    pub fn traefik_services(&self, left_out: &BTreeSet<usize>) -> SortedMap<&str, &Action> {
        let mut all = Vec::new();
        for version in self.declarations(left_out) {
            for (name, action) in &version.services {
                all.push((name.as_str(), action));
            }
        }
        latest_usable(all, |action| claims::check_action(action).is_ok())
    }

    /// Returns the position of the version that these tags declare.
    pub fn position_of(&self, tags: &[String]) -> Option<usize> {
        self.by_tags.get(tags)?.position
    }

    /// Returns its position.
    fn add_version(&mut self, version: Arc<Version>, health: Health) -> usize {
        self.versions.push(version);
        self.healths.push(health);
        self.versions.len() - 1
    }
}

impl<'a> VersionReader<'a> {
    fn new(
        name: &'a str,
        settings: &'a Settings,
        allowance_bytes: usize,
        old: Option<&'a Service>,
    ) -> VersionReader<'a> {
        VersionReader {
            name,
            settings,
            old,
            budget: Budget::new(allowance_bytes),
            by_fingerprint: SortedMap::new(),
            version_count: 0,
            patterns: BTreeSet::new(),
            compiled: old.map(|old| old.patterns.clone()).unwrap_or_default(),
        }
    }

    /// Reads a set of tags. Returns `None` if the result would exceed the service's memory limit.
    fn read(&mut self, tags: &[String]) -> Option<NumberedVersion> {
        let admitted = self
            .version_of(tags)
            .and_then(|version| self.admit(version));
        self.budget.finish_version(admitted)
    }

    fn version_of(&self, tags: &[String]) -> Result<Arc<Version>, Problem> {
        let bytes_max = self.budget.left_bytes();
        if bytes_max == 0 {
            return Err(Problem::OverBudget);
        }
        if let Some(known) = self
            .old
            .and_then(|old| old.versions.get(old.position_of(tags)?))
        {
            return Ok(known.clone());
        }
        let declarations = if self.settings.routes_from_tags {
            let room = PatternBudget {
                known: &self.compiled,
                bytes_max,
            };
            tags::read(self.name, tags, self.settings, room)?
        } else {
            Declarations::default()
        };
        Ok(Arc::new(Version::new(declarations)))
    }

    /// A version that equals an earlier one takes no memory.
    fn admit(&mut self, version: Arc<Version>) -> Result<NumberedVersion, Problem> {
        let print = version.fingerprint;
        let mut similar = self.by_fingerprint.get(&print).into_iter().flatten();
        if let Some(equal) = similar.find(|other| other.version == version) {
            return Ok(equal.clone());
        }
        let new_patterns: Vec<Pattern> = version
            .declarations
            .patterns
            .difference(&self.patterns)
            .cloned()
            .collect();
        let pattern_bytes: usize = new_patterns.iter().map(Pattern::memory_bytes).sum();
        self.budget.charge(version.bytes + pattern_bytes)?;
        self.compiled.extend(new_patterns.iter().cloned());
        self.patterns.extend(new_patterns);
        let numbered = NumberedVersion {
            number: self.version_count,
            version,
        };
        self.version_count += 1;
        self.by_fingerprint
            .entry(print)
            .or_default()
            .push(numbered.clone());
        Ok(numbered)
    }
}

impl Version {
    fn new(mut declarations: Declarations) -> Version {
        declarations.routes.shrink_to_fit();
        Version {
            fingerprint: fingerprint(&declarations),
            bytes: footprint::of_declarations(&declarations),
            declarations,
        }
    }
}

/// Groups instances by their tags. The healthy sets come first, and then the latest.
fn sets_of_tags<'a>(instances: &[Registration<'a>]) -> Vec<ReadSet<'a>> {
    let rank = |instance: &Registration<'_>| (instance.health, Reverse(instance.index));
    let mut by_tags = SortedMap::new();
    for &instance in instances {
        let new = ReadSet {
            latest: instance,
            first_index: instance.index,
            version: None,
        };
        let set = by_tags.entry(instance.tags).or_insert(new);
        set.first_index = set.first_index.min(instance.index);
        if rank(&instance) < rank(&set.latest) {
            set.latest = instance;
        }
    }
    let mut sets: Vec<ReadSet<'a>> = by_tags.into_values().collect();
    sets.order_by_key(|set| rank(&set.latest));
    sets
}

/// Orders the versions by their earliest registrations, so scaling one up does not make it newer.
fn positions_by_age(by_tags: &SortedMap<Vec<String>, TagSet>) -> Vec<usize> {
    let mut sets: Vec<&TagSet> = by_tags.values().collect();
    sets.order_by_key(|set| (set.first_index, Reverse(set.position)));
    let mut seen = BTreeSet::new();
    sets.iter()
        .filter_map(|set| set.position)
        .filter(|position| seen.insert(*position))
        .collect()
}

/// Chooses the latest usable definition of each name, or the latest if none is usable. So a bad tag
/// of one instance does not close the routes that borrow a name from its service.
fn latest_usable<'a, T>(
    latest_first: Vec<(&'a str, &'a T)>,
    is_usable: impl Fn(&T) -> bool,
) -> SortedMap<&'a str, &'a T> {
    let mut chosen = SortedMap::new();
    for &(name, definition) in &latest_first {
        if is_usable(definition) {
            chosen.entry(name).or_insert(definition);
        }
    }
    for (name, definition) in latest_first {
        chosen.entry(name).or_insert(definition);
    }
    chosen
}
