//! Counts what an archive holds, and what of it a restore takes.

use std::collections::BTreeMap;

use tribune_api::operator::backup::{LeftOut, RestoreReport};

use crate::{Meta, Row};

/// In a report's `left_out`: records that only Consul needs.
pub const INTERNAL_RECORDS: &str = "internal records";
/// In a report's `left_out`: the roots of a CA that cannot move.
pub const CA_ROOTS: &str = "CA roots";
/// In a report's `taken`.
pub const UNUSABLE_AUTH_METHODS: &str =
    "ACL auth methods among these cannot be used to log in: see the agent's log";

/// What was found in an archive.
#[derive(Debug, Default)]
pub struct Contents {
    pub meta: Meta,
    /// By the name of their type.
    pub records: BTreeMap<&'static str, Count>,
    pub report: RestoreReport,
}

/// A number of records, and their bytes.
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

    pub(crate) fn count_taken(&mut self, row: &Row) {
        match self.report.taken.get_mut(row.table()) {
            Some(count) => *count += 1,
            None => _ = self.report.taken.insert(row.table().to_owned(), 1),
        }
    }

    pub(crate) fn count_left_out(&mut self, what: &str, why: &str) {
        let first = || LeftOut {
            count: 0,
            reason: why.to_owned(),
        };
        self.report
            .left_out
            .entry(what.to_owned())
            .or_insert_with(first)
            .count += 1;
    }
}
