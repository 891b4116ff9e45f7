//! Writes the batches of the feed as server-sent events.
//!
//! Invariant: a reader that stops after any event misses nothing if it goes on from the last id.
//! Source: HTML Living Standard, 9.2 "Server-sent events".

use std::fmt::Write as _;

use ring::digest::{SHA256, digest};
use serde::{Serialize, Serializer};
use tribune_api::catalog::Node;
use tribune_api::feed::{self as wire, Bookmark, Reset, StreamError};
use tribune_api::json::{Layout, to_json};
use tribune_cluster::Contact;
use tribune_http_api::api::fragments::health;
use tribune_http_api::convert;
use tribune_http_api::convert::kv::RowJson;
use tribune_http_api::error::HttpError;
use tribune_http_api::feed_request::{Filters, Values, id};
use tribune_state::feed::{Batch, Change, Position, ResetCause, Row};
use tribune_state::filter::{Budget, FilterError};

/// A part of a long batch ends after this size.
pub const PART_BYTES: usize = 64 << 10;

/// The number of rows or changes in a batch.
pub fn count(batch: &Batch) -> usize {
    batch
        .snapshot
        .as_ref()
        .map_or(batch.changes.len(), |(_, rows)| rows.len())
}

/// The events from a number on, and the number after them.
pub fn part(batch: &Batch, first: usize, values: Values, contact: Contact) -> (Vec<u8>, usize) {
    let mut out = Vec::new();
    let mut number = first;
    if let Some((cause, _)) = batch.snapshot.as_ref().filter(|_| first == 0) {
        reset(&mut out, *cause);
    }
    while number < count(batch) && out.len() < PART_BYTES {
        if let Some((_, rows)) = &batch.snapshot {
            let index = batch.end.index;
            let after = rows.get(number).cloned();
            put_change(
                &mut out,
                &Change {
                    index,
                    place: 0,
                    before: None,
                    after,
                },
                None,
                values,
            );
        } else if let Some(change) = batch.changes.get(number) {
            let has_more = batch
                .changes
                .get(number + 1)
                .is_some_and(|it| it.index == change.index);
            let place = has_more.then_some(change.place);
            put_change(
                &mut out,
                change,
                Some(Position {
                    index: change.index,
                    place,
                    ..batch.end
                }),
                values,
            );
        }
        number += 1;
    }
    if batch.snapshot.is_some() && number == count(batch) {
        put_position(&mut out, "ready", batch.end, contact);
    }
    (out, number)
}

pub fn bookmark(position: Position, contact: Contact) -> Vec<u8> {
    let mut out = Vec::new();
    put_position(&mut out, "bookmark", position, contact);
    out
}

/// The end of a stream. A reader without the right to its rows is told to forget them.
pub fn error(error: &HttpError) -> Vec<u8> {
    let mut out = Vec::new();
    if error.denial.is_some() {
        reset(&mut out, ResetCause::Rights);
    }
    let data = StreamError {
        status: error.status.as_u16(),
        message: error.text.to_string(),
    };
    put(&mut out, "error", None, &data);
    out
}

/// The batch without the rows that do not pass.
///
/// # Errors
/// If that takes too many steps.
pub fn filtered(batch: &Batch, filters: &Filters) -> Result<Batch, HttpError> {
    let budget = Budget::default();
    let passes = |row: &Row| match row {
        Row::Entry(_) | Row::CaRoot(_) | Row::Key(_) => true,
        Row::Instance(row) => filters.instances.iter().all(|it| it.matches(row, &budget)),
        Row::Node(row) => filters.nodes.iter().all(|it| it.matches(row, &budget)),
        Row::Check(row) => filters.checks.iter().all(|it| it.matches(row, &budget)),
    };
    let mut batch = batch.clone();
    batch
        .snapshot
        .iter_mut()
        .for_each(|(_, rows)| rows.retain(passes));
    batch.changes.retain_mut(|change| {
        change.before.take_if(|row| !passes(row));
        change.after.take_if(|row| !passes(row));
        change.before.is_some() || change.after.is_some()
    });
    [&filters.instances, &filters.nodes, &filters.checks]
        .into_iter()
        .flatten()
        .for_each(|it| it.unload());
    if budget.is_exceeded() {
        Err(FilterError::TooCostly.into())
    } else {
        Ok(batch)
    }
}

fn reset(out: &mut Vec<u8>, cause: ResetCause) {
    let reason = match cause {
        ResetCause::Start => "start",
        ResetCause::TooOld => "too-old",
        ResetCause::Rights => "rights",
        ResetCause::UnknownPosition => "unknown-position",
    };
    // A reader that stops within the snapshot needs a new one.
    put(
        out,
        "reset",
        Some("0"),
        &Reset {
            reason: reason.to_owned(),
        },
    );
}

fn put_position(out: &mut Vec<u8>, name: &str, position: Position, contact: Contact) {
    let Contact {
        known_leader,
        last_contact_ms: last_contact,
    } = contact;
    let data = Bookmark {
        index: position.whole_index().0,
        known_leader,
        last_contact,
    };
    put(out, name, Some(&id(position)), &data);
}

/// A row of a snapshot has no position.
fn put_change(out: &mut Vec<u8>, change: &Change, position: Option<Position>, values: Values) {
    let Some(row) = change.after.as_ref().or(change.before.as_ref()) else {
        return;
    };
    let (kind, node, name, service) = match row {
        Row::Key(row) => ("key", None, key_name(row.key()), ""),
        Row::Instance(row) => (
            "instance",
            Some(&row.node.node),
            row.service.id.to_string(),
            row.service.service.as_str(),
        ),
        Row::Entry(row) => (
            "config",
            None,
            format!("{}/{}", row.kind, row.key().name),
            "",
        ),
        Row::CaRoot(row) => ("ca-root", None, row.id.clone(), ""),
        Row::Node(row) => ("node", None, row.node.folded().to_string(), ""),
        Row::Check(row) => (
            "check",
            Some(&row.node),
            row.id.to_string(),
            row.service_name.as_str(),
        ),
    };
    let before = change.before.as_ref().map(Json);
    let after = change.after.as_ref().map(Json);
    let data = wire::Change {
        index: change.index.0,
        node: node
            .map(|node| node.folded().to_string())
            .unwrap_or_default(),
        name,
        service: service.to_owned(),
        deleted: after.is_none(),
        more: position.is_none_or(|position| position.place.is_some()),
        hash: after
            .as_ref()
            .filter(|_| values == Values::Hash)
            .map(hash)
            .unwrap_or_default(),
        before: before.filter(|_| values == Values::Both),
        after: after.filter(|_| values != Values::Hash),
    };
    put(out, kind, position.map(id).as_deref(), &data);
}

/// Two keys that are not UTF-8 must not get one name.
fn key_name(key: &[u8]) -> String {
    key.utf8_chunks().fold(String::new(), |mut name, chunk| {
        name.push_str(chunk.valid());
        chunk
            .invalid()
            .iter()
            .for_each(|byte| _ = write!(name, "%{byte:02X}"));
        name
    })
}

fn put(out: &mut Vec<u8>, name: &str, id: Option<&str>, data: &impl Serialize) {
    let id = id.map(|id| format!("id: {id}\n")).unwrap_or_default();
    out.extend_from_slice(format!("event: {name}\n{id}data: ").as_bytes());
    out.extend_from_slice(&to_json(data, Layout::Compact));
    out.extend_from_slice(b"\n\n");
}

fn hash(row: &Json<'_>) -> String {
    let hash = digest(&SHA256, &to_json(row, Layout::Compact));
    hash.as_ref().iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

/// A row in the form of the endpoint that lists it.
struct Json<'a>(&'a Row);

impl Serialize for Json<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Row::Entry(row) => tribune_mesh_model::entry::shown(row).serialize(serializer),
            Row::CaRoot(row) => convert::ca_root(row).serialize(serializer),
            Row::Key(row) => RowJson(row).serialize(serializer),
            Row::Instance(row) => health(row).serialize(serializer),
            Row::Node(row) => Node::from(&**row).serialize(serializer),
            Row::Check(row) => convert::check(row).serialize(serializer),
        }
    }
}
