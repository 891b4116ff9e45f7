//! Applies each entry to a store that restarts from snapshots, to one that never does, and to the
//! model. All three must agree.

use tribune_state::codec::append;
use tribune_state::history::HistoryCommand;
use tribune_state::query::{self, TypedQuery};
use tribune_state::{
    Command, Entry, Index, Key, LogIndex, Outcome, Permissions, Query, Restore, Stamp, Store, View,
};

use super::model::{Ending, Keys, Model, place, value_of};
use crate::violation::{RuleResult, Violation, hold};

pub struct Log {
    store: Store,
    never_restarted: Store,
    /// By the index, which is that in the log.
    views: Vec<View>,
    pub model: Model,
    /// The time for the next entry.
    pub wall_ms: u64,
}

impl Log {
    pub fn new() -> Log {
        let store = Store::default();
        let never_restarted = Store::default();
        Log {
            views: vec![store.view()],
            store,
            never_restarted,
            model: Model::new(),
            wall_ms: 0,
        }
    }

    pub fn view(&self) -> &View {
        &self.views[self.views.len() - 1]
    }

    pub fn commit(&mut self, command: Command) -> Result<Outcome, Violation> {
        let stamp = Stamp {
            wall_ms: self.wall_ms,
            ..Stamp::default()
        };
        let entry = Entry {
            at: LogIndex(self.store.at().0 + 1),
            stamp,
            command,
        };
        let outcome = self.store.apply(&entry).outcome;
        let other = self.never_restarted.apply(&entry).outcome;
        hold(
            "restart",
            self.store.chain() == self.never_restarted.chain(),
            || format!("{outcome:?}, and without restarts {other:?}, for {entry:?}"),
        )?;
        self.views.push(self.store.view());
        self.model.apply(self.wall_ms, &entry.command, &outcome)?;
        let all = Key::default();
        let truth = self.model.state(self.model.newest());
        let rows = self.view().kv().under(&all);
        let keys: Keys = rows
            .map(|it| (it.key_owned(), (value_of(it), it.modify_index)))
            .collect();
        let is_undo = matches!(entry.command, Command::History(HistoryCommand::Undo { .. }));
        hold(
            if is_undo { "exact undo" } else { "keys" },
            keys == *truth,
            || format!("{keys:?} for {truth:?} after {entry:?}"),
        )?;
        if matches!(entry.command, Command::Push(_)) {
            self.check_rollouts()?;
        }
        Ok(outcome)
    }

    fn check_rollouts(&self) -> RuleResult {
        let all = self.read(query::rollouts(Key::default()))?;
        let model = &self.model;
        let running = self.view().pushes().running().map(|rollout| &rollout.id);
        hold("steps", running.eq(model.running.keys()), || {
            format!("{all:?}")
        })?;
        for rollout in all {
            let ending = rollout
                .end
                .as_ref()
                .map(|end| match (&*end.error, end.is_undone) {
                    ("", _) => Ending::Done,
                    (_, true) => Ending::Undone,
                    (_, false) => Ending::Failed,
                });
            let id = rollout.id;
            let found = (&rollout.begun, ending);
            let truth = (
                &model.rollout(id).begun,
                model.ended.get(&id).map(|ended| ended.1),
            );
            hold("steps", found == truth, || {
                format!("{rollout:?} for {truth:?}")
            })?;
        }
        Ok(())
    }

    /// Reads the newest state of both stores.
    pub fn read<T: Clone>(&self, typed: TypedQuery<T, Query>) -> Result<T, Violation> {
        let [own, other] = [self.view(), &self.never_restarted.view()]
            .map(|view| view.answer(&typed.query, &Permissions::All));
        hold(
            "restart",
            append(&own, Vec::new()) == append(&other, Vec::new()),
            || format!("{own:?}, and without restarts {other:?}"),
        )?;
        Ok(self.read_at(self.model.newest(), typed)?.1)
    }

    /// A stale read: the index of the answer, and its rows.
    pub fn read_at<T: Clone>(
        &self,
        index: Index,
        typed: TypedQuery<T, Query>,
    ) -> Result<(Index, T), Violation> {
        let answer = self.views[place(index)].answer(&typed.query, &Permissions::All);
        let rows = (typed.rows)(&answer.body).map(|rows| (answer.index, rows.clone()));
        rows.ok_or_else(|| Violation {
            rule: "keys",
            what: format!("{answer:?}"),
        })
    }

    pub fn restart(&mut self) -> RuleResult {
        let [own, other] = [&self.store, &self.never_restarted].map(|store| {
            let mut bytes = Vec::new();
            store
                .view()
                .records()
                .for_each(|record| record.put(&mut bytes));
            bytes
        });
        hold("restart", own == other, || {
            "the snapshots differ".to_owned()
        })?;
        let mut restore = Restore::default();
        let store = restore.load(&own).and_then(|()| restore.finish());
        self.store = store.map_err(|why| Violation {
            rule: "restart",
            what: why.to_string(),
        })?;
        self.views.pop();
        self.views.push(self.store.view());
        self.read(query::history_rules()).map(drop)
    }
}
