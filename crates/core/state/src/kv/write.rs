//! Writes of keys. Clients that share a key coordinate through conditions: a write can require a
//! modify index, or take a lock for a session. Entries are applied one at a time, so nothing comes
//! between the test and the write. Locks are advisory: a plain write succeeds without them.
//!
//! Source: Consul 2.1 documentation, "KV Store HTTP API"; transcripts kv/cas, session/locks.

use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;
use tribune_positional::DeserializePositional;

use super::rows::{KvRow, Lock, Tombstone};
use crate::event::Event;
use crate::ids::{Index, Key, SessionId, Tenancy};
use crate::outcome::{Outcome, Refusal};
use crate::store::Writer;

/// The value and flags of a write.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional)]
pub struct KvSet {
    /// Which key.
    pub key: Key,
    /// Its new value.
    pub value: Bytes,
    /// Its new flags.
    pub flags: u64,
}

/// One write of keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional)]
pub enum KvCommand {
    /// Writes a key, also if a session holds its lock.
    Set(KvSet),
    /// Writes a key if its modify index is this; 0 means that it must not exist.
    Cas(KvSet, Index),
    /// Writes a key and takes its lock for a session. The text is the session as sent.
    Lock(KvSet, String),
    /// Writes a key and releases its lock.
    Unlock(KvSet, String),
    /// Removes a key.
    Delete(Key),
    /// Removes a key if its modify index is this.
    DeleteCas(Key, Index),
    /// Removes every key under a prefix.
    DeleteTree(Key),
}

impl KvCommand {
    /// Its key or prefix.
    pub fn key(&self) -> &Key {
        match self {
            KvCommand::Set(set)
            | KvCommand::Cas(set, _)
            | KvCommand::Lock(set, _)
            | KvCommand::Unlock(set, _) => &set.key,
            KvCommand::Delete(key) | KvCommand::DeleteCas(key, _) | KvCommand::DeleteTree(key) => {
                key
            }
        }
    }

    /// True if it only removes keys.
    pub fn only_deletes(&self) -> bool {
        matches!(
            self,
            KvCommand::Delete(_) | KvCommand::DeleteCas(..) | KvCommand::DeleteTree(_)
        )
    }
}

/// Applies one write.
pub(crate) fn apply(writer: &mut Writer<'_>, command: &KvCommand) -> Outcome {
    let is_done = match command {
        KvCommand::Set(set) => {
            write(writer, set, None);
            true
        }
        KvCommand::Cas(set, expected) => {
            let row = writer.tables.kv.get(&set.key);
            let is_current = row.map_or(Index(0), |row| row.modify_index) == *expected;
            if is_current {
                write(writer, set, None);
            }
            is_current
        }
        KvCommand::Lock(set, session) => match writer.tables.sessions.parse(session) {
            Some(id) => lock(writer, set, id),
            None => return unknown_session(session),
        },
        // An unknown session holds no lock, which is not an error; a missing session is one.
        // Source: transcripts/cli/kv.txt, transcripts/txn/more.txt.
        KvCommand::Unlock(_, session) if session.is_empty() => return unknown_session(session),
        KvCommand::Unlock(set, session) => {
            let id = writer.tables.sessions.parse(session);
            id.is_some_and(|id| unlock(writer, set, id))
        }
        KvCommand::Delete(key) => {
            delete(writer, key, None);
            true
        }
        // An absent key counts as deleted, whatever the index.
        KvCommand::DeleteCas(key, expected) => {
            let row = writer.tables.kv.get(key);
            let is_current = row.is_none_or(|row| row.modify_index == *expected);
            if is_current {
                delete(writer, key, None);
            }
            is_current
        }
        KvCommand::DeleteTree(prefix) => {
            let keys: Vec<Key> = writer
                .tables
                .kv
                .under(prefix)
                .map(|row| row.key_owned())
                .collect();
            let tree_bytes = u32::try_from(prefix.as_bytes().len()).unwrap_or(u32::MAX);
            for key in keys {
                delete(writer, &key, Some(tree_bytes));
            }
            true
        }
    };
    Outcome::Flag(is_done)
}

/// Gives a key the value and the flags of a row, or deletes it, as a client would.
pub(crate) fn replace(writer: &mut Writer<'_>, key: &Key, row: Option<&KvRow>) {
    let Some(row) = row else {
        return delete(writer, key, None);
    };
    let value = Bytes::copy_from_slice(row.value());
    write(
        writer,
        &KvSet {
            key: key.clone(),
            value,
            flags: row.flags(),
        },
        None,
    );
}

fn unknown_session(session: &str) -> Outcome {
    Outcome::Refused(if session.is_empty() {
        Refusal::MissingSession
    } else {
        Refusal::InvalidSession(session.to_owned())
    })
}

/// False if another session holds the lock.
fn lock(writer: &mut Writer<'_>, set: &KvSet, session: SessionId) -> bool {
    let Lock {
        session: holder,
        lock_index,
    } = writer.tables.kv.lock(&set.key);
    let lock_index = match holder {
        Some(holder) if holder == session => lock_index,
        Some(_) => return false,
        None => lock_index + 1,
    };
    write(
        writer,
        set,
        Some(Lock {
            session: Some(session),
            lock_index,
        }),
    );
    true
}

/// False if the session does not hold the lock.
fn unlock(writer: &mut Writer<'_>, set: &KvSet, session: SessionId) -> bool {
    let lock = writer.tables.kv.lock(&set.key);
    let is_holder = lock.session == Some(session);
    if is_holder {
        write(
            writer,
            set,
            Some(Lock {
                session: None,
                ..lock
            }),
        );
    }
    is_holder
}

/// Deletes a key, as part of a tree if the bytes of that tree's prefix are given.
fn delete(writer: &mut Writer<'_>, key: &Key, tree_bytes: Option<u32>) {
    let Writer {
        tables,
        index,
        events,
        keys,
        ..
    } = writer;
    if let Some(row) = tables.kv.remove(
        key,
        Tombstone {
            index: *index,
            tree_bytes,
        },
    ) {
        keys.push((Some(row), None));
        events.push(Event::Kv {
            key: key.clone(),
            removed: true,
        });
    }
}

/// Writes a key. An identical row changes nothing, so that no query wakes without need. Without a
/// new lock, the holder stays and the lock index becomes zero.
fn write(writer: &mut Writer<'_>, set: &KvSet, lock: Option<Lock>) {
    let old = writer.tables.kv.get(&set.key);
    let lock = lock.unwrap_or(Lock {
        session: old.and_then(|old| old.session()),
        lock_index: 0,
    });
    if old.is_some_and(|old| {
        old.value() == &*set.value && old.flags() == set.flags && old.lock() == lock
    }) {
        return;
    }
    let index = writer.index;
    let create_index = old.map_or(index, |old| old.create_index);
    let mut row = KvRow::new(
        Tenancy::default(),
        set.key.as_bytes(),
        &set.value,
        set.flags,
        lock,
        index,
    );
    row.create_index = create_index;
    writer.tables.kv.remove_tombstone(&set.key);
    put(writer, &set.key, row);
}

fn put(writer: &mut Writer<'_>, key: &Key, mut row: KvRow) {
    row.modify_index = writer.index;
    row.creation.0.take();
    let row = Arc::new(row);
    writer
        .keys
        .push((writer.tables.kv.put(row.clone()), Some(row)));
    writer.tables.kv.index = writer.index;
    writer.events.push(Event::Kv {
        key: key.clone(),
        removed: false,
    });
}

/// Releases or deletes every key that a session holds, and returns those keys.
pub(crate) fn release_all(writer: &mut Writer<'_>, session: SessionId, delete: bool) -> Vec<Key> {
    let keys: Vec<Key> = writer.tables.kv.held.seconds_of(session).cloned().collect();
    for key in &keys {
        if delete {
            self::delete(writer, key, None);
        } else if let Some(row) = writer.tables.kv.get(key).cloned() {
            put(writer, key, row.without_session());
        }
    }
    keys
}
