//! The arguments that most methods have, and the options of the cluster that they stand for.

use std::time::Duration;

use serde::Deserialize;
use tribune_api::duration::GoDuration;
use tribune_cluster::{Consistency, Wait};
use tribune_config::runtime::LimitsConfig;
use tribune_state::Index;

use crate::msgpack::scan::{Head, read_head, split_value};
use crate::msgpack::{self, CodecError};

/// Source: the recordings in `testdata/` of `consul-rpc`.
#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct CallOptions {
    /// The token is moved into the caller before a method runs, so methods see it empty.
    pub token: String,
    pub datacenter: String,
    pub allow_stale: bool,
    pub require_consistent: bool,
    pub max_stale_duration: GoDuration,
    pub min_query_index: u64,
    pub max_query_time: GoDuration,
    pub filter: String,
}

impl CallOptions {
    /// Reads them from the arguments of any method. In packed arguments, the last
    /// value has them.
    ///
    /// # Errors
    /// If one of them has another type.
    pub fn of(arguments: &[u8]) -> Result<CallOptions, CodecError> {
        let mut rest = arguments;
        let Head::Bytes(_) = read_head(&mut rest)? else {
            return msgpack::decode_nonzero(arguments);
        };
        loop {
            match split_value(rest)? {
                (last, []) => return msgpack::decode_nonzero(last),
                (_, later) => rest = later,
            }
        }
    }

    pub fn consistency(&self) -> Consistency {
        match (self.require_consistent, self.allow_stale) {
            (true, _) => Consistency::Consistent,
            (false, true) => Consistency::Stale,
            (false, false) => Consistency::Default,
        }
    }

    /// The longest age of a stale answer.
    pub fn stale_max(&self) -> Option<Duration> {
        let age_max = self.max_stale_duration.to_std();
        (self.consistency() == Consistency::Stale && !age_max.is_zero()).then_some(age_max)
    }

    /// How a blocking call waits, within the limits of this server.
    pub fn wait(&self, limits: &LimitsConfig) -> Option<Wait> {
        let max = match self.max_query_time.to_std() {
            Duration::ZERO => limits.query_time_default,
            wanted => wanted.min(limits.query_time_max),
        };
        (self.min_query_index > 0).then_some(Wait {
            index: Index(self.min_query_index),
            max,
        })
    }
}
