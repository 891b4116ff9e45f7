//! The writes of clients: which entry of the log is which write, and that each is applied once.
//!
//! Most commands contain the number of their request. The others are known by their content: two
//! clients may delete the same key, and then it does not matter which entry is whose.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use tribune_sorted::SortedMap;
use tribune_state::codec::encode_entry;
use tribune_state::kv::{KvCommand, KvSet};
use tribune_state::session::SessionCommand;
use tribune_state::txn::{KvOp, MissingKv, TxnOp};
use tribune_state::{Command, Key, Origin, Outcome, Stamp};

use crate::server::invariants::history::wrote;
use crate::server::invariants::lock::LockContext;
use crate::server::invariants::{RuleResult, Violation, hold};
use crate::server::model::Expected;

const RULE: &str = "a write is applied once";

/// The writes of clients.
#[derive(Debug, Default)]
pub struct Writes {
    sent: BTreeMap<Identity, SentWrite>,
    /// The entries of the writes, each with the outcome.
    applied: BTreeMap<Identity, VecDeque<(u64, Expected)>>,
    /// The forwarded writes that were applied, by the process that forwarded them.
    forwarded: SortedMap<u64, Forwarded>,
}

/// The applied writes of one process.
#[derive(Debug, Default)]
struct Forwarded {
    /// It needs no answers to its writes up to this sequence.
    answered: u64,
    /// The later writes that were applied.
    applied: BTreeSet<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Identity {
    Number(u64),
    Content(Bytes),
}

#[derive(Debug)]
struct SentWrite {
    command: Command,
    /// How often clients sent it, without those that are applied.
    times: u32,
    context: LockContext,
}

/// So many entries with equal content are remembered.
const EQUAL_MAX: usize = 64;

/// The start of a key that makes transactions differ. No such key exists.
const TXN_KEYS: &str = "txn/";

/// The operation that makes the transaction with this number differ from others.
pub fn txn_number(number: u64) -> TxnOp {
    let key = Key::from(format!("{TXN_KEYS}{number}").as_str());
    TxnOp::Kv(KvOp::GetOr(MissingKv {
        key,
        ..MissingKv::default()
    }))
}

impl Writes {
    /// A client sends a write.
    pub fn send(&mut self, command: &Command, context: LockContext) {
        let new = || SentWrite {
            command: command.clone(),
            times: 0,
            context,
        };
        self.sent.entry(identity(command)).or_insert_with(new).times += 1;
    }

    /// False if another copy of a forwarded write was applied before, or must not be any more.
    pub fn is_first_copy(&mut self, origin: &Origin) -> bool {
        let process = self.forwarded.entry(origin.process).or_default();
        process.answered = process.answered.max(origin.answered);
        process.applied = process.applied.split_off(&(process.answered + 1));
        origin.sequence > process.answered && process.applied.insert(origin.sequence)
    }

    /// A client learns that a write was not done, and will not be.
    ///
    /// # Errors
    /// If it was done.
    pub fn refuse(&mut self, command: &Command) -> RuleResult {
        let sent = self
            .sent
            .get_mut(&identity(command))
            .filter(|sent| sent.times > 0);
        hold("a refused write is not done", sent.is_some(), || {
            format!("{command:?} was done")
        })?;
        sent.into_iter().for_each(|sent| sent.times -= 1);
        Ok(())
    }

    /// The entry of a client's write is committed. Returns the situation when it was sent.
    ///
    /// # Errors
    /// If no client sent it, or not as often as it was applied.
    pub fn apply(
        &mut self,
        at: u64,
        command: &Command,
        expected: Expected,
    ) -> Result<LockContext, Violation> {
        let id = identity(command);
        let Some(sent) = self.sent.get_mut(&id).filter(|sent| sent.times > 0) else {
            let what = format!("entry {at} is {command:?}, which was not sent, or applied before");
            return Err(Violation { rule: RULE, what });
        };
        hold(RULE, stands_for(&sent.command, command), || {
            format!("entry {at} is {command:?}, and {:?} was sent", sent.command)
        })?;
        sent.times -= 1;
        let context = std::mem::take(&mut sent.context);
        if sent.times == 0 {
            self.sent.remove(&id);
        }
        let entries = self.applied.entry(id).or_default();
        entries.push_back((at, expected));
        if entries.len() > EQUAL_MAX {
            entries.pop_front();
        }
        Ok(context)
    }

    /// A client gets the outcome of a write from a server that has published the entries up to
    /// `published`. The write was sent after the entry `after`. Returns the index of its entry, if
    /// there is one. A repeatable write may be answered again.
    ///
    /// # Errors
    /// If the entry has another outcome.
    pub fn answer(
        &mut self,
        command: &Command,
        outcome: &Outcome,
        after: u64,
        published: u64,
        is_repeatable: bool,
    ) -> Result<Option<u64>, Violation> {
        let id = identity(command);
        let Some(entries) = self.applied.get(&id) else {
            return Ok(None);
        };
        let in_time = |(at, _): &&(u64, Expected)| *at > after && *at <= published;
        let mut result: RuleResult = Ok(());
        let found = entries.iter().filter(in_time).find(|(at, expected)| {
            result = wrote(*at, expected, outcome);
            result.is_ok()
        });
        let Some(&(at, _)) = found else {
            return result.map(|()| None);
        };
        // With equal content, an earlier answer may belong to a later entry.
        if matches!(id, Identity::Number(_)) && !is_repeatable {
            self.applied.remove(&id);
        }
        Ok(Some(at))
    }
}

fn identity(command: &Command) -> Identity {
    let number = match command {
        Command::Kv(KvCommand::Set(set) | KvCommand::Cas(set, _))
        | Command::Kv(KvCommand::Lock(set, _) | KvCommand::Unlock(set, _)) => value_number(set),
        Command::Session(SessionCommand::Create(create)) => create.name.parse().ok(),
        Command::Txn(txn) => match txn.ops.last() {
            Some(TxnOp::Kv(KvOp::GetOr(missing))) => missing
                .key
                .to_string()
                .strip_prefix(TXN_KEYS)
                .and_then(|text| text.parse().ok()),
            _ => None,
        },
        _ => None,
    };
    match number {
        Some(number) => Identity::Number(number),
        None => Identity::Content(encode_entry(&Stamp::default(), command)),
    }
}

/// Values begin with the number of the request.
fn value_number(set: &KvSet) -> Option<u64> {
    let digits = set.value.split(|byte| *byte == b'.').next()?;
    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// True if an entry contains the command that was sent, apart from the ids that the server adds.
fn stands_for(sent: &Command, entry: &Command) -> bool {
    match (sent, entry) {
        (
            Command::Session(SessionCommand::Create(sent)),
            Command::Session(SessionCommand::Create(entry)),
        ) => sent.name == entry.name && sent.ttl_ms == entry.ttl_ms,
        // The server replaces a refused lock in a transaction. The other operations stay the same.
        (Command::Txn(sent), Command::Txn(entry)) => {
            let same = |(sent, found): (&TxnOp, &TxnOp)| {
                sent == found || matches!(found, TxnOp::Refused(_))
            };
            sent.ops.len() == entry.ops.len() && sent.ops.iter().zip(&entry.ops).all(same)
        }
        (sent, entry) => sent == entry,
    }
}
