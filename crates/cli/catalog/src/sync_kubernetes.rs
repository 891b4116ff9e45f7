//! `sync-kubernetes`: keeps the endpoints of Kubernetes services in the catalog.

use tribune_cli_base::console::runtime;
use tribune_cli_base::log::install_log;
use tribune_cli_base::signals::Ends;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};
use tribune_kubernetes::sync::{Addresses, NodeAddressChoice};
use tribune_kubernetes::{Kubernetes, sync};

pub const COMMAND: Command = Command {
    name: "sync-kubernetes",
    synopsis: "Registers the endpoints of Kubernetes services",
    help: "
Registers the ready endpoints of each Kubernetes service that has the
annotation consul.hashicorp.com/service-sync=true, until a signal ends it.
The instances stay when it ends, or when Kubernetes does not answer.

    $ {program} sync-kubernetes -k8s-namespace=shop
",
    flags: &[
        Flag::bool("add-namespace-suffix", "Name each service NAME-NAMESPACE."),
        Flag::text(
            "addresses",
            "pods (the default), or consul for load balancers and node ports.",
        ),
        Flag::bool(
            "all",
            "Sync every service whose annotation does not say false.",
        ),
        Flag::text(
            "cluster-name",
            "Marks the instances; a hash of the cluster's CA by default.",
        ),
        Flag::list(
            "k8s-namespace",
            "Sync only this namespace; may be repeated.",
        ),
        Flag::text(
            "kubeconfig",
            "The kubeconfig file. Also KUBECONFIG; not needed in a pod.",
        ),
        Flag::bool("log-json", "Write the log as JSON."),
        Flag::text("log-level", "debug, info (the default), warn or error."),
        Flag::text(
            "node-address",
            "ExternalFirst (the default), ExternalOnly or InternalOnly.",
        ),
        Flag::text(
            "node-name",
            "The catalog's node for the instances; k8s-sync by default.",
        ),
        Flag::text("selector", "Like -all, for the services with these labels."),
        Flag::text("service-prefix", "A prefix for the names of the services."),
    ],
    run: Run::Flags(run),
    ..Command::FOR_AGENT
};

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    if flags.given("namespace").is_some() {
        return Err(Failure::text(
            "To choose a namespace of Kubernetes, use -k8s-namespace",
        ));
    }
    let namespaces = flags
        .list("k8s-namespace")
        .iter()
        .flat_map(|it| it.split(','));
    let options = sync::Options {
        namespaces: namespaces.map(|it| it.trim().to_owned()).collect(),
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
    if !options
        .name_prefix
        .bytes()
        .all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it))
    {
        return Err(Failure::text(
            "-service-prefix may contain only letters, digits, - and _",
        ));
    }
    let failed = |why: &dyn std::fmt::Display| Failure::text(format!("Error: {why}"));
    let kubernetes = Kubernetes::new(flags.given("kubeconfig")).map_err(|why| failed(&why))?;
    let syncing = sync::run(kubernetes, console.client(flags)?, options);
    let (log, _) = install_log(flags.text_or("log-level", "info"), flags.bool("log-json"))?;
    let ended = runtime()?.block_on(async {
        let mut ends = Ends::listen().map_err(|why| failed(&why))?;
        tokio::select! {
            Err(why) = syncing => Err(failed(&why)),
            () = ends.next() => Ok(()),
        }
    });
    log.flush();
    ended
}

fn addresses(flags: &Parsed) -> Result<Addresses, Failure> {
    let choice = match flags.given("node-address") {
        None | Some("ExternalFirst") => NodeAddressChoice::ExternalFirst,
        Some("ExternalOnly") => NodeAddressChoice::ExternalOnly,
        Some("InternalOnly") => NodeAddressChoice::InternalOnly,
        Some(_) => {
            let text = "-node-address must be ExternalFirst, ExternalOnly or InternalOnly";
            return Err(Failure::text(text));
        }
    };
    match flags.given("addresses") {
        Some("consul") => Ok(Addresses::Consul(choice)),
        None | Some("pods") if flags.given("node-address").is_some() => {
            Err(Failure::text("-node-address needs -addresses=consul"))
        }
        None => Ok(Addresses::Unset),
        Some("pods") => Ok(Addresses::Pods),
        Some(_) => Err(Failure::text("-addresses must be pods or consul")),
    }
}
