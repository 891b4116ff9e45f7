//! The settings of an edge proxy, together with the contents of the files that they refer to. An
//! edge proxy is a load balancer that passes requests from outside to the instances of services.
//!
//! Invariant: once a `Config` has been loaded, applying it cannot fail.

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

use crate::middlewares::basic_auth::UsersError;
use crate::middlewares::forward_auth::InvalidUrl;
use crate::middlewares::{basic_auth, forward_auth};
use crate::recorder;
use crate::tls::{PreparedTls, TlsSetupError};
use crate::transports::{TransportError, Transports};

pub struct Config {
    pub(crate) settings: Arc<Settings>,
    /// The settings that all kinds of load balancers have.
    pub(crate) balancer: LoadBalancer,
    /// The node and the location of the machine on which this balancer runs.
    pub(crate) own_place: Instance,
    /// The root certificates against which the certificates of instances are verified.
    pub(crate) instance_roots: Credentials,
    /// The content of `instance_ca_file`, which is kept so that a reload can detect a change.
    instance_ca_content: Vec<u8>,
    pub(crate) transports: Transports,
    /// The loaded TLS settings for clients' connections, or `None` if no certificates are
    /// configured. Applying this configuration moves the value out, so the field is always `None`
    /// afterwards.
    pub(crate) tls: Option<PreparedTls>,
    pub(crate) mesh: Option<MeshTls>,
    /// Limits how long the load balancer keeps each connection to a mesh service, so that no
    /// connection outlives its certificates.
    pub(crate) mesh_lifetimes: Option<LifetimeSource>,
    pub(crate) mesh_refusal: Option<MeshRefusal>,
    /// The access log and the tracer.
    pub(crate) recorder: Option<Arc<Recorder>>,
    /// The metadata of `tracing.ca_file` from just before the file was read, with which a reload
    /// detects a change.
    tracing_ca_stamp: Option<FileStamp>,
}

/// Returns the TLS settings for calling a service in the mesh. The arguments are the service and
/// its datacenter, where an empty string means the balancer's own datacenter.
pub type MeshTls = Arc<
    dyn Fn(&str, &str) -> Result<(Arc<ClientConfig>, ServerNameSource), rustls::Error>
        + Send
        + Sync,
>;

/// A function that returns an error message while the load balancer lacks its mesh certificate or
/// the CA roots, and `None` once it has both. Requests to mesh services get the message in a 503
/// response.
pub(crate) type MeshRefusal = Arc<dyn Fn() -> Option<&'static str> + Send + Sync>;

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error(transparent)]
    Certificates(#[from] TlsSetupError),
    #[error(transparent)]
    InstanceRoots(#[from] TlsError),
    #[error("instance_server_name = {0:?} is not a valid name for a certificate")]
    InstanceServerName(String),
    #[error(transparent)]
    Transport(#[from] TransportError),
    #[error("basic_auth: {0}")]
    Users(#[from] UsersError),
    #[error("forward_auth: {0}")]
    AuthUrl(#[from] InvalidUrl),
    #[error(transparent)]
    Recorder(#[from] SetupError),
}

impl Config {
    /// Validates the settings, and reads the files that they refer to. `balancer` contains the
    /// settings common to all balancers, and `own_place` the node and location of this machine.
    ///
    /// # Errors
    /// Fails if a file, a name or a password hash cannot be used.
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

        let mut files = TlsFiles::default();
        let mut instance_ca_content = Vec::new();
        if !balancer.instance_ca_file.is_empty() {
            let ca_file = PathBuf::from(&balancer.instance_ca_file);
            // The CA file's content is kept only so that a reload can detect a change.
            // `Credentials::load` reads the file again.
            instance_ca_content = tls::read(&ca_file)?;
            files.ca_file = Some(ca_file);
        }
        let instance_roots = Credentials::load(&files)?;
        if balancer.instance_tls {
            // Build a TLS configuration only to find out whether the system's roots are unreadable.
            let verify_instances = !balancer.instance_skip_verify;
            let (_, roots_error) = instance_roots.client_config(verify_instances);
            if let Some(error) = roots_error {
                return Err(error.into());
            }
        }

        let transports = Transports::load(&settings, &balancer)?;
        check_authentication_steps(&settings)?;

        let tls = PreparedTls::load(&settings.tls)?;
        let tracing_ca_file = settings
            .tracing
            .as_ref()
            .and_then(|tracing| tracing.ca_file.as_ref());
        let tracing_ca_stamp = tracing_ca_file.and_then(FileStamp::of);
        // Start the access log and the tracer now, because that can fail, and applying the
        // configuration must not. On a reload, `keep_recorder_of` may discard them again.
        let recorder = recorder::start(&settings)?;
        Ok(Config {
            tls,
            recorder,
            tracing_ca_stamp,
            mesh: None,
            mesh_lifetimes: None,
            mesh_refusal: None,
            settings,
            balancer,
            own_place,
            instance_roots,
            instance_ca_content,
            transports,
        })
    }

    /// Sets the TLS identity with which the load balancer calls services in the mesh.
    ///
    /// On a reload, pass the same `mesh` as before, unless the setting `mesh_service` has changed.
    /// Existing backends can survive the reload, and would not pick up a different one.
    pub fn with_mesh(self, mesh: MeshTls) -> Config {
        Config {
            mesh: Some(mesh),
            ..self
        }
    }

    /// Sets the function that decides how long each connection into the mesh may be used, so that
    /// no connection outlives the certificates from [`Config::with_mesh`].
    pub fn with_mesh_lifetimes(self, lifetimes: LifetimeSource) -> Config {
        Config {
            mesh_lifetimes: Some(lifetimes),
            ..self
        }
    }

    /// Makes requests into the mesh fail with status 503 whenever `refusal` returns a message.
    pub fn with_mesh_refusal(
        self,
        refusal: impl Fn() -> Option<&'static str> + Send + Sync + 'static,
    ) -> Config {
        Config {
            mesh_refusal: Some(Arc::new(refusal)),
            ..self
        }
    }

    /// Reuses the `Recorder` (the access log and the tracer) of the previous configuration if its
    /// settings are unchanged. Open connections keep their `Recorder` alive, so each reload would
    /// otherwise leave a set of threads behind.
    pub(crate) fn keep_recorder_of(&mut self, earlier: &Config) {
        let old = &earlier.settings;
        let new = &self.settings;
        let is_unchanged = old.access_log == new.access_log
            && old.tracing == new.tracing
            && old.request_id == new.request_id
            && earlier.tracing_ca_stamp == self.tracing_ca_stamp;
        if is_unchanged {
            self.recorder.clone_from(&earlier.recorder);
        }
    }

    /// Returns true if both configurations connect to instances in the same way, so that a reload
    /// can keep the backends and their connections.
    pub(crate) fn reaches_instances_like(&self, other: &Config) -> bool {
        self.balancer == other.balancer
            && self.own_place == other.own_place
            && self.instance_ca_content == other.instance_ca_content
            && self.transports.has_same_files(&other.transports)
            && self.settings.mesh_service == other.settings.mesh_service
    }
}

/// Validates each `basic_auth` and `forward_auth` step of the routes and the middlewares.
fn check_authentication_steps(settings: &Settings) -> Result<(), ConfigError> {
    let route_steps = settings.routes.iter().map(|route| &route.steps);
    for step in route_steps.chain(settings.middlewares.values()).flatten() {
        match step {
            Step::BasicAuth(auth) => basic_auth::check(auth)?,
            Step::ForwardAuth(auth) => forward_auth::check(auth)?,
            _ => {}
        }
    }
    Ok(())
}
