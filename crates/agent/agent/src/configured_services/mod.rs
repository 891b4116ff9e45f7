//! The agent's own services and checks, as the configuration declares them at the start and at a
//! reload.

pub mod cut_off;
pub mod refused_tokens;

use std::sync::Arc;

use arc_swap::ArcSwap;
use futures_util::future::BoxFuture;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tribune_agent_core::{
    DeclaredService, ProbeOutcome, ProbeRequest, ReloadedSettings, Request, RequestError,
    RestoreError, Settings,
};
use tribune_base::entropy::random_bytes;
use tribune_checks::{SocketProber, TlsError};
use tribune_cluster::Cluster;
use tribune_config::{RuntimeConfig, local_service_settings};
use tribune_dns::names;
use tribune_local_services::{AgentLinks, Local, Prober};
use tribune_membership::self_registration;
use tribune_server::Identity;

use crate::rlimit;

/// Starts the agent's services and checks.
///
/// # Errors
/// If the file of earlier registrations cannot be read, or a declaration is refused.
pub fn start(
    config: &RuntimeConfig,
    identity: &Identity,
    cluster: Arc<dyn Cluster>,
    links: AgentLinks,
    prober: Arc<ReloadableProber>,
    shutdown: &CancellationToken,
    tasks: &mut JoinSet<()>,
) -> Result<Local, RestoreError> {
    let node = self_registration::node_row(config, identity);
    let settings = Settings {
        probes_max: rlimit::probes_max(),
        declared: config.declared.expose().clone(),
        ..local_service_settings(config, node, random_bytes())
    };
    log_warnings(config);
    let data_dir = config.persistent_dir();
    Local::start(
        settings,
        data_dir,
        cluster,
        links,
        prober,
        shutdown.clone(),
        tasks,
    )
}

/// Returns the warnings about the proxies in the configuration files, such as an unknown key in a
/// proxy's `config`. They are those that a registration through the HTTP API would get.
pub fn proxy_warnings(config: &RuntimeConfig) -> Vec<String> {
    let mut warnings = Vec::new();
    for DeclaredService { definition, .. } in &config.declared.expose().services {
        for warning in tribune_mesh_rules::warnings::of_service(definition) {
            warnings.push(format!("service {:?}: {warning}", definition.name));
        }
    }
    warnings
}

/// Runs the probes of the agent's health checks, with TLS settings that a reload can replace. The
/// default value trusts the system's root certificates and presents no client certificate.
#[derive(Default)]
pub struct ReloadableProber(ArcSwap<SocketProber>);

impl ReloadableProber {
    /// Creates a prober for the HTTP handlers of watches, to which the settings of health checks
    /// do not apply.
    pub fn for_webhooks() -> ReloadableProber {
        ReloadableProber(ArcSwap::from_pointee(SocketProber::for_webhooks()))
    }

    /// Creates a runner for health checks that uses the TLS certificates from `config`.
    ///
    /// # Errors
    /// If a certificate cannot be read.
    pub fn new(config: &RuntimeConfig) -> Result<ReloadableProber, TlsError> {
        let prober = ReloadableProber::prepare(config)?.unwrap_or_default();
        Ok(ReloadableProber(ArcSwap::from_pointee(prober)))
    }

    /// Builds a runner for health checks from `config`. The runner uses the TLS certificates that
    /// are configured for checks. If the agent is configured as hardened, the runner also refuses
    /// link-local addresses and redirects to other hosts.
    ///
    /// Returns `None` if `config` asks for neither certificates nor hardening. The caller then uses
    /// the default runner at startup, and keeps the current runner at a reload.
    ///
    /// # Errors
    /// If a certificate cannot be read. The checks then keep their old certificates.
    pub fn prepare(config: &RuntimeConfig) -> Result<Option<SocketProber>, TlsError> {
        let prober = config
            .check_tls
            .as_ref()
            .map(SocketProber::with_files)
            .transpose()?;
        if config.security.is_hardened {
            return Ok(Some(prober.unwrap_or_default().hardened()));
        }
        Ok(prober)
    }

    /// Runs all later health checks with `prepared`, the result of `ReloadableProber::prepare`.
    ///
    /// If `prepared` is `None`, the current runner stays. So a reload can change the certificates
    /// for checks, but going back to the default runner takes a restart.
    pub fn replace(&self, prepared: Option<SocketProber>) {
        if let Some(prober) = prepared {
            self.0.store(Arc::new(prober));
        }
    }
}

impl Prober for ReloadableProber {
    fn probe(&self, request: ProbeRequest) -> BoxFuture<'static, ProbeOutcome> {
        self.0.load().probe(request)
    }
}

/// Applies a new configuration to the agent's services and checks.
///
/// # Errors
/// If the definition of a service or check in `config` is rejected. In that case, nothing has
/// changed.
pub async fn reload(config: &RuntimeConfig, local: &Local) -> Result<(), RequestError> {
    local
        .request(Request::Declare(config.declared.expose().clone()))
        .await?;
    log_warnings(config);
    let node_meta = Some(self_registration::node_meta(config).into());
    let discard_check_output = config.checks.discard_output;
    let reloaded = ReloadedSettings {
        node_meta,
        discard_check_output,
    };
    local.request(Request::Reload(reloaded)).await
}

/// Warns of ignored settings of declared proxies, and of declared services whose names or tags
/// cannot be used in DNS.
fn log_warnings(config: &RuntimeConfig) {
    for warning in proxy_warnings(config) {
        tracing::warn!("{warning}");
    }
    for DeclaredService { definition, .. } in &config.declared.expose().services {
        let tags = definition.tags.as_deref().unwrap_or_default();
        names::warn_of_service(&definition.name, tags);
    }
}

#[cfg(test)]
mod tests {
    use tribune_config::{AgentArgs, Machine, load};

    use super::*;

    fn config(hcl: &str) -> RuntimeConfig {
        let args = AgentArgs {
            dev: true,
            hcl: vec![hcl.to_owned()],
            ..AgentArgs::default()
        };
        load(&args, &Machine).unwrap().config
    }

    #[test]
    fn certificates_of_checks_are_read_anew_or_the_old_ones_stay() {
        let prober = ReloadableProber::new(&config("")).unwrap();
        let first = prober.0.load_full();
        let plain = ReloadableProber::prepare(&config("tls { defaults { ca_file = \"no.pem\" } }"));
        prober.replace(plain.unwrap());
        assert!(
            Arc::ptr_eq(&first, &prober.0.load_full()),
            "checks use no files"
        );

        let missing =
            "enable_agent_tls_for_checks = true tls { defaults { ca_file = \"no.pem\" } }";
        let error = ReloadableProber::prepare(&config(missing))
            .err()
            .unwrap()
            .to_string();
        assert!(error.contains("no.pem"), "{error}");
        assert!(ReloadableProber::new(&config(missing)).is_err());

        let with_tls =
            ReloadableProber::prepare(&config("enable_agent_tls_for_checks = true")).unwrap();
        prober.replace(with_tls);
        assert!(
            !Arc::ptr_eq(&first, &prober.0.load_full()),
            "it was replaced"
        );
    }
}
