//! `connect proxy`: runs a sidecar or a gateway until a signal ends it.
//!
//! `connect` finds the agent and the proxy's identity, in an Envoy bootstrap file, the flags or the
//! environment. `run` then serves traffic while it passes the agent's configuration updates to the
//! proxy.

use tokio::sync::mpsc;
use tribune_api::service::NodeService;
use tribune_base::rlimit;
use tribune_cli_base::console::runtime;
use tribune_cli_base::log::install_log;
use tribune_cli_base::signals::Ends;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, failed};
use tribune_client::tls::Credentials;
use tribune_client::{Config, Token};
use tribune_request_log::{Sampling, TraceSettings};
use tribune_sidecar::stream::ProxyName;
use tribune_sidecar::{Options, stream, traces};
use tribune_xds::bootstrap::{BootstrappedProxy, ForeignBootstrap};

use super::gateway_certificates::GatewayCertificates;
use super::registration::{self, ProxySelector, find_proxy};
use super::{Agent, read_text};

pub const COMMAND: Command = Command {
    name: "connect proxy",
    synopsis: "Runs a sidecar proxy or a gateway",
    help: "
Runs Tribune's built-in proxy as a sidecar or a gateway. The proxy encrypts a
service's traffic and enforces its intentions. If the agent or the servers are
down, the proxy keeps serving until its certificate expires.

    $ {program} connect proxy -sidecar-for=web
    $ {program} connect proxy -service=admin -upstream=db:9191
    $ {program} connect proxy -gateway=ingress -service=edge -register
",
    flags: &[
        Flag::text(
            "c",
            "An Envoy bootstrap file that names the agent and the proxy to run. Nomad passes this \
             flag when you use the built-in proxy instead of Envoy.",
        ),
        Flag::list(
            "cert-file",
            "A certificate that an ingress gateway presents to its clients; may be repeated.",
        ),
        Flag::text(
            "certificate-dir",
            "A directory with an ingress gateway's certificates and their keys.",
        ),
        Flag::uint(
            "concurrency",
            "The number of threads for each listener; 1 by default.",
        ),
        Flag::bool(
            "disable-hot-restart",
            "Accepted for compatibility with Envoy; it has no effect.",
        ),
        Flag::text(
            "gateway",
            "Run a gateway of this kind: ingress or terminating. -service gives its name.",
        ),
        Flag::list("key-file", "The key of each -cert-file, in the same order."),
        Flag::text(
            "l",
            "The log level in Envoy's notation, for compatibility; info by default.",
        ),
        Flag::text(
            "listen",
            "With -service: the address at which to accept calls from the mesh, such as :8443.",
        ),
        Flag::bool("log-json", "Write the log as JSON."),
        Flag::text(
            "log-level",
            "The log level: debug, info (the default), warn or error.",
        ),
        Flag::text(
            "otlp-endpoint",
            "Send spans to this collector, such as http://127.0.0.1:4318.",
        ),
        Flag::text("proxy-id", "The ID of the proxy's own registration."),
        Flag::bool(
            "register",
            "With -service: register the proxy while it runs.",
        ),
        Flag::text(
            "register-id",
            "With -register: a suffix for the ID of the registration.",
        ),
        Flag::text(
            "service",
            "The name of the service, for a proxy without a registration.",
        ),
        Flag::text(
            "service-addr",
            "With -listen: the address of the application.",
        ),
        Flag::text("sidecar-for", "The ID of the service whose sidecar to run."),
        Flag::text(
            "trace-sample",
            "The fraction of new traces to record, from 0 to 1; 1 by default.",
        ),
        Flag::list(
            "upstream",
            "With -service: a service to call and the local port to offer it on, as NAME:PORT or \
             NAME:ADDRESS:PORT; may be repeated.",
        ),
    ],
    run: Run::Flags(run),
    ..Command::FOR_AGENT
};

const THREADS_MAX: usize = 256;
/// The flags that say which proxy to run.
const NAMING_FLAGS: &[&str] = &["proxy-id", "sidecar-for", "service"];

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let threads = thread_count(flags)?;
    let (log, _) = install_log(log_level(flags), flags.bool("log-json"))?;
    rlimit::raise();
    let certificates = GatewayCertificates::open(flags)?;
    let traces = trace_settings(console, flags)?;
    let (agent, ProxyIdentity { id, service_json }) = connect(console, flags)?;
    let name = match service_json {
        Some(json) => ProxyName::Described(json),
        None => ProxyName::Registered(id.clone()),
    };

    let result = agent.runtime.block_on(async {
        let mut exit_signals = Ends::listen().map_err(failed("Error"))?;
        let (update_sender, updates) = mpsc::channel(1);
        let (public_tls, expiry_reporter) = certificates
            .map(|certificates| certificates.start(&agent.client, &id))
            .unzip();
        let options = Options {
            id: id.clone(),
            threads,
            is_in_agent: false,
            public_tls,
            traces,
        };
        let mut proxy =
            tribune_sidecar::run(options, updates, stream::reporter(agent.client.clone()));
        // This future passes the agent's updates to the proxy, and ends only if the agent refuses
        // the proxy.
        let follow_agent = stream::follow(agent.client.clone(), name, update_sender);
        let outcome = tokio::select! {
            why = follow_agent => Err(failed("Error starting the proxy")(why)),
            // Polling the proxy makes it serve traffic. It ends only once its channel of updates is
            // closed, so this branch is not expected to finish first.
            () = &mut proxy => return Ok(()),
            () = exit_signals.next() => Ok(()),
        };

        // The `select!` above has dropped `follow_agent`, and with it `update_sender`. The closed
        // channel tells the proxy to shut down, so awaiting the proxy now waits for its end.
        let shut_down = async {
            if flags.bool("register") {
                deregister(console, &agent, &id).await;
            }
            proxy.await;
            if let Some(reporter) = expiry_reporter {
                reporter.stop().await;
            }
        };
        // A second signal cuts the shutdown short.
        tokio::select! {
            () = shut_down => outcome,
            () = exit_signals.next() => std::process::exit(1),
        }
    });
    log.flush();
    result
}

fn thread_count(flags: &Parsed) -> Result<usize, Failure> {
    match usize::try_from(flags.uint("concurrency").unwrap_or(1)) {
        Ok(count @ 1..=THREADS_MAX) => Ok(count),
        _ => Err(Failure::text(format!(
            "-concurrency must be from 1 to {THREADS_MAX}"
        ))),
    }
}

/// Returns the log level from `-log-level`, or else from `-l`, which takes Envoy's names for it.
fn log_level(flags: &Parsed) -> &str {
    let envoy_level = match flags.text_or("l", "info") {
        "warning" => "warn",
        "critical" | "off" => "error",
        level => level,
    };
    flags.text_or("log-level", envoy_level)
}

async fn deregister(console: &mut Console, agent: &Agent, id: &str) {
    let route = "/v1/agent/service/deregister/";
    let request =
        tribune_client::raw::send(&agent.client, "PUT", route, id, &serde_json::Value::Null);
    if let Err(error) = request.await {
        console.error(&format!("Error deregistering the proxy: {error}"));
    }
}

/// Returns the settings for traces. Flags override OpenTelemetry's environment variables.
fn trace_settings(console: &Console, flags: &Parsed) -> Result<Option<TraceSettings>, Failure> {
    let lookup = |name: &str| console.variable(name);
    let mut settings = match flags.given("otlp-endpoint") {
        Some(endpoint) => traces::of_endpoint(endpoint, &lookup).map_err(failed("Error"))?,
        None => traces::of_environment(&lookup),
    };
    if let Some(sample) = flags.given("trace-sample") {
        let ratio = Sampling::parse_ratio(sample)
            .ok_or_else(|| Failure::text("-trace-sample must be a number from 0 to 1"))?;
        let lacks_collector = || Failure::text("-trace-sample needs -otlp-endpoint");
        let settings = settings.as_mut().ok_or_else(lacks_collector)?;
        settings.sampling = Sampling {
            ratio,
            follows_parent: true,
        };
    }
    Ok(settings)
}

/// Which proxy the command runs.
struct ProxyIdentity {
    id: String,
    /// The proxy's service definition as JSON, if the proxy runs without a registration.
    service_json: Option<String>,
}

impl ProxyIdentity {
    fn registered(id: String) -> ProxyIdentity {
        ProxyIdentity {
            id,
            service_json: None,
        }
    }
}

/// Finds the agent and the proxy, either in the bootstrap file of `-c` or from the other flags.
fn connect(console: &mut Console, flags: &Parsed) -> Result<(Agent, ProxyIdentity), Failure> {
    let Some(path) = flags.given("c") else {
        let agent = Agent::new(console, flags)?;
        let identity = identify(console, &agent, flags)?;
        return Ok((agent, identity));
    };
    if is_any_given(flags, NAMING_FLAGS) {
        return Err(Failure::text(
            "-c already names the proxy: leave out -proxy-id, -sidecar-for and -service",
        ));
    }
    let (agent, id) = from_bootstrap(console, path)?;
    Ok((agent, ProxyIdentity::registered(id)))
}

fn is_any_given(flags: &Parsed, names: &[&str]) -> bool {
    names.iter().any(|name| flags.given(name).is_some())
}

/// Identifies the proxy from the flags or the environment.
fn identify(console: &Console, agent: &Agent, flags: &Parsed) -> Result<ProxyIdentity, Failure> {
    let mut proxy_id = flags.given("proxy-id").map(str::to_owned);
    let mut sidecar_for = flags.given("sidecar-for").map(str::to_owned);
    let service = flags.given("service");
    if !is_any_given(flags, NAMING_FLAGS) {
        proxy_id = console.non_empty_variable("CONNECT_PROXY_ID");
        sidecar_for = console.non_empty_variable("CONNECT_SIDECAR_FOR");
    }
    let describes_service =
        flags.bool("register") || is_any_given(flags, &["listen", "service-addr", "upstream"]);
    if describes_service && service.is_none() {
        return Err(Failure::text(
            "-listen, -register, -service-addr and -upstream need -service",
        ));
    }
    match (proxy_id, sidecar_for, service) {
        (Some(proxy_id), None, None) => Ok(ProxyIdentity::registered(proxy_id)),
        (None, Some(service_id), None) => {
            find_proxy(agent, ProxySelector::SidecarOf(&service_id)).map(ProxyIdentity::registered)
        }
        (None, None, Some(name)) => identify_by_service(agent, name, flags),
        _ => Err(Failure::with_usage(
            "Give one of -sidecar-for, -proxy-id and -service",
        )),
    }
}

/// Identifies the proxy for `-service=NAME`, in one of three ways:
///
/// - With `-register`, the proxy is registered first.
/// - With `-gateway`, the gateway's existing registration is looked up.
/// - Otherwise, the proxy runs without a registration.
fn identify_by_service(
    agent: &Agent,
    name: &str,
    flags: &Parsed,
) -> Result<ProxyIdentity, Failure> {
    if flags.bool("register") {
        let service = registration::of_built_in(name, flags)?;
        agent
            .register(&service)
            .map_err(failed("Error registering the proxy"))?;
        return Ok(ProxyIdentity::registered(service.id));
    }
    if flags.given("gateway").is_some() {
        return find_proxy(agent, ProxySelector::GatewayNamed(name)).map(ProxyIdentity::registered);
    }
    identify_unregistered(name, flags)
}

/// Describes a sidecar of the service `name` that runs without a registration. The agent learns of
/// that proxy from its JSON definition instead of an id, so the service's name stands in as the id.
fn identify_unregistered(name: &str, flags: &Parsed) -> Result<ProxyIdentity, Failure> {
    let given = registration::of_built_in(name, flags)?;
    let service = NodeService {
        kind: given.kind,
        id: given.id,
        address: given.address,
        port: given.port,
        proxy: given.proxy.unwrap_or_default(),
        ..NodeService::default()
    };
    let json = serde_json::to_string(&service).map_err(failed("Error"))?;
    Ok(ProxyIdentity {
        id: name.to_owned(),
        service_json: Some(json),
    })
}

/// Reads an Envoy bootstrap file, and returns a client for its agent and the id of its proxy.
fn from_bootstrap(console: &mut Console, path: &str) -> Result<(Agent, String), Failure> {
    let context = &format!("Error reading {path}");
    let text = read_text(console, path).map_err(failed(context))?;
    let BootstrappedProxy { id, link } =
        BootstrappedProxy::parse(&text).map_err(failed(context))?;
    let invalid_ca = || failed(context)(ForeignBootstrap::OtherContent);
    let mut config = Config::new(link.address);
    let mut tls = None;
    config.token = (!link.token.is_empty()).then(|| Token::new(link.token));
    if let Some(given) = link.tls {
        let non_empty = |text: String| (!text.is_empty()).then_some(text);
        let files = &mut config.tls_files;
        files.cert_file = non_empty(given.cert_file).map(Into::into);
        files.key_file = non_empty(given.key_file).map(Into::into);
        files.server_name = non_empty(given.server_name);
        let roots = Credentials::trusting(&given.ca_pem).ok_or_else(invalid_ca)?;
        let credentials = roots.with_identity(files).map_err(failed(context))?;
        let verify_server = true;
        let (tls_config, _) = credentials.client_config(verify_server);
        tls = Some(tls_config);
    }
    let client = tribune_client::raw::with_tls(config, tls).map_err(failed(context))?;
    Ok((
        Agent {
            client,
            runtime: runtime()?,
            is_leaderless: false,
        },
        id,
    ))
}
