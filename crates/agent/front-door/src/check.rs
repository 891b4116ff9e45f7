//! Checks the files of a front door (a load balancer with routes) without starting it. This is used
//! by `validate`, and before an agent starts.

use std::path::Path;

use tribune_balancer::Instance;
use tribune_base::Failure;
use tribune_config::runtime::FrontDoorConfig;
use tribune_edge::Config;
use tribune_routes::model::Step;
use tribune_routes::settings::Settings;

/// Returns the files and directories that [`check`] reads.
pub fn files(config: &FrontDoorConfig) -> Vec<&Path> {
    let Settings {
        tls,
        routes,
        middlewares,
        tracing,
        ..
    } = &*config.settings;
    let mut files = vec![&config.balancer.instance_ca_file];
    for pair in &tls.certificates {
        files.push(&pair.cert_file);
        files.push(&pair.key_file);
    }
    files.extend(&tls.certificate_dir);
    files.extend(&tls.client_ca_file);
    if let Some(tracing) = tracing {
        files.extend(&tracing.ca_file);
    }
    if let Some(acme) = &tls.acme {
        files.extend(acme.files());
    }
    let steps_of_routes = routes.iter().map(|route| &route.steps);
    for steps in steps_of_routes.chain(middlewares.values()) {
        for step in steps {
            if let Step::BasicAuth(auth) = step {
                files.extend(&auth.users_file);
            }
        }
    }
    files
        .into_iter()
        .filter(|file| !file.is_empty())
        .map(Path::new)
        .collect()
}

/// Checks that the files named in a load balancer's configuration can be loaded. The access log is
/// skipped, because this check must not write anything.
///
/// # Errors
/// If a file cannot be used.
pub fn check(config: &FrontDoorConfig) -> Result<(), Failure> {
    let settings = Settings {
        access_log: None,
        ..Settings::clone(&config.settings)
    };
    let unknown_location = Instance::default();
    load(settings, config.balancer.clone(), unknown_location)?;
    Ok(())
}

/// Loads the files that `settings` names, and returns the load balancer's configuration.
/// `location` describes the node on which the balancer runs.
pub(crate) fn load(
    settings: Settings,
    balancer: tribune_balancer::LoadBalancer,
    location: Instance,
) -> Result<Config, Failure> {
    crate::certificates::check_acme(&settings)?;
    let config = Config::load(settings, balancer, location);
    Ok(config.map_err(|error| format!("load_balancer: {error}"))?)
}
