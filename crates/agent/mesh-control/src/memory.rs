//! The one budget of this process for its proxies and xDS clients.

use std::sync::{Arc, LazyLock};

use tribune_mesh_control_core::Budget;
pub use tribune_mesh_control_core::{Holder, OverBudget, Reservation};

/// The mesh gets a third of the memory that the process may use. The rest is left for the state,
/// and for requests and their responses.
static BUDGET: LazyLock<Arc<Budget>> =
    LazyLock::new(|| Budget::new(tribune_os::machine::allowance::bytes() / 3));

/// Reserves `bytes` from the memory that this process allows for mesh proxies and proxyless xDS
/// clients. `holder` says what the memory is for.
///
/// # Errors
/// Fails if too little memory is left. The threshold depends on `holder`, so that proxyless clients
/// are refused while there is still room for proxies.
pub fn reserve(holder: Holder, bytes: usize) -> Result<Reservation, OverBudget> {
    let mut reservation = BUDGET.reservation(holder);
    reservation.resize(bytes)?;
    Ok(reservation)
}
