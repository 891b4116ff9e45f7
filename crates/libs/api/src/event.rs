//! The JSON types of user events.
//! Invariant: fields stand in the order Consul prints them.

use serde::{Deserialize, Serialize};

use crate::json::Base64;

/// A user event, in the responses of `event/fire` and `event/list`.
///
/// Source: Consul's behaviour, as recorded in transcripts/event/basic.txt,
/// transcripts/event/more.txt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct UserEvent {
    #[serde(rename = "ID")]
    pub id: String,
    pub name: String,
    pub payload: Base64,
    pub node_filter: String,
    pub service_filter: String,
    pub tag_filter: String,
    pub version: u64,
    /// The Lamport time of the event in the gossip pool. Zero in the response to `event/fire`.
    #[serde(rename = "LTime")]
    pub ltime: u64,
}
