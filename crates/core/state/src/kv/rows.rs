//! The rows of the key/value table. To save memory, a row has only two allocations.

use std::borrow::Borrow;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use smallvec::SmallVec;
use tribune_positional::DeserializePositional;
use uuid::Uuid;

use crate::authorship::CreationSlot;
use crate::backup::BackupBytes;
use crate::ids::{Index, Key, SessionId, Tenancy};
use crate::table::{HotSet, HotTable, Set, Tree, compare_by_key, read_ahead};

/// One key with its value.
///
/// The offset of the key's end, the tenancy, the key, the length of the attributes, the attributes
/// and the value are one allocation, in this order. Tenancy and key are the row's key in the table,
/// so that a lookup compares plain bytes. The attributes are the flags, the lock index and the
/// session. Those at the end are left out if they are not set, so most rows have none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KvRow {
    bytes: Box<[u8]>,
    /// The index of its creation.
    pub create_index: Index,
    /// The index of its last change.
    pub modify_index: Index,
    pub(crate) creation: CreationSlot,
}

/// The lock of a row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Lock {
    /// The session that holds it.
    pub session: Option<SessionId>,
    /// How often it was taken.
    pub lock_index: u64,
}

/// Where each attribute of a row ends.
const FLAGS_END: u8 = 8;
const LOCK_INDEX_END: u8 = 16;
const SESSION_END: u8 = 32;

const OFFSET_BYTES: usize = size_of::<u32>();

/// How many bytes of a row's key are its tenancy.
const TENANCY_BYTES: usize = 4;

impl KvRow {
    /// A row with both indexes at `index`.
    pub fn new(
        tenancy: Tenancy,
        key: &[u8],
        value: &[u8],
        flags: u64,
        lock: Lock,
        index: Index,
    ) -> KvRow {
        KvRow {
            bytes: pack(&tenancy.0.to_be_bytes(), key, flags, lock, value),
            create_index: index,
            modify_index: index,
            creation: CreationSlot::default(),
        }
    }

    /// The key, without its tenancy.
    #[inline]
    pub fn key(&self) -> &[u8] {
        self.full_key().get(TENANCY_BYTES..).unwrap_or_default()
    }

    /// The key as an identifier of its own.
    pub fn key_owned(&self) -> Key {
        Key::from(self.key())
    }

    /// The value; empty is the same as none.
    pub fn value(&self) -> &[u8] {
        let (_, value) = self.after_key();
        value
    }

    pub fn lock(&self) -> Lock {
        let lock_index = self.attribute(LOCK_INDEX_END).map_or(0, u64::from_ne_bytes);
        Lock {
            session: self.session(),
            lock_index,
        }
    }

    /// The user's number.
    pub fn flags(&self) -> u64 {
        self.attribute(FLAGS_END).map_or(0, u64::from_ne_bytes)
    }

    /// The row after its session has released the lock.
    #[must_use]
    pub(crate) fn without_session(&self) -> KvRow {
        let tenancy = self.full_key().get(..TENANCY_BYTES).unwrap_or_default();
        let lock = Lock {
            session: None,
            ..self.lock()
        };
        KvRow {
            bytes: pack(tenancy, self.key(), self.flags(), lock, self.value()),
            create_index: self.create_index,
            modify_index: self.modify_index,
            creation: self.creation.clone(),
        }
    }

    /// The session that holds its lock.
    pub fn session(&self) -> Option<SessionId> {
        self.attribute(SESSION_END)
            .map(Uuid::from_bytes)
            .map(SessionId)
    }

    /// The row with an empty value.
    #[must_use]
    pub(crate) fn without_value(&self) -> KvRow {
        let value_offset = self.bytes.len() - self.value().len();
        KvRow {
            bytes: self.bytes.get(..value_offset).unwrap_or_default().into(),
            create_index: self.create_index,
            modify_index: self.modify_index,
            creation: CreationSlot::default(),
        }
    }

    #[inline]
    fn full_key(&self) -> &[u8] {
        self.bytes
            .get(OFFSET_BYTES..self.key_end())
            .unwrap_or_default()
    }

    #[inline]
    fn key_end(&self) -> usize {
        self.bytes
            .first_chunk()
            .map_or(0, |offset| u32::from_ne_bytes(*offset) as usize)
    }

    /// The attribute that ends at `end`; none if it is left out.
    fn attribute<const BYTES: usize>(&self, end: u8) -> Option<[u8; BYTES]> {
        let (attributes, _) = self.after_key();
        attributes.get(..usize::from(end))?.last_chunk().copied()
    }

    /// The attributes and the value.
    #[inline]
    fn after_key(&self) -> (&[u8], &[u8]) {
        let Some([length, rest @ ..]) = self.bytes.get(self.key_end()..) else {
            return Default::default();
        };
        rest.split_at_checked(usize::from(*length))
            .unwrap_or_default()
    }
}

/// The bytes of a [`KvRow`].
#[expect(clippy::expect_used, reason = "the size of an entry limits a key")]
fn pack(tenancy: &[u8], key: &[u8], flags: u64, lock: Lock, value: &[u8]) -> Box<[u8]> {
    let key_end = OFFSET_BYTES + TENANCY_BYTES + key.len();
    let attribute_bytes = match lock {
        Lock {
            session: Some(_), ..
        } => SESSION_END,
        Lock {
            lock_index: 1.., ..
        } => LOCK_INDEX_END,
        _ if flags != 0 => FLAGS_END,
        _ => 0,
    };
    let mut bytes = Vec::with_capacity(key_end + 1 + usize::from(attribute_bytes) + value.len());
    bytes.extend_from_slice(&u32::try_from(key_end).expect("a short key").to_ne_bytes());
    bytes.extend_from_slice(tenancy);
    bytes.extend_from_slice(key);
    bytes.push(attribute_bytes);
    if attribute_bytes >= FLAGS_END {
        bytes.extend_from_slice(&flags.to_ne_bytes());
    }
    if attribute_bytes >= LOCK_INDEX_END {
        bytes.extend_from_slice(&lock.lock_index.to_ne_bytes());
    }
    if let Some(SessionId(session)) = lock.session {
        bytes.extend_from_slice(session.as_bytes());
    }
    bytes.extend_from_slice(value);
    bytes.into()
}

/// A row in a snapshot: key and value are copied once, into the snapshot.
impl Serialize for KvRow {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        struct Plain<'a>(&'a [u8]);
        impl Serialize for Plain<'_> {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_bytes(self.0)
            }
        }
        let key = Plain(self.key());
        let value = Plain(self.value());
        let indexes = (self.create_index, self.modify_index);
        let lock = Some(self.lock()).filter(|lock| *lock != Lock::default());
        (key, value, self.flags(), lock, indexes).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for KvRow {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<KvRow, D::Error> {
        type Parts<'a> = (&'a [u8], &'a [u8], u64, Option<Lock>, (Index, Index));
        let (key, value, flags, lock, (create_index, modify_index)) =
            Parts::deserialize(deserializer)?;
        let lock = lock.unwrap_or_default();
        let row = KvRow::new(Tenancy::default(), key, value, flags, lock, modify_index);
        Ok(KvRow {
            create_index,
            ..row
        })
    }
}

/// A row in the table, ordered by tenancy and key.
#[derive(Clone, Debug)]
pub(crate) struct KvItem(pub Arc<KvRow>);

impl Borrow<[u8]> for KvItem {
    fn borrow(&self) -> &[u8] {
        self.0.full_key()
    }
}

compare_by_key!(KvItem, |item| item.0.full_key());

/// The rest of a deleted key, so that no index decreases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub(crate) struct Tombstone {
    /// The index of the deletion.
    pub index: Index,
    /// The bytes of the prefix whose tree was deleted; none if the key itself was named.
    pub tree_bytes: Option<u32>,
}

/// The key/value tables: rows, the tombstones of deleted keys, and who holds which lock.
#[derive(Clone, Debug, Default)]
pub struct KvTables {
    pub(crate) rows: Tree<KvItem>,
    /// Deleted keys, so that a prefix's index never decreases.
    tombstones: HotTable<Key, Tombstone>,
    /// The same by index, to find the oldest.
    tombstones_by_index: HotSet<(Index, Key)>,
    /// The locks of each session.
    pub(crate) held: Set<(SessionId, Key)>,
    /// The index of the newest change of the whole table, deletions included.
    pub(crate) index: Index,
    /// The smallest index of any prefix: it rises when tombstones are reaped and at a restore.
    pub(crate) floor: Index,
    pub(crate) backup_bytes: BackupBytes,
}

impl KvTables {
    /// The index of the last write or delete.
    pub fn newest_index(&self) -> Index {
        self.index
    }

    /// How many keys there are.
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// True if there is no key.
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    pub fn get(&self, key: &Key) -> Option<&Arc<KvRow>> {
        self.find(key.as_bytes())
    }

    pub(crate) fn find(&self, key: &[u8]) -> Option<&Arc<KvRow>> {
        self.rows.get(full_key(key).as_slice()).map(|item| &item.0)
    }

    /// The lock of a key; that of an absent one was never taken.
    pub(crate) fn lock(&self, key: &Key) -> Lock {
        self.get(key).map(|row| row.lock()).unwrap_or_default()
    }

    /// The rows under a prefix, in byte order.
    pub fn under<'a>(&'a self, prefix: &Key) -> impl Iterator<Item = &'a Arc<KvRow>> + use<'a> {
        let first = full_key(prefix.as_bytes());
        let rows = self.rows.starting_at(first.as_slice()).map(|item| &item.0);
        rows.take_while(move |row| row.full_key().starts_with(&first))
    }

    /// The same, but faster for many rows. It reads a few dozen more than the caller takes.
    pub(crate) fn scan(&self, prefix: &Key) -> impl Iterator<Item = &Arc<KvRow>> + use<'_> {
        let first = full_key(prefix.as_bytes());
        let rows = self.rows.starting_at(first.as_slice()).map(|item| &item.0);
        // This reads both allocations of a row.
        let rows = read_ahead(rows, |row| row.key_end());
        rows.take_while(move |row| row.full_key().starts_with(&first))
    }

    /// The distinct names of all keys, where `name_of` cuts a key after its first folder. This
    /// visits at most two keys of each folder: a jump costs more than a step, so it waits for the
    /// second.
    pub(crate) fn top_names(&self, name_of: impl Fn(&[u8]) -> &[u8]) -> Vec<Key> {
        let tenancy = full_key(&[]);
        let mut rows = self.rows.starting_at(tenancy.as_slice());
        let mut names: Vec<Key> = Vec::new();
        while let Some(KvItem(row)) = rows.next()
            && row.full_key().starts_with(&tenancy)
        {
            let name = name_of(row.key());
            if names.last().is_some_and(|last| last.as_bytes() == name) {
                rows = self.rows.starting_at(end_of(&full_key(name)).as_slice());
            } else {
                names.push(Key::from(name));
            }
        }
        names
    }

    /// The start that a prefix without keys has in common with its neighbours: the keys that share
    /// the longest start with it, and those from which these branch off.
    pub(crate) fn shared_with_neighbours(&self, prefix: &Key) -> Key {
        let shared = self.shared_outside(prefix.as_bytes(), prefix.as_bytes());
        if shared == 0 {
            return Key::default();
        }
        let nearest = prefix.as_bytes().get(..shared).unwrap_or_default();
        // Neighbours share at least one byte.
        Key(prefix
            .0
            .slice(..self.shared_outside(nearest, prefix.as_bytes()).max(1)))
    }

    /// The longest start that `name` shares with a key that does not begin with `start`.
    fn shared_outside(&self, start: &[u8], name: &[u8]) -> usize {
        let start = KvRow::new(Tenancy::default(), start, &[], 0, Lock::default(), Index(0));
        let start = start.full_key();
        let before = self.rows.last_before(start);
        let end = end_of(start);
        let after = self.rows.starting_at(end.as_slice()).next();
        let shared = |item: &KvItem| {
            item.0
                .key()
                .iter()
                .zip(name)
                .take_while(|(one, other)| one == other)
                .count()
        };
        before
            .into_iter()
            .chain(after)
            .map(shared)
            .max()
            .unwrap_or_default()
    }

    /// Every tombstone, by key.
    pub(crate) fn tombstones(&self) -> impl Iterator<Item = (&Key, &Tombstone)> {
        self.tombstones.iter()
    }

    /// The tombstones from a key on.
    pub(crate) fn tombstones_from(&self, key: &Key) -> impl Iterator<Item = (&Key, &Tombstone)> {
        self.tombstones.range::<_, Key>(key.clone()..)
    }

    /// The tombstones of keys that begin with a prefix.
    pub(crate) fn tombstones_under(&self, prefix: &Key) -> impl Iterator<Item = Tombstone> {
        self.tombstones_from(prefix)
            .take_while(|(key, _)| key.as_bytes().starts_with(prefix.as_bytes()))
            .map(|(_, tombstone)| *tombstone)
    }

    pub fn oldest_tombstone(&self) -> Option<(Index, &Key)> {
        self.tombstones_by_index
            .get_min()
            .map(|(index, key)| (*index, key))
    }

    pub(crate) fn add_tombstone(&mut self, key: Key, tombstone: Tombstone) {
        self.remove_tombstone(&key);
        self.tombstones.insert(key.clone(), tombstone);
        self.tombstones_by_index.insert((tombstone.index, key));
    }

    pub(crate) fn remove_tombstone(&mut self, key: &Key) {
        if let Some(tombstone) = self.tombstones.remove(key) {
            self.tombstones_by_index
                .remove(&(tombstone.index, key.clone()));
        }
    }

    /// Removes the oldest tombstones up to an index, at most `most`. The floor rises so that no
    /// prefix's index decreases.
    pub(crate) fn reap(&mut self, through: Index, most: u32) {
        for _ in 0..most {
            let oldest = self.tombstones_by_index.get_min().cloned();
            let Some((index, key)) = oldest.filter(|(index, _)| *index <= through) else {
                return;
            };
            self.remove_tombstone(&key);
            self.floor = self.floor.max(index);
        }
    }

    /// Puts a row in place of the one before, and returns that.
    pub(crate) fn put(&mut self, row: Arc<KvRow>) -> Option<Arc<KvRow>> {
        let old = self.rows.insert(KvItem(row.clone())).map(|old| old.0);
        self.backup_bytes.add(&row);
        self.backup_bytes.remove(old.as_ref());
        let before = old.as_ref().and_then(|old| old.session());
        let after = row.session();
        if before == after {
            return old;
        }
        if let Some(session) = before {
            self.held.remove(&(session, row.key_owned()));
        }
        if let Some(session) = after {
            self.held.insert((session, row.key_owned()));
        }
        old
    }

    /// Leaves a tombstone in place of a row, and returns the row.
    pub(crate) fn remove(&mut self, key: &Key, tombstone: Tombstone) -> Option<Arc<KvRow>> {
        let KvItem(row) = self.rows.remove(full_key(key.as_bytes()).as_slice())?;
        self.backup_bytes.remove(Some(&row));
        if let Some(session) = row.session() {
            self.held.remove(&(session, key.clone()));
        }
        self.add_tombstone(key.clone(), tombstone);
        self.index = tombstone.index;
        Some(row)
    }
}

/// The first name after all that begin with `start`.
fn end_of(start: &[u8]) -> Vec<u8> {
    let mut end = start.to_vec();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            break;
        }
    }
    end
}

fn full_key(key: &[u8]) -> SmallVec<[u8; 128]> {
    let mut bytes = SmallVec::with_capacity(TENANCY_BYTES + key.len());
    bytes.extend_from_slice(&Tenancy::default().0.to_be_bytes());
    bytes.extend_from_slice(key);
    bytes
}

/// The keys that an entry has changed, each before and after.
pub(crate) type KeyChanges = SmallVec<[(Option<Arc<KvRow>>, Option<Arc<KvRow>>); 1]>;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn number() -> impl Strategy<Value = u64> {
        prop_oneof![Just(0), Just(u64::MAX), 0..300_u64]
    }

    proptest! {
        #[test]
        fn a_row_returns_the_fields_that_it_was_given(
            [key, value] in prop::array::uniform2(prop::collection::vec(0..2_u8, 0..5)),
            (flags, lock_index) in (number(), number()),
            session in prop::option::of(number()),
        ) {
            let session = session.map(|it| SessionId(Uuid::from_u64_pair(it, it)));
            let lock = Lock { session, lock_index };
            let with = |lock| KvRow::new(Tenancy::default(), &key, &value, flags, lock, Index(7));
            let row = with(lock);
            for (row, value) in [(&row, &value[..]), (&row.without_value(), &[])] {
                assert_eq!((row.key(), row.value()), (&key[..], value));
                assert_eq!((row.flags(), row.lock()), (flags, lock));
            }
            let encoded = postcard::to_allocvec(&row).unwrap();
            assert_eq!(postcard::from_bytes::<KvRow>(&encoded).unwrap(), row);
            assert_eq!(row.without_session(), with(Lock { session: None, lock_index }));
        }
    }
}
