//! Compiles the discovery chain of a service, which says where the traffic for it goes.

use std::net::IpAddr;
use std::sync::Arc;

use tribune_http_api::{Api, HttpError, lookup};
use tribune_mesh_ca::signing::trust_domain;
use tribune_mesh_control::ControlError;
use tribune_mesh_model::chain::ApiChain;
use tribune_mesh_model::entry::{ManualAddresses, StoredEntries as _};
use tribune_mesh_model::{EntryRow, EntryTables};
use tribune_mesh_rules::discovery_chain::{self, ChainRequest};
use tribune_state::{Caller, query};

/// The inputs for compiling a discovery chain, other than the configuration entries.
#[derive(Debug)]
pub struct ChainFacts {
    trust_domain: String,
    /// The virtual IP address that the cluster has assigned to the service, if any.
    virtual_address: Option<IpAddr>,
}

impl ChainFacts {
    /// Reads the mesh's trust domain and the virtual address of `service` from the cluster.
    pub async fn read(api: &Api, caller: &Caller, service: &str) -> Result<ChainFacts, HttpError> {
        let trust = lookup::ask(api, caller, query::trust()).await?;
        let address = lookup::ask(api, caller, query::virtual_address(service.into())).await?;
        let root_certificate: &str = trust.active().map_or("", |root| &root.root_cert);
        let trust_domain = trust_domain(root_certificate);
        Ok(ChainFacts {
            trust_domain,
            virtual_address: *address,
        })
    }

    /// Compiles a service's discovery chain from the configuration entries that are related to it,
    /// and adds the service's virtual addresses.
    pub fn compile(
        &self,
        rows: &[Arc<EntryRow>],
        request: &ChainRequest<'_>,
    ) -> Result<ApiChain, HttpError> {
        let entries = EntryTables::of(rows);
        let mut chain = discovery_chain::shown(&entries, request, &self.trust_domain)
            .map_err(ControlError::from)?;
        if let Some(address) = self.virtual_address {
            chain.auto_virtual_ips = vec![address.to_string()].into();
            let manual = entries.find_or_empty::<ManualAddresses>(request.service);
            chain.manual_virtual_ips = manual.addresses.into();
        }
        Ok(chain)
    }
}
