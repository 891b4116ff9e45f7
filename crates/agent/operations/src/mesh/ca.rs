//! The settings and the roots of the built-in CA, as clients see them.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tribune_api::connect::CaRoots;
use tribune_cluster::shared_answer::Rows;
use tribune_cluster::{ClusterError, Read};
use tribune_http_api::meta::Meta;
use tribune_http_api::options::Options;
use tribune_http_api::{Api, HttpError, convert, lookup};
use tribune_mesh_model::codec::Opaque;
use tribune_mesh_model::settings::RawConfig;
use tribune_pki::built_in::cluster_of;
use tribune_state::connect::{PublicCaRoot, Trust};
use tribune_state::{Caller, query};
use uuid::Uuid;

/// A client may send it back as it has read it.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct CaConfiguration {
    pub provider: String,
    /// The provider's settings. Each provider has its own keys.
    pub config: Option<RawConfig>,
    pub state: Opaque,
    force_without_cross_signing: bool,
    create_index: u64,
    modify_index: u64,
}

/// The roots that proxies trust. They need no token.
pub struct StoredRoots {
    /// The roots of this datacenter.
    pub own: Rows<Vec<Arc<PublicCaRoot>>>,
    pub trust: Trust,
    pub cluster_id: Uuid,
    pub meta: Meta,
}

impl StoredRoots {
    pub async fn read(api: &Api, mut options: Options) -> Result<StoredRoots, HttpError> {
        options.read.caller = Caller::Anonymous;
        let own = api.read(query::ca_roots(), &options).await?;
        let at_once = Read {
            wait: None,
            ..options.read.clone()
        };
        let trust = match api.cluster.read(query::trust(), at_once).await {
            Err(ClusterError::UnknownRequest) => Trust {
                roots: own.to_vec(),
                chain: Vec::new(),
            },
            trust => Trust::clone(&*trust?),
        };
        let cluster_id = match trust.active().and_then(|root| cluster_of(&root.root_cert)) {
            Some(id) => id,
            None => lookup::system(api).await?.cluster_id,
        };
        Ok(StoredRoots {
            meta: api.meta(own.shared(), &options),
            own,
            trust,
            cluster_id,
        })
    }

    pub fn shown(&self, api: &Api) -> CaRoots {
        let StoredRoots {
            own,
            trust,
            cluster_id,
            ..
        } = self;
        // In a secondary datacenter, clients of HTTPS need the roots that sign for `auto_encrypt`.
        let has_agents =
            api.config.security.signs_certificates || api.config.security.gets_certificate;
        let for_agents = own
            .iter()
            .filter(|root| has_agents && trust.roots.iter().all(|other| other.id != root.id));
        let active_root_id = trust
            .active()
            .map(|root| root.id.clone())
            .unwrap_or_default();
        let mut roots: Vec<_> = trust
            .roots
            .iter()
            .chain(for_agents)
            .map(|row| convert::ca_root(row))
            .collect();
        for root in &mut roots {
            root.active = root.id == active_root_id;
            root.intermediate_certs = (root.active && !trust.chain.is_empty())
                .then(|| trust.chain.iter().rev().cloned().collect());
        }
        CaRoots {
            active_root_id,
            trust_domain: format!("{cluster_id}.consul"),
            roots,
        }
    }
}
