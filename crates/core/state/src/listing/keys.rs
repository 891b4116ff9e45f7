//! Lists of KV keys: the contents of a folder, or the keys whose names or values contain a string.

use std::sync::Arc;

use tribune_api::listing::{HealthCounts, ListedKey, Page};

use super::ListQuery;
use super::search::Search;
use crate::ids::Key;
use crate::kv::KvRow;

/// The excerpt of a value starts this many bytes before the match.
const EXCERPT_BEFORE_BYTES: usize = 30;
/// The maximum length of the excerpt of a value.
const EXCERPT_BYTES: usize = 160;

/// Lists the keys and subfolders directly below a prefix, in byte order. A key whose name equals
/// the prefix is listed as one of the folder's keys.
pub(super) fn folder<'a>(
    rows: impl Iterator<Item = &'a Arc<KvRow>>,
    prefix: &Key,
    query: &ListQuery,
) -> Page<ListedKey> {
    let prefix_bytes = prefix.as_bytes().len();
    let mut total = 0;
    let mut previous_name = None;
    let mut on_page = Vec::new();
    for row in rows {
        let rest = row.key().get(prefix_bytes..).unwrap_or_default();
        let end = memchr::memchr(b'/', rest).map_or(rest.len(), |slash| slash + 1);
        let name = row.key().get(..prefix_bytes + end).unwrap_or_default();
        let is_new = previous_name != Some(name);
        previous_name = Some(name);
        if is_new {
            total += 1;
        }
        if total <= query.offset || total > query.end() {
            continue;
        }
        if is_new {
            on_page.push((name, ListedKey::default()));
        }
        if let Some((_, entry)) = on_page.last_mut() {
            count(entry, row);
        }
    }

    // `on_page` already starts at the requested offset, so the offset must not be applied again.
    let without_offset = ListQuery {
        offset: 0,
        ..query.clone()
    };
    without_offset.page(total, HealthCounts::default(), on_page, |(name, entry)| {
        ListedKey {
            key: String::from_utf8_lossy(name).into(),
            ..entry
        }
    })
}

/// Lists the keys whose names contain the search string, followed by those whose values do.
pub(super) fn matches<'a>(
    rows: impl Iterator<Item = &'a Arc<KvRow>>,
    query: &ListQuery,
) -> Page<ListedKey> {
    let search = Search::new(&query.search);
    let mut total = 0;
    let mut by_name = Vec::new();
    let mut by_value = Vec::new();
    for row in rows {
        let found = if search.find(row.key()).is_some() {
            &mut by_name
        } else if search.find(row.value()).is_some() {
            &mut by_value
        } else {
            continue;
        };
        total += 1;
        if found.len() < query.end() {
            found.push(row);
        }
    }
    query.page(
        total,
        HealthCounts::default(),
        by_name.into_iter().chain(by_value),
        |row| {
            let excerpt = excerpt(row.value(), search.find(row.value()).unwrap_or(0));
            let key = row.key_owned().to_string();
            let mut entry = ListedKey {
                key,
                excerpt,
                ..ListedKey::default()
            };
            count(&mut entry, row);
            entry
        },
    )
}

fn count(entry: &mut ListedKey, row: &KvRow) {
    entry.keys += 1;
    entry.bytes += row.value().len();
    entry.locked |= row.session().is_some();
}

fn excerpt(value: &[u8], at: usize) -> String {
    let from = at.saturating_sub(EXCERPT_BEFORE_BYTES);
    let part = value
        .get(from..value.len().min(from + EXCERPT_BYTES))
        .unwrap_or_default();
    // The excerpt may start or end in the middle of a character, which would show as U+FFFD.
    String::from_utf8_lossy(part)
        .trim_matches(char::REPLACEMENT_CHARACTER)
        .to_owned()
}
