//! `lb`: a load balancer for one service. Consul has no such command.

use std::time::Duration;

use serde_json::{Map, Value};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::sleep;
use tribune_agent::load_balancers::{ENDING_TIME_MAX, Ready, Running, listen, status};
use tribune_agent::rlimit;
use tribune_api::catalog::Locality;
use tribune_balancer::selection::Prefer;
use tribune_balancer::{Instance, LoadBalancer};
use tribune_cli_base::console::runtime;
use tribune_cli_base::flags::Kind;
use tribune_cli_base::log::install_log;
use tribune_cli_base::signals::Ends;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};
use tribune_client::Client;
use tribune_config::rules::check_filter;

pub const COMMAND: Command = Command {
    name: "lb",
    synopsis: "Balances the requests for a service over its instances",
    help: "
Listens on an address, and passes each request on to an instance of a service
whose checks pass. It follows the catalog: instances come and go without a
lost request. Without a reachable agent it uses the last known instances.
SIGHUP reloads the certificates.

    $ {program} lb -service=web -listen=:8080
    $ {program} lb -service=api -tag=v2 -policy=least_requests -listen=:9000
    $ {program} lb -service=db -protocol=tcp -listen=127.0.0.1:5432
",
    flags: &[
        Flag::text("cert-file", "A certificate (PEM): clients connect by TLS, with -key-file."),
        Flag::text("connect-timeout", "How long an instance may take to connect; 1s by default."),
        Flag::text("continue-timeout", "How long an instance may ignore Expect; 5s by default."),
        Flag::text("dead-peer-timeout", "When a silent machine counts as dead; 60s by default."),
        Flag::text("discard-timeout", "How long an answered upload is read on; 30s by default."),
        Flag::text(
            "drain-timeout",
            "How long requests may take to finish at shutdown; 30s by default.",
        ),
        Flag::text("filter", "Only instances for which this filter expression is true."),
        Flag::text("half-close-timeout", "How long a half-closed client waits; 30s by default."),
        Flag::text("handshake-timeout", "The time to begin TLS or HTTP/2; 10s by default."),
        Flag::text("hash-on", "client, header:NAME or cookie:NAME, for -policy=hash."),
        Flag::text("idle-timeout", "How long an idle client stays connected; 125s by default."),
        Flag::text(
            "instance-ca-file",
            "The CA certificates for -instance-tls; by default the system's.",
        ),
        Flag::text(
            "instance-idle-timeout",
            "How long an idle connection is reused; 4s by default.",
        ),
        Flag::text("instance-server-name", "The name in the certificates of instances."),
        Flag::bool("instance-skip-verify", "Accept any certificate of an instance."),
        Flag::bool("instance-tls", "Connect to the instances over TLS."),
        Flag::text("key-file", "The key of -cert-file (PEM)."),
        Flag::text("listen", "The address for clients, such as :8080 or 127.0.0.1:8080."),
        Flag::uint("max-connections", "Maximum connections and HTTP/2 requests; 10000 by default."),
        Flag::uint("max-header-bytes", "Maximum size of a message's head; 65536 by default."),
        Flag::uint("max-headers", "Maximum headers in a message of HTTP/1.1; 100 by default."),
        Flag::uint("max-requests", "Maximum concurrent requests per instance; 1024 by default."),
        Flag::uint("max-retry-bytes", "Maximum size of a body that is retried; 65536 by default."),
        Flag::uint("max-streams", "Maximum requests on one HTTP/2 connection; 1024 by default."),
        Flag::text("policy", "round_robin (the default), least_requests or hash."),
        Flag::text("prefer", "any (the default), or the same region, zone or node."),
        Flag::text("protocol", "http (the default) or tcp."),
        Flag::text("request-timeout", "The time for a response with its retries; none by default."),
        Flag::text("response-timeout", "How long to wait for a response to start; 60s by default."),
        Flag::uint("retries", "How many times to retry a request, if that is safe; 2 by default."),
        Flag::text("send-timeout", "How long a client may read nothing; no limit by default."),
        Flag::text("service", "The name of the service; * for the one that the host names."),
        Flag::text("slow-start", "How long a new instance takes to reach its full share."),
        Flag::text("status-listen", "Where to show the status, such as 127.0.0.1:8081."),
        Flag::uint("stream-window-bytes", "The window of an HTTP/2 stream; 262144 by default."),
        Flag::list("tag", "A tag that instances must have; may be repeated."),
        Flag::list(
            "trusted-proxy",
            "A network whose X-Forwarded-For is trusted, such as 10.0.0.0/8.",
        ),
    ],
    run: Run::Flags(run),
    ..Command::FOR_SERVERS
};

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let settings = settings(flags)?;
    let (log, telemetry) = install_log("info", false)?;
    rlimit::raise();
    let client = console.client(flags)?;
    let failed = |error: std::io::Error| Failure::text(error.to_string());
    let ended = runtime()?.block_on(async {
        // To ask for it takes seconds while no server answers.
        let uses_place = settings.prefer != Prefer::Any;
        let mut place = if uses_place { own_place(&client).await } else { None };
        let address = settings.check().map_err(|error| Failure::text(error.to_string()))?;
        let cannot_listen =
            |error| Failure::text(format!("cannot listen on {}: {error}", settings.listen));
        let listener = listen(&address, ENDING_TIME_MAX).await.map_err(cannot_listen)?;
        let prepare = |place: &Option<Instance>| {
            let client = client.clone();
            let fetch = move |target| {
                let client = client.clone();
                async move { tribune_watch::fetch(&client, target).await }
            };
            Ready::new(settings.clone(), place.clone().unwrap_or_default(), None, fetch)
        };
        let started = prepare(&place).and_then(|ready| Running::start(ready, &listener));
        let mut running = started.map_err(|error| Failure::text(error.to_string()))?;
        drop(listener);
        console.line(&format!("{} is at {}", settings.service, running.address()));
        let observers = status::Observers::default();
        observers.replace(vec![running.observer()]);
        let mut tasks = JoinSet::new();
        if let Some(address) = flags.text("status-listen") {
            let failed = |error| Failure::text(format!("cannot listen on {address}: {error}"));
            let listener = listen(&address, ENDING_TIME_MAX).await.map_err(failed)?;
            listener.set_nonblocking(true).map_err(failed)?;
            let listener = tokio::net::TcpListener::from_std(listener).map_err(failed)?;
            let observers = observers.clone();
            tasks.spawn(async move { status::serve(listener, observers, &telemetry).await });
        }
        let mut reloads = signal(SignalKind::hangup()).map_err(failed)?;
        let mut ends = Ends::listen().map_err(failed)?;
        loop {
            let needs_place = uses_place && place.is_none();
            tokio::select! {
                _ = reloads.recv() => if running.has_current_files() { continue },
                found = wait_for_place(&client), if needs_place => place = Some(found),
                () = ends.next() => break,
            }
            match prepare(&place) {
                Ok(ready) => running.change(ready),
                Err(error) => console.error(&format!("Keeping the old certificates: {error}")),
            }
        }
        tokio::select! {
            _ = spawn_blocking(move || drop(running)) => Ok(()),
            () = ends.next() => {
                log.flush();
                std::process::exit(1);
            }
        }
    });
    log.flush();
    ended
}

/// The node of the agent with its region and zone, as far as they are known. None if the agent does
/// not answer.
async fn own_place(client: &Client) -> Option<Instance> {
    let node = client.agent().itself().await.ok()?.config.node_name;
    let row = client.catalog().node(&node).await.ok()?.node;
    let Locality { region, zone } = row.and_then(|row| row.locality).unwrap_or_default();
    Some(Instance { node, region, zone, ..Instance::default() })
}

async fn wait_for_place(client: &Client) -> Instance {
    loop {
        sleep(Duration::from_secs(1)).await;
        if let Some(place) = own_place(client).await {
            return place;
        }
    }
}

/// The flags as a block of the configuration, so that both have the same rules.
fn settings(flags: &Parsed) -> Result<LoadBalancer, Failure> {
    let mut block = Map::new();
    for flag in COMMAND.flags.iter().filter(|flag| flag.name != "status-listen") {
        let key = match flag.name {
            "tag" => "tags".to_owned(),
            "trusted-proxy" => "trusted_proxies".to_owned(),
            name => name.replace('-', "_"),
        };
        let value = match flag.kind {
            Kind::List => Some(flags.list(flag.name).into()),
            Kind::Uint => flags.uint(flag.name).map(Value::from),
            Kind::Bool => Some(flags.bool(flag.name).into()),
            _ => flags.text(flag.name).map(Value::from),
        };
        block.extend(value.map(|value| (key, value)));
    }
    let settings = LoadBalancer::parse(&block.into());
    let settings = settings.map_err(|error| Failure::with_usage(error.to_string()))?;
    check_filter(&settings).map_err(|why| Failure::text(why.to_string()))?;
    Ok(settings)
}
