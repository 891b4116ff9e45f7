//! `sync-kubernetes`: keeps the endpoints of Kubernetes services in the catalog.

use tribune_cli_base::console::runtime;
use tribune_cli_base::log::install_log;
use tribune_cli_base::signals::Ends;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};
use tribune_kubernetes::catalog_sync::{Addresses, NodeAddressChoice};
use tribune_kubernetes::{Kubernetes, catalog_sync};

pub const COMMAND: Command = Command {
    name: "sync-kubernetes",
    synopsis: "Registers the endpoints of Kubernetes services",
    help: "
Registers the ready endpoints of each Kubernetes service that has the
annotation consul.hashicorp.com/service-sync=true, and keeps them up to date
until a signal stops the command. The instances stay in the catalog after the
command exits, and while Kubernetes does not answer.

    $ {program} sync-kubernetes -k8s-namespace=shop
",
    flags: &[
        Flag::bool(
            "add-namespace-suffix",
            "Append the Kubernetes namespace to each service's name, as in NAME-NAMESPACE.",
        ),
        Flag::text(
            "addresses",
            "Which addresses to register: pods (the default) for the addresses of pods, or consul \
             for those of load balancers and node ports.",
        ),
        Flag::bool(
            "all",
            "Sync every service, unless its annotation is set to false.",
        ),
        Flag::text(
            "cluster-name",
            "The name that identifies this Kubernetes cluster's instances in the catalog; a hash \
             of the cluster's CA by default.",
        ),
        Flag::list(
            "k8s-namespace",
            "Sync only this namespace; may be repeated.",
        ),
        Flag::text(
            "kubeconfig",
            "The kubeconfig file. You can also set KUBECONFIG. Neither is needed in a pod.",
        ),
        Flag::bool("log-json", "Write the log as JSON."),
        Flag::text(
            "log-level",
            "The log level: debug, info (the default), warn or error.",
        ),
        Flag::text(
            "node-address",
            "Which address of a node -addresses=consul uses: ExternalFirst (the default), \
             ExternalOnly or InternalOnly.",
        ),
        Flag::text(
            "node-name",
            "The catalog node on which the instances are registered; k8s-sync by default.",
        ),
        Flag::text(
            "selector",
            "Like -all, but only for the services that match this Kubernetes label selector.",
        ),
        Flag::text("service-prefix", "A prefix for the names of the services."),
    ],
    run: Run::Flags(run),
    ..Command::FOR_AGENT
};

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let options = sync_options(flags)?;
    let failed = |error: &dyn std::fmt::Display| Failure::text(format!("Error: {error}"));
    let kubernetes = Kubernetes::new(flags.given("kubeconfig")).map_err(|error| failed(&error))?;
    let syncing = catalog_sync::run(kubernetes, console.client(flags)?, options);
    let (log, _) = install_log(flags.text_or("log-level", "info"), flags.bool("log-json"))?;
    let outcome = runtime()?.block_on(async {
        let mut signals = Ends::listen().map_err(|error| failed(&error))?;
        // The sync runs until it fails, or until a signal asks the command to stop.
        tokio::select! {
            Err(error) = syncing => Err(failed(&error)),
            () = signals.next() => Ok(()),
        }
    });
    log.flush();
    outcome
}

/// Reads and validates the flags that say which services are synced, and how.
fn sync_options(flags: &Parsed) -> Result<catalog_sync::Options, Failure> {
    if flags.given("namespace").is_some() {
        return Err(Failure::text(
            "To choose a namespace of Kubernetes, use -k8s-namespace",
        ));
    }
    let namespaces = flags
        .list("k8s-namespace")
        .iter()
        .flat_map(|list| list.split(','));
    let options = catalog_sync::Options {
        namespaces: namespaces.map(|name| name.trim().to_owned()).collect(),
        selector: flags.text_or("selector", "").to_owned(),
        syncs_by_default: flags.bool("all") || flags.given("selector").is_some(),
        node: flags.given("node-name").unwrap_or("k8s-sync").to_owned(),
        cluster: flags.given("cluster-name").map(str::to_owned),
        name_prefix: flags.text_or("service-prefix", "").to_owned(),
        adds_namespace: flags.bool("add-namespace-suffix"),
        addresses: addresses(flags)?,
    };
    if options.namespaces.iter().any(String::is_empty) {
        return Err(Failure::text(
            "-k8s-namespace is empty: leave it out for all namespaces",
        ));
    }
    let is_valid_prefix = options
        .name_prefix
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    if !is_valid_prefix {
        return Err(Failure::text(
            "-service-prefix may contain only letters, digits, - and _",
        ));
    }
    Ok(options)
}

/// Reads the flags `-addresses` and `-node-address`.
fn addresses(flags: &Parsed) -> Result<Addresses, Failure> {
    let node_address = match flags.given("node-address") {
        None | Some("ExternalFirst") => NodeAddressChoice::ExternalFirst,
        Some("ExternalOnly") => NodeAddressChoice::ExternalOnly,
        Some("InternalOnly") => NodeAddressChoice::InternalOnly,
        Some(_) => {
            let text = "-node-address must be ExternalFirst, ExternalOnly or InternalOnly";
            return Err(Failure::text(text));
        }
    };
    match flags.given("addresses") {
        Some("consul") => Ok(Addresses::Consul(node_address)),
        None | Some("pods") if flags.given("node-address").is_some() => {
            Err(Failure::text("-node-address needs -addresses=consul"))
        }
        None => Ok(Addresses::Unset),
        Some("pods") => Ok(Addresses::Pods),
        Some(_) => Err(Failure::text("-addresses must be pods or consul")),
    }
}
