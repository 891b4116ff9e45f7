//! The ways in which a proxy can fail although its check passes.

use tribune_outcomes::Cause;

use crate::report::ProblemKind;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ProxyFault {
    Hangs,
    CannotListen,
    Outdated,
}

impl ProxyFault {
    pub fn of(cause: &Cause) -> ProxyFault {
        match cause {
            Cause::ProcessHangs => ProxyFault::Hangs,
            Cause::PortInUse | Cause::PortBlocked => ProxyFault::CannotListen,
            _ => ProxyFault::Outdated,
        }
    }

    pub fn kind(self) -> ProblemKind {
        match self {
            ProxyFault::Hangs | ProxyFault::CannotListen => ProblemKind::ProxyFailing,
            ProxyFault::Outdated => ProblemKind::ProxyOutdated,
        }
    }
}
