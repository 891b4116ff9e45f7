//! A single intention in the format of `/v1/connect/intentions`, and the verdicts of intentions. An
//! intention allows or denies calls from a source service to a destination service.
//!
//! The macro `objects!` defines a struct with its JSON codec. Each field is followed by its key.
//!
//! Source: recording intention/basic.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::codec::{self, Decoder, Keyword, Opaque, objects};
use crate::entry::{Action, DecodeError, IntentionSource, Permission, SourceType, StringMap};

objects! {
    /// An intention in the HTTP API. `id` is empty if the intention was created through the API
    /// that identifies intentions by source and destination name.
    pub struct ApiIntention {
        pub created_at: String = "CreatedAt",
        pub updated_at: String = "UpdatedAt",
        pub id: String = "ID",
        pub description: String = "Description",
        pub source_namespace: String = "SourceNS",
        pub source_name: String = "SourceName",
        pub destination_namespace: String = "DestinationNS",
        pub destination_name: String = "DestinationName",
        pub source_partition: String = "SourcePartition",
        pub destination_partition: String = "DestinationPartition",
        pub source_peer: String = "SourcePeer",
        pub source_sameness_group: String = "SourceSamenessGroup",
        pub source_type: Keyword<SourceType> = "SourceType",
        pub action: Keyword<Action> = "Action",
        pub permissions: Vec<Permission> = "Permissions",
        /// Consul accepts `DefaultAddr` and `DefaultPort` from old clients, but has never used
        /// them.
        pub default_address: Opaque = "DefaultAddr",
        pub default_port: Opaque = "DefaultPort",
        pub meta: StringMap = "Meta",
        pub precedence: i64 = "Precedence",
        pub hash: Opaque = "Hash",
        pub create_index: u64 = "CreateIndex",
        pub modify_index: u64 = "ModifyIndex",
    }
}

impl ApiIntention {
    /// Decodes an intention that comes from another agent or from a snapshot. Unknown keys are
    /// ignored, except inside `Permissions`. There, an unknown key could be a condition, and
    /// ignoring it could allow too much.
    ///
    /// # Errors
    /// Fails if a value has the wrong type, or a permission contains an unknown key.
    pub fn decode(json: &Value) -> Result<ApiIntention, DecodeError> {
        let mut decoder = Decoder::for_entry();
        let intention = codec::decode(json, &mut decoder);
        decoder
            .unknown_keys
            .retain(|key| key.path.starts_with("Permissions"));
        DecodeError::check(decoder)?;
        Ok(intention)
    }

    /// Parses an intention from a JSON string.
    ///
    /// # Errors
    /// Fails if the string is not JSON, or if [`ApiIntention::decode`] fails.
    pub fn parse(json: &str) -> Result<ApiIntention, DecodeError> {
        ApiIntention::decode(&serde_json::from_slice(json.as_bytes())?)
    }

    /// Converts the intention into a source of its destination's `service-intentions` entry.
    pub fn into_source(self) -> IntentionSource {
        IntentionSource {
            name: self.source_name,
            action: self.action,
            permissions: self.permissions,
            precedence: 0,
            legacy_id: self.id,
            source_type: self.source_type,
            description: self.description,
            legacy_meta: self.meta,
            legacy_create_time: self.created_at,
            legacy_update_time: self.updated_at,
            peer: self.source_peer,
            sameness_group: self.source_sameness_group,
        }
    }

    /// Returns the label that the command line shows for the intention, such as
    /// `web => db (allow)`.
    pub fn label(&self) -> String {
        let action = match self.permissions.len() {
            0 => self.action.to_string(),
            1 => "1 permission".to_owned(),
            count => format!("{count} permissions"),
        };
        format!(
            "{} => {} ({action})",
            self.source_name, self.destination_name
        )
    }
}

/// What an intention decides about a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    Allow,
    Deny,
    /// The intention's HTTP permissions allow or deny each request separately.
    #[serde(rename = "http")]
    ByRequest,
}

impl Verdict {
    pub fn of(allows: bool) -> Verdict {
        if allows {
            Verdict::Allow
        } else {
            Verdict::Deny
        }
    }
}
