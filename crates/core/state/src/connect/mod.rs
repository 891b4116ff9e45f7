//! The certificate authority's roots, as replicated data; its key is a [`Secret`].
//!
//! A server makes the certificate; here it is only stored.

mod calls;
mod latency;
mod ledger;
mod rows;
mod trust;

use std::sync::Arc;

use serde::Serialize;
use tribune_positional::DeserializePositional;

pub use self::calls::{
    BAD_CALLS_MIN, CallHistory, CallReport, CallSummary, Calls, Failing, FailureCause, PairCalls,
    PairList, PairSelection, ReceivedCalls, SentCalls,
};
pub use self::latency::Latencies;
pub use self::ledger::{
    CaLedger, Confirmations, LeafKind, LedgerChange, RootUse, SettingValue, SharedSettings,
};
pub use self::rows::{BACKDATING_S, CaRoot, ConnectTables, PublicCaRoot};
pub use self::trust::{CaChange, MeshCa, Trust};
use crate::event::Event;
use crate::ids::Index;
use crate::outcome::Outcome;
use crate::secret::Secret;
use crate::store::Writer;

/// One write of the roots. Its outcome says whether they changed. Variants are appended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum ConnectCommand {
    /// Sets the first root, if there is none yet.
    InitialRoot(Box<CaRoot>),
    /// Makes a new root the one that signs, if the root with the id `replaces` signs now. The
    /// earlier ones stay trusted.
    Rotate {
        root: Box<CaRoot>,
        replaces: String,
    },
    /// Removes the root with this id, unless it signs.
    Retire(String),
    Change(Box<CaChange>),
    /// The same in a datacenter that has become the primary. It goes on trusting these roots.
    Inherit(Box<CaChange>, Vec<Arc<PublicCaRoot>>),
    /// Changes the ledger, and leaves the roots as they are.
    ChangeLedger(Box<LedgerChange>),
}

/// The most roots that are trusted at a time.
pub const ROOTS_MAX: usize = 16;

pub(crate) fn apply(writer: &mut Writer<'_>, command: &ConnectCommand) -> Outcome {
    let Writer {
        tables,
        index,
        events,
        ..
    } = writer;
    let connect = &mut tables.connect;
    let index = *index;
    let count = connect.roots.len();
    let active = connect.active().map(|root| root.id.clone());
    let mut has_changed = false;
    match command {
        ConnectCommand::Change(change) if change.checked_at == connect.index => {
            change
                .root
                .iter()
                .for_each(|root| add(connect, root, index));
            Arc::make_mut(&mut connect.mesh).ca = change.ca.clone();
            has_changed = true;
        }
        ConnectCommand::Inherit(change, roots) if change.checked_at == connect.index => {
            change
                .root
                .iter()
                .for_each(|root| add(connect, root, index));
            Arc::make_mut(&mut connect.mesh).ca = change.ca.clone();
            for root in roots.iter().rev() {
                if connect.roots.iter().all(|own| own.id != root.id) {
                    connect.roots.insert(0, Arc::new(root.inherited(index)));
                }
            }
            has_changed = true;
        }
        ConnectCommand::InitialRoot(root) if count == 0 => add(connect, root, index),
        ConnectCommand::Rotate { root, replaces }
            if active.as_ref() == Some(replaces) && count < ROOTS_MAX =>
        {
            add(connect, root, index);
        }
        ConnectCommand::Retire(id) => connect.roots.retain(|root| root.active || root.id != *id),
        ConnectCommand::ChangeLedger(change) => {
            let is_own = |id: &str| connect.roots.iter().any(|root| root.id == id);
            Arc::make_mut(&mut connect.mesh)
                .ledger
                .apply(change, is_own);
        }
        ConnectCommand::InitialRoot(_)
        | ConnectCommand::Change(_)
        | ConnectCommand::Inherit(..)
        | ConnectCommand::Rotate { .. } => {}
    }
    has_changed |= connect.roots.len() != count;
    if has_changed {
        connect.index = index;
        events.push(Event::ConnectRoots);
    }
    Outcome::Flag(has_changed)
}

/// The root that signed until now needs no key any more.
fn add(connect: &mut ConnectTables, root: &CaRoot, index: Index) {
    for old in connect
        .roots
        .iter_mut()
        .filter(|old| old.active)
        .map(Arc::make_mut)
    {
        old.active = false;
        old.signing_key = Secret::new(String::new());
        old.modify_index = index;
    }
    let root = CaRoot {
        create_index: index,
        modify_index: index,
        ..root.clone()
    };
    connect.roots.push(Arc::new(root));
}
