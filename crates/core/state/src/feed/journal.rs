//! The recent changes of rows. They follow from the entries, so they are the same on all servers,
//! but they are in no snapshot: a server has those that it has applied since its start.
//!
//! A reader of a quiet topic waits at an old position while other changes fill the journal. So the
//! journal *turns* each time half of it is new, which wakes all readers and moves them on.

use std::collections::BTreeSet;
use std::iter::{once, repeat_with};
use std::sync::{Arc, OnceLock};

use super::{Change, FeedTopic, Position, Row};
use crate::catalog::{CatalogTables, Instance, InstanceKey};
use crate::connect::Trust;
use crate::event::Event;
use crate::ids::Index;
use crate::kv::KeyChanges;
use crate::session::RecentDeletions;
use crate::store::Tables;
use crate::table::Queue;

/// The most bytes of the rows before and after all changes. The state has many of them anyway.
pub const JOURNAL_BYTES_MAX: usize = 16 << 20;

/// The journal grows and shrinks by pages. One ends after so many changes, or so many bytes.
const PAGE_CHANGES: usize = 256;
const PAGE_BYTES: usize = 256 << 10;

#[derive(Clone, Debug, Default)]
pub(crate) struct FeedJournal {
    full_pages: Queue<Page>,
    last_page: Page,
    bytes: usize,
    /// It has all changes after this index; none before the first entry.
    floor: Option<Index>,
    pub turned: Index,
    /// When tombstones were last reaped, which may raise the index of a prefix and changes no row.
    pub reaped: Index,
    bytes_since_turn: usize,
    pub session_deletions: RecentDeletions,
}

/// Clones share the slots, and each knows how many are its own. So a page that views have is not
/// copied for the next change.
#[derive(Clone, Debug, Default)]
struct Page {
    slots: Arc<[OnceLock<Slot>]>,
    len: usize,
    bytes: usize,
    /// A bit for each sort in it, so that the reader of a quiet service skips most pages.
    sorts: [u64; 16],
}

impl Page {
    fn push(&mut self, mut slot: Slot, bytes: usize) {
        let (word, bit) = slot.sort.place();
        self.sorts
            .get_mut(word)
            .into_iter()
            .for_each(|word| *word |= bit);
        loop {
            let refused = match self.slots.get(self.len) {
                Some(free) => free.set(slot).err(),
                None => Some(slot),
            };
            let Some(refused) = refused else { break };
            // The page is new, or a clone of the store has gone on.
            let taken = self.slots.iter().take(self.len).cloned();
            self.slots = taken
                .chain(repeat_with(OnceLock::new))
                .take(PAGE_CHANGES)
                .collect();
            slot = refused;
        }
        (self.len, self.bytes) = (self.len + 1, self.bytes + bytes);
    }

    fn may_have(&self, sort: Sort) -> bool {
        let has = |(word, bit): (usize, u64)| self.sorts.get(word).is_some_and(|it| it & bit != 0);
        !matches!(sort, Sort::Instance(Some(_)))
            || has(sort.place())
            || has(Sort::Instance(None).place())
    }

    fn newest_first(&self) -> impl Iterator<Item = &Slot> {
        self.slots
            .iter()
            .take(self.len)
            .rev()
            .filter_map(OnceLock::get)
    }
}

/// A reader passes thousands of changes of other topics, without a look at their rows.
#[derive(Clone, Debug)]
struct Slot {
    sort: Sort,
    change: Change,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sort {
    Key,
    Node,
    Check,
    /// With a hash of its service; none if it has moved to another.
    Instance(Option<u16>),
    Mesh,
}

impl Sort {
    fn of_row(row: &Row) -> Sort {
        match row {
            Row::Key(_) => Sort::Key,
            Row::Entry(_) | Row::CaRoot(_) => Sort::Mesh,
            Row::Node(_) => Sort::Node,
            Row::Check(_) => Sort::Check,
            Row::Instance(row) => Sort::of_topic(&FeedTopic::Service(row.service.service.folded())),
        }
    }

    fn of_topic(topic: &FeedTopic) -> Sort {
        let hash = |hash: u16, byte| hash.wrapping_mul(31).wrapping_add(u16::from(byte));
        match topic {
            FeedTopic::Service(name) => Sort::Instance(Some(name.as_str().bytes().fold(0, hash))),
            FeedTopic::Services => Sort::Instance(None),
            FeedTopic::Nodes => Sort::Node,
            FeedTopic::Entries(_) | FeedTopic::CaRoots => Sort::Mesh,
            FeedTopic::Key(_) | FeedTopic::Prefix(_) => Sort::Key,
            FeedTopic::Checks | FeedTopic::NodeChecks(_) | FeedTopic::ServiceChecks(_) => {
                Sort::Check
            }
        }
    }

    /// Its word and its bit in [`Page::sorts`]. The first word is not for single services.
    fn place(self) -> (usize, u64) {
        match self {
            Sort::Instance(Some(hash)) => (1 + usize::from(hash / 64 % 15), 1 << (hash % 64)),
            Sort::Instance(None) => (0, 1),
            _ => (0, 2),
        }
    }

    fn may_be(self, other: Sort) -> bool {
        let any = Sort::Instance(None);
        let pair = [self, other];
        self == other
            || matches!(pair, [Sort::Instance(_), Sort::Instance(_)]) && pair.contains(&any)
    }
}

impl FeedJournal {
    /// To be called before each entry, with the index of the one before.
    pub fn begin(&mut self, index: Index) {
        self.floor.get_or_insert(index);
    }

    /// Adds the changes of an entry. `catalogs` are those before and after it, if it may have
    /// changed any. True if the journal has turned.
    pub fn record(
        &mut self,
        index: Index,
        events: &[Event],
        keys: KeyChanges,
        catalogs: Option<[&CatalogTables; 2]>,
        of_mesh: Vec<[Option<Row>; 2]>,
    ) -> bool {
        let keys = keys
            .into_iter()
            .map(|(before, after)| [before, after].map(|it| it.map(Row::Key)));
        let of_catalog = catalogs
            .into_iter()
            .flat_map(|catalogs| catalog_changes(catalogs, events));
        let mut is_lost = events.contains(&Event::Reset);
        let mut entry_bytes = 0;
        for (place, [before, after]) in (0..).zip(keys.chain(of_catalog).chain(of_mesh)) {
            let bytes = before.iter().chain(&after).map(Row::bytes).sum();
            entry_bytes += bytes;
            is_lost |= entry_bytes > JOURNAL_BYTES_MAX / 2;
            if is_lost {
                break;
            }
            self.push(
                Change {
                    index,
                    place,
                    before,
                    after,
                },
                bytes,
            );
        }
        if is_lost {
            self.clear(index);
        }
        self.bytes_since_turn += entry_bytes;
        let turns = is_lost || self.bytes_since_turn > JOURNAL_BYTES_MAX / 2;
        if turns {
            self.turned = index;
            self.bytes_since_turn = 0;
        }
        turns
    }

    /// Forgets all changes up to an index, and turns.
    pub fn clear(&mut self, index: Index) {
        let session_deletions = std::mem::take(&mut self.session_deletions);
        let floor = Some(index);
        let turned = index;
        *self = FeedJournal {
            floor,
            turned,
            session_deletions,
            ..FeedJournal::default()
        };
    }

    fn push(&mut self, change: Change, bytes: usize) {
        let sorts = change.before.iter().chain(&change.after).map(Sort::of_row);
        let sort = sorts.reduce(|one, other| {
            if one == other {
                one
            } else {
                Sort::Instance(None)
            }
        });
        let Some(sort) = sort else { return };
        if self.last_page.len == PAGE_CHANGES || self.last_page.bytes >= PAGE_BYTES {
            self.full_pages
                .push_back(std::mem::take(&mut self.last_page));
        }
        self.last_page.push(Slot { sort, change }, bytes);
        self.bytes += bytes;
        while self.bytes > JOURNAL_BYTES_MAX
            && let Some(oldest) = self.full_pages.pop_front()
        {
            self.floor = oldest.newest_first().next().map(|slot| slot.change.index);
            self.bytes -= oldest.bytes;
        }
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// True if it has all changes after a position, up to the state of the index `newest`.
    pub fn reaches(&self, position: Position, newest: Index) -> bool {
        self.floor.unwrap_or(newest) <= position.whole_index()
    }

    /// The changes after a position that may be of these topics, the newest first.
    pub fn after(&self, position: Position, topics: &[FeedTopic]) -> impl Iterator<Item = &Change> {
        let sorts: Vec<_> = topics.iter().map(Sort::of_topic).collect();
        let pages = once(&self.last_page).chain(self.full_pages.newest_first());
        let is_new = move |slot: &&Slot| slot.change.index > position.whole_index();
        let pages =
            pages.take_while(move |page| page.newest_first().next().is_none_or(|it| is_new(&it)));
        let wanted = sorts.clone();
        let pages = pages.filter(move |page| wanted.iter().any(|sort| page.may_have(*sort)));
        let slots = pages.flat_map(Page::newest_first);
        let slots = slots.take_while(is_new);
        let slots = slots.filter(move |slot| sorts.iter().any(|sort| sort.may_be(slot.sort)));
        slots
            .map(|slot| &slot.change)
            .filter(move |change| !position.includes(change))
    }
}

/// The configuration entries and roots that differ.
pub(crate) fn mesh_changes(tables: [&Tables; 2], events: &[Event]) -> Vec<[Option<Row>; 2]> {
    let mut changes = Vec::new();
    for event in events {
        if let Event::ConfigEntry(key) = event {
            changes.push(tables.map(|it| {
                it.connect
                    .mesh
                    .entries
                    .get(&key.kind, &key.name)
                    .cloned()
                    .map(Row::Entry)
            }));
        }
    }
    let [before, after] = tables.map(|it| Trust::of(&it.connect).roots);
    let new = after
        .iter()
        .filter(|root| before.iter().all(|old| old.id != root.id));
    for root in before.iter().chain(new) {
        let [old, new] =
            [&before, &after].map(|all| all.iter().find(|it| it.id == root.id).cloned());
        if old != new {
            changes.push([old.map(Row::CaRoot), new.map(Row::CaRoot)]);
        }
    }
    changes
}

/// The nodes, instances and checks that differ, by the events of an entry.
fn catalog_changes(
    catalogs: [&CatalogTables; 2],
    events: &[Event],
) -> impl Iterator<Item = [Option<Row>; 2]> {
    let mut nodes = BTreeSet::new();
    let mut checks = BTreeSet::new();
    let mut instances: BTreeSet<InstanceKey> = BTreeSet::new();
    // Each instance has its node, and the checks of its node.
    let mut whole_nodes = BTreeSet::new();
    for event in events {
        match event {
            Event::Node { node, .. } => drop(nodes.insert(node.folded())),
            Event::Service { node, id, .. } => drop(instances.insert((node.folded(), id.clone()))),
            Event::Check { node, id, .. } => drop(checks.insert((node.folded(), id.clone()))),
            _ => {}
        }
    }
    for (node, id) in &checks {
        for check in catalogs
            .iter()
            .filter_map(|catalog| catalog.check(node, id))
        {
            if check.service_id.is_empty() {
                whole_nodes.insert(node.clone())
            } else {
                instances.insert((node.clone(), check.service_id.clone()))
            };
        }
    }
    for node in whole_nodes.union(&nodes) {
        // Those that it has lost have their own events.
        let [_, after] = catalogs;
        instances.extend(
            after
                .services_on(node)
                .map(|row| (node.clone(), row.id.clone())),
        );
    }
    let nodes = nodes
        .into_iter()
        .map(move |node| catalogs.map(|catalog| catalog.node(&node).cloned().map(Row::Node)));
    let instances = instances.into_iter().map(move |key| {
        catalogs.map(|catalog| instance(catalog, &key).map(Arc::new).map(Row::Instance))
    });
    let checks = checks.into_iter().map(move |(node, id)| {
        catalogs.map(|catalog| catalog.check(&node, &id).cloned().map(Row::Check))
    });
    nodes
        .chain(instances)
        .chain(checks)
        .filter(|rows| rows.iter().any(Option::is_some))
}

fn instance(catalog: &CatalogTables, (node, id): &InstanceKey) -> Option<Instance> {
    catalog
        .with_checks(catalog.service(node, id).into_iter())
        .next()
}
