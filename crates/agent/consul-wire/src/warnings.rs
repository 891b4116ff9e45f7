//! Limits how often the log reports problems with Consul's agents.
//! Invariant: each kind of problem has its own limit, so a flood of one kind never hides another.

use std::collections::HashMap;
use std::net::IpAddr;

use tribune_rpc::ReportedAddresses;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Warning {
    Connections,
    Streams,
    Streaming,
    UnknownMethod,
    Arguments,
    Uncertified,
}

#[derive(Default)]
pub struct Warnings(HashMap<Warning, ReportedAddresses>);

impl Warnings {
    /// Returns true if this warning should be logged for `address` now. After that, it returns
    /// false for the same warning, address and method for a while.
    pub fn claim_report(
        &mut self,
        warning: Warning,
        address: IpAddr,
        method: Option<&str>,
    ) -> bool {
        let reported = self.0.entry(warning).or_default();
        reported.claim_report(address, method.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_warnings_of_one_kind_hide_no_other() {
        let mut warnings = Warnings::default();
        let mut claim =
            |warning, last| warnings.claim_report(warning, [10, 0, 0, last].into(), None);
        assert!((0..=255).all(|last| claim(Warning::UnknownMethod, last)));
        assert!(!claim(Warning::UnknownMethod, 0));
        assert!(claim(Warning::Streaming, 0));
    }
}
