//! The one budget of this process for its proxies and xDS clients.

use std::sync::{Arc, LazyLock};

use tribune_mesh_control_core::Budget;
pub use tribune_mesh_control_core::{Holder, OverBudget, Reservation};

/// The mesh gets a third of the memory that the process may use. The rest is left for the state,
/// and for requests and their responses.
static BUDGET: LazyLock<Arc<Budget>> =
    LazyLock::new(|| Budget::new(tribune_os::machine::allowance::bytes() / 3));

/// Reserves `bytes` from the memory that this process allows for its proxies and xDS clients.
/// `holder` says what the memory is for.
///
/// # Errors
/// Fails if too little memory is left. As memory runs out, xDS clients are refused first and
/// proxies last.
pub fn reserve(holder: Holder, bytes: usize) -> Result<Reservation, OverBudget> {
    let mut reservation = BUDGET.reservation(holder);
    reservation.resize(bytes)?;
    Ok(reservation)
}
