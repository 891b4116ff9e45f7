//! `connect proxy`: runs a sidecar or a gateway until a signal ends it.

use serde_json::{Value, json};
use tokio::sync::mpsc;
use tribune_agent::rlimit;
use tribune_cli_base::log::install_log;
use tribune_cli_base::signals::Ends;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};
use tribune_client::tls::Credentials;
use tribune_client::{Config, Token};
use tribune_mesh::Fields;
use tribune_sidecar::{Options, stream};
use tribune_xds::bootstrap::AgentLink;

use super::{Agent, failed, read_text, runtime};

pub const COMMAND: Command = Command {
    name: "connect proxy",
    synopsis: "Runs a sidecar proxy or a gateway",
    help: "
Encrypts and authorizes the traffic of one service. It keeps serving while its
agent and the servers are down, until its certificate expires.

    $ {program} connect proxy -sidecar-for=web
    $ {program} connect proxy -service=admin -upstream=db:9191
    $ {program} connect proxy -gateway=ingress -service=edge -register
",
    flags: &[
        Flag::text("c", "A bootstrap from `connect envoy`: take the place of that Envoy."),
        Flag::uint("concurrency", "The number of threads for each listener; 1 by default."),
        Flag::bool("disable-hot-restart", "Accepted as Envoy accepts it; it has no effect."),
        Flag::text("gateway", "ingress or terminating: run a gateway named -service."),
        Flag::text("l", "The log level, as Envoy names it."),
        Flag::text("listen", "With -service: the address for callers, such as :8443."),
        Flag::bool("log-json", "Write the log as JSON."),
        Flag::text("log-level", "debug, info (the default), warn or error."),
        Flag::text("proxy-id", "The ID of the proxy's own registration."),
        Flag::bool("register", "With -service: register the proxy while it runs."),
        Flag::text("register-id", "A suffix for the ID of that registration."),
        Flag::text("service", "The name of the service, for a proxy without a registration."),
        Flag::text("service-addr", "With -listen: the address of the application."),
        Flag::text("sidecar-for", "The ID of the service whose sidecar to run."),
        Flag::list("upstream", "With -service: NAME:PORT or NAME:ADDRESS:PORT; may be repeated."),
    ],
    run: Run::Flags(run),
    ..Command::FOR_AGENT
};

const THREADS_MAX: usize = 256;

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    flags.no_words()?;
    let threads = usize::try_from(flags.uint("concurrency").unwrap_or(1))
        .ok()
        .filter(|it| (1..=THREADS_MAX).contains(it));
    let threads = threads
        .ok_or_else(|| Failure::text(format!("-concurrency must be from 1 to {THREADS_MAX}")))?;
    let level = match flags.text_or("l", "info") {
        "warning" => "warn",
        "critical" | "off" => "error",
        level => level,
    };
    let (log, _) = install_log(flags.text_or("log-level", level), flags.bool("log-json"))?;
    rlimit::raise();
    let (agent, (id, described)) = if let Some(path) = flags.given("c") {
        if ["proxy-id", "sidecar-for", "service"].iter().any(|it| flags.given(it).is_some()) {
            return Err(Failure::text("The file of -c names the proxy, so no other flag may"));
        }
        from_bootstrap(console, path).map(|(agent, id)| (agent, (id, None)))?
    } else {
        let agent = Agent::new(console, flags)?;
        let proxy = identify(console, &agent, flags)?;
        (agent, proxy)
    };
    let parameter =
        described.map_or_else(|| ("id", id.clone()), |service| ("service", service.to_string()));
    let ended = agent.runtime.block_on(async {
        let (mut ends, (sender, updates)) =
            (Ends::listen().map_err(failed("Error"))?, mpsc::channel(1));
        let options = Options { id: id.clone(), threads, is_in_agent: false };
        let mut proxy =
            tribune_sidecar::run(options, updates, stream::reporter(agent.client.clone()));
        let refusal = stream::follow(agent.client.clone(), parameter, sender);
        let ended = tokio::select! {
            why = refusal => Err(failed("Error starting the proxy")(why)),
            () = &mut proxy => return Ok(()),
            () = ends.next() => Ok(()),
        };
        let leave = async {
            let route = "/v1/agent/service/deregister/";
            if flags.bool("register")
                && let Err(error) =
                    tribune_client::raw::send(&agent.client, "PUT", route, &id, &Value::Null).await
            {
                console.error(&format!("Error deregistering the proxy: {error}"));
            }
            proxy.await;
        };
        tokio::select! {
            () = leave => ended,
            () = ends.next() => std::process::exit(1),
        }
    });
    log.flush();
    ended
}

/// The id of the proxy, and its description if it has no registration.
fn identify(
    console: &Console,
    agent: &Agent,
    flags: &Parsed,
) -> Result<(String, Option<Value>), Failure> {
    let mut ways =
        ["proxy-id", "sidecar-for", "service"].map(|name| flags.given(name).map(str::to_owned));
    if ways.iter().all(Option::is_none) {
        ways =
            [console.variable("CONNECT_PROXY_ID"), console.variable("CONNECT_SIDECAR_FOR"), None];
    }
    let describes = flags.bool("register")
        || ["listen", "service-addr", "upstream"].iter().any(|it| flags.given(it).is_some());
    let find = |what, field, name: &str| Ok((find_proxy(agent, what, (field, name))?, None));
    match ways {
        [_, _, None] if describes => {
            Err(Failure::text("-listen, -register, -service-addr and -upstream need -service"))
        }
        [Some(id), None, None] => Ok((id, None)),
        [None, Some(id), None] => find("sidecar proxy", "Proxy.DestinationServiceID", &id),
        [None, None, Some(name)] if flags.bool("register") => {
            let service = describe(&name, flags)?;
            agent
                .send("PUT", ("/v1/agent/service/register", ""), &[], &service)
                .map_err(failed("Error registering the proxy"))?;
            Ok((service.text("ID").to_owned(), None))
        }
        [None, None, Some(name)] if flags.given("gateway").is_some() => {
            find("gateway", "Service", &name)
        }
        [None, None, Some(name)] => describe(&name, flags).map(|service| (name, Some(service))),
        _ => Err(Failure::with_usage("Give one of -sidecar-for, -proxy-id and -service")),
    }
}

/// The id of the only proxy of the agent with this value in a field.
pub(super) fn find_proxy(
    agent: &Agent,
    what: &str,
    (field, name): (&str, &str),
) -> Result<String, Failure> {
    let all = agent
        .get("/v1/agent/services", "", &[])
        .map_err(failed("Error reading the agent's services"))?;
    let mut found = all.pairs("");
    found.retain(|(_, it)| it.has("Kind") && it.text(field).eq_ignore_ascii_case(name));
    match *found {
        [(id, _)] => Ok(id.to_owned()),
        [] => Err(Failure::text(format!(
            "No {what} registered for {name}, or the token may not read it"
        ))),
        _ => Err(Failure::text(format!(
            "More than one {what} is registered for {name}: choose one with -proxy-id"
        ))),
    }
}

pub(super) fn gateway_kind(flag: &str) -> Result<String, Failure> {
    match flag {
        "ingress" | "terminating" => Ok(format!("{flag}-gateway")),
        _ => Err(Failure::text(format!(
            "-gateway={flag}: Tribune has only ingress and terminating gateways"
        ))),
    }
}

/// The agent and the proxy that Envoy's bootstrap names.
fn from_bootstrap(console: &mut Console, path: &str) -> Result<(Agent, String), Failure> {
    let what = &format!("Error reading {path}");
    let file: Value =
        read_text(console, path).map_err(failed(what))?.parse().map_err(failed(what))?;
    let foreign = || failed(what)("it is not the output of `connect envoy -bootstrap`");
    let link = AgentLink::of_bootstrap(&file).ok_or_else(foreign)?;
    let (mut config, mut tls) = (Config::new(link.address), None);
    config.token = (!link.token.is_empty()).then(|| Token::new(link.token));
    if let Some(given) = link.tls {
        let [cert, key, name] = [given.cert_file, given.key_file, given.server_name]
            .map(|it| Some(it).filter(|it| !it.is_empty()));
        let files = &mut config.tls_files;
        (files.cert_file, files.key_file, files.server_name) =
            (cert.map(Into::into), key.map(Into::into), name);
        let roots = Credentials::trusting(&given.ca_pem).ok_or_else(foreign)?;
        tls = Some(roots.with_identity(files).map_err(failed(what))?.client_config(true).0);
    }
    let client = tribune_client::raw::with_tls(config, tls).map_err(failed(what))?;
    Ok((Agent { client, runtime: runtime()? }, file.text("node.id").to_owned()))
}

/// The flags as a registration.
fn describe(name: &str, flags: &Parsed) -> Result<Value, Failure> {
    let listen = flags.given("listen").map(|it| address("listen", it)).transpose()?;
    let (kind, own_name, proxy) = match flags.given("gateway") {
        None => ("connect-proxy".to_owned(), format!("{name}-proxy"), sidecar(name, flags)?),
        Some("terminating") if listen.is_none() => {
            return Err(Failure::text("A terminating gateway needs -listen, such as :8443"));
        }
        Some(kind) => (gateway_kind(kind)?, name.to_owned(), json!({})),
    };
    let id = flags
        .given("register-id")
        .map_or_else(|| own_name.clone(), |suffix| format!("{own_name}-{suffix}"));
    let mut service = json!({ "Kind": kind, "ID": id, "Name": own_name, "Proxy": proxy });
    if let Some((host, port)) = listen {
        let host = if host == "0.0.0.0" { "" } else { host };
        let target = match host {
            "" => format!("127.0.0.1:{port}"),
            _ => flags.text_or("listen", "").to_owned(),
        };
        service.set("Address", host.into());
        service.set("Port", port.into());
        service
            .set("Check", json!({ "Name": "Proxy listening", "TCP": target, "Interval": "10s" }));
    }
    Ok(service)
}

fn sidecar(name: &str, flags: &Parsed) -> Result<Value, Failure> {
    let mut upstreams = Vec::new();
    for text in flags.list("upstream") {
        let (name, local) = text.split_once(':').unwrap_or(("", text));
        let (host, port) =
            address("upstream", local).ok().filter(|_| !name.is_empty()).ok_or_else(|| {
                Failure::text(format!(
                    "-upstream={text}: give a service and a port, such as db:9191"
                ))
            })?;
        let (name, kind) = name
            .strip_suffix(".query")
            .map_or((name.trim_end_matches(".service"), "service"), |name| {
                (name, "prepared_query")
            });
        upstreams.push(json!({
            "DestinationType": kind, "DestinationName": name,
            "LocalBindAddress": host, "LocalBindPort": port,
        }));
    }
    let (host, port) = match (flags.given("listen"), flags.given("service-addr")) {
        (Some(_), Some(text)) => address("service-addr", text)?,
        (None, None) if !upstreams.is_empty() && !flags.bool("register") => ("", 0),
        _ => {
            return Err(Failure::text(
                "Give both -listen and -service-addr, or only -upstream without -register",
            ));
        }
    };
    Ok(json!({
        "DestinationServiceName": name, "Upstreams": upstreams,
        "LocalServiceAddress": host, "LocalServicePort": port,
    }))
}

pub(super) fn address<'a>(flag: &str, text: &'a str) -> Result<(&'a str, u16), Failure> {
    let (host, port) = text.rsplit_once(':').unwrap_or(("", text));
    let host = if host == "localhost" { "127.0.0.1" } else { host.trim_matches(['[', ']']) };
    let port = port.parse().ok().filter(|port| *port > 0);
    Ok((
        host,
        port.ok_or_else(|| {
            Failure::text(format!("-{flag}={text}: give a port, or an address and a port"))
        })?,
    ))
}
