//! One datacenter: its state, the requests that it answers, and its copies of the primary's rows.

use std::collections::BTreeSet;
use std::sync::Arc;

use tribune_api::push::KeysOrigin;
use tribune_state::acl::copies::{self, CopyRules};
use tribune_state::acl::{AclCommand, AclKind, AclRow, AclSettings, AclTables};
use tribune_state::kv::KvRow;
use tribune_state::level::LEVEL_MAX;
use tribune_state::push::copies::SourceKeys;
use tribune_state::push::{self};
use tribune_state::stamp::Origin;
use tribune_state::system::SystemCommand;
use tribune_state::{Caller, Command, Entry, Key, LogIndex, Stamp, Store, View};

use crate::violation::{RuleResult, hold};

/// The keys that the secondaries copy.
pub const COPIED: &str = "app/";

#[derive(Clone)]
pub enum Answer {
    Written,
    /// The state of the primary, and the id of its cluster.
    Rows(View, u64),
}

impl std::fmt::Debug for Answer {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(if matches!(self, Answer::Written) { "Written" } else { "Rows" })
    }
}

pub struct Site {
    store: Store,
    /// The time of its first entry, which also identifies its cluster.
    pub began_ms: u64,
    /// True if the last round of copying has succeeded.
    pub is_following: bool,
}

impl Site {
    pub fn new(began_ms: u64) -> Site {
        let (store, is_following) = Default::default();
        let mut site = Site { store, began_ms, is_following };
        site.commit(Command::System(SystemCommand::Level(LEVEL_MAX)), None);
        for command in AclCommand::missing(&AclTables::default(), &AclSettings::default(), "") {
            site.commit(Command::Acl(command), None);
        }
        site
    }

    pub fn view(&self) -> View {
        self.store.view()
    }

    /// True if the entry has written a key.
    pub fn commit(&mut self, command: Command, origin: Option<Origin>) -> bool {
        let at = LogIndex(self.store.at().0 + 1);
        let stamp = Stamp { wall_ms: self.began_ms, origin, ..Stamp::default() };
        let before = self.view().kv().under(&Key::default()).map(|row| row.modify_index).max();
        self.store.apply(&Entry { at, stamp, command });
        self.view().kv().under(&Key::default()).map(|row| row.modify_index).max() != before
    }

    /// Ends a round of copying. `before` is this site's state when the round began.
    pub fn copy(&mut self, before: &View, primary: &View, cluster: u64) {
        let rules =
            CopyRules { has_all_tokens: true, initial_management: &Caller::Anonymous, wall_ms: 0 };
        let rows = Vec::from_iter(primary.acl().all().map(|row| AclRow::clone(row)));
        let commands = copies::plan(before, &rows, rules);
        self.is_following = commands.is_ok();
        let origin = &KeysOrigin { cluster: cluster.to_string(), start_index: 1 };
        let source =
            SourceKeys { datacenter: "dc", prefix: &COPIED.into(), rows: &keys(primary), origin };
        let pushes = push::copies::plan(before, source, 1).unwrap_or_default();
        let commands = commands.into_iter().flatten().map(Command::Acl);
        for command in commands.chain(pushes) {
            self.commit(command, None);
        }
    }

    /// Stores a token that a request has shown, if the primary has it.
    pub fn copy_token(&mut self, primary: &View, id: &str) {
        let token = primary.acl().get(AclKind::Token, id);
        if let Some(command) = token.and_then(|row| copies::copy_token(self.view().acl(), row)) {
            self.commit(Command::Acl(command), None);
        }
    }

    /// The names of its tokens and of the keys that are copied.
    pub fn names(&self) -> BTreeSet<String> {
        let view = self.view();
        let keys = keys(&view).into_iter().map(|row| row.key_owned().to_string());
        view.acl().list(AclKind::Token).map(|row| row.id.clone()).chain(keys).collect()
    }

    pub fn check_equal(&self, primary: &Site) -> RuleResult {
        let content = |site: &Site| {
            (
                site.names(),
                Vec::from_iter(keys(&site.view()).iter().map(|row| row.value().to_vec())),
            )
        };
        let (own, wanted) = (content(self), content(primary));
        hold("copies converge", own == wanted, || format!("{own:?} for {wanted:?}"))
    }
}

fn keys(view: &View) -> Vec<Arc<KvRow>> {
    view.kv().under(&COPIED.into()).cloned().collect()
}
