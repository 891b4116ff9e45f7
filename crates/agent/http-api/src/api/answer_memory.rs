//! Accounts for the memory of a response while it is built, if its size is not known in advance.
//!
//! Large responses share one memory budget. The first `ANSWER_BYTES_FREE` bytes of a response do
//! not count. Beyond that, the response reserves memory as it grows, and is refused if there is
//! none.

use std::sync::Arc;

use serde::Serialize;
use tribune_api::json::{Layout, to_json};
use tribune_http_server::Reply;
use tribune_http_server::memory::{Reservation, Transfer};
use tribune_http_server::reply::{ANSWER_BYTES_FREE, ANSWERS_BYTES_MAX};
use tribune_mesh_rules::OVER_LIMIT;
use tribune_ordering::Order as _;

use super::budgets::Budgets;
use super::fragments::list_end;
use crate::error::ANSWERS_BUSY;
use crate::{Api, Call, HttpError};

/// Tracks the memory that one HTTP response uses while it is being built. A large response must
/// reserve that memory from a budget that all responses share.
pub struct AnswerMemory {
    budgets: Budgets,
    transfer: Arc<Transfer>,
    layout: Layout,
    used_bytes: usize,
    /// When `used_bytes` exceeds this value, more memory must be reserved from the budget that all
    /// large responses share.
    reserved_bytes: usize,
    /// `None` while the response is small enough to need no reservation.
    reservation: Option<Reservation>,
}

impl AnswerMemory {
    pub fn new(api: &Api, call: &Call) -> AnswerMemory {
        AnswerMemory {
            budgets: api.budgets.clone(),
            transfer: call.transfer.clone(),
            layout: api.layout(&call.params),
            used_bytes: 0,
            reserved_bytes: ANSWER_BYTES_FREE,
            reservation: None,
        }
    }

    /// Records that the response has grown by `bytes`, and reserves memory for it if necessary.
    ///
    /// This fails instead of waiting for memory. Otherwise, two partly built responses could each
    /// wait for the memory that the other one holds.
    ///
    /// # Errors
    /// 429 if other requests hold the memory; 400 if the response is too large even without them.
    pub fn add(&mut self, bytes: usize) -> Result<(), HttpError> {
        self.used_bytes += bytes;
        if self.used_bytes <= self.reserved_bytes {
            return Ok(());
        }

        let agent_memory_bytes = tribune_os::machine::allowance::bytes();
        // Compute the size limit for a single response. All large responses share a budget of
        // `ANSWERS_BYTES_MAX`, but one response may exceed that budget while no other response is
        // using it. It may then take up to a third of the agent's memory.
        let bytes_max = ANSWERS_BYTES_MAX.max(agent_memory_bytes / 3);
        if self.used_bytes > bytes_max {
            return Err(HttpError::bad(format!(
                "the response would need more than {} MiB of memory, {OVER_LIMIT} for this \
                 agent: ask for less, or give the agent more memory",
                bytes_max >> 20
            )));
        }

        // Reserve more than is needed now, so that the next calls of `add` need no reservation.
        // `reserved_bytes` is raised even if reserving fails. So the caller must abandon the
        // response after an error, or `add` would count on memory that was never reserved.
        self.reserved_bytes = self.used_bytes + ANSWER_BYTES_FREE;
        let reservation = self
            .reservation
            .get_or_insert_with(|| self.budgets.answer_reservation(&self.transfer));
        // `grow_alone_to` succeeds only if no other response holds memory, and then lets this one
        // exceed the budget. Without that, a response larger than the whole budget could never be
        // sent. If other responses do hold memory, `grow_to` stays within the budget.
        let has_grown = reservation.grow_alone_to(self.reserved_bytes)
            || reservation.grow_to(self.reserved_bytes);
        if !has_grown {
            return Err(HttpError::busy(ANSWERS_BUSY));
        }
        Ok(())
    }

    /// Encodes a value as a JSON reply that keeps the reserved memory until it is sent.
    ///
    /// # Errors
    /// If there is not enough memory, as for [`AnswerMemory::add`].
    pub fn json(self, value: &impl Serialize) -> Result<Reply, HttpError> {
        let body = to_json(value, self.layout);
        self.encoded(body)
    }

    fn encoded(mut self, body: Vec<u8>) -> Result<Reply, HttpError> {
        let body = body.into_boxed_slice();
        self.add(body.len())?;
        Ok(Reply {
            reservation: self.reservation,
            ..Reply::encoded(body.into())
        })
    }

    /// Encodes items as a JSON list, sorted by their keys. Each item is encoded as it arrives, so
    /// only one has to exist in decoded form at a time.
    ///
    /// # Errors
    /// If there is not enough memory, as for [`AnswerMemory::add`].
    pub fn list<K: Ord, T: Serialize>(
        mut self,
        items: impl IntoIterator<Item = (K, T)>,
    ) -> Result<Reply, HttpError> {
        let mut parts = Vec::new();
        for (key, item) in items {
            // Each item is encoded separately, and the pieces are later joined into one JSON list.
            // Wrap the item in a list of its own, so that with `?pretty` it is already indented as
            // a list element.
            let singleton = to_json(&[item], self.layout);
            parts.push((key, self.extract_item(&singleton)?));
        }
        parts.order_by(|(one, _), (other, _)| one.cmp(other));
        self.join_into_list(parts.into_iter().map(|(_, part)| part).collect())
    }

    /// Takes the JSON of a list with a single item, and returns the JSON of that item without the
    /// brackets. Callers encode an item inside a list so that it is indented like a list element.
    ///
    /// The item's size is added to the memory that this response has reserved.
    fn extract_item(&mut self, singleton: &[u8]) -> Result<Box<[u8]>, HttpError> {
        /// The memory that each item of a JSON list needs in addition to its JSON: a sort key, and
        /// an entry in the vector of encoded items.
        const PART_BYTES: usize = 128;
        let item_start = "[".len();
        let item_end = singleton.len().saturating_sub(list_end(self.layout).len());
        let part = singleton.get(item_start..item_end).unwrap_or_default();
        // Reserve memory for the item's JSON twice, because it is copied once more when all items
        // are joined into the response body.
        self.add(PART_BYTES + 2 * part.len())?;
        Ok(part.into())
    }

    /// Joins encoded items into a JSON list. This reserves no memory for the list, because
    /// `extract_item` already did so for each item.
    fn join_into_list(self, parts: Vec<Box<[u8]>>) -> Result<Reply, HttpError> {
        if parts.is_empty() {
            let empty_list: [(); 0] = [];
            return self.json(&empty_list);
        }
        let end = list_end(self.layout);
        // Each item is preceded by one byte: the opening bracket, or a comma.
        let length: usize = parts.iter().map(|part| 1 + part.len()).sum();
        let mut body = Vec::with_capacity(length + end.len());
        for part in parts {
            body.push(if body.is_empty() { b'[' } else { b',' });
            body.extend_from_slice(&part);
        }
        body.extend_from_slice(end);
        Ok(Reply {
            reservation: self.reservation,
            ..Reply::encoded(body.into())
        })
    }
}
