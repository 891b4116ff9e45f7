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
use tribune_pki::built_in::trust_domain_id;
use tribune_state::mesh_ca::{PublicCaRoot, Trust};
use tribune_state::{Caller, query};
use uuid::Uuid;

/// The CA's configuration as the API shows it. It includes the read-only fields, so that a client
/// can send back what it has read.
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

/// The CA roots that proxies trust. Reading them needs no token.
pub struct StoredRoots {
    /// The roots of this datacenter.
    pub own: Rows<Vec<Arc<PublicCaRoot>>>,
    /// The roots that the mesh trusts, and the intermediate certificates that lead to them. In a
    /// secondary datacenter, these roots are the primary's.
    pub trust: Trust,
    /// The id in the mesh's trust domain, `ID.consul`.
    pub cluster_id: Uuid,
    /// The values for the HTTP response headers, such as `X-Consul-Index`.
    pub meta: Meta,
}

impl StoredRoots {
    pub async fn read(api: &Api, mut options: Options) -> Result<StoredRoots, HttpError> {
        options.read.caller = Caller::Anonymous;
        let own = api.read(query::ca_roots(), &options).await?;
        let without_wait = Read {
            wait: None,
            ..options.read.clone()
        };
        let trust = match api.cluster.read(query::trust(), without_wait).await {
            // Servers of older Tribune versions do not know this query. Treat this datacenter's own
            // CA roots as the only ones that the mesh trusts.
            Err(ClusterError::UnknownRequest) => Trust {
                roots: own.to_vec(),
                chain: Vec::new(),
            },
            Err(error) => return Err(error.into()),
            Ok(stored) => Trust::clone(&stored),
        };
        let id_in_active_root = trust
            .active()
            .and_then(|root| trust_domain_id(&root.root_cert));
        let cluster_id = match id_in_active_root {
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

    /// Converts the roots to the response of the API.
    pub fn shown(&self, api: &Api) -> CaRoots {
        let StoredRoots {
            own,
            trust,
            cluster_id,
            ..
        } = self;
        let mut roots: Vec<_> = trust
            .roots
            .iter()
            .map(|row| convert::ca_root(row))
            .collect();

        // A secondary datacenter signs `auto_encrypt` certificates with CA roots of its own, which
        // are not among the mesh's trusted roots. Add them to the response, because HTTPS clients
        // need them to verify the agents.
        let uses_auto_encrypt =
            api.config.security.signs_certificates || api.config.security.gets_certificate;
        if uses_auto_encrypt {
            for root in own.iter() {
                let is_listed = trust.roots.iter().any(|trusted| trusted.id == root.id);
                if !is_listed {
                    roots.push(convert::ca_root(root));
                }
            }
        }

        let active_root_id = trust
            .active()
            .map(|root| root.id.clone())
            .unwrap_or_default();
        for root in &mut roots {
            root.active = root.id == active_root_id;
            if root.active && !trust.chain.is_empty() {
                // `chain` begins with the certificate that signs leaf certificates. The API
                // response must have that certificate last, so reverse the order.
                root.intermediate_certs = Some(trust.chain.iter().rev().cloned().collect());
            }
        }
        CaRoots {
            active_root_id,
            trust_domain: format!("{cluster_id}.consul"),
            roots,
        }
    }
}
