//! A load balancer without a table of routes. It follows each service with a query of its own.
//!
//! Starting it, or changing its settings, takes two steps. `Ready::new` checks the settings and
//! reads the certificates. The resulting `Ready` then starts a `Plain`, or updates a running
//! one. The proxy requests each service that it needs over a channel, and `follow_all` keeps the
//! instances of that service up to date.

use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::Arc;

use rustls::client::Resumption;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tribune_balancer::proxy::{Instances, Proxy, Rules, TlsConfigs};
use tribune_balancer::{Instance, LoadBalancer};
use tribune_base::Failure;
use tribune_base::task::boxed;
use tribune_client::tls::{Credentials, TlsFiles};
use tribune_config::TlsListener;
use tribune_front_door::instances::{self, Source};
use tribune_front_door::{AgentApi, UpdateFailures, lifetime_until_expiry, start_proxy};

use super::observers::PlainObserver;
use super::reporting::Monitor;

/// A running load balancer of the simpler kind. It chooses the service for each request from its
/// own settings alone, whereas the other kind (`FrontDoor`) can also take routes from the tags of
/// services.
pub(super) struct Plain {
    /// The contents of the TLS files, kept so that a reload can tell whether they have changed.
    tls_contents: Vec<Vec<u8>>,
    proxy: Proxy,
    /// The task that keeps the instances up to date. This field is declared after `proxy` so that
    /// it is dropped later: the last requests still need instances.
    follower: JoinSet<()>,
    updates: UpdateFailures,
}

/// A load balancer's settings, together with the contents of its TLS files. This is all that is
/// needed to start or update the balancer.
pub(super) struct Ready {
    tls_contents: Vec<Vec<u8>>,
    rules: Rules,
    follower: JoinSet<()>,
    updates: UpdateFailures,
}

impl Ready {
    /// Prepares the settings, and already starts the task that keeps the service instances up to
    /// date. Dropping the result aborts that task.
    ///
    /// `own_place` contains the node name, region and zone of this machine.
    ///
    /// # Errors
    /// If a certificate cannot be used.
    pub fn new(
        settings: &LoadBalancer,
        own_place: Instance,
        api: Arc<dyn AgentApi>,
    ) -> Result<Ready, Failure> {
        let tls_contents = read_tls_files(settings)?;
        let (mut rules, services) =
            Rules::new(settings.clone(), &tls_configs(settings)?, own_place)?;
        if !settings.instance_skip_verify {
            rules.set_instance_lifetimes(Arc::new(lifetime_until_expiry));
        }
        let mut follower = JoinSet::new();
        let updates = UpdateFailures::default();
        follower.spawn(boxed(follow_all(
            settings.clone(),
            services,
            api,
            updates.clone(),
        )));
        Ok(Ready {
            tls_contents,
            rules,
            follower,
            updates,
        })
    }

    pub fn start(self, sockets: &[TcpListener]) -> Result<Plain, Failure> {
        let socket = sockets.first().ok_or("a load balancer has no address")?;
        Ok(Plain {
            tls_contents: self.tls_contents,
            proxy: start_proxy(self.rules, socket)?,
            follower: self.follower,
            updates: self.updates,
        })
    }
}

impl Plain {
    /// True if a certificate has changed. A file that cannot be read counts as a change, so that
    /// the reload reports it.
    pub fn have_tls_files_changed(&self, settings: &LoadBalancer) -> bool {
        match read_tls_files(settings) {
            Ok(contents) => contents != self.tls_contents,
            Err(_) => true,
        }
    }

    /// Changes the settings. All connections stay open.
    pub fn change(&mut self, ready: Ready) {
        self.tls_contents = ready.tls_contents;
        self.proxy.change(ready.rules);
        self.updates = ready.updates;
        // `follower` holds the task that keeps the lists of service instances up to date. Detach
        // the old task instead of aborting it, because requests that started before this change of
        // settings still use its lists. It ends with the last of those requests.
        let mut old_follower = std::mem::replace(&mut self.follower, ready.follower);
        old_follower.detach_all();
    }

    pub fn monitor(&self) -> Monitor {
        Monitor::Plain {
            proxy: self.proxy.observer(),
            updates: self.updates.clone(),
        }
    }

    pub fn observer(&self) -> PlainObserver {
        PlainObserver(self.proxy.observer())
    }
}

/// Reads the certificate, key and CA files that the settings name.
fn read_tls_files(settings: &LoadBalancer) -> Result<Vec<Vec<u8>>, Failure> {
    let files = [
        &settings.cert_file,
        &settings.key_file,
        &settings.instance_ca_file,
    ];
    let mut contents = Vec::new();
    for file in files {
        if file.is_empty() {
            continue;
        }
        let content = tribune_client::tls::read(file.as_ref())
            .map_err(|error| format!("load_balancer: {error}"))?;
        contents.push(content);
    }
    Ok(contents)
}

/// Builds the TLS settings for connections from clients and for connections to instances.
pub(crate) fn tls_configs(settings: &LoadBalancer) -> Result<TlsConfigs, Failure> {
    let listener = TlsListener {
        cert_file: optional_path(&settings.cert_file),
        key_file: optional_path(&settings.key_file),
        ..TlsListener::default()
    };
    let mut of_clients = None;
    if listener.cert_file.is_some() {
        let config =
            tribune_certificates::https::server(&listener, "load_balancer", &Arc::default())?;
        of_clients = Some(config);
    }

    let mut of_instances = None;
    if settings.instance_tls {
        let files = TlsFiles {
            ca_file: optional_path(&settings.instance_ca_file),
            ..TlsFiles::default()
        };
        let verifies = !settings.instance_skip_verify;
        let (mut config, read_error) = Credentials::load(&files)?.client_config(verifies);
        // If the system's root certificates cannot be read, `client_config` still returns TLS
        // settings, but they trust no server. The load balancer could not connect to any instance
        // with them, so fail instead.
        if let Some(error) = read_error {
            return Err(error.into());
        }
        if verifies {
            // The operator wants the certificates of service instances to be verified. A resumed
            // TLS session skips that verification, and would accept a certificate that has expired
            // since the first handshake. So turn resumption off.
            config.resumption = Resumption::disabled();
        }
        of_instances = Some(Arc::new(config));
    }
    Ok(TlsConfigs {
        of_clients,
        of_instances,
    })
}

/// Converts a file setting to a path. An empty string means that the setting is absent.
fn optional_path(file: &str) -> Option<PathBuf> {
    if file.is_empty() {
        return None;
    }
    Some(PathBuf::from(file))
}

/// Starts a task for each service that arrives on `services`. The task keeps the service's list of
/// instances up to date until the load balancer stops using the service.
async fn follow_all(
    settings: LoadBalancer,
    mut services: mpsc::Receiver<Instances>,
    api: Arc<dyn AgentApi>,
    updates: UpdateFailures,
) {
    let mut followers = JoinSet::new();
    while let Some(service) = services.recv().await {
        // Free the tasks that have finished.
        while followers.try_join_next().is_some() {}
        let source = Source::of_service(service.service(), &settings);
        let api = api.clone();
        let updates = updates.clone();
        followers.spawn(boxed(async move {
            tokio::select! {
                () = service.unused() => {}
                () = instances::follow(&source, &*api, &service, &updates) => {}
            }
        }));
    }
}
