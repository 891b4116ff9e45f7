//! Finds the intention that allows or denies a call from one service to another. All intentions for
//! one destination are stored in one configuration entry, which is named after it. This index
//! decodes an entry when it is first needed, so that many calls can be decided cheaply.

use tribune_mesh_model::{EntryTables, WILDCARD, kind};
use tribune_sorted::SortedMap;

use super::{Call, Intention};

/// A cache that gives the same answers as [`Intention::find`], but decodes each entry at most once.
#[derive(Debug)]
pub struct IntentionIndex<'a> {
    entries: &'a EntryTables,
    /// The intentions of each decoded entry, by the name of the entry and then of the source.
    decoded: SortedMap<&'a str, SortedMap<String, Intention>>,
}

impl<'a> IntentionIndex<'a> {
    pub fn new(entries: &'a EntryTables) -> IntentionIndex<'a> {
        IntentionIndex {
            entries,
            decoded: SortedMap::new(),
        }
    }

    /// Returns the intention that decides on a call, or `None` if the default policy decides.
    pub fn find(&mut self, call: Call<'_>) -> Option<&Intention> {
        // Up to four intentions can match, because the source and the destination can each match by
        // name or by `*`. The one with the highest precedence wins, and it has the smallest
        // `rank()`.
        let entry_names = [self.decode(call.destination), self.decode(WILDCARD)];
        let mut candidates = Vec::new();
        for entry_name in entry_names.into_iter().flatten() {
            let by_source = self.decoded.get(entry_name)?;
            candidates.extend(by_source.get(call.source));
            candidates.extend(by_source.get(WILDCARD));
        }
        candidates
            .into_iter()
            .min_by_key(|intention| intention.rank())
    }

    /// Decodes the `service-intentions` entry for `destination`, and caches the result in
    /// `self.decoded`. Returns the key under which it is cached, or `None` if there is no such
    /// entry.
    fn decode(&mut self, destination: &str) -> Option<&'a str> {
        let row = self.entries.get(kind::INTENTIONS, destination)?;
        self.decoded.entry(&row.name).or_insert_with(|| {
            let mut by_source = SortedMap::new();
            for intention in Intention::of_row(row) {
                let has_local_source = intention.source.peer.is_empty();
                if has_local_source {
                    by_source
                        .entry(intention.source.name.clone())
                        .or_insert(intention);
                }
            }
            by_source
        });
        Some(&row.name)
    }
}
