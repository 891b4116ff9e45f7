//! An answer that many requests share. The first request that needs a form encodes it.

use std::convert::Infallible;
use std::ops::Deref;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock};

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
pub use tribune_replica::requests::answer_cache::CountedAnswer;
use tribune_replica::requests::answer_cache::rows_bytes;
use tribune_state::codec::{encode_answer, encoded_bytes};
use tribune_state::copies::CopiedRow;
use tribune_state::{Answer, Body};

use crate::{ClusterError, Contact};

/// An answer with the encodings made of it so far.
#[derive(Debug)]
pub struct SharedAnswer {
    answer: CountedAnswer,
    encodings: [OnceLock<Bytes>; FORMS],
    for_agents: OnceLock<EncodedForAgents>,
    /// The contact of the server that answered, on a client agent.
    contact: Option<Contact>,
    /// The encodings that have a name. Readers wait neither for each other nor for `encoder`.
    named: RwLock<Vec<(Box<str>, Bytes)>>,
    /// Locked while a request encodes.
    encoder: Mutex<()>,
}

/// The bytes for client agents, with the memory that they need if they are many.
type EncodedForAgents = (Bytes, Option<OwnedSemaphorePermit>);

/// The maximum size of an answer to an agent.
pub const ANSWER_BYTES_MAX: usize = 64 << 20;

/// A datacenter's first copy of the entries is one answer. It adds versions to rows that may fill
/// their own limit, or exceed it after an upgrade.
const COPIED_ENTRIES_BYTES_MAX: usize = 128 << 20;

const LONG_ROWS_BYTES: usize = 64 << 10;

/// The most encodings with a name that one answer keeps. A new one replaces the oldest.
const NAMED_ENCODINGS_MAX: usize = 64;

/// The number of forms of an answer. The HTTP API numbers them.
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
    /// The answer of a server, on a client agent.
    pub fn of_server(answer: Answer, contact: Contact) -> SharedAnswer {
        let answer = CountedAnswer::from(answer);
        SharedAnswer {
            contact: Some(contact),
            ..SharedAnswer::from(answer)
        }
    }

    /// The same for callers in another datacenter.
    pub fn with_wan_addresses(self: Arc<Self>) -> Arc<SharedAnswer> {
        if !matches!(self.answer().body, Body::Catalog(_)) {
            return self;
        }
        let mut answer = self.answer().clone();
        if let Body::Catalog(rows) = &mut answer.body {
            tribune_state::catalog::translate_body(rows);
        }
        Arc::new(SharedAnswer::of_server(
            answer,
            self.contact.unwrap_or_default(),
        ))
    }

    /// The contact of the server that answered with the leader; none if that of the agent holds.
    pub fn contact(&self) -> Option<Contact> {
        self.contact
    }

    /// The answer itself.
    pub fn answer(&self) -> &Answer {
        self.answer.answer()
    }

    /// True if this form is already encoded.
    pub fn is_encoded(&self, form: usize) -> bool {
        self.encodings
            .get(form)
            .is_some_and(|cell| cell.get().is_some())
    }

    /// The bytes of a form, encoded now if necessary. Forms from `FORMS` on are not shared.
    pub fn encoded(&self, form: usize, render: impl FnOnce(&Answer) -> Bytes) -> Bytes {
        let Ok(bytes) = self.try_encoded(form, |answer| Ok::<_, Infallible>(render(answer)));
        bytes
    }

    /// The same for an encoding that can fail. After a failure the next request tries again.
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

    /// The encoding with this name, if it exists.
    pub fn named_encoding(&self, name: &str) -> Option<Bytes> {
        let named = self.named.read().unwrap_or_else(PoisonError::into_inner);
        named
            .iter()
            .find(|(known, _)| **known == *name)
            .map(|(_, bytes)| bytes.clone())
    }

    /// The encoding with this name, made now if necessary. Protocols other than HTTP name theirs.
    ///
    /// # Errors
    /// That of `render`.
    pub fn encode_as<E>(
        &self,
        name: &str,
        render: impl FnOnce() -> Result<Bytes, E>,
    ) -> Result<Bytes, E> {
        let _encoder = self.encoder.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(bytes) = self.named_encoding(name) {
            return Ok(bytes);
        }
        Ok(self.keep_named(name, render()?))
    }

    fn keep_named(&self, name: &str, bytes: Bytes) -> Bytes {
        self.answer.add_bytes(name.len() + bytes.len());
        let mut named = self.named.write().unwrap_or_else(PoisonError::into_inner);
        if named.len() >= NAMED_ENCODINGS_MAX {
            named.remove(0);
        }
        named.push((name.into(), bytes.clone()));
        bytes
    }

    /// True if it is quick to encode. Others need a thread for blocking work.
    pub fn is_short(&self) -> bool {
        rows_bytes(&self.answer().body) <= LONG_ROWS_BYTES
    }

    /// The bytes for client agents. They take `memory` as long as this answer exists.
    ///
    /// # Errors
    /// If they are more than [`ANSWER_BYTES_MAX`], or there is no memory for them now.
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
        let reserve = |memory: &Arc<Semaphore>| {
            let bytes = u32::try_from(encoded_bytes(self.answer())).unwrap_or(u32::MAX);
            memory
                .clone()
                .try_acquire_many_owned(bytes)
                .map_err(|_| ClusterError::Overloaded)
        };
        let reserved = memory.map(reserve).transpose()?;
        let bytes = encode_answer(self.answer(), bytes_max(&self.answer().body));
        let bytes = bytes.ok_or(ClusterError::AnswerTooLong)?;
        self.answer.add_bytes(bytes.len());
        let (bytes, _) = self.for_agents.get_or_init(|| (bytes, reserved));
        Ok(bytes.clone())
    }
}

fn bytes_max(body: &Body) -> usize {
    let Body::Copies(Some(changes)) = body else {
        return ANSWER_BYTES_MAX;
    };
    match changes.rows.first().map(|first| &first.row) {
        Some(CopiedRow::Entry(_)) => COPIED_ENTRIES_BYTES_MAX,
        _ => ANSWER_BYTES_MAX,
    }
}

/// The rows of a shared answer, with the type that its query names.
pub struct Rows<T> {
    shared: Arc<SharedAnswer>,
    rows: fn(&Body) -> Option<&T>,
}

impl<T> Rows<T> {
    /// # Errors
    /// If a server has answered another query, because it has another version.
    pub fn of(
        shared: Arc<SharedAnswer>,
        rows: fn(&Body) -> Option<&T>,
    ) -> Result<Self, ClusterError> {
        rows(&shared.answer().body).ok_or(ClusterError::UnknownRequest)?;
        Ok(Rows { shared, rows })
    }

    /// Another handle of the same answer. `clone` would copy the rows.
    pub fn share(&self) -> Self {
        Rows {
            shared: self.shared.clone(),
            rows: self.rows,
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
        (self.rows)(&self.shared.answer().body).expect("the rows")
    }
}

#[cfg(test)]
mod tests {
    use tribune_state::config_entry::EntryRow;
    use tribune_state::copies::{EpochIndex, RowVersion, SourceChanges, SourceHead, VersionedRow};
    use tribune_state::{Body, Index, LogIndex, Secret};

    use super::*;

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
