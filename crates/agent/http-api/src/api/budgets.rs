//! The resources that all HTTP clients of one agent share: memory for long request targets (path
//! and query), request bodies and responses, and permits for expensive requests.

use std::sync::Arc;

use tokio::sync::Semaphore;
use tribune_http_server::body::BODIES_BYTES_MAX;
use tribune_http_server::memory::{MemoryBudget, Reservation, Transfer};
use tribune_http_server::reply::{ANSWER_BYTES_FREE, ANSWER_ROOM_TIME_MAX, ANSWERS_BYTES_MAX};

use crate::error::{ANSWERS_BUSY, HttpError};

/// The memory budget for the paths and query strings of all requests in progress. A request counts
/// only if its path and query together exceed 1 KiB.
const TARGETS_BYTES_MAX: usize = 64 << 20;
/// The most archives that an agent unpacks at a time. Further restores are refused.
const RESTORES_MAX: usize = 2;
/// The most HTML pages that an agent renders at a time. These pages are for browsers without
/// JavaScript. Further requests wait.
const NO_SCRIPT_PAGES_MAX: usize = 4;

#[derive(Clone)]
pub struct Budgets {
    /// Limits the total memory that HTTP requests may use for their URLs. A request counts only if
    /// its path and query string together exceed 1 KiB.
    pub targets: Arc<MemoryBudget>,
    /// The memory for request bodies.
    pub bodies: Arc<MemoryBudget>,
    /// The memory for responses.
    pub answers: Arc<MemoryBudget>,
    /// One permit for each archive that may be unpacked at a time.
    pub restores: Arc<Semaphore>,
    /// Limits how many HTML pages the agent renders at a time for browsers without JavaScript.
    pub no_script_pages: Arc<Semaphore>,
}

impl Budgets {
    pub fn new() -> Budgets {
        Budgets {
            targets: MemoryBudget::new(TARGETS_BYTES_MAX),
            bodies: MemoryBudget::new(BODIES_BYTES_MAX),
            answers: MemoryBudget::new(ANSWERS_BYTES_MAX),
            restores: Arc::new(Semaphore::new(RESTORES_MAX)),
            no_script_pages: Arc::new(Semaphore::new(NO_SCRIPT_PAGES_MAX)),
        }
    }

    /// Reserves memory for a response of roughly `bytes` bytes before it is built. If responses
    /// were built first, those that wait for memory could together exceed the budget. Returns
    /// `None` for a small response, which needs no reservation.
    ///
    /// # Errors
    /// 429 if no memory becomes free in time.
    pub fn reserve_answer(
        &self,
        transfer: &Arc<Transfer>,
        bytes: usize,
    ) -> impl Future<Output = Result<Option<Reservation>, HttpError>> + Send {
        async move {
            if bytes <= ANSWER_BYTES_FREE {
                return Ok(None);
            }
            let mut reservation = self.answer_reservation(transfer);
            let has_grown = reservation
                .grow_to_within(bytes, ANSWER_ROOM_TIME_MAX)
                .await;
            if !has_grown {
                return Err(HttpError::busy(ANSWERS_BUSY));
            }
            Ok(Some(reservation))
        }
    }

    /// Creates an empty memory reservation for a response that is about to be built.
    ///
    /// A client that reads too slowly can lose its reservation. That rule is suspended until the
    /// response is built, because the client has nothing to read yet.
    pub fn answer_reservation(&self, transfer: &Arc<Transfer>) -> Reservation {
        let reservation = self.answers.reservation(transfer);
        reservation.client_is_done();
        reservation
    }
}
