//! A simple model of the state, made of plain maps. It applies the entries of the log in order and
//! returns the expected outcomes.
//!
//! It covers keys, sessions, locks and transactions on keys. It is written from the documented
//! behaviour, not from the code of the state.

mod kv;
mod past;
mod restore;
mod txn;

use std::collections::BTreeMap;

use tribune_state::cluster_settings::{Mode, SystemCommand};
use tribune_state::session::{Behavior, SessionCommand, SessionCreate};
use tribune_state::{Command, Key, Outcome, SessionId};

pub use self::kv::{Keys, Row};
pub use self::past::{ModelAt, Past};
pub use self::txn::ModelTxn;

/// The state of the model.
#[derive(Clone, Debug, Default)]
pub struct Model {
    /// The index of the last entry.
    pub at: u64,
    /// Every key.
    pub keys: Keys,
    /// Every session.
    pub sessions: Sessions,
    /// The same after each earlier entry.
    pub past: Past,
    pub is_in_standby: bool,
    restores: restore::Restores,
}

/// Sessions by id.
pub type Sessions = BTreeMap<SessionId, Session>;

/// A session of the model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    pub ttl_ms: u64,
    pub lock_delay_ms: u64,
    pub delete: bool,
    pub create_index: u64,
}

/// The expected outcome of an entry.
#[derive(Clone, Debug, PartialEq)]
pub enum Expected {
    /// Exactly this.
    Outcome(Outcome),
    /// A transaction with these results or failures.
    Txn(ModelTxn),
    /// The model does not cover this command.
    Any,
}

/// A change by an entry, for the rules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A key was written or removed.
    Key(Key),
    /// A session began.
    Begun { id: SessionId, ttl_ms: u64 },
    /// A session ended and released these keys.
    Ended {
        id: SessionId,
        released: Vec<Key>,
        lock_delay_ms: u64,
    },
    /// A session acquired a lock.
    Locked { key: Key, session: SessionId },
}

impl Model {
    /// Applies the entry with this index.
    pub fn apply(&mut self, at: u64, command: &Command, changes: &mut Vec<Change>) -> Expected {
        let expected = self.run(at, command, changes);
        self.past.add(at, &self.keys, changes);
        expected
    }

    fn run(&mut self, at: u64, command: &Command, changes: &mut Vec<Change>) -> Expected {
        match command {
            Command::Kv(command) => {
                Expected::Outcome(self.keys.apply(at, &self.sessions, command, changes))
            }
            Command::Session(SessionCommand::Create(create)) => self.begin(at, create, changes),
            Command::Session(SessionCommand::Destroy(id)) => {
                self.end(at, *id, changes);
                Expected::Outcome(Outcome::Flag(true))
            }
            Command::Backup(command) => restore::run(self, command, changes),
            Command::Txn(command) => {
                let Model { keys, sessions, .. } = self;
                Expected::Txn(txn::run(at, &command.ops, keys, sessions, changes))
            }
            Command::System(SystemCommand::Barrier | SystemCommand::ReapOldest { .. }) => {
                Expected::Outcome(Outcome::Done)
            }
            Command::System(SystemCommand::Mode(mode)) => {
                if self.is_in_standby && *mode == Mode::Serving {
                    self.restores.staged = None;
                }
                self.is_in_standby = *mode != Mode::Serving;
                Expected::Any
            }
            Command::System(_)
            | Command::Catalog(_)
            | Command::Acl(_)
            | Command::Connect(_)
            | Command::History(_)
            | Command::Push(_)
            | Command::Prepared(_)
            | Command::Entries(_)
            | Command::Copies(_)
            | Command::Coordinate(_) => Expected::Any,
        }
    }

    fn begin(&mut self, at: u64, create: &SessionCreate, changes: &mut Vec<Change>) -> Expected {
        let session = Session {
            ttl_ms: create.ttl_ms,
            lock_delay_ms: create.lock_delay_ns.div_ceil(1_000_000),
            delete: create.behavior == Behavior::Delete,
            create_index: at,
        };
        self.restores.sessions.insert(create.id, session.clone());
        self.sessions.insert(create.id, session);
        changes.push(Change::Begun {
            id: create.id,
            ttl_ms: create.ttl_ms,
        });
        Expected::Outcome(Outcome::SessionCreated(create.id))
    }

    fn end(&mut self, at: u64, id: SessionId, changes: &mut Vec<Change>) {
        let Some(session) = self.sessions.remove(&id) else {
            return;
        };
        let rows = &mut self.keys.rows;
        let released: Vec<Key> = rows
            .iter()
            .filter(|(_, row)| row.session == Some(id))
            .map(|(key, _)| key.clone())
            .collect();
        for key in &released {
            if session.delete {
                rows.remove(key);
            } else if let Some(row) = rows.get_mut(key) {
                row.session = None;
                row.modify_index = at;
            }
            changes.push(Change::Key(key.clone()));
        }
        changes.push(Change::Ended {
            id,
            released,
            lock_delay_ms: session.lock_delay_ms,
        });
    }
}
