//! A client agent gets its certificate from the servers. It asks for a new one, with a new key, at
//! half of its life, while it is not valid, when another root signs, and when a server refuses it.
//!
//! Invariants: the key never leaves the agent. A certificate that is valid by the agent's clock is
//! never replaced by one that is not.
//! Source: Consul 2.1 documentation, "Encryption parameters".

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rustls::crypto::ring::default_provider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use tokio::time::sleep;
use tribune_auth::agent_tokens::AgentAccess;
use tribune_base::clock::{now_s, sleep_during};
use tribune_base::entropy::random_bytes;
use tribune_base::task::{Task, spawn_blocking};
use tribune_client_agent::{ClientAgent, NoCertificate};
use tribune_cluster::{Cluster, ClusterError, Consistency, Read, Wait};
use tribune_config::RuntimeConfig;
use tribune_disk::private_file;
use tribune_pki::built_in::CertificateRequest;
use tribune_pki::{CertificateInfo, EarlyCertificate, OwnCertificate, Validity, built_in};
use tribune_rpc::PortAccess;
use tribune_state::{Caller, Index, Source, query};

use super::expiry;

/// In the data directory, with the key.
const FILE: &str = "agent-certificate.pem";
/// The wait after a failure doubles between these.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(100);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(5);
/// Shorter waits are usual while a cluster starts.
const SILENT_DELAY_MAX: Duration = Duration::from_secs(1);
/// With a wrong clock every certificate looks due, so two renewals are at least this far apart.
const RENEWAL_PAUSE: Duration = Duration::from_secs(10);
/// The longest wait of one request for the roots.
const ROOTS_WAIT_MAX: Duration = Duration::from_secs(600);

pub struct AutoEncrypt {
    pub config: RuntimeConfig,
    pub node_id: String,
    pub agent: ClientAgent,
    pub port: Arc<PortAccess>,
    pub access: Arc<AgentAccess>,
    pub own: Arc<OwnCertificate>,
}

/// A warning if the servers will refuse this agent's request. Consul's servers sign such names.
pub fn refused_names(config: &RuntimeConfig) -> Option<String> {
    let names = config.security.certificate_names.iter();
    let refused: Vec<_> = names
        .filter(|name| !built_in::may_be_of_client(name))
        .collect();
    (tribune_auth::agent_tokens::has_auto_encrypt(config) && !refused.is_empty()).then(|| {
        format!(
            "this agent will get no certificate, since the servers sign only plain DNS names \
             without a wildcard or the label `server`: remove {refused:?} from auto_encrypt.dns_san"
        )
    })
}

impl AutoEncrypt {
    /// Never returns.
    pub fn run(self) -> Task {
        Box::pin(self.keep_renewing())
    }

    async fn keep_renewing(self) {
        if let Some(why) = refused_names(&self.config) {
            tracing::error!("{why}");
        }
        let saved = self.file().and_then(|file| private_file::read(&file).ok()?);
        let saved = saved.and_then(|pem| parse(&pem)).filter(|(_, info)| {
            info.not_after_s > now_s() && built_in::is_of_node(info, &self.config.node.name)
        });
        // The configuration may have other names now, so the saved one only bridges the start.
        self.own.0.send_replace(saved.map(|(own, _)| own));
        let mut early = EarlyCertificate::default();
        let mut has_warned = false;
        loop {
            self.renew(&mut early).await;
            let is_valid = self.has_valid_certificate();
            if is_valid {
                tracing::info!("got a certificate from the servers");
            } else if !has_warned {
                tracing::warn!(
                    "got a certificate from the servers, but it is not valid by this machine's \
                     clock: check the time here and on the servers"
                );
            }
            has_warned = !is_valid;
            let Some(used) = expiry::of_auto_encrypt(&self.own) else {
                continue;
            };
            tokio::select! {
                () = await_due(&used.info) => {}
                () = self.other_root(&used.info.issuer) => {}
                () = self.port.certificate_refused.notified() => {}
                () = self.token_lost() => {}
            }
            // All agents learn of a new root at once, and a refusal may have another cause.
            let [random] = random_bytes();
            sleep(SILENT_DELAY_MAX.mul_f64(1.0 + f64::from(random) / 256.0)).await;
        }
    }

    /// Returns with a new certificate.
    async fn renew(&self, early: &mut EarlyCertificate<String>) {
        let mut delay = RETRY_DELAY_MIN;
        let mut reported = String::new();
        while let Err(why) = self.request(early).await {
            if delay > SILENT_DELAY_MAX && reported != why.reason() {
                // A certificate that is not renewed expires, whatever the reason is.
                if why.is_cluster_not_ready() && self.own.0.borrow().is_none() {
                    tracing::info!(
                        "this agent waits for its first certificate: {}",
                        why.reason()
                    );
                } else {
                    tracing::warn!("this agent cannot get a certificate and will retry: {why}");
                }
                why.reason().clone_into(&mut reported);
            }
            sleep(delay).await;
            delay = RETRY_DELAY_MAX.min(delay * 2);
        }
    }

    fn has_valid_certificate(&self) -> bool {
        let used = expiry::of_auto_encrypt(&self.own);
        used.is_some_and(|used| Validity::of(&used.info).contains(now_s()))
    }

    async fn request(&self, early: &mut EarlyCertificate<String>) -> Result<(), NoCertificate> {
        let (key, signing_request) =
            built_in::new_key().map_err(|why| NoCertificate::Other(why.to_string()))?;
        let node = &self.config.node;
        let security = &self.config.security;
        let token = Caller::from(&*self.config.settings.get::<String>("auto_encrypt.token"));
        let request = CertificateRequest {
            node: node.name.clone(),
            datacenter: node.datacenter.clone(),
            caller: self.access.agent_token(),
            new_node: (!token.is_anonymous()).then(|| (token, self.node_id.clone())),
            signing_request,
            dns_names: security.certificate_names.clone(),
            addresses: security
                .certificate_addresses
                .iter()
                .flat_map(|ip| ip.parse())
                .collect(),
        };
        let pem = self.agent.request_certificate(&request).await? + &key;
        let damaged = || NoCertificate::Other("a server sent a damaged certificate".to_owned());
        let (_, info) = parse(pem.as_bytes()).ok_or_else(damaged)?;
        let pem = early
            .choose(
                pem,
                Validity::of(&info),
                now_s(),
                self.has_valid_certificate(),
            )
            .map_err(|why| NoCertificate::Other(why.to_string()))?;
        let (own, _) = parse(pem.as_bytes()).ok_or_else(damaged)?;
        self.own.0.send_replace(Some(own));
        let Some(file) = self.file() else {
            return Ok(());
        };
        let saved = spawn_blocking(move || private_file::write(&file, pem.as_bytes())).await;
        if let Err(error) = saved.map_err(io::Error::from).flatten() {
            tracing::warn!(
                %error,
                "after a restart, this agent needs a leader to get a certificate"
            );
        }
        Ok(())
    }

    /// Returns once the servers do not know the agent's token, as after a loss of their data. The
    /// request for a certificate may create it again.
    async fn token_lost(&self) {
        loop {
            sleep(RETRY_DELAY_MAX).await;
            let rights = self
                .agent
                .rights(self.access.agent_token(), Consistency::Stale)
                .await;
            if matches!(rights, Err(ClusterError::Denied(why)) if why.is_unknown_token()) {
                return;
            }
        }
    }

    /// Returns once a root with another name signs.
    async fn other_root(&self, issuer: &str) {
        let cluster: &dyn Cluster = &self.agent;
        let mut index = Index(0);
        loop {
            let wait = (index.0 > 0).then_some(Wait {
                index,
                max: ROOTS_WAIT_MAX,
            });
            let read = Read {
                wait,
                source: Source::Agent,
                ..Read::default()
            };
            let Ok(roots) = cluster.read(query::ca_roots(), read).await else {
                sleep(RETRY_DELAY_MAX).await;
                continue;
            };
            let active = roots.iter().filter(|root| root.active);
            let mut active =
                active.flat_map(|root| CertificateInfo::parse_pem(root.root_cert.as_bytes()));
            if active.any(|root| root.subject != issuer) {
                return;
            }
            index = roots.shared().answer().index;
            sleep(SILENT_DELAY_MAX).await;
        }
    }

    fn file(&self) -> Option<PathBuf> {
        Some(
            self.config
                .role
                .data_dir
                .as_ref()
                .filter(|_| !self.config.dev)?
                .join(FILE),
        )
    }
}

/// Returns when the clock is outside the first half of the certificate's life.
async fn await_due(certificate: &CertificateInfo) {
    let renew_at_s = built_in::renew_at_s(certificate.not_before_s, certificate.not_after_s);
    let half_s = u64::try_from(certificate.not_after_s - renew_at_s).unwrap_or_default();
    sleep(RENEWAL_PAUSE.min(Duration::from_secs(half_s / 2))).await;
    let to_ms = |date_s: i64| {
        u64::try_from(date_s)
            .unwrap_or_default()
            .saturating_mul(1000)
    };
    sleep_during(to_ms(certificate.not_before_s)..to_ms(renew_at_s)).await;
}

/// A certificate with its key.
fn parse(pem: &[u8]) -> Option<(Arc<CertifiedKey>, CertificateInfo)> {
    let chain: Vec<_> = CertificateDer::pem_slice_iter(pem).flatten().collect();
    let key = PrivateKeyDer::from_pem_slice(pem).ok()?;
    let info = CertificateInfo::parse(chain.first()?)?;
    Some((
        CertifiedKey::from_der(chain, key, &default_provider())
            .ok()?
            .into(),
        info,
    ))
}
