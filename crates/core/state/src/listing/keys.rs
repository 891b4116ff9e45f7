//! The lists of keys: the content of a folder, or the keys whose names or values have a string.

use std::sync::Arc;

use tribune_api::listing::{HealthCounts, ListedKey, Page};

use super::ListQuery;
use super::search::Search;
use crate::ids::Key;
use crate::kv::KvRow;

/// An excerpt begins so many bytes before the match, and is so long.
const EXCERPT_BEFORE_BYTES: usize = 30;
const EXCERPT_BYTES: usize = 160;

/// In byte order. A key with the name of the folder itself is one of its keys.
pub(super) fn folder<'a>(
    rows: impl Iterator<Item = &'a Arc<KvRow>>,
    prefix: &Key,
    query: &ListQuery,
) -> Page<ListedKey> {
    let prefix_bytes = prefix.as_bytes().len();
    let mut total = 0;
    let mut last = None;
    let mut on_page = Vec::new();
    for row in rows {
        let rest = row.key().get(prefix_bytes..).unwrap_or_default();
        let end = memchr::memchr(b'/', rest).map_or(rest.len(), |slash| slash + 1);
        let name = row.key().get(..prefix_bytes + end).unwrap_or_default();
        let is_new = last.replace(name) != Some(name);
        total += usize::from(is_new);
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
    let from_here = ListQuery {
        offset: 0,
        ..query.clone()
    };
    let named = |(name, entry)| ListedKey {
        key: String::from_utf8_lossy(name).into(),
        ..entry
    };
    from_here.page((total, HealthCounts::default()), on_page, named)
}

/// The keys whose names match, then those whose values do.
pub(super) fn matches<'a>(
    rows: impl Iterator<Item = &'a Arc<KvRow>>,
    query: &ListQuery,
) -> Page<ListedKey> {
    let search = Search::new(&query.search);
    let mut total = 0;
    let mut by_name = Vec::new();
    let mut by_value = Vec::new();
    for row in rows {
        let found = match search.find(row.key()) {
            Some(_) => &mut by_name,
            None if search.find(row.value()).is_some() => &mut by_value,
            None => continue,
        };
        total += 1;
        if found.len() < query.end() {
            found.push(row);
        }
    }
    query.page(
        (total, HealthCounts::default()),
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
    // The cuts may go through characters.
    String::from_utf8_lossy(part)
        .trim_matches(char::REPLACEMENT_CHARACTER)
        .to_owned()
}
