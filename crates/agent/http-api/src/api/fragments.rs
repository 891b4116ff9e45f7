//! Caches the JSON of rows: if one row of a list changes, the bytes of the others are reused.
//!
//! A *piece* is one item of a list, and a *fragment* is its cached JSON. Every fragment starts with
//! a comma, so a list is its fragments joined together, with the first comma replaced by `[`.
//!
//! Invariant: a fragment is used only for the rows that it was encoded from. Rows are immutable,
//! and a fragment keeps its rows alive, so equal pointers mean equal rows.

use std::iter;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use tribune_api::catalog::Node;
use tribune_api::health::CheckServiceNode;
use tribune_api::json::{Layout, to_json};
use tribune_state::cache::Cache;
use tribune_state::catalog::{CheckRow, Instance, NodeRow, service_node};

use crate::convert;

/// The size limit of the cache that holds the JSON of individual list items, including the overhead
/// of each entry.
pub const FRAGMENTS_BYTES_MAX: usize = 16 << 20;

/// The JSON of individual items is cached only for lists with at least this many items. A shorter
/// list is quick to encode, and its complete JSON is already cached with the query's result.
/// Callers apply this rule when they tell `list` whether to cache.
pub const PIECES_MIN: usize = 32;

/// Lists with more rows than this are encoded on a separate runtime, so that they do not hold up
/// other requests. Encoding this many rows takes half a millisecond, which is an acceptable delay.
const ROWS_QUICK_MAX: usize = 192;

/// The memory that a cached list item needs in addition to its JSON: its entry in the cache's map,
/// and the pointers to the catalog rows that it was encoded from.
const FRAGMENT_OVERHEAD_BYTES: usize = 192;

/// One item of the JSON list in a catalog or health response, before it is encoded. Each variant
/// stands for one JSON format, and holds the catalog rows that the format needs.
#[derive(Clone, Debug)]
pub enum Piece {
    /// An instance with its node and checks.
    Health(Instance),
    /// An instance and its node, flattened into one object as in `/v1/catalog/service/`.
    Service(Instance),
    Check(Arc<CheckRow>),
    Node(Arc<NodeRow>),
}

#[derive(Debug, Default)]
pub struct Fragments(Mutex<FragmentCache>);

type FragmentCache = Cache<Key, Fragment, FRAGMENTS_BYTES_MAX>;

/// The key under which the JSON of one list item is cached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    /// The memory address of the catalog row (a service, check or node) that the JSON was encoded
    /// from. Rows are immutable and the cache keeps them alive, so the address identifies the
    /// content.
    row_address: usize,
    /// True for the flat JSON format of `/v1/catalog/service/`. This tells it apart from the nested
    /// format in which `/v1/health/service/` shows the same instance.
    is_flat: bool,
    is_pretty: bool,
}

/// The cached JSON of one item of a list.
#[derive(Debug)]
struct Fragment {
    piece: Piece,
    bytes: Bytes,
}

impl Fragment {
    /// Returns the cached JSON if it was encoded from the same catalog rows that the list item
    /// `piece` consists of.
    fn bytes_of(&self, piece: &Piece) -> Option<Bytes> {
        let has_same_rows = self.piece.rows().eq(piece.rows());
        has_same_rows.then(|| self.bytes.clone())
    }
}

impl Fragments {
    /// Encodes the items in `pieces` as a JSON list, and reuses the cached JSON of unchanged items.
    /// Returns `None` as soon as `has_room` refuses the memory that is needed.
    ///
    /// Pass false for `should_cache` if no later response will use the same rows, so that caching
    /// their JSON would be useless.
    pub fn list(
        &self,
        pieces: Vec<Piece>,
        layout: Layout,
        should_cache: bool,
        has_room: &mut dyn FnMut(usize) -> bool,
    ) -> Option<Bytes> {
        let may_wait = !is_quick(&pieces);
        let cached = self.find_all(&pieces, layout, may_wait);

        let mut parts = Vec::new();
        let mut new_fragments = Vec::new();
        let mut total_bytes = 0;
        for (piece, cached_json) in pieces.into_iter().zip(cached) {
            let part = match cached_json {
                Some(bytes) => bytes,
                None => {
                    let bytes = piece.render(layout);
                    if should_cache {
                        new_fragments.push(Fragment {
                            piece,
                            bytes: bytes.clone(),
                        });
                    }
                    bytes
                }
            };
            total_bytes += part.len();
            parts.push(part);
            // Ask for twice the size, because each item's JSON is copied once more when the items
            // are joined into one list.
            if !has_room(2 * total_bytes) {
                return None;
            }
        }

        self.store(new_fragments, layout, may_wait);
        Some(join_items(parts, layout))
    }

    /// Returns the cached JSON of each item, or `None` for an item that must be encoded.
    fn find_all(&self, pieces: &[Piece], layout: Layout, may_wait: bool) -> Vec<Option<Bytes>> {
        let Some(mut cache) = self.lock_for_list(may_wait) else {
            return vec![None; pieces.len()];
        };
        let find = |piece: &Piece| cache.find(&piece.key(layout), |found| found.bytes_of(piece));
        pieces.iter().map(find).collect()
    }

    fn store(&self, fragments: Vec<Fragment>, layout: Layout, may_wait: bool) {
        let Some(mut cache) = self.lock_for_list(may_wait) else {
            return;
        };
        for fragment in fragments {
            // `fragment` holds the cached JSON of one list item, and the catalog rows that it was
            // encoded from. It keeps those rows in memory even after the catalog has replaced them.
            // Count the size of the JSON twice, as an estimate that includes the rows.
            let bytes = 2 * fragment.bytes.len() + FRAGMENT_OVERHEAD_BYTES;
            cache.insert(fragment.piece.key(layout), fragment, bytes);
        }
    }

    pub fn bytes(&self) -> usize {
        self.lock().size()
    }

    /// Locks the cache for a list. A quick list must not wait, and does without the cache instead,
    /// because a long one may hold the lock for many milliseconds.
    fn lock_for_list(&self, may_wait: bool) -> Option<MutexGuard<'_, FragmentCache>> {
        if may_wait {
            Some(self.lock())
        } else {
            self.0.try_lock().ok()
        }
    }

    fn lock(&self) -> MutexGuard<'_, FragmentCache> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns true if a list has so few rows that its connection's thread may encode it.
pub fn is_quick(pieces: &[Piece]) -> bool {
    let mut rows = pieces.iter().flat_map(Piece::rows);
    rows.nth(ROWS_QUICK_MAX).is_none()
}

impl Piece {
    /// Returns the memory addresses of the catalog rows that this list item shows, so that items
    /// can be compared cheaply. For a service instance, the service's row comes first.
    pub fn rows(&self) -> impl Iterator<Item = usize> {
        let (main, node, checks) = match self {
            Piece::Health(instance) => (
                address(&instance.service),
                Some(&instance.node),
                instance.checks.as_slice(),
            ),
            Piece::Service(instance) => (
                address(&instance.service),
                Some(&instance.node),
                [].as_slice(),
            ),
            Piece::Check(row) => (address(row), None, [].as_slice()),
            Piece::Node(row) => (address(row), None, [].as_slice()),
        };
        iter::once(main)
            .chain(node.map(address))
            .chain(checks.iter().map(address))
    }

    fn key(&self, layout: Layout) -> Key {
        Key {
            row_address: self.rows().next().unwrap_or_default(),
            is_flat: matches!(self, Piece::Service(_)),
            is_pretty: layout == Layout::Pretty,
        }
    }

    /// Encodes `self` as an item of a JSON list, including the comma before it.
    fn render(&self, layout: Layout) -> Bytes {
        // To get the right indentation, encode a list that contains only this item. Then turn
        // `[item]` into `,item`.
        let mut list = match self {
            Piece::Health(instance) => to_json(&[health(instance)], layout),
            Piece::Service(instance) => {
                to_json(&[service_node(&instance.node, &instance.service)], layout)
            }
            Piece::Check(row) => to_json(&[convert::check(row)], layout),
            Piece::Node(row) => to_json(&[Node::from(&**row)], layout),
        };
        list.truncate(list.len().saturating_sub(list_end(layout).len()));
        if let Some(first) = list.first_mut() {
            *first = b',';
        }
        Bytes::copy_from_slice(&list)
    }
}

/// Joins encoded items, each of which starts with a comma, into a JSON list.
fn join_items(mut parts: Vec<Bytes>, layout: Layout) -> Bytes {
    let end = match layout {
        Layout::Compact if parts.is_empty() => Bytes::from_static(b"[]"),
        Layout::Pretty if parts.is_empty() => Bytes::from_static(b"[]\n"),
        _ => Bytes::from_static(list_end(layout)),
    };
    parts.push(end);
    let mut list = parts.concat();
    // Overwrite the first item's comma with the opening bracket. An empty list already starts with
    // `[`, and is unaffected.
    if let Some(first) = list.first_mut() {
        *first = b'[';
    }
    list.into()
}

fn address<T>(row: &Arc<T>) -> usize {
    Arc::as_ptr(row) as usize
}

pub(super) fn list_end(layout: Layout) -> &'static [u8] {
    match layout {
        Layout::Compact => b"]",
        Layout::Pretty => b"\n]\n",
    }
}

/// Converts an instance to the JSON type of the health endpoints.
pub fn health(instance: &Instance) -> CheckServiceNode {
    CheckServiceNode {
        node: (&*instance.node).into(),
        service: convert::service(&instance.service),
        checks: instance
            .checks
            .iter()
            .map(|row| convert::check(row))
            .collect(),
    }
}

#[cfg(test)]
mod tests {
    use tribune_state::catalog::ServiceRow;

    use super::*;

    fn instance(id: &str, output: &str) -> Instance {
        let check = CheckRow {
            id: "c".into(),
            output: output.into(),
            ..CheckRow::default()
        };
        Instance {
            node: Arc::new(NodeRow {
                node: "n".into(),
                ..NodeRow::default()
            }),
            service: Arc::new(ServiceRow {
                id: id.into(),
                ..ServiceRow::default()
            }),
            checks: vec![Arc::new(check)].into(),
        }
    }

    fn whole(list: &[Instance], layout: Layout) -> Vec<u8> {
        to_json(&list.iter().map(health).collect::<Vec<_>>(), layout)
    }

    fn joined(fragments: &Fragments, list: &[Instance], layout: Layout) -> Bytes {
        let pieces = list.iter().cloned().map(Piece::Health).collect();
        fragments.list(pieces, layout, true, &mut |_| true).unwrap()
    }

    #[test]
    fn a_joined_list_equals_the_list_encoded_as_a_whole() {
        let fragments = Fragments::default();
        let all = [
            instance("a", "line\nbreak <&>"),
            instance("b", ""),
            instance("c", "x"),
        ];
        for layout in [Layout::Compact, Layout::Pretty] {
            for list in [&all[..], &all[..1], &[], &all[1..]] {
                for _ in 0..2 {
                    assert_eq!(joined(&fragments, list, layout), whole(list, layout));
                }
            }
        }
    }

    #[test]
    fn a_short_list_does_not_wait_for_the_cache() {
        let fragments = Fragments::default();
        let _held_by_long_list = fragments.lock();
        let list = [instance("a", "1")];
        let json = joined(&fragments, &list, Layout::Compact);
        assert_eq!(json, whole(&list, Layout::Compact));
    }

    #[test]
    fn only_changed_rows_are_encoded_again() {
        let fragments = Fragments::default();
        let mut list = vec![instance("a", "1"), instance("b", "1")];
        joined(&fragments, &list, Layout::Compact);
        let kept = |fragments: &Fragments| fragments.0.lock().unwrap().values().count();
        assert_eq!(kept(&fragments), 2);
        list[1].checks = instance("b", "2").checks;
        assert_eq!(
            joined(&fragments, &list, Layout::Compact),
            whole(&list, Layout::Compact)
        );
        assert_eq!(
            kept(&fragments),
            2,
            "a changed check replaces the fragment of its instance"
        );
        let pieces = [
            Piece::Service(list[0].clone()),
            Piece::Health(list[0].clone()),
        ];
        let [flat, nested] = pieces.map(|piece| piece.key(Layout::Compact));
        assert_ne!(flat, nested);
    }

    #[test]
    #[ignore = "a load test: needs seconds in a debug build"]
    fn fragments_stay_within_their_limit() {
        let fragments = Fragments::default();
        let output = "x".repeat(100 << 10);
        for n in 0..400 {
            joined(
                &fragments,
                &[instance(&n.to_string(), &output)],
                Layout::Compact,
            );
        }
        let cache = fragments.0.lock().unwrap();
        let bytes: usize = cache.values().map(|f| f.bytes.len()).sum();
        assert!(bytes < FRAGMENTS_BYTES_MAX + (200 << 10), "{bytes}");
        assert!(bytes > FRAGMENTS_BYTES_MAX / 4, "{bytes}");
    }
}
