//! The last answers to reads, for stale reads while no server is reachable.

use bytes::Bytes;
use tribune_state::cache::Cache;

use crate::streamed_views::Confirmation;

/// The maximum size of the cache in bytes, counting both the answers and the queries that are their
/// keys.
const ANSWERS_BYTES_MAX: usize = 16 << 20;

/// The number of bytes that each cached answer is charged in addition to its size. Without it, the
/// cache could hold a huge number of tiny answers.
const ANSWER_FIXED_BYTES: usize = 1 << 10;

/// The remembered answers, keyed by their encoded query, which includes the caller's token.
#[derive(Debug, Default)]
pub struct Answers(Cache<Bytes, RememberedAnswer, ANSWERS_BYTES_MAX>);

/// An encoded answer, and when a server last confirmed it.
#[derive(Clone, Debug)]
pub struct RememberedAnswer {
    /// The encoded answer.
    pub rows: Bytes,
    pub confirmed: Confirmation,
    /// The permissions that the caller had when the answer was stored.
    pub permissions: tribune_state::Permissions,
    /// If the answer was computed from the agent's local copy of the data, the version of that
    /// copy. `None` if a server sent the answer.
    pub version: Option<u64>,
}

impl Answers {
    pub fn bytes(&self) -> usize {
        self.0.size()
    }

    /// The last answer to a query.
    pub fn find(&mut self, query: &Bytes) -> Option<RememberedAnswer> {
        self.0.find(query, |answer| Some(answer.clone()))
    }

    pub fn forget(&mut self, query: &Bytes) {
        self.0.remove(query);
    }

    /// Remembers an answer in place of an earlier one.
    pub fn put(&mut self, query: Bytes, answer: RememberedAnswer) {
        let bytes = query.len() + answer.rows.len() + ANSWER_FIXED_BYTES;
        self.0.insert(query, answer, bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_answers_in_use_stay_and_their_size_with_the_queries_is_bounded() {
        let query = |number: usize| Bytes::from(format!("{number:4}").repeat(4096));
        let answer = |bytes| RememberedAnswer {
            rows: vec![0; bytes].into(),
            confirmed: Confirmation::default(),
            permissions: Default::default(),
            version: None,
        };
        let mut answers = Answers::default();
        for number in 0..3000 {
            answers.put(query(number), answer(1000));
            assert!(answers.find(&query(0)).is_some(), "{number}");
            let bytes: usize = answers
                .0
                .values()
                .map(|answer| 16_384 + answer.rows.len())
                .sum();
            assert!(bytes <= ANSWERS_BYTES_MAX);
        }
        assert!(answers.find(&query(1)).is_none());
        answers.put(query(0), answer(ANSWERS_BYTES_MAX));
        assert!(
            answers.find(&query(0)).is_none(),
            "an old answer is not kept in its place"
        );
    }
}
