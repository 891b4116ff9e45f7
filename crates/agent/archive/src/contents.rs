//! Counts the records in a snapshot archive, and which of them a restore imports or leaves out.

use std::collections::BTreeMap;

use tribune_api::operator::backup::{LeftOut, RestoreReport};

use crate::{Meta, Row};

/// The label in `RestoreReport::left_out` for records that only Consul needs.
pub const INTERNAL_RECORDS: &str = "internal records";
/// The label in `RestoreReport::left_out` for the roots of a CA that Tribune cannot take over.
pub const CA_ROOTS: &str = "CA roots";
/// The key under which `RestoreReport::taken` counts auth methods that were restored, but that
/// Tribune cannot use for logins, such as those of the type `aws-iam`.
pub const UNUSABLE_AUTH_METHODS: &str =
    "ACL auth methods among these cannot be used to log in: see the agent's log";

/// What was found in an archive.
#[derive(Debug, Default)]
pub struct Contents {
    pub meta: Meta,
    /// The number and size of the records, keyed by the name of their record type.
    pub records: BTreeMap<&'static str, Count>,
    pub report: RestoreReport,
}

/// A number of records and their total size.
#[derive(Clone, Copy, Debug, Default)]
pub struct Count {
    pub records: u64,
    pub bytes: u64,
}

impl Count {
    pub fn add(&mut self, bytes: u64) {
        self.records += 1;
        self.bytes += bytes;
    }
}

impl Contents {
    pub(crate) fn count_record(&mut self, name: &'static str, bytes: u64) {
        self.records.entry(name).or_default().add(bytes);
    }

    /// Counts a row that the restore imports.
    pub(crate) fn count_taken(&mut self, row: &Row) {
        if let Some(count) = self.report.taken.get_mut(row.table()) {
            *count += 1;
        } else {
            self.report.taken.insert(row.table().to_owned(), 1);
        }
    }

    /// Counts a record that the restore skips. `label` names the kind of record in the restore's
    /// report, such as "peering records". Only the first `reason` for each kind is kept.
    pub(crate) fn count_left_out(&mut self, label: &str, reason: &str) {
        let new_entry = || LeftOut {
            count: 0,
            reason: reason.to_owned(),
        };
        let left_out = self
            .report
            .left_out
            .entry(label.to_owned())
            .or_insert_with(new_entry);
        left_out.count += 1;
    }
}
