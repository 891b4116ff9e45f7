//! Counts the memory of a response while it is made, for those whose size is unknown until then.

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

/// A part of the budget for long responses, until it is dropped.
pub struct AnswerMemory {
    budgets: Budgets,
    transfer: Arc<Transfer>,
    layout: Layout,
    bytes: usize,
    reserved_bytes: usize,
    reservation: Option<Reservation>,
}

impl AnswerMemory {
    pub fn new(api: &Api, call: &Call) -> AnswerMemory {
        AnswerMemory {
            budgets: api.budgets.clone(),
            transfer: call.transfer.clone(),
            layout: api.layout(&call.params),
            bytes: 0,
            reserved_bytes: ANSWER_BYTES_FREE,
            reservation: None,
        }
    }

    /// It does not wait for others, since its caller already holds memory.
    ///
    /// # Errors
    /// 429 while others hold the memory, and 400 if it would not suffice without them.
    pub fn add(&mut self, bytes: usize) -> Result<(), HttpError> {
        self.bytes += bytes;
        if self.bytes > self.reserved_bytes {
            let bytes_max = ANSWERS_BYTES_MAX.max(tribune_os::machine::allowance::bytes() / 3);
            if self.bytes > bytes_max {
                return Err(HttpError::bad(format!(
                    "the response would need more than {} MiB of memory, {OVER_LIMIT} for this \
                     agent: ask for less, or give the agent more memory",
                    bytes_max >> 20
                )));
            }
            self.reserved_bytes = self.bytes + ANSWER_BYTES_FREE;
            let new = || self.budgets.answer_reservation(&self.transfer);
            let reservation = self.reservation.get_or_insert_with(new);
            let bytes = self.reserved_bytes;
            if !reservation.grow_alone_to(bytes) && !reservation.grow_to(bytes) {
                return Err(HttpError::busy(ANSWERS_BUSY));
            }
        }
        Ok(())
    }

    /// # Errors
    /// As for [`AnswerMemory::add`].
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

    /// A list in the order of the keys. Only one item at a time needs to exist in decoded form.
    ///
    /// # Errors
    /// As for [`AnswerMemory::add`].
    pub fn list<K: Ord, T: Serialize>(
        mut self,
        items: impl IntoIterator<Item = (K, T)>,
    ) -> Result<Reply, HttpError> {
        let mut parts = Vec::new();
        for (key, item) in items {
            let alone = to_json(&[item], self.layout);
            parts.push((key, self.part(&alone)?));
        }
        parts.order_by(|(one, _), (other, _)| one.cmp(other));
        self.joined(parts.into_iter().map(|(_, part)| part).collect())
    }

    /// Takes the bytes of an item out of a list that has only this item, and counts them.
    fn part(&mut self, alone: &[u8]) -> Result<Box<[u8]>, HttpError> {
        /// A key, and a place in the list of parts.
        const PART_BYTES: usize = 128;
        let end = alone.len().saturating_sub(list_end(self.layout).len());
        let part = alone.get(1..end).unwrap_or_default();
        self.add(PART_BYTES + 2 * part.len())?;
        Ok(part.into())
    }

    fn joined(self, parts: Vec<Box<[u8]>>) -> Result<Reply, HttpError> {
        if parts.is_empty() {
            return self.json(&[(); 0]);
        }
        let end = list_end(self.layout);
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
