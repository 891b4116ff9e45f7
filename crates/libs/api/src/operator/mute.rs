//! Mutes, which keep a known problem from affecting the verdict of `tribune status` for a while.
//! Consul has no such feature.

use serde::{Deserialize, Serialize};

use crate::duration::GoDuration;
use crate::duration::json::as_text;
use crate::time::GoTime;

/// The body of `PUT /v1/status/mute`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct MuteRequest {
    /// Why the problem is muted, in one line.
    pub reason: String,
    /// How long the mute lasts, counted from when the leader stores it.
    #[serde(serialize_with = "as_text")]
    pub duration: GoDuration,
}

/// A mute, as `/v1/status/mutes` lists it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Mute {
    /// The ID of a problem, such as `service-failing/web`, or a whole kind of problem.
    #[serde(rename = "ID")]
    pub id: String,
    /// Why the problem is muted.
    pub reason: String,
    /// When the mute was set.
    pub since: GoTime,
    /// When the mute ends.
    pub until: GoTime,
    /// The accessor ID of the token that set the mute. Without access control, this is the address
    /// of the client.
    pub by: String,
    /// True if the problem was a warning when it was muted. The mute then does not apply while the
    /// problem is critical.
    pub warnings_only: bool,
}
