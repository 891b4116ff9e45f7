//! A load balancer without a table of routes. It follows each service with a query of its own.

use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::Arc;

use rustls::client::Resumption;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tribune_balancer::proxy::{Instances, Observer, Proxy, Rules, TlsConfigs};
use tribune_balancer::{Instance, LoadBalancer};
use tribune_base::Failure;
use tribune_base::task::boxed;
use tribune_client::tls::{Credentials, TlsFiles};
use tribune_config::TlsListener;
use tribune_front_door::instances::{self, Source};
use tribune_front_door::{AgentApi, lifetime_until_expiry};

pub struct Plain {
    /// The content of the files for TLS.
    files: Vec<Vec<u8>>,
    proxy: Proxy,
    /// Ends when this is dropped. It comes after the proxy: requests need instances until the end.
    follower: JoinSet<()>,
}

/// Settings that can be put in force: all files are read.
pub struct Ready {
    files: Vec<Vec<u8>>,
    rules: Rules,
    follower: JoinSet<()>,
}

impl Ready {
    /// `own_place` has the node and the place of this machine.
    ///
    /// # Errors
    /// If a certificate cannot be used.
    pub fn new(
        settings: &LoadBalancer,
        own_place: Instance,
        api: Arc<dyn AgentApi>,
    ) -> Result<Ready, Failure> {
        let files = read_files(settings)?;
        let (mut rules, services) =
            Rules::new(settings.clone(), &tls_configs(settings)?, own_place)?;
        if !settings.instance_skip_verify {
            rules.set_instance_lifetimes(Arc::new(lifetime_until_expiry));
        }
        let mut follower = JoinSet::new();
        follower.spawn(boxed(follow_all(settings.clone(), services, api)));
        Ok(Ready {
            files,
            rules,
            follower,
        })
    }
}

impl Plain {
    /// Balances requests until this is dropped, and then completes those under way.
    ///
    /// # Errors
    /// If the system has no thread left.
    pub fn start(ready: Ready, listener: &TcpListener) -> Result<Plain, Failure> {
        let Ready {
            files,
            rules,
            follower,
        } = ready;
        let threads = std::thread::available_parallelism().map_or(1, usize::from);
        Ok(Plain {
            files,
            proxy: Proxy::start(rules, listener, threads)?,
            follower,
        })
    }

    /// Changes the settings. All connections stay open.
    pub fn change(&mut self, ready: Ready) {
        self.files = ready.files;
        self.proxy.change(ready.rules);
        // The earlier one ends with the last request that began before.
        std::mem::replace(&mut self.follower, ready.follower).detach_all();
    }

    /// True if no certificate has changed. A file that cannot be read counts as a change, so that
    /// the next start reports it.
    pub fn has_current_files(&self, settings: &LoadBalancer) -> bool {
        read_files(settings).is_ok_and(|files| files == self.files)
    }

    pub fn observer(&self) -> Observer {
        self.proxy.observer()
    }
}

/// The content of all files for TLS.
fn read_files(settings: &LoadBalancer) -> Result<Vec<Vec<u8>>, Failure> {
    let files = [
        &settings.cert_file,
        &settings.key_file,
        &settings.instance_ca_file,
    ];
    let read = |file: &String| {
        tribune_client::tls::read(file.as_ref())
            .map_err(|error| format!("load_balancer: {error}").into())
    };
    files
        .into_iter()
        .filter(|file| !file.is_empty())
        .map(read)
        .collect()
}

pub(crate) fn tls_configs(settings: &LoadBalancer) -> Result<TlsConfigs, Failure> {
    let path = |file: &String| Some(PathBuf::from(file)).filter(|_| !file.is_empty());
    let listener = TlsListener {
        cert_file: path(&settings.cert_file),
        key_file: path(&settings.key_file),
        ..TlsListener::default()
    };
    let has_tls = listener.cert_file.is_some();
    let of_clients = has_tls
        .then(|| tribune_certificates::https::server(&listener, "load_balancer", &Arc::default()))
        .transpose()?;
    let of_instances = settings.instance_tls.then(|| {
        let files = TlsFiles {
            ca_file: path(&settings.instance_ca_file),
            ..TlsFiles::default()
        };
        let verifies = !settings.instance_skip_verify;
        let (mut config, unread) = Credentials::load(&files)?.client_config(verifies);
        if verifies {
            // A resumed session would rely on an earlier certificate, which may have expired.
            config.resumption = Resumption::disabled();
        }
        unread.map_or(Ok(Arc::new(config)), Err)
    });
    Ok(TlsConfigs {
        of_clients,
        of_instances: of_instances.transpose()?,
    })
}

/// Follows each service that a balancer needs.
async fn follow_all(
    settings: LoadBalancer,
    mut services: mpsc::Receiver<Instances>,
    api: Arc<dyn AgentApi>,
) {
    let mut followers = JoinSet::new();
    while let Some(service) = services.recv().await {
        while followers.try_join_next().is_some() {}
        let source = Source::of_service(service.service(), &settings);
        let api = api.clone();
        followers.spawn(boxed(async move {
            tokio::select! {
                () = service.unused() => {}
                () = instances::follow(&source, &*api, &service) => {}
            }
        }));
    }
}
