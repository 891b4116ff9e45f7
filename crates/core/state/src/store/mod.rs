//! The store applies committed entries, one after the other. Readers need a state that holds still,
//! and a refused write must leave the rows as they were. Tables that are cheap to clone solve both:
//! a view is a clone, and a write of several steps runs on a clone that is kept only on success.
//!
//! Apply cannot fail: it returns [`Outcome::Refused`]. Each outcome is folded into a chain hash, so
//! that servers detect that their states differ.

mod tables;

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use tribune_sorted::SortedSet;

pub use self::tables::Tables;
pub(crate) use self::tables::{Members, Writer};
use crate::age::RowAges;
use crate::codec::{self, CodecError, DataFormat, Record};
use crate::command::Command;
use crate::entry::Entry;
use crate::event::Event;
use crate::feed::FeedJournal;
use crate::history::{Author, Authorship};
use crate::ids::{Index, Key, LogIndex};
use crate::kv::KeyChanges;
use crate::level::{self, UnknownLevel};
use crate::outcome::Outcome;
use crate::stamp::Origin;
use crate::system::{Recovery, SystemCommand};
use crate::txn::Answers;
use crate::view::View;
use crate::{
    acl, backup, catalog, connect, coordinate, copies, feed, format1, history, kv, prepared_query,
    push, session, system, txn,
};

/// A recovered cluster continues so many entries later: more than the lost servers can have had in
/// addition. As a round number, it leaves the digits of an index readable.
pub const RECOVERY_GAP: u64 = 1_000_000_000_000;

/// All indexes are below this, because JSON parsers read larger numbers inexactly.
const INDEX_END: u64 = 1 << 53;

/// The state after some entry.
#[derive(Clone, Debug, Default)]
pub struct Store {
    tables: Tables,
    at: LogIndex,
    chain: u64,
    journal: FeedJournal,
}

/// A state that is being loaded from the records of a snapshot, in the order in which
/// [`View::records`] gave them.
#[derive(Debug, Default)]
pub struct Restore {
    format: DataFormat,
    store: Store,
    /// The number of records according to the header, once it is read.
    want: Option<u64>,
    have: u64,
}

impl Restore {
    /// Begins with an empty state, for records of this format.
    pub fn new(format: DataFormat) -> Restore {
        Restore {
            format,
            ..Restore::default()
        }
    }

    /// Loads the next records; `chunk` holds whole ones.
    ///
    /// # Errors
    /// If they do not decode, or this program does not know the state's level. The level comes
    /// before any record that only a later program can read.
    pub fn load(&mut self, chunk: &[u8]) -> Result<(), RestoreError> {
        let mut rest = chunk;
        while !rest.is_empty() {
            let record = match self.format {
                DataFormat::Two => codec::take_record(&mut rest)?,
                DataFormat::One => match format1::take_record(&mut rest)? {
                    format1::Item::Record(record) => record,
                    format1::Item::CoordinateIndex(index) => {
                        self.have += 1;
                        self.store.tables.coordinates.index = index;
                        continue;
                    }
                },
            };
            match (record, self.want) {
                (Record::Header(header), None) => {
                    self.store.at = header.at;
                    self.store.chain = header.chain;
                    self.want = Some(header.records);
                }
                (Record::Header(_), Some(_)) | (_, None) => return Err(RestoreError::Header),
                (record, Some(_)) => {
                    self.have += 1;
                    if let Record::System(system) = &record {
                        level::known(system.level)?;
                    }
                    codec::load(&mut self.store.tables, record);
                }
            }
        }
        Ok(())
    }

    /// The state, once every chunk is loaded.
    ///
    /// # Errors
    /// If records are missing.
    pub fn finish(self) -> Result<Store, RestoreError> {
        match self.want {
            None => Err(RestoreError::Header),
            Some(want) if want != self.have => Err(RestoreError::Short {
                have: self.have,
                want,
            }),
            Some(_) => Ok(self.store),
        }
    }
}

/// The result of one entry.
#[derive(Debug)]
pub struct AppliedEntry {
    /// The answer for the proposer.
    pub outcome: Outcome,
    /// The external index of the entry.
    pub index: Index,
    /// Its changes.
    pub events: Vec<Event>,
}

/// Why a snapshot could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// Its bytes do not decode.
    #[error("snapshot does not decode: {0}")]
    Codec(#[from] CodecError),
    /// It does not begin with a header, or has two.
    #[error("snapshot has no header, or two")]
    Header,
    /// A later program wrote it.
    #[error("{0}: run the later version that wrote it")]
    Level(#[from] UnknownLevel),
    /// It ends before its last record.
    #[error("snapshot ends early: {have} of {want} records")]
    Short {
        /// How many records were found.
        have: u64,
        /// The number according to the header.
        want: u64,
    },
}

impl Store {
    /// Applies the next entry. Entries must come in order, each once. If the write was applied with
    /// an earlier entry, the outcome is that one's, and nothing changes.
    pub fn apply(&mut self, entry: &Entry) -> AppliedEntry {
        self.begin_journal();
        let is_kv = matches!(entry.command, Command::Kv(_));
        let before = (!is_kv).then(|| self.tables.catalog.clone());
        let floor = self.tables.kv.floor;
        let is_of_mesh = matches!(
            entry.command,
            Command::Entries(_) | Command::Connect(_) | Command::Copies(_)
        );
        let mesh_before = is_of_mesh.then(|| Box::new(self.tables.clone()));
        let (mut applied, keys) = self.run(entry, Answers::Kept);
        if !is_kv {
            let index = applied.index;
            let wall_ms = entry.stamp.wall_ms;
            self.journal
                .session_deletions
                .record(entry.at, index, wall_ms, &applied.events);
        }
        let catalogs = before.as_ref().map(|before| [before, &self.tables.catalog]);
        let of_mesh =
            mesh_before.map(|before| feed::mesh_changes([&before, &self.tables], &applied.events));
        // Journals begin at different entries, so the chain hash must not have this event.
        if self.journal.record(
            applied.index,
            &applied.events,
            keys,
            catalogs,
            of_mesh.unwrap_or_default(),
        ) {
            applied.events.push(Event::JournalTurned);
        }
        if matches!(&entry.command, Command::History(command) if command.forgets_values()) {
            self.journal.clear(applied.index);
            applied.events.push(Event::JournalTurned);
        }
        let reaps = matches!(
            entry.command,
            Command::System(SystemCommand::ReapOldest { .. })
        );
        if reaps || self.tables.kv.floor != floor {
            self.journal.reaped = applied.index;
        }
        applied
    }

    /// Applies an entry whose outcome is not needed, as after a restart. State and chain hash are
    /// the same as after [`Store::apply`]; a transaction's reads are counted and not collected.
    pub fn replay(&mut self, entry: &Entry) -> Vec<Event> {
        let is_remembered = entry.stamp.origin.is_some();
        self.journal = FeedJournal::default();
        self.run(
            entry,
            if is_remembered {
                Answers::Kept
            } else {
                Answers::Counted
            },
        )
        .0
        .events
    }

    fn run(&mut self, entry: &Entry, answers: Answers) -> (AppliedEntry, KeyChanges) {
        assert!(
            entry.at > self.at,
            "entries are applied in order, each once"
        );
        self.at = entry.at;
        self.tables.set_time(entry.stamp.wall_ms);
        let index = Index(entry.at.0 + self.tables.system.index_base);
        if let Some(clock) = &mut self.tables.system.age_clock {
            clock.advance(index, entry.stamp.wall_ms);
        }
        let mut writer = Writer::new(&mut self.tables, index);
        let mut by = Authorship::from(&entry.stamp);
        let mut run =
            |writer: &mut Writer<'_>| run_command(writer, &entry.command, answers, &mut by);
        let outcome = match &entry.stamp.origin {
            Some(origin) => run_once(&mut writer, entry.at, origin, run),
            None => run(&mut writer),
        };
        copies::track(&mut writer, &entry.command, &outcome);
        record_history(&mut writer, &entry.command, by);
        let Writer { events, keys, .. } = writer;
        if self.tables.has_safety_rules() {
            self.tables
                .sessions
                .lock_delays
                .record(self.tables.system.running_ms(), &events);
        }
        // Servers of all versions compare this hash, so an entry must keep its outcome and its
        // events, including their number and order. Only a new level may change them.
        self.fold(&(index, &outcome, &events));
        (
            AppliedEntry {
                outcome,
                index,
                events,
            },
            keys,
        )
    }

    /// Folds the checksum of the next entry's bytes into the chain hash, so that states that differ
    /// only in a value have different ones.
    pub fn fold_data(&mut self, checksum: u32) {
        self.fold(&checksum);
    }

    /// Moves past an entry that holds no command, such as a leader's first. The next stamp may come
    /// from another clock, so the time up to it does not count towards any age.
    pub fn skip(&mut self, at: LogIndex) {
        assert!(at > self.at, "entries are applied in order, each once");
        self.begin_journal();
        self.at = at;
        if let Some(clock) = &mut self.tables.system.age_clock {
            clock.interrupt();
        }
    }

    fn begin_journal(&mut self) {
        self.journal
            .begin(Index(self.at.0 + self.tables.system.index_base));
    }

    /// Continues as a new cluster, after a loss of most servers, from a later position. None if no
    /// position is left.
    ///
    /// The lost servers may have had entries that this state lacks, and shown their indexes.
    pub fn recover(&mut self, id: uuid::Uuid) -> Option<()> {
        let system = &mut self.tables.system;
        let at = self.at.0.checked_add(RECOVERY_GAP)?;
        let index = Index(at.checked_add(system.index_base)?);
        system.recoveries.push(Recovery { id, index });
        let (last, (_, epoch)) = (Index(self.at.0 + system.index_base), id.as_u64_pair());
        copies::recover(Arc::make_mut(&mut self.tables.copies), epoch, last, index);
        self.at = LogIndex(at);
        self.journal = FeedJournal::default();
        (index.0 < INDEX_END).then_some(())
    }

    /// The state as it is now; it never changes.
    pub fn view(&self) -> View {
        let tables = Tables {
            backup: self.tables.backup.for_view(),
            ..self.tables.clone()
        };
        View::new(
            Arc::new(tables),
            Arc::new(self.journal.clone()),
            self.at,
            self.chain,
        )
    }

    /// The position of the last entry applied.
    pub fn at(&self) -> LogIndex {
        self.at
    }

    /// The cluster's time, in milliseconds since 1970.
    pub fn stamp_ms(&self) -> u64 {
        self.tables.system.stamp_ms
    }

    /// The chain hash after the last entry.
    pub fn chain(&self) -> u64 {
        self.chain
    }

    fn fold(&mut self, value: &impl Hash) {
        let mut hasher = ChainHasher(self.chain ^ CHAIN_START);
        value.hash(&mut hasher);
        self.chain = hasher.finish();
    }
}

/// Applies an entry, unless another copy of its write came before.
fn run_once(
    writer: &mut Writer<'_>,
    at: LogIndex,
    origin: &Origin,
    run: impl FnOnce(&mut Writer<'_>) -> Outcome,
) -> Outcome {
    writer.tables.write_results.begin(at, origin);
    if let Some(outcome) = writer.tables.write_results.get(origin) {
        return outcome;
    }
    let outcome = run(writer);
    writer.tables.write_results.add(at, origin, &outcome);
    outcome
}

/// Nobody has asked to delete the keys of a session, so the history would not say why they went.
fn explain_session_end(mut by: Authorship) -> Authorship {
    if by.author == Author::Unknown {
        by.author = Author::Server;
    }
    if by.reason.is_empty() {
        "session ended".clone_into(&mut by.reason);
    }
    by
}

/// The history begins with the entry that raises the level for it.
fn record_history(writer: &mut Writer<'_>, command: &Command, by: Authorship) {
    let Writer {
        tables,
        index,
        keys,
        events,
        ..
    } = writer;
    let ages = RowAges::new(
        tables.system.age_clock.as_ref(),
        tables.backup.history.restored,
    );
    if ages.is_some() {
        // The entry may have raised the level, or restored another history.
        tables.history.order_by_index();
    }
    if tables.history.has_begun() {
        let at = (*index, tables.system.stamp_ms);
        let may_end_session = matches!(
            command,
            Command::Session(_) | Command::Catalog(_) | Command::Txn(_)
        );
        let mut deletions = session::deleted_with_sessions(events).peekable();
        if may_end_session && tables.has_lock_rule() && deletions.peek().is_some() {
            // A transaction may also write other keys.
            let names: SortedSet<&[u8]> = deletions
                .flat_map(|(_, keys)| keys)
                .map(Key::as_bytes)
                .collect();
            let (ended, others): (KeyChanges, KeyChanges) =
                keys.iter().cloned().partition(|(before, after)| {
                    before
                        .iter()
                        .chain(after)
                        .any(|row| names.contains(row.key()))
                });
            tables
                .history
                .record(&tables.kv, at, ages, by.clone(), &others);
            tables
                .history
                .record(&tables.kv, at, ages, explain_session_end(by), &ended);
        } else {
            tables.history.record(&tables.kv, at, ages, by, keys);
        }
        push::drop_abandoned(tables);
    } else if tables.system.level >= level::LEVEL_HISTORY {
        tables.history = tables.history.emptied(tables.kv.index);
        if tables.has_safety_rules() {
            tables
                .history
                .turn_off(*index, &history::VAULT_PREFIX.into());
        }
    }
}

fn run_command(
    writer: &mut Writer<'_>,
    command: &Command,
    answers: Answers,
    by: &mut Authorship,
) -> Outcome {
    if let Some(refusal) = copies::refusal(writer.tables, command) {
        return refusal;
    }
    match command {
        Command::Copies(command) => copies::apply(writer, command),
        Command::History(command) => history::apply(writer, command),
        Command::Push(command) => push::apply(writer, command, by),
        Command::Prepared(command) => prepared_query::apply(writer, command),
        Command::Entries(command) => copies::write_entries(writer, command, true),
        Command::Kv(command) => kv::apply(writer, command),
        Command::Session(command) => session::apply(writer, command),
        Command::Catalog(command) => catalog::apply(writer, command),
        Command::Txn(command) => Outcome::Txn(Box::new(txn::apply(writer, &command.ops, answers))),
        Command::Connect(command) => connect::apply(writer, command),
        Command::System(command) => system::apply(writer, command),
        Command::Acl(command) => acl::apply(writer, command),
        Command::Backup(command) => backup::apply(writer, command),
        Command::Coordinate(command) => coordinate::apply(writer, command),
    }
}

/// A hash that is the same on every machine and in every release: FNV-1a of 64 bits. It finds
/// accidents, not attacks.
struct ChainHasher(u64);

const CHAIN_START: u64 = 0xcbf2_9ce4_8422_2325;
const CHAIN_PRIME: u64 = 0x0000_0100_0000_01b3;

impl Hasher for ChainHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(CHAIN_PRIME);
        }
    }
}
