//! Filters the configuration entries of the kind `service-defaults`. No other kind has a filter.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tribune_api::json::recode;
use tribune_api::proxy::MeshGateway;
use tribune_http_api::HttpError;
use tribune_http_api::filter::matching;
use tribune_mesh_model::EntryRow;
use tribune_mesh_model::entry::{self, StoredEntry};
use tribune_state::filter::{Filter, Model};

/// The fields of `service-defaults` that a filter can select.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Selectors {
    kind: String,
    name: String,
    protocol: String,
    mode: String,
    #[serde(rename = "MutualTLSMode")]
    mutual_tls_mode: String,
    #[serde(rename = "ExternalSNI")]
    external_sni: String,
    mesh_gateway: MeshGateway,
    meta: BTreeMap<String, String>,
}

impl Selectors {
    /// Extracts from a `service-defaults` entry the fields that a `?filter=` expression can refer
    /// to.
    pub fn of(entry: &StoredEntry) -> Selectors {
        recode(entry)
    }
}

/// Describes `Selectors` to the filter engine. The closure maps a field's name to its path in the
/// row, which here is just that name.
pub static DEFAULTS: Model = Model::new::<Selectors>("service defaults", |name| vec![name]);

/// Returns the `service-defaults` entries that match a filter, which must be for [`DEFAULTS`].
pub fn matching_defaults(
    filter: Filter,
    rows: &[Arc<EntryRow>],
) -> Result<Vec<Arc<EntryRow>>, HttpError> {
    matching(Some(filter), rows.iter().cloned(), |row| {
        Selectors::of(&entry::shown(row))
    })
}
