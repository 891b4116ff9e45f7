//! What the steps of `why connection` share: how each of them ends, and how many proxies it asks.

use tribune_cli_base::Failure;

/// The most proxies that are examined, for the source and for each target of its calls.
pub(super) const PROXIES_MAX: usize = 3;

/// Why the diagnosis stops at a step.
pub(super) enum StepError {
    /// The step has found a fault that breaks the call. The string describes the fault.
    Broken(String),
    /// The command cannot tell whether the call works, for example because a request has failed.
    Unknown(Failure),
}

/// The outcome of a step that finds no fault.
pub(super) struct PassedStep<T> {
    /// The input for the later steps.
    pub result: T,
    /// The text to show to the user.
    pub detail: String,
}

/// The outcome of a step that no other step depends on.
pub(super) enum Finding {
    /// The step had nothing to examine, and so gets no line.
    Nothing,
    Passed(String),
    Broken(String),
}
