//! The records of snapshots in format 1.

use bytes::Bytes;
use tribune_positional::DeserializePositional;

use super::catalog::{Check, Service};
use super::command::Create;
use crate::catalog::{NodeRow, TableIndexes};
use crate::cluster_settings::System;
use crate::codec::{self, CodecError, Header, Indexes};
use crate::coordinate::CoordinateRow;
use crate::ids::{Index, Key, LogIndex, NodeName, ServiceName, SessionId, Tenancy};
use crate::kv::{KvRow, Lock, Tombstone};
use crate::level::Level;
use crate::mesh_ca::CaRoot;
use crate::session::SessionRow;

#[derive(DeserializePositional)]
enum Record {
    /// The log position of the last applied entry, the running hash of all entries up to it, and
    /// the number of records in the snapshot.
    Header(LogIndex, u64, u64),
    /// The cluster-wide settings, in this order:
    ///
    /// 1. the cluster's id
    /// 2. the newest version of the log format that the cluster may write
    /// 3. the offset from log positions to the indexes that clients see (`index_base`)
    /// 4. the index of the last change to these settings
    /// 5. the cluster's time in milliseconds
    System(uuid::Uuid, u32, u64, Index, u64),
    Indexes(OldIndexes),
    Kv(Kv),
    Tombstone(Key, Index),
    Session(Session),
    Node(NodeRow),
    Service(Service),
    Check(Check),
    ServiceIndex(ServiceName, Index),
    ConnectIndex(ServiceName, Index),
    NodeIndex(NodeName, Index),
    CaRoot(CaRoot),
    Coordinate(CoordinateRow),
    CoordinateIndex(Index),
}

#[derive(DeserializePositional)]
struct OldIndexes {
    kv: Index,
    kv_floor: Index,
    sessions: Index,
    extinct: Index,
    node_extinct: Index,
    nodes: Index,
    services: Index,
    checks: Index,
    connect: Index,
}

#[derive(DeserializePositional)]
struct Kv {
    key: Key,
    value: Bytes,
    lock_index: u64,
    flags: u64,
    session: Option<SessionId>,
    create_index: Index,
    modify_index: Index,
}

impl From<Kv> for KvRow {
    fn from(old: Kv) -> KvRow {
        let Kv {
            key,
            value,
            lock_index,
            flags,
            session,
            create_index,
            modify_index,
        } = old;
        let key = key.as_bytes();
        let lock = Lock {
            session,
            lock_index,
        };
        let mut row = KvRow::new(Tenancy::default(), key, &value, flags, lock, modify_index);
        row.create_index = create_index;
        row
    }
}

/// A session row in format 1. It can reuse `Create` for its first fields, because postcard encodes
/// a nested struct exactly as if its fields were written in place.
#[derive(DeserializePositional)]
struct Session {
    create: Create,
    create_index: Index,
    modify_index: Index,
}

impl From<Session> for SessionRow {
    fn from(old: Session) -> SessionRow {
        let Session {
            create,
            create_index,
            modify_index,
        } = old;
        SessionRow {
            create_index,
            modify_index,
            ..create.into()
        }
    }
}

/// A snapshot record of format 1, converted to the current format.
pub(crate) enum Item {
    Record(codec::Record),
    /// The index of the last change to the coordinates. It has no record of its own in the current
    /// format, where it is part of `Indexes`.
    CoordinateIndex(Index),
}

/// Decodes the snapshot record at the start of `bytes`, and advances `bytes` past it.
///
/// # Errors
/// Fails if the bytes are not a record of format 1.
pub(crate) fn take_record(bytes: &mut &[u8]) -> Result<Item, CodecError> {
    let decoded = postcard::take_from_bytes(codec::without_mark(bytes)?);
    let (record, rest) = decoded.map_err(|_| CodecError::Bytes)?;
    *bytes = rest;
    upgrade(record)
}

fn upgrade(record: Record) -> Result<Item, CodecError> {
    Ok(Item::Record(match record {
        Record::Header(at, chain, records) => codec::Record::Header(Header { at, chain, records }),
        Record::System(cluster_id, level, index_base, index, stamp_ms) => {
            let system = System {
                cluster_id,
                level: Level(level),
                index_base,
                index,
                stamp_ms,
                recoveries: Vec::new(),
                age_clock: None,
            };
            codec::Record::System(system)
        }
        Record::Indexes(old) => {
            let OldIndexes {
                extinct,
                node_extinct,
                nodes,
                services,
                checks,
                ..
            } = old;
            codec::Record::Indexes(Indexes {
                kv: old.kv,
                kv_floor: old.kv_floor,
                sessions: old.sessions,
                catalog: TableIndexes {
                    nodes,
                    services,
                    checks,
                    extinct,
                    node_extinct,
                },
                connect: old.connect,
                coordinates: Index(0),
            })
        }
        Record::Kv(row) => codec::Record::Kv(KvRow::from(row).into()),
        Record::Tombstone(key, index) => codec::Record::Tombstone(
            key,
            Tombstone {
                index,
                tree_bytes: None,
            },
        ),
        Record::Session(row) => codec::Record::Session(SessionRow::from(row).into()),
        Record::Node(row) => codec::Record::Node(row.into()),
        Record::Service(row) => codec::Record::Service(row.upgrade()?.into()),
        Record::Check(row) => codec::Record::Check(row.upgrade()?.into()),
        Record::ServiceIndex(service, index) => codec::Record::ServiceIndex(service, index),
        Record::ConnectIndex(service, index) => codec::Record::ConnectIndex(service, index),
        Record::NodeIndex(node, index) => codec::Record::NodeIndex(node, index),
        Record::CaRoot(root) => codec::Record::CaRoot(root.into()),
        Record::Coordinate(row) => codec::Record::Coordinate(row.into()),
        Record::CoordinateIndex(index) => return Ok(Item::CoordinateIndex(index)),
    }))
}
