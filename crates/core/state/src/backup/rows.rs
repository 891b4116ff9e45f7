//! The content of a backup: a sequence of rows with users' data, each preceded by its length.
//!
//! A backup does not contain the identity of the cluster, which is its id and its servers.
//! Invariant: a row comes after those that it refers to.

use std::sync::Arc;

use serde::Serialize;
use tribune_positional::DeserializePositional;

use super::error::RowError;
use crate::acl::{AclKind, AclRow};
use crate::catalog::{CheckRow, NodeRow, ServiceRow};
use crate::cluster_settings::{AutopilotRow, FeatureGates};
use crate::codec::{append, encoded_bytes};
use crate::config_entry::EntryRow;
use crate::coordinate::CoordinateRow;
use crate::history::HistoryRow;
use crate::ids::Index;
use crate::kv::{KvRow, KvTables};
use crate::mesh_ca::{CaRoot, MeshCa};
use crate::prepared_query::PreparedRow;
use crate::replication::{self, LineageRow, RowFamily};
use crate::session::SessionRow;
use crate::store::Tables;
use crate::table::section;

/// The size limit of one encoded row. It is several times what a single log entry can write.
pub const ROW_BYTES_MAX: usize = 4 << 20;
/// The limit on the total size of the rows in one restore.
pub const RESTORE_BYTES_MAX: u64 = 8 << 30;
/// The highest index that a backup may contain.
///
/// After a restore, the cluster's indexes start above the highest one in the backup. They must stay
/// below 2^53, because some JSON parsers round larger integers. A limit of 2^52 leaves plenty of
/// room for the writes that follow.
pub const INDEX_MAX: u64 = 1 << 52;
/// The longest duration that a backup's autopilot settings may contain, so that adding it to other
/// times cannot overflow. `INDEX_MAX` is just a convenient large number.
const AUTOPILOT_SECS_LIMIT: u64 = INDEX_MAX;

/// One row of a backup. Variants are appended, never reordered, because archives store the number
/// of each variant.
#[derive(Clone, Debug, PartialEq, Serialize, DeserializePositional)]
pub enum Row {
    Node(Arc<NodeRow>),
    Service(Arc<ServiceRow>),
    Check(Arc<CheckRow>),
    Coordinate(Arc<CoordinateRow>),
    Session(Arc<SessionRow>),
    Key(Arc<KvRow>),
    Autopilot(AutopilotRow),
    FeatureGates(FeatureGates),
    Acl(Arc<AclRow>),
    /// The index at which the ACL system was bootstrapped with its first management token.
    AclBootstrap(Index),
    CaRoot(Arc<CaRoot>),
    /// A part of the change history of keys.
    History(Box<HistoryRow>),
    /// A prepared query.
    Prepared(Arc<PreparedRow>),
    /// A configuration entry.
    Entry(Arc<EntryRow>),
    /// The settings of the service mesh's certificate authority.
    MeshCa(Box<MeshCa>),
    /// A record of which writes this datacenter has made itself, and which it has replicated from
    /// other datacenters. After a restore, replication uses these records to tell which writes the
    /// restored data already includes.
    Lineage(Box<LineageRow>),
}

impl Row {
    /// Returns a human-readable name for the table that this row belongs to.
    pub fn table(&self) -> &'static str {
        match self {
            Row::Node(_) => "nodes",
            Row::Service(_) => "service instances",
            Row::Check(_) => "checks",
            Row::Coordinate(_) => "coordinates",
            Row::Session(_) => "sessions",
            Row::Key(_) => "keys",
            Row::Autopilot(_) | Row::FeatureGates(_) | Row::AclBootstrap(_) => "settings",
            Row::CaRoot(_) => "CA roots",
            Row::MeshCa(_) => "CA settings",
            Row::Entry(_) => "configuration entries",
            Row::Lineage(_) => "records of lineage",
            Row::Prepared(_) => "prepared queries",
            Row::History(_) => "rows of the history of keys",
            Row::Acl(row) => match row.kind() {
                AclKind::Policy => "ACL policies",
                AclKind::Role => "ACL roles",
                AclKind::Method => "ACL auth methods",
                AclKind::BindingRule => "ACL binding rules",
                AclKind::Token => "ACL tokens",
            },
        }
    }

    /// True for the rows that only a management token may save.
    pub fn is_secret(&self) -> bool {
        self.is_acl() || matches!(self, Row::CaRoot(_) | Row::MeshCa(_))
    }

    /// True for the rows of access control.
    pub fn is_acl(&self) -> bool {
        match self {
            Row::Lineage(row) => row.family() == RowFamily::Access,
            row => matches!(row, Row::Acl(_) | Row::AclBootstrap(_)),
        }
    }

    /// Returns the rank by which the rows of a backup are ordered. A row refers only to rows of a
    /// lower rank.
    pub fn rank(&self) -> usize {
        match self {
            Row::Node(_) => 0,
            Row::Service(_) => 1,
            Row::Check(_) | Row::Coordinate(_) | Row::Session(_) => 2,
            Row::Key(_) | Row::Autopilot(_) | Row::FeatureGates(_) | Row::Prepared(_) => 3,
            Row::Acl(_) | Row::AclBootstrap(_) | Row::CaRoot(_) | Row::History(_) => 3,
            Row::Entry(_) | Row::MeshCa(_) | Row::Lineage(_) => 3,
        }
    }

    /// The number of bytes that [`Row::put`] appends.
    pub fn bytes(&self) -> usize {
        size_of::<u32>() + encoded_bytes(self)
    }

    /// Appends the encoded row to `out`, preceded by its length.
    pub fn put(&self, out: &mut Vec<u8>) {
        let length = u32::try_from(encoded_bytes(self)).unwrap_or(u32::MAX);
        out.extend_from_slice(&length.to_le_bytes());
        *out = append(self, std::mem::take(out));
    }

    /// Returns the highest index that this row contains.
    pub(super) fn index(&self) -> Index {
        match self {
            Row::Node(row) => row.create_index.max(row.modify_index),
            Row::Service(row) => row.create_index.max(row.modify_index),
            Row::Check(row) => row.create_index.max(row.modify_index),
            Row::Session(row) => row.create_index.max(row.modify_index),
            Row::Key(row) => row.create_index.max(row.modify_index),
            Row::Autopilot(row) => row.create_index.max(row.modify_index),
            Row::FeatureGates(row) => row.index,
            Row::Acl(row) => row.create_index.max(row.modify_index),
            Row::CaRoot(row) => row.create_index.max(row.modify_index),
            Row::Prepared(row) => row.create_index.max(row.modify_index),
            Row::AclBootstrap(index) => *index,
            Row::History(row) => row.index(),
            Row::Lineage(row) => row.index(),
            Row::Entry(row) => row.create_index.max(row.modify_index),
            Row::MeshCa(_) | Row::Coordinate(_) => Index(0),
        }
    }

    /// Checks that the numbers in a row from a backup are in range. A damaged backup could contain
    /// a huge index or an infinite coordinate, which would break the servers' arithmetic.
    ///
    /// # Errors
    /// If a number is out of range.
    pub fn check(&self) -> Result<(), RowError> {
        let is_valid = match self {
            Row::Key(row) => row.lock().lock_index <= INDEX_MAX,
            Row::Coordinate(row) => row.coordinate.is_finite(),
            Row::Autopilot(AutopilotRow { settings, .. }) => {
                let longest_time = settings
                    .last_contact_threshold
                    .max(settings.server_stabilization_time);
                longest_time.as_secs() <= AUTOPILOT_SECS_LIMIT
            }
            _ => true,
        };
        if is_valid && self.index().0 <= INDEX_MAX {
            return Ok(());
        }
        Err(RowError::OutOfRange {
            table: self.table(),
        })
    }
}

/// Decodes rows from bytes that arrive in parts of any length.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct RowDecoder {
    /// The bytes that have arrived of the next row, which is still incomplete.
    rest: Vec<u8>,
}

impl RowDecoder {
    /// Takes `part`, the next chunk of a backup, and calls `visit` with each row that has fully
    /// arrived. Rows are decoded one at a time, so that each can reuse the memory of the previous
    /// one.
    ///
    /// # Errors
    /// The outer `Result` fails if a row cannot be decoded. The inner one holds the first error
    /// from `visit`. After that error, the remaining rows are still decoded, but not visited. So
    /// damage anywhere in `part` takes precedence.
    pub fn decode<E>(
        &mut self,
        part: &[u8],
        mut visit: impl FnMut(Row) -> Result<(), E>,
    ) -> Result<Result<(), E>, RowError> {
        self.rest.extend_from_slice(part);
        let mut undecoded = self.rest.as_slice();
        let mut visit_result = Ok(());
        while let Some((length_prefix, after_length)) = undecoded.split_first_chunk() {
            let length = u32::from_le_bytes(*length_prefix) as usize;
            if length > ROW_BYTES_MAX {
                return Err(RowError::TooLong {
                    bytes: length,
                    bytes_max: ROW_BYTES_MAX,
                });
            }
            let Some((encoded_row, after_row)) = after_length.split_at_checked(length) else {
                break;
            };
            let row = decode_row(encoded_row)?;
            if visit_result.is_ok() {
                visit_result = visit(row);
            }
            undecoded = after_row;
        }
        self.rest = undecoded.to_vec();
        Ok(visit_result)
    }

    /// Checks that the backup's data did not end in the middle of a row. Call this after decoding
    /// all of it.
    ///
    /// # Errors
    /// If a row is incomplete.
    pub fn finish(&self) -> Result<(), RowError> {
        if self.rest.is_empty() {
            Ok(())
        } else {
            Err(RowError::Incomplete)
        }
    }
}

/// Decodes and validates one row, which must take up all of `encoded`.
fn decode_row(encoded: &[u8]) -> Result<Row, RowError> {
    let (row, surplus) =
        postcard::take_from_bytes::<Row>(encoded).map_err(|_| RowError::Damaged)?;
    if !surplus.is_empty() {
        return Err(RowError::Damaged);
    }
    row.check()?;
    Ok(row)
}

/// Returns every row of a backup of these tables, ordered by `Row::rank`.
pub(crate) fn rows(tables: &Tables) -> impl Iterator<Item = Row> {
    let Tables {
        kv,
        sessions,
        catalog,
        coordinates,
        settings,
        ..
    } = tables;
    let bootstrap_index = tables.acl.indexes.bootstrap;
    let is_bootstrapped = bootstrap_index != Index(0);
    let bootstrap_row = is_bootstrapped.then_some(Row::AclBootstrap(bootstrap_index));
    let any_kind = "";
    let entries = tables.connect.mesh.entries.list(any_kind);
    let ca = &tables.connect.mesh.ca;
    let ca_row = if *ca == MeshCa::default() {
        None
    } else {
        Some(Row::MeshCa(ca.clone().into()))
    };

    // `section` boxes an iterator, so that those of different tables fit into one list.
    let sections = vec![
        section(catalog.all_nodes().cloned().map(Row::Node)),
        section(catalog.all_services().cloned().map(Row::Service)),
        section(catalog.checks.iter().cloned().map(Row::Check)),
        section(coordinates.iter().cloned().map(Row::Coordinate)),
        section(sessions.iter().cloned().map(Row::Session)),
        section(kv.rows.iter().map(|item| Row::Key(item.0.clone()))),
        section(settings.autopilot.clone().map(Row::Autopilot)),
        section(settings.feature_gates.clone().map(Row::FeatureGates)),
        section(tables.acl.all().cloned().map(Row::Acl)),
        section(bootstrap_row),
        section(tables.connect.roots.iter().cloned().map(Row::CaRoot)),
        section(tables.history.rows().map(Box::new).map(Row::History)),
        section(tables.prepared.iter().cloned().map(Row::Prepared)),
        section(entries.into_iter().cloned().map(Row::Entry)),
        section(ca_row),
        section(
            replication::backup_rows(&tables.copies)
                .map(Box::new)
                .map(Row::Lineage),
        ),
    ];
    sections.into_iter().flatten()
}

/// Returns the size of a backup, as the sum of [`Row::bytes`] over its rows. Keys, instances and
/// checks are always counted, because their tables keep running totals of their size. Any other row
/// is counted only if `is_saved` returns true for it.
pub(crate) fn bytes(tables: &Tables, is_saved: impl Fn(&Row) -> bool) -> u64 {
    // Adding up the sizes of millions of keys, instances and checks would take seconds, so their
    // tables keep running totals. Only the remaining rows have to be measured one by one. To visit
    // just those, make a copy of the tables without keys, instances and checks.
    let mut small_tables = Tables {
        kv: KvTables::default(),
        ..tables.clone()
    };
    small_tables.catalog.services = Default::default();
    small_tables.catalog.checks = Default::default();
    let other_bytes: u64 = rows(&small_tables)
        .filter(is_saved)
        .map(|row| row.bytes() as u64)
        .sum();
    other_bytes + tables.kv.backup_bytes.0 + tables.catalog.backup_bytes.0
}
