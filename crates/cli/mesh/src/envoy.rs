//! `connect envoy`: writes the bootstrap of a sidecar or a gateway, or runs Envoy with it.
//! The *bootstrap* is Envoy's initial configuration file. It tells Envoy how to reach the agent,
//! from which Envoy gets the rest of its configuration.
//!
//! Source: Consul 2.1 documentation, "Consul Connect Envoy".

use std::io::{self, Seek as _, Write as _};
use std::os::unix::process::CommandExt as _;

use serde::Deserialize;
use tribune_api::service::NodeService;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, WordRule, decode, failed};
use tribune_mesh_model::Registration;
use tribune_mesh_model::settings::Findings;
use tribune_os::process::pass_on;
use tribune_xds::bootstrap::{self, ProxyOptions};

use super::agent::RequestError;
use super::registration::{self, ProxySelector, find_proxy, gateway_kind};
use super::{Agent, link};

const IGNORED_FLAG_HELP: &str = "Accepted for compatibility; it has no effect.";

pub const COMMAND: Command = Command {
    name: "connect envoy",
    synopsis: "Runs or configures Envoy as a sidecar proxy or a gateway",
    arguments: "[options] [-- ENVOY OPTIONS]",
    help: "
Runs Envoy as a sidecar proxy or a gateway. Envoy gets its configuration from
the agent's gRPC port. Arguments after `--` are passed to Envoy.

    $ {program} connect envoy -sidecar-for=web -- -l debug
    $ {program} connect envoy -gateway=ingress -service=edge -register

With -bootstrap, the command prints Envoy's bootstrap configuration instead.
Keep that output secret, because it contains the token.
",
    flags: &[
        Flag::text(
            "address",
            "With -register: the gateway's address and port; :8443 by default.",
        ),
        Flag::text(
            "admin-access-log-path",
            "The file for the access log of the admin port.",
        ),
        Flag::text(
            "admin-bind",
            "Envoy's admin address; localhost:19000 by default.",
        ),
        Flag::list(
            "bind-address",
            "With -register: NAME=ADDRESS:PORT, where the gateway listens.",
        ),
        Flag::bool(
            "bootstrap",
            "Print Envoy's bootstrap configuration instead of running Envoy.",
        ),
        Flag::text(
            "deregister-after-critical",
            "With -register: deregister the gateway after it has been critical this long.",
        ),
        Flag::bool("enable-config-gen-logging", IGNORED_FLAG_HELP),
        Flag::text("envoy-binary", "The Envoy executable; envoy by default."),
        Flag::text(
            "envoy-ready-bind-address",
            "The address at which to serve /ready.",
        ),
        Flag::port(
            "envoy-ready-bind-port",
            "The port at which to serve /ready.",
        ),
        Flag::text("envoy-version", IGNORED_FLAG_HELP),
        Flag::text(
            "gateway",
            "Run a gateway of this kind: ingress or terminating.",
        ),
        link::ADDRESS,
        link::CA_FILE,
        link::CA_PATH,
        link::CLIENT_CERT,
        link::CLIENT_KEY,
        Flag::bool("ignore-envoy-compatibility", IGNORED_FLAG_HELP),
        Flag::bool(
            "no-central-config",
            "Leave the proxy's envoy_* settings out of the bootstrap.",
        ),
        Flag::bool(
            "omit-deprecated-tags",
            "Leave out the older labels, such as consul.service.",
        ),
        Flag::text(
            "prometheus-backend-port",
            "Serve the metrics from this local port instead of from Envoy's admin port.",
        ),
        Flag::text(
            "prometheus-scrape-path",
            "The path of the metrics; /metrics by default.",
        ),
        Flag::text(
            "proxy-id",
            "The ID under which the proxy is registered. You can also set CONNECT_PROXY_ID.",
        ),
        Flag::bool(
            "register",
            "Register the gateway with the agent before starting it.",
        ),
        Flag::text("service", "The name of the gateway; its kind by default."),
        Flag::text(
            "sidecar-for",
            "The ID of the service whose sidecar to run. You can also set CONNECT_SIDECAR_FOR.",
        ),
        Flag::text(
            "wan-address",
            "With -register: the address for other datacenters.",
        ),
    ],
    word_rule: WordRule::Program,
    run: Run::Flags(run),
    ..Command::FOR_AGENT
};

/// A service in the response of `/v1/agent/service/ID`.
struct LocalService {
    service: NodeService,
    datacenter: String,
}

/// The field that an agent adds to a [`NodeService`] in its response.
#[derive(Deserialize)]
struct DatacenterField {
    #[serde(default, rename = "Datacenter")]
    datacenter: String,
}

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    // Positional arguments are passed on to Envoy, so they must start with one of its options.
    if let Some(first_word) = flags.words.first()
        && !first_word.starts_with('-')
    {
        // This fails with the standard message about unexpected arguments.
        flags.no_words()?;
    }
    let agent = Agent::new(console, flags)?;
    let agent_link = link::find(console, &agent, flags)?;
    let id = find_or_register_proxy(console, &agent, flags)?;
    let LocalService {
        service,
        datacenter,
    } = read_service(&agent, &id).map_err(failed("Error reading the proxy's registration"))?;
    let mut registered = Registration::try_from(service.clone())
        .map_err(|_| unsupported_kind(&id, &service.kind))?;
    if flags.bool("no-central-config") {
        registered.proxy.config = None;
    }
    let ready_address = match flags.uint("envoy-ready-bind-port") {
        None | Some(0) => String::new(),
        Some(port) => link::joined(flags.text_or("envoy-ready-bind-address", ""), port),
    };
    let options = ProxyOptions {
        datacenter: &datacenter,
        admin: flags.text_or("admin-bind", "localhost:19000"),
        admin_log: flags.text_or("admin-access-log-path", ""),
        ready_address: &ready_address,
        metrics_backend_port: flags.text_or("prometheus-backend-port", ""),
        metrics_path: flags.text_or("prometheus-scrape-path", "/metrics"),
        has_deprecated_tags: !flags.bool("omit-deprecated-tags"),
        variable: &|name| console.variable(name),
    };
    let mut findings = Findings::default();
    let file = bootstrap::for_proxy(&agent_link, &registered, &options, &mut findings)
        .map_err(failed("Error"))?;
    for why in findings.invalid {
        console.error(&format!("Warning: a setting is ignored: {why}"));
    }
    let text = format!("{:#}\n", serde_json::json!(file));
    if flags.bool("bootstrap") {
        console.data(text.as_bytes());
        return Ok(());
    }
    let program = flags.given("envoy-binary").unwrap_or("envoy");
    let Err(error) = become_envoy(program, &text, &flags.words);
    Err(Failure::text(format!(
        "Error running {program}: {error}. Install Envoy, name it with -envoy-binary, or use \
         `connect proxy`"
    )))
}

/// The error for a service that is neither a sidecar nor a supported kind of gateway.
fn unsupported_kind(id: &str, kind: &str) -> Failure {
    if kind.is_empty() {
        Failure::text(format!(
            "{id:?} is not a proxy: use -sidecar-for for its sidecar"
        ))
    } else {
        registration::unknown_gateway(kind.trim_end_matches("-gateway"))
    }
}

/// Reads a service from the agent. The response has the fields of a `NodeService`, plus
/// `Datacenter`, and we decode it once for each part. A single struct with a `#[serde(flatten)]`
/// field would be simpler, but would enlarge the binary with a second decoder for every type in a
/// service.
fn read_service(agent: &Agent, id: &str) -> Result<LocalService, RequestError> {
    let response = agent.read(
        "/v1/agent/service/",
        id,
        &[registration::CURRENT_PERMISSIONS],
    )?;
    let service: NodeService = decode::answer(&response)?;
    let DatacenterField { datacenter } = decode::answer(&response)?;
    Ok(LocalService {
        service,
        datacenter,
    })
}

/// Returns the id of the proxy's registration. With `-register`, it registers the gateway first.
fn find_or_register_proxy(
    console: &Console,
    agent: &Agent,
    flags: &Parsed,
) -> Result<String, Failure> {
    let mut proxy_id = flags.given("proxy-id").map(str::to_owned);
    let mut sidecar_for = flags.given("sidecar-for").map(str::to_owned);
    if proxy_id.is_none() && sidecar_for.is_none() {
        proxy_id = console.non_empty_variable("CONNECT_PROXY_ID");
        sidecar_for = console.non_empty_variable("CONNECT_SIDECAR_FOR");
    }
    let gateway = flags.given("gateway").map(gateway_kind).transpose()?;
    match (proxy_id, sidecar_for, gateway) {
        (_, _, None) if flags.bool("register") => Err(Failure::text("-register needs -gateway")),
        (proxy_id, None, Some(kind)) if flags.bool("register") => {
            let service = registration::of_envoy_gateway(kind, proxy_id.as_deref(), flags)?;
            agent
                .register(&service)
                .map_err(failed("Error registering the gateway"))?;
            Ok(service.id)
        }
        (Some(proxy_id), None, _) => Ok(proxy_id),
        (None, Some(service_id), None) => find_proxy(agent, ProxySelector::SidecarOf(&service_id)),
        (None, None, Some(kind)) => match flags.given("service") {
            Some(name) => find_proxy(agent, ProxySelector::GatewayNamed(name)),
            None => find_proxy(agent, ProxySelector::GatewayOfKind(kind)),
        },
        _ => Err(Failure::with_usage(
            "Give one of -sidecar-for, -proxy-id and -gateway",
        )),
    }
}

/// Replaces this process with Envoy. The bootstrap contains the token, so Envoy inherits it as an
/// open file that has no name on disk.
fn become_envoy(
    program: &str,
    bootstrap: &str,
    arguments: &[String],
) -> io::Result<std::convert::Infallible> {
    let mut file = tempfile::tempfile()
        .or_else(|first_error| tempfile::tempfile_in("/dev/shm").map_err(|_| first_error))?;
    file.write_all(bootstrap.as_bytes())?;
    file.rewind()?;
    let mut envoy = std::process::Command::new(program);
    let inherited_path = pass_on(&file)?;
    envoy.arg("--config-path").arg(inherited_path);
    // Hot restart would keep a second Envoy on the machine from starting, so it is turned off
    // unless the user configures it.
    let configures_hot_restart = arguments
        .iter()
        .any(|argument| is_hot_restart_option(argument));
    if !configures_hot_restart {
        envoy.arg("--disable-hot-restart");
    }
    Err(envoy.args(arguments).exec())
}

fn is_hot_restart_option(argument: &str) -> bool {
    let options = [
        "--disable-hot-restart",
        "--restart-epoch",
        "--hot-restart-version",
        "--parent-shutdown-time-s",
    ];
    options.iter().any(|option| argument.starts_with(option))
}
