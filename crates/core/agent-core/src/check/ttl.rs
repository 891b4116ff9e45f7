//! TTL checks, for programs that the agent cannot probe. The program reports its status itself, and
//! each report restarts a timer. A program that has crashed reports nothing, so the timer expires
//! and the check turns critical.
//!
//! Source: Consul 2.1 documentation, "Health checks".

use tribune_api::messages;
use tribune_state::catalog::CheckStatus;
use tribune_state::ids::CheckId;

use crate::check::plan::Run;
use crate::check::run::{cut, on_report};
use crate::error::RequestError;
use crate::input::TtlUpdate;
use crate::state::State;
use crate::timers::timer_queue::Timer;

/// Applies a client's report to a TTL check, and restarts its timer.
pub(crate) fn on_update(state: &mut State, update: TtlUpdate) -> Result<(), RequestError> {
    if let CheckStatus::Other(status) = &update.status {
        return Err(RequestError::Invalid(messages::invalid_check_status(
            status,
        )));
    }
    let id = update.check;
    let Some(check) = state.checks.get(&id) else {
        return Err(RequestError::NotFound(messages::unknown_check_id(
            id.as_str(),
        )));
    };
    let Run::Ttl(ttl) = check.plan.run else {
        return Err(RequestError::Refused(messages::check_has_no_ttl(
            id.as_str(),
        )));
    };
    let bytes_max = check.plan.output_bytes_max;
    let sent_bytes = update.output.len();
    let output = if sent_bytes > bytes_max {
        let truncated = cut(update.output, bytes_max);
        messages::ttl_output_cut(&truncated, bytes_max, sent_bytes)
    } else {
        update.output
    };
    state
        .schedule
        .timers
        .set(Timer::Ttl(id.clone()), state.now + ttl);
    // Include the check's new status in the next save to disk.
    state.journal.put_state(&id);
    on_report(state, &id, update.status, output);
    Ok(())
}

/// Makes a TTL check critical, because no client has reported its status in time.
pub(crate) fn on_expired(state: &mut State, id: &CheckId) {
    let Some(check) = state.checks.get(id) else {
        return;
    };
    let output = match check.row.status {
        // The TTL has expired before with no update since, so the output already says that.
        CheckStatus::Critical if check.row.output.starts_with(messages::TTL_EXPIRED) => {
            check.row.output.clone()
        }
        _ => cut(
            messages::ttl_expired(&check.row.output),
            check.plan.output_bytes_max,
        ),
    };
    state.journal.put_state(id);
    on_report(state, id, CheckStatus::Critical, output);
}
