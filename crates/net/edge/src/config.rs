//! The settings of a front door, with the files that they name.
//! Invariant: once they are loaded, nothing can keep them from taking effect.

use std::path::PathBuf;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tribune_balancer::proxy::router::{LifetimeSource, ServerNameSource};
use tribune_balancer::{Instance, LoadBalancer};
use tribune_base::file_stamp::FileStamp;
use tribune_client::tls::{self, Credentials, TlsError, TlsFiles};
use tribune_request_log::{Recorder, SetupError};
use tribune_routes::model::Step;
use tribune_routes::settings::Settings;

use crate::recorder;
use crate::steps::basic_auth::{self, UsersError};
use crate::steps::forward_auth::{self, InvalidUrl};
use crate::tls::{PreparedTls, TlsSetupError};

pub struct Config {
    pub(crate) settings: Arc<Settings>,
    pub(crate) balancer: LoadBalancer,
    pub(crate) own_place: Instance,
    /// What verifies the certificates of instances.
    pub(crate) instance_roots: Credentials,
    /// The content of `instance_ca_file`, to notice a change.
    instance_ca: Vec<u8>,
    /// None without certificates, and once they are in force.
    pub(crate) tls: Option<PreparedTls>,
    pub(crate) mesh: Option<MeshTls>,
    pub(crate) mesh_lifetimes: Option<LifetimeSource>,
    pub(crate) mesh_refusal: Option<MeshRefusal>,
    pub(crate) recorder: Option<Arc<Recorder>>,
    /// The state of `tracing.ca_file` just before it was read.
    tracing_ca: Option<FileStamp>,
}

/// Says how to call a service of the mesh in a datacenter, which is empty for the balancer's own.
pub type MeshTls = Arc<
    dyn Fn(&str, &str) -> Result<(Arc<ClientConfig>, ServerNameSource), rustls::Error>
        + Send
        + Sync,
>;

/// Tells a client why the balancer cannot call into the mesh at all. None if it can.
pub(crate) type MeshRefusal = Arc<dyn Fn() -> Option<&'static str> + Send + Sync>;

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error(transparent)]
    Certificates(#[from] TlsSetupError),
    #[error(transparent)]
    InstanceRoots(#[from] TlsError),
    #[error("instance_server_name = {0:?} is not a valid name for a certificate")]
    InstanceServerName(String),
    #[error("basic_auth: {0}")]
    Users(#[from] UsersError),
    #[error("forward_auth: {0}")]
    AuthUrl(#[from] InvalidUrl),
    #[error(transparent)]
    Recorder(#[from] SetupError),
}

impl Config {
    /// `balancer` has the settings that any balancer has, and `own_place` the node and the place of
    /// this machine.
    ///
    /// # Errors
    /// If a file, a name or a password hash cannot be used.
    pub fn load(
        settings: impl Into<Arc<Settings>>,
        balancer: LoadBalancer,
        own_place: Instance,
    ) -> Result<Config, ConfigError> {
        let settings: Arc<Settings> = settings.into();
        let name = &balancer.instance_server_name;
        if !name.is_empty() && ServerName::try_from(name.trim_matches(['[', ']'])).is_err() {
            return Err(ConfigError::InstanceServerName(name.clone()));
        }
        let ca_file = Some(&balancer.instance_ca_file).filter(|file| !file.is_empty());
        let files = TlsFiles {
            ca_file: ca_file.map(PathBuf::from),
            ..TlsFiles::default()
        };
        let instance_ca = files
            .ca_file
            .as_deref()
            .map(tls::read)
            .transpose()?
            .unwrap_or_default();
        let instance_roots = Credentials::load(&files)?;
        if balancer.instance_tls
            && let (_, Some(unread)) = instance_roots.client_config(!balancer.instance_skip_verify)
        {
            return Err(unread.into());
        }
        let of_routes = settings.routes.iter().map(|route| &route.steps);
        for step in of_routes.chain(settings.middlewares.values()).flatten() {
            match step {
                Step::BasicAuth(auth) => basic_auth::check(auth)?,
                Step::ForwardAuth(auth) => forward_auth::check(auth)?,
                _ => {}
            }
        }
        let tls = PreparedTls::load(&settings.tls)?;
        let tracing_ca = settings
            .tracing
            .as_ref()
            .and_then(|tracing| tracing.ca_file.as_ref());
        let tracing_ca = tracing_ca.and_then(FileStamp::of);
        let recorder = recorder::start(&settings)?;
        Ok(Config {
            tls,
            recorder,
            tracing_ca,
            mesh: None,
            mesh_lifetimes: None,
            mesh_refusal: None,
            settings,
            balancer,
            own_place,
            instance_roots,
            instance_ca,
        })
    }

    /// With the identity for `mesh_service`. It must be the same one as long as that name is.
    pub fn with_mesh(self, mesh: MeshTls) -> Config {
        Config {
            mesh: Some(mesh),
            ..self
        }
    }

    /// Limits each connection into the mesh by the certificates that [`Config::with_mesh`] uses.
    pub fn with_mesh_lifetimes(self, lifetimes: LifetimeSource) -> Config {
        Config {
            mesh_lifetimes: Some(lifetimes),
            ..self
        }
    }

    /// Requests into the mesh get 503 with the text that `refusal` returns, while it returns one.
    pub fn with_mesh_refusal(
        self,
        refusal: impl Fn() -> Option<&'static str> + Send + Sync + 'static,
    ) -> Config {
        Config {
            mesh_refusal: Some(Arc::new(refusal)),
            ..self
        }
    }

    /// Open connections hold their recorder, so each reload would otherwise leave its threads.
    pub(crate) fn keep_recorder_of(&mut self, earlier: &Config) {
        let old = &earlier.settings;
        let new = &self.settings;
        if (
            &old.access_log,
            &old.tracing,
            old.request_id,
            earlier.tracing_ca,
        ) == (
            &new.access_log,
            &new.tracing,
            new.request_id,
            self.tracing_ca,
        ) {
            self.recorder.clone_from(&earlier.recorder);
        }
    }

    /// True if backends and their connections can stay as they are.
    pub(crate) fn reaches_instances_like(&self, other: &Config) -> bool {
        self.balancer == other.balancer
            && self.own_place == other.own_place
            && self.instance_ca == other.instance_ca
            && self.settings.mesh_service == other.settings.mesh_service
    }
}
