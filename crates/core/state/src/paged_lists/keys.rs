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
        // All keys in one subfolder have the same entry name, and follow each other.
        let name = entry_name(row.key(), prefix_bytes);
        let is_new = previous_name != Some(name);
        previous_name = Some(name);
        if is_new {
            total += 1;
        }
        // `total` already includes the current entry, so the first entry has position 1.
        let position = total;
        let is_on_page = position > query.offset && position <= query.end();
        if !is_on_page {
            continue;
        }
        if is_new {
            on_page.push((name, ListedKey::default()));
        }
        if let Some((_, entry)) = on_page.last_mut() {
            add_to_totals(entry, row);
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

/// Returns the name under which `key` appears in a folder listing. The folder is the first
/// `prefix_bytes` bytes of `key`. In the folder `a/`, the key `a/b` appears as itself, and the key
/// `a/b/c` as the subfolder `a/b/`.
fn entry_name(key: &[u8], prefix_bytes: usize) -> &[u8] {
    let below_prefix = key.get(prefix_bytes..).unwrap_or_default();
    let segment_bytes = match memchr::memchr(b'/', below_prefix) {
        Some(slash) => slash + 1,
        None => below_prefix.len(),
    };
    key.get(..prefix_bytes + segment_bytes).unwrap_or_default()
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
        let group = if search.find(row.key()).is_some() {
            &mut by_name
        } else if search.find(row.value()).is_some() {
            &mut by_value
        } else {
            continue;
        };
        total += 1;
        // Rows after the end of the requested page are only counted.
        if group.len() < query.end() {
            group.push(row);
        }
    }
    let matching_rows = by_name.into_iter().chain(by_value);
    query.page(total, HealthCounts::default(), matching_rows, |row| {
        // If only the name matches, the excerpt shows the start of the value.
        let match_offset = search.find(row.value()).unwrap_or(0);
        let mut entry = ListedKey {
            excerpt: excerpt(row.value(), match_offset),
            key: row.key_owned().to_string(),
            ..ListedKey::default()
        };
        add_to_totals(&mut entry, row);
        entry
    })
}

/// Adds a key to the totals of the listed key or subfolder `entry`.
fn add_to_totals(entry: &mut ListedKey, row: &KvRow) {
    entry.keys += 1;
    entry.bytes += row.value().len();
    entry.locked |= row.session().is_some();
}

/// Returns the text around `match_offset` in a value.
fn excerpt(value: &[u8], match_offset: usize) -> String {
    let from = match_offset.saturating_sub(EXCERPT_BEFORE_BYTES);
    let part = value
        .get(from..value.len().min(from + EXCERPT_BYTES))
        .unwrap_or_default();
    // The excerpt may start or end in the middle of a character, which would show as U+FFFD.
    String::from_utf8_lossy(part)
        .trim_matches(char::REPLACEMENT_CHARACTER)
        .to_owned()
}
