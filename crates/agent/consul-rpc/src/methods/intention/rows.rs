//! Converts intentions between the form in Consul's RPC protocol (`IntentionRow`) and the form in
//! the HTTP API (`ApiIntention`).
//!
//! Source: the calls of Consul 1.8.7, and the intentions in the snapshots of 1.23.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tribune_api::json::decode_base64;
use tribune_api::time::GoTime;
use tribune_mesh_model::codec::Keyword;
use tribune_mesh_model::entry::{Action, Permission, StringMap};
use tribune_mesh_model::intention::ApiIntention;
use tribune_mesh_rules::intention::Intention;

#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct IntentionRow {
    #[serde(rename = "ID")]
    pub id: String,
    description: String,
    #[serde(rename = "SourceNS")]
    source_namespace: String,
    pub source_name: String,
    #[serde(rename = "DestinationNS")]
    destination_namespace: String,
    pub destination_name: String,
    source_partition: String,
    destination_partition: String,
    pub source_peer: String,
    source_sameness_group: String,
    pub source_type: String,
    /// `allow` or `deny`, or empty if the intention has HTTP permissions instead. A Consul 1.8
    /// agent cannot enforce HTTP permissions. It treats the empty action as `deny`, which is the
    /// safe outcome.
    action: String,
    permissions: Vec<Permission>,
    meta: StringMap,
    precedence: i64,
    created_at: GoTime,
    updated_at: GoTime,
    hash: Bytes,
    create_index: u64,
    modify_index: u64,
}

impl IntentionRow {
    /// Converts an intention to the form that a Consul agent uses to authorize the connections of
    /// its proxies.
    ///
    /// Tribune does not support the verification of JWTs. An intention that requires a JWT is
    /// therefore sent as `deny`, or callers without a valid JWT would get through.
    pub fn for_proxies(intention: &Intention) -> IntentionRow {
        let mut api = intention.shown();
        if intention.needs_jwt {
            api.action = Action::Deny.into();
            api.permissions.clear();
        }
        api.into()
    }
}

impl From<ApiIntention> for IntentionRow {
    fn from(api: ApiIntention) -> IntentionRow {
        // The HTTP API has the hash in base64, and the RPC protocol has its bytes.
        let hash_base64 = api.hash.0.as_str();
        let hash = hash_base64.and_then(|text| decode_base64(text).ok());
        IntentionRow {
            id: api.id,
            description: api.description,
            source_namespace: api.source_namespace,
            source_name: api.source_name,
            destination_namespace: api.destination_namespace,
            destination_name: api.destination_name,
            source_partition: api.source_partition,
            destination_partition: api.destination_partition,
            source_peer: api.source_peer,
            source_sameness_group: api.source_sameness_group,
            source_type: api.source_type.to_string(),
            action: api.action.to_string(),
            permissions: api.permissions,
            meta: api.meta,
            precedence: api.precedence,
            created_at: api.created_at.parse().unwrap_or_default(),
            updated_at: api.updated_at.parse().unwrap_or_default(),
            hash: hash.unwrap_or_default(),
            create_index: api.create_index,
            modify_index: api.modify_index,
        }
    }
}

/// Converts an intention that an agent has sent. Only the fields that a client may set are copied.
impl From<&IntentionRow> for ApiIntention {
    fn from(sent: &IntentionRow) -> ApiIntention {
        ApiIntention {
            id: sent.id.clone(),
            description: sent.description.clone(),
            source_namespace: sent.source_namespace.clone(),
            source_name: sent.source_name.clone(),
            destination_namespace: sent.destination_namespace.clone(),
            destination_name: sent.destination_name.clone(),
            source_partition: sent.source_partition.clone(),
            destination_partition: sent.destination_partition.clone(),
            source_peer: sent.source_peer.clone(),
            source_sameness_group: sent.source_sameness_group.clone(),
            source_type: Keyword::parse(&sent.source_type),
            action: Keyword::parse(&sent.action),
            permissions: sent.permissions.clone(),
            meta: sent.meta.clone(),
            ..ApiIntention::default()
        }
    }
}
