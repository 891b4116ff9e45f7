//! An answer that many requests share. Each encoding of it is made once, by the first request that
//! needs that encoding. There are three caches:
//! - `encoded`: numbered encodings ("forms") for the HTTP API.
//! - `encode_as`: named encodings for other protocols. `named_encoding` only looks them up.
//! - `encoded_for_agents`: the encoding for client agents.
//!
//! A request that misses a cache takes the `encoder` lock and looks again before it encodes,
//! because another request may have done the work meanwhile.

use std::convert::Infallible;
use std::ops::Deref;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock};

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
pub use tribune_replica::blocking_reads::answer_cache::CountedAnswer;
use tribune_replica::blocking_reads::answer_cache::rows_bytes;
use tribune_state::codec::{encode_answer, encoded_bytes};
use tribune_state::replication::CopiedRow;
use tribune_state::{Answer, Body};

use crate::{ClusterError, Contact};

/// The answer to a query, shared by many requests. It caches its serialised forms, such as JSON, so
/// that each request does not have to encode it again.
#[derive(Debug)]
pub struct SharedAnswer {
    answer: CountedAnswer,
    /// The answer as encoded for the HTTP API, with one slot for each output format, such as
    /// compact JSON or gzipped JSON.
    encodings: [OnceLock<Bytes>; FORMS],
    for_agents: OnceLock<EncodedForAgents>,
    /// On a client agent: whether the server that sent this answer knew a leader, and how long ago
    /// it had heard from the leader. For an answer from the agent's possibly outdated cache, this
    /// says that no leader is known, and gives the age of the data.
    contact: Option<Contact>,
    /// The answer as encoded for protocols other than HTTP, each under a name that the caller
    /// chooses for the format. A lookup does not take the `encoder` lock, so it does not wait while
    /// another encoding is made.
    named: RwLock<Vec<(Box<str>, Bytes)>>,
    /// Locked while a request encodes this answer, so that concurrent requests do not repeat the
    /// work.
    encoder: Mutex<()>,
}

/// A query's answer, serialised for sending to client agents. If memory was reserved for the bytes,
/// the semaphore permit holds that reservation.
type EncodedForAgents = (Bytes, Option<OwnedSemaphorePermit>);

/// The maximum size of an answer to an agent.
pub const ANSWER_BYTES_MAX: usize = 64 << 20;

/// The size limit for an answer that sends configuration entries to a replicating datacenter. The
/// first answer contains all entries at once.
///
/// This limit is higher than the one for stored entries, because the answer adds a version to each
/// entry. Besides, older versions of Tribune may have stored more than the current limit allows.
const COPIED_ENTRIES_BYTES_MAX: usize = 128 << 20;

/// An answer whose rows are larger than this should be encoded on a thread for blocking work.
const LONG_ROWS_BYTES: usize = 64 << 10;

/// How many encodings of one query answer are cached for protocols other than HTTP. An answer can
/// have many, because each method of Consul's RPC protocol, and each variant of its request, has
/// its own encoding. When the cache is full, a new encoding replaces the oldest.
const NAMED_ENCODINGS_MAX: usize = 64;

/// How many output formats of the HTTP API, such as compact JSON or gzipped JSON, can be cached for
/// one query answer. The HTTP API numbers its formats from 0.
pub const FORMS: usize = 8;

impl From<CountedAnswer> for SharedAnswer {
    fn from(answer: CountedAnswer) -> SharedAnswer {
        SharedAnswer {
            answer,
            encodings: Default::default(),
            for_agents: OnceLock::new(),
            contact: None,
            named: RwLock::default(),
            encoder: Mutex::default(),
        }
    }
}

impl AsRef<CountedAnswer> for SharedAnswer {
    #[inline]
    fn as_ref(&self) -> &CountedAnswer {
        &self.answer
    }
}

impl SharedAnswer {
    /// Wraps an answer that a client agent has received from a server.
    pub fn of_server(answer: Answer, contact: Contact) -> SharedAnswer {
        let answer = CountedAnswer::from(answer);
        SharedAnswer {
            contact: Some(contact),
            ..SharedAnswer::from(answer)
        }
    }

    /// Returns a version of this answer in which the addresses of nodes and services are replaced
    /// by their WAN addresses, for callers in another datacenter. An answer that is not from the
    /// catalog is returned unchanged.
    pub fn with_wan_addresses(self: Arc<Self>) -> Arc<SharedAnswer> {
        if !matches!(self.answer().body, Body::Catalog(_)) {
            return self;
        }
        let mut answer = self.answer().clone();
        if let Body::Catalog(rows) = &mut answer.body {
            tribune_state::catalog::translate_body(rows);
        }
        Arc::new(SharedAnswer {
            contact: self.contact,
            ..SharedAnswer::from(CountedAnswer::from(answer))
        })
    }

    /// Returns whether the server that sent this answer to a client agent knew a leader, and when
    /// it last heard from that leader. For an answer from a client agent's possibly outdated cache,
    /// the result says that no leader is known, and gives the age of the data.
    ///
    /// Returns `None` for other answers that this agent has computed itself. The caller should then
    /// take these values from `ClusterStatus::contact`.
    pub fn contact(&self) -> Option<Contact> {
        self.contact
    }

    pub fn answer(&self) -> &Answer {
        self.answer.answer()
    }

    /// True if this answer is already encoded in the HTTP output format with the number `form`.
    pub fn is_encoded(&self, form: usize) -> bool {
        self.encodings
            .get(form)
            .is_some_and(|cell| cell.get().is_some())
    }

    /// Returns this answer in the HTTP output format with the number `form`, and calls `render` if
    /// it is not cached yet. Numbers of `FORMS` or more are never cached.
    pub fn encoded(&self, form: usize, render: impl FnOnce(&Answer) -> Bytes) -> Bytes {
        let Ok(bytes) = self.try_encoded(form, |answer| Ok::<_, Infallible>(render(answer)));
        bytes
    }

    /// Works like `encoded`, but `render` may fail. After a failure, the next request tries again.
    ///
    /// # Errors
    /// If `render` fails.
    pub fn try_encoded<E>(
        &self,
        form: usize,
        render: impl FnOnce(&Answer) -> Result<Bytes, E>,
    ) -> Result<Bytes, E> {
        let Some(cell) = self.encodings.get(form) else {
            return render(self.answer());
        };
        if let Some(bytes) = cell.get() {
            return Ok(bytes.clone());
        }
        let _encoder = self.encoder.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(bytes) = cell.get() {
            return Ok(bytes.clone());
        }
        let bytes = render(self.answer())?;
        self.answer.add_bytes(bytes.len());
        Ok(cell.get_or_init(|| bytes).clone())
    }

    /// Returns this answer's encoded bytes, if `encode_as` has cached them under `name`.
    pub fn named_encoding(&self, name: &str) -> Option<Bytes> {
        let named = self.named.read().unwrap_or_else(PoisonError::into_inner);
        named
            .iter()
            .find(|(cached_name, _)| **cached_name == *name)
            .map(|(_, bytes)| bytes.clone())
    }

    /// Returns this answer in the output format called `name`, and calls `render` to encode it if
    /// it is not cached yet. This is for protocols other than HTTP, which uses `encoded`.
    ///
    /// # Errors
    /// If `render` fails.
    pub fn encode_as<E>(
        &self,
        name: &str,
        render: impl FnOnce() -> Result<Bytes, E>,
    ) -> Result<Bytes, E> {
        let _encoder = self.encoder.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(bytes) = self.named_encoding(name) {
            return Ok(bytes);
        }
        Ok(self.cache_named(name, render()?))
    }

    /// Caches `bytes`, this answer serialized in the format called `name`. If too many formats are
    /// cached, the oldest is evicted.
    fn cache_named(&self, name: &str, bytes: Bytes) -> Bytes {
        self.answer.add_bytes(name.len() + bytes.len());
        let mut named = self.named.write().unwrap_or_else(PoisonError::into_inner);
        if named.len() >= NAMED_ENCODINGS_MAX {
            let (evicted_name, evicted) = named.remove(0);
            self.answer.remove_bytes(evicted_name.len() + evicted.len());
        }
        named.push((name.into(), bytes.clone()));
        bytes
    }

    /// True if the answer is small enough to encode in place. A longer answer should be encoded on
    /// a thread for blocking work.
    pub fn is_short(&self) -> bool {
        rows_bytes(&self.answer().body) <= LONG_ROWS_BYTES
    }

    /// Returns the encoding for client agents. Its size is reserved from `memory`, if given, for as
    /// long as this answer exists.
    ///
    /// # Errors
    /// If the encoding exceeds [`ANSWER_BYTES_MAX`], or there is no memory for it now.
    pub fn encoded_for_agents(
        &self,
        memory: Option<&Arc<Semaphore>>,
    ) -> Result<Bytes, ClusterError> {
        if let Some((bytes, _)) = self.for_agents.get() {
            return Ok(bytes.clone());
        }
        let _encoder = self.encoder.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((bytes, _)) = self.for_agents.get() {
            return Ok(bytes.clone());
        }

        let reserved = match memory {
            Some(memory) => {
                let size = u32::try_from(encoded_bytes(self.answer())).unwrap_or(u32::MAX);
                let permit = memory.clone().try_acquire_many_owned(size);
                Some(permit.map_err(|_| ClusterError::Overloaded)?)
            }
            None => None,
        };
        let bytes = encode_answer(self.answer(), bytes_max(&self.answer().body));
        let bytes = bytes.ok_or(ClusterError::AnswerTooLong)?;
        self.answer.add_bytes(bytes.len());
        let (bytes, _) = self.for_agents.get_or_init(|| (bytes, reserved));
        Ok(bytes.clone())
    }
}

/// Returns the maximum size that an answer with this `body` may have when it is serialised for
/// another agent.
fn bytes_max(body: &Body) -> usize {
    let Body::Copies(Some(changes)) = body else {
        return ANSWER_BYTES_MAX;
    };
    let first_row = changes.rows.first().map(|first| &first.row);
    let is_copy_of_config_entries = matches!(first_row, Some(CopiedRow::Entry(_)));
    if is_copy_of_config_entries {
        COPIED_ENTRIES_BYTES_MAX
    } else {
        ANSWER_BYTES_MAX
    }
}

/// The result of a query, which several requests can share. It dereferences to `T`, the type of the
/// rows that the query returns.
pub struct Rows<T> {
    shared: Arc<SharedAnswer>,
    /// Picks the query's result, of type `T`, out of the `Body` enum that `shared` holds.
    extract: fn(&Body) -> Option<&T>,
}

impl<T> Rows<T> {
    /// Wraps an answer. The function `rows` extracts the expected type from the answer's body.
    ///
    /// # Errors
    /// If the body has another type, as can happen when the server runs another version.
    pub fn of(
        shared: Arc<SharedAnswer>,
        rows: fn(&Body) -> Option<&T>,
    ) -> Result<Self, ClusterError> {
        rows(&shared.answer().body).ok_or(ClusterError::UnknownRequest)?;
        Ok(Rows {
            shared,
            extract: rows,
        })
    }

    /// Returns another handle to the same answer, whereas `clone` would copy the rows.
    pub fn share(&self) -> Self {
        Rows {
            shared: self.shared.clone(),
            extract: self.extract,
        }
    }

    pub fn shared(&self) -> &Arc<SharedAnswer> {
        &self.shared
    }
}

impl<T> Deref for Rows<T> {
    type Target = T;

    #[expect(
        clippy::expect_used,
        reason = "`of` has found them, and an answer never changes"
    )]
    fn deref(&self) -> &T {
        (self.extract)(&self.shared.answer().body).expect("the rows")
    }
}

#[cfg(test)]
mod tests {
    use tribune_replica::blocking_reads::answer_cache::CacheSize;
    use tribune_state::catalog::CatalogBody;
    use tribune_state::config_entry::EntryRow;
    use tribune_state::replication::{
        EpochIndex, RowVersion, SourceChanges, SourceHead, VersionedRow,
    };
    use tribune_state::{Body, Index, LogIndex, Secret};

    use super::*;

    #[test]
    fn wan_addresses_leave_the_contact_as_it_is() {
        let with_leader = Contact {
            known_leader: true,
            ..Contact::default()
        };
        for contact in [Some(with_leader), None] {
            let answer = Answer {
                index: Index(1),
                index_without_wait: Index(1),
                at: LogIndex(1),
                body: Body::Catalog(CatalogBody::Instances(Vec::new())),
                is_filtered: false,
            };
            let shared = Arc::new(SharedAnswer {
                contact,
                ..SharedAnswer::from(CountedAnswer::from(answer))
            });
            assert_eq!(shared.with_wan_addresses().contact(), contact);
        }
    }

    #[test]
    fn an_evicted_encoding_no_longer_counts_towards_the_cache() {
        let answer = Answer {
            index: Index(1),
            index_without_wait: Index(1),
            at: LogIndex(1),
            body: Body::ConnectRoots(Vec::new()),
            is_filtered: false,
        };
        let cache_size = Arc::new(CacheSize::default());
        let answer = SharedAnswer::from(CountedAnswer::new(answer, cache_size.clone(), 0));
        let without_encodings = cache_size.bytes();

        for number in 0..2 * NAMED_ENCODINGS_MAX {
            answer.cache_named(&format!("{number:04}"), Bytes::from_static(b"123456"));
        }

        let encodings_bytes = cache_size.bytes() - without_encodings;
        assert_eq!(encodings_bytes, NAMED_ENCODINGS_MAX * 10);
        drop(answer);
        assert_eq!(cache_size.bytes(), 0);
    }

    #[test]
    fn the_bytes_for_agents_need_memory_once_and_as_long_as_the_answer_exists() {
        let index = Index(1);
        let body = Body::ConnectRoots(Vec::new());
        let answer = Answer {
            index,
            index_without_wait: index,
            at: LogIndex(1),
            body,
            is_filtered: false,
        };
        let answer = SharedAnswer::of_server(answer, Contact::default());
        let bytes = encoded_bytes(answer.answer());
        let memory = Arc::new(Semaphore::new(bytes - 1));
        assert_eq!(
            answer.encoded_for_agents(Some(&memory)),
            Err(ClusterError::Overloaded)
        );
        memory.add_permits(1);
        let encoded = answer
            .encoded_for_agents(Some(&memory))
            .expect("there is memory");
        assert_eq!(answer.encoded_for_agents(Some(&memory)), Ok(encoded));
        assert_eq!(memory.available_permits(), 0);
        drop(answer);
        assert_eq!(memory.available_permits(), bytes);
    }

    #[test]
    fn a_named_encoding_is_found_while_another_is_made() {
        let index = Index(1);
        let body = Body::ConnectRoots(Vec::new());
        let answer = Answer {
            index,
            index_without_wait: index,
            at: LogIndex(1),
            body,
            is_filtered: false,
        };
        let answer = SharedAnswer::of_server(answer, Contact::default());
        let first = answer.encode_as("first", || Ok::<_, ()>(Bytes::from("bytes")));
        assert_eq!(
            answer.encode_as("second", || answer.named_encoding("first").ok_or(())),
            first
        );
    }

    fn first_copy(rows: &[Arc<EntryRow>]) -> Body {
        let position = EpochIndex {
            epoch: 1,
            index: Index(1),
        };
        let version = RowVersion {
            created: position,
            changed: position,
            branch: 0,
        };
        let copied = |row: &Arc<EntryRow>| VersionedRow {
            row: CopiedRow::Entry(row.clone()),
            version,
        };
        let head = SourceHead {
            position,
            lineage: Default::default(),
            epochs: Vec::new(),
            origins: Vec::new(),
            upstream: Vec::new(),
        };
        let changes = SourceChanges {
            head,
            has_news: true,
            is_only_position: false,
            is_complete: true,
            rows: rows.iter().map(copied).collect(),
            deleted: Vec::new(),
            deleted_intentions: Vec::new(),
            purges: Vec::new(),
            history_off: Vec::new(),
        };
        Body::Copies(Some(changes.into()))
    }

    #[test]
    fn a_first_copy_of_entries_may_be_twice_as_long_as_other_answers() {
        let row = Arc::new(EntryRow {
            kind: "service-defaults".into(),
            name: "web".into(),
            json: Secret::new(" ".repeat(1 << 20)),
            links: Vec::new(),
            addresses: Vec::new(),
            create_index: Index(1),
            modify_index: Index(1),
        });
        let rows = vec![row; 128];
        for (body, expected) in [
            (
                Body::Entries(rows[..64].to_vec()),
                Err(ClusterError::AnswerTooLong),
            ),
            (first_copy(&rows[..127]), Ok(127)),
            (first_copy(&rows), Err(ClusterError::AnswerTooLong)),
        ] {
            let index = Index(1);
            let at = LogIndex(1);
            let answer = Answer {
                index,
                index_without_wait: index,
                at,
                body,
                is_filtered: false,
            };
            let encoded =
                SharedAnswer::of_server(answer, Contact::default()).encoded_for_agents(None);
            assert_eq!(encoded.map(|bytes| bytes.len() >> 20), expected);
        }
    }
}
