//! The arguments that most RPC methods share, and their conversion to the cluster's read options.

use std::time::Duration;

use serde::Deserialize;
use tribune_api::duration::GoDuration;
use tribune_cluster::{Consistency, Wait};
use tribune_config::runtime::LimitsConfig;
use tribune_state::Index;

use crate::msgpack::scan::{Head, read_head, split_value};
use crate::msgpack::{self, CodecError};

/// The token, the datacenter and the read options of a call.
///
/// Source: the recordings in `testdata/` of `consul-rpc`.
#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct CallOptions {
    /// The token is moved into the call's `Caller` before a method runs, so methods see it empty.
    pub token: String,
    pub datacenter: String,
    pub allow_stale: bool,
    pub require_consistent: bool,
    pub max_stale_duration: GoDuration,
    /// A blocking call waits for an index above this one. Zero means that the call does not block.
    pub min_query_index: u64,
    /// The longest wait of a blocking call. Zero selects the server's default.
    pub max_query_time: GoDuration,
    pub filter: String,
}

impl CallOptions {
    /// Decodes the token, the datacenter and the read options from the arguments of any RPC method.
    ///
    /// The arguments are usually one MessagePack struct. Some `ConfigEntry.*` methods instead send
    /// a byte string that contains several MessagePack values in a row. The options are then in the
    /// last of those values.
    ///
    /// # Errors
    /// Fails if the arguments are malformed, or if an option has the wrong type.
    pub fn of(arguments: &[u8]) -> Result<CallOptions, CodecError> {
        let mut rest = arguments;
        let is_packed_in_string = matches!(read_head(&mut rest)?, Head::Bytes(_));
        if !is_packed_in_string {
            return msgpack::decode_nonzero(arguments);
        }
        // The arguments are several MessagePack values, wrapped in one byte string whose header has
        // just been read. The options are in the last value, so skip the others.
        loop {
            let (value, later_values) = split_value(rest)?;
            if later_values.is_empty() {
                return msgpack::decode_nonzero(value);
            }
            rest = later_values;
        }
    }

    pub fn consistency(&self) -> Consistency {
        if self.require_consistent {
            Consistency::Consistent
        } else if self.allow_stale {
            Consistency::Stale
        } else {
            Consistency::Default
        }
    }

    /// Returns the maximum age of the answer, if the call is a stale read that sets such a limit.
    pub fn stale_max(&self) -> Option<Duration> {
        let age_max = self.max_stale_duration.to_std();
        if self.consistency() != Consistency::Stale || age_max.is_zero() {
            return None;
        }
        Some(age_max)
    }

    /// Returns the index and the time for which a blocking call waits, within the limits of this
    /// server. Returns `None` if the call does not block.
    pub fn wait(&self, limits: &LimitsConfig) -> Option<Wait> {
        if self.min_query_index == 0 {
            return None;
        }
        let max = match self.max_query_time.to_std() {
            Duration::ZERO => limits.query_time_default,
            wanted => wanted.min(limits.query_time_max),
        };
        Some(Wait {
            index: Index(self.min_query_index),
            max,
        })
    }
}
