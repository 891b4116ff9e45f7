//! Counts the memory of calls in the budgets that they share with HTTP requests.
//! Invariant: the reply to a write is never refused, since a client would send that write again.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use tribune_http_api::Api;
use tribune_http_api::error::ANSWERS_BUSY;
use tribune_http_server::memory::{MemoryBudget, Reservation, Transfer, held};
use tribune_http_server::reply::ANSWER_BYTES_FREE;

use crate::{Reply, RpcError};

/// The error when the budget for long arguments is used up.
pub const ARGUMENTS_BUSY: &str = "too many large requests at a time";

/// Counts the memory of arguments that have arrived.
///
/// # Errors
/// If the budget has no room.
pub fn count_arguments(
    budget: &Arc<MemoryBudget>,
    address: SocketAddr,
    bytes: usize,
) -> Result<Reservation, RpcError> {
    let mut reservation = budget.reservation(&Arc::new(Transfer::of(address)));
    reservation.client_is_done();
    let has_room = reservation.grow_to(bytes);
    has_room
        .then_some(reservation)
        .ok_or_else(|| RpcError::Busy(ARGUMENTS_BUSY.to_owned()))
}

/// Counts a long encoding that calls share, until its last reader drops it.
///
/// # Errors
/// If the budget has no room.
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

/// Counts a long reply until it is sent, unless it is shared. The transfer says when an agent that
/// reads slowly must give way.
///
/// # Errors
/// If the budget has no room, and the call has written nothing.
pub fn count_reply(
    budget: &Arc<MemoryBudget>,
    address: SocketAddr,
    reply: Reply,
) -> Result<(Reply, Option<Arc<Transfer>>), RpcError> {
    let bytes = reply.rest.len();
    if bytes <= ANSWER_BYTES_FREE || !reply.rest.is_unique() {
        return Ok((reply, None));
    }
    let transfer = Arc::new(Transfer::of(address));
    let mut reservation = budget.reservation(&transfer);
    if reply.is_of_write {
        reservation.server_is_done(bytes);
    } else {
        grow(&mut reservation, bytes)?;
    }
    Ok((
        Reply {
            rest: held(reply.rest, reservation),
            ..reply
        },
        Some(transfer),
    ))
}

/// Does not wait for room, since the memory is already in use.
fn grow(reservation: &mut Reservation, bytes: usize) -> Result<(), RpcError> {
    let has_room = reservation.grow_to(bytes) || reservation.grow_alone_to(bytes);
    has_room
        .then_some(())
        .ok_or_else(|| RpcError::Busy(ANSWERS_BUSY.to_owned()))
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
