//! No index of a server goes back: not between two answers to a query, not over restarts, and not
//! below the index that the client sent. Two different answers have different indexes, since a
//! blocking query would otherwise miss the change.

use tribune_sorted::SortedMap;
use tribune_state::{Answer, Index, LogIndex, Permissions, Query, View};

use super::{RuleResult, hold};

const RULE: &str = "an index never goes back";

/// The last answer to each query.
#[derive(Debug, Default)]
pub struct Indexes(SortedMap<Query, LastAnswer>);

#[derive(Debug)]
struct LastAnswer {
    index: Index,
    /// A hash of the rows.
    body: u64,
    /// The log index of the answering state.
    at: LogIndex,
}

impl Indexes {
    /// A query was answered. `asked` is the index that the client sent, and `body` a hash of the
    /// rows.
    pub fn answered(
        &mut self,
        query: &Query,
        asked: Option<Index>,
        answer: &Answer,
        body: u64,
    ) -> RuleResult {
        let Answer { index, at, .. } = *answer;
        hold(RULE, asked.is_none_or(|asked| index >= asked), || {
            format!(
                "{query:?} was asked past {asked:?} and answered at {}",
                index.0
            )
        })?;
        let Some(last) = self.0.get_mut(query) else {
            self.0.insert(query.clone(), LastAnswer { index, body, at });
            return Ok(());
        };
        hold(RULE, index >= last.index, || {
            format!(
                "{query:?} was answered at {} and then at {}",
                last.index.0, index.0
            )
        })?;
        hold(
            "an index names one answer",
            index > last.index || body == last.body,
            || format!("{query:?} has two answers at {}", index.0),
        )?;
        *last = LastAnswer { index, body, at };
        Ok(())
    }

    /// Checks a restored state against the last answers that are not newer than it.
    pub fn again(&self, view: &View) -> RuleResult {
        for (query, last) in self.0.iter().filter(|(_, last)| last.at <= view.at()) {
            let index = view.answer(query, &Permissions::All).index;
            hold(RULE, index >= last.index, || {
                format!(
                    "{query:?} was answered at {} and is now at {}",
                    last.index.0, index.0
                )
            })?;
        }
        Ok(())
    }
}
