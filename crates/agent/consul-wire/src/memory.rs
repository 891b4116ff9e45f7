//! Charges the memory of RPC calls to the budgets that they share with HTTP requests.
//!
//! A `Reservation` counts bytes against a budget until it is dropped, and `held` ties it to the
//! bytes of a reply. Replies of up to `ANSWER_BYTES_FREE` bytes are not charged.
//!
//! Invariant: the reply to a write is never refused, since a client would send that write again.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use tribune_http_api::Api;
use tribune_http_api::error::ANSWERS_BUSY;
use tribune_http_server::memory::{MemoryBudget, Reservation, Transfer, held};
use tribune_http_server::reply::ANSWER_BYTES_FREE;

use crate::{Reply, RpcError};

/// The error text for a call whose arguments do not fit into the server's memory budget for large
/// requests.
pub const ARGUMENTS_BUSY: &str = "too many large requests at a time";

/// Reserves `bytes` of the memory `budget` for a call's arguments, after they have been fully
/// received.
///
/// # Errors
/// Fails if the budget is exhausted.
pub fn count_arguments(
    budget: &Arc<MemoryBudget>,
    address: SocketAddr,
    bytes: usize,
) -> Result<Reservation, RpcError> {
    let mut reservation = budget.reservation(&Arc::new(Transfer::of(address)));
    reservation.client_is_done();
    let has_room = reservation.grow_to(bytes);
    if !has_room {
        return Err(RpcError::Busy(ARGUMENTS_BUSY.to_owned()));
    }
    Ok(reservation)
}

/// Counts a large encoded reply against the server's memory budget for responses. Several calls may
/// share the reply, and the memory stays reserved until the last of them drops it.
///
/// # Errors
/// Fails if the budget is exhausted.
pub fn count_shared(api: &Api, address: SocketAddr, bytes: Bytes) -> Result<Bytes, RpcError> {
    if bytes.len() <= ANSWER_BYTES_FREE {
        return Ok(bytes);
    }
    let mut reservation = api
        .budgets
        .answer_reservation(&Arc::new(Transfer::of(address)));
    grow(&mut reservation, bytes.len())?;
    Ok(held(bytes, reservation))
}

/// Charges a long RPC reply to the memory budget until it has been sent. A reply whose bytes are
/// shared between several calls has already been charged, and is skipped. The returned `Transfer`
/// signals when to abort the sending, because the agent reads slowly and the memory is needed.
///
/// # Errors
/// Fails if the budget is exhausted. The reply to a write never fails in this way, because the
/// client would then repeat a write that has already been applied.
pub fn count_reply(
    budget: &Arc<MemoryBudget>,
    address: SocketAddr,
    reply: Reply,
) -> Result<(Reply, Option<Arc<Transfer>>), RpcError> {
    let bytes = reply.rest.len();
    let is_shared = || !reply.rest.is_unique();
    if bytes <= ANSWER_BYTES_FREE || is_shared() {
        return Ok((reply, None));
    }
    let transfer = Arc::new(Transfer::of(address));
    let mut reservation = budget.reservation(&transfer);
    if reply.is_of_write {
        // `server_is_done` reserves the memory even if that exceeds the budget. This call may
        // already have written data, and an error would make the client repeat the write.
        reservation.server_is_done(bytes);
    } else {
        grow(&mut reservation, bytes)?;
    }
    let reply = Reply {
        rest: held(reply.rest, reservation),
        ..reply
    };
    Ok((reply, Some(transfer)))
}

/// Grows the memory reservation for a reply to `bytes`, or fails at once. Waiting for room in the
/// budget would save nothing, because the reply has already been allocated.
fn grow(reservation: &mut Reservation, bytes: usize) -> Result<(), RpcError> {
    // A reply may exceed the budget if nothing else uses any of it.
    let has_room = reservation.grow_to(bytes) || reservation.grow_alone_to(bytes);
    if !has_room {
        return Err(RpcError::Busy(ANSWERS_BUSY.to_owned()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_budget_refuses_only_the_reply_to_a_read() {
        let budget = MemoryBudget::new(10);
        let address = ([127, 0, 0, 1], 1).into();
        let _all = count_arguments(&budget, address, 10).unwrap();
        let long = |is_of_write| Reply {
            is_of_write,
            ..Reply::of(&"x".repeat(100_000)).unwrap()
        };
        assert!(matches!(
            count_reply(&budget, address, long(false)),
            Err(RpcError::Busy(_))
        ));
        let _reply = count_reply(&budget, address, long(true)).unwrap();
        assert!(budget.held_bytes() > 100_000);
    }
}
