//! Every third world denies by default, and its clients have a management token. No request may
//! lose it on its way: from a follower to the leader, to the next leader, or while it waits.

use tribune_replica::blocking_reads::{ClusterError, Write};
use tribune_state::acl::{AclSettings, Resolver};
use tribune_state::{Caller, Source};

use crate::violation::{RuleResult, hold};

/// The token of the clients in the world with this seed.
pub fn caller(seed: u64) -> Caller {
    if seed.is_multiple_of(3) {
        "root".into()
    } else {
        Caller::Anonymous
    }
}

pub fn write(seed: u64) -> Write {
    Write {
        caller: caller(seed),
        ..Source::Http.into()
    }
}

pub fn resolver(seed: u64) -> Resolver {
    Resolver::new(AclSettings {
        is_enabled: !caller(seed).is_anonymous(),
        denies_by_default: true,
        initial_management: caller(seed),
        ..AclSettings::default()
    })
}

pub fn is_allowed(error: Option<&ClusterError>) -> RuleResult {
    let is_denied = matches!(error, Some(ClusterError::Denied(_)));
    hold("access", !is_denied, || {
        format!("the management token gets {error:?}")
    })
}
