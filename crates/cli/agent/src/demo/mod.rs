//! `demo`: an agent in memory with three services and a few keys. Everything ends with the command.
//! Consul has no such command.

mod mesh;
mod sample;

use std::io::ErrorKind;
use std::net::TcpListener;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use serde_json::json;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tribune_cli_base::console::runtime;
use tribune_cli_base::output::shell_word;
use tribune_cli_base::{Command, Console, Failure, Run};
use tribune_client::{ADDRESS_DEFAULT, Client, Config};
use tribune_config::{Machine, RuntimeConfig, load, parse_agent_args};

use self::sample::{FAILS_FOR_S, PERIOD_S, SAMPLES, Sample};

pub const COMMAND: Command = Command {
    name: "demo",
    synopsis: "Runs an agent with three sample services",
    help: "
Runs an agent in memory with three small web servers, one of which fails now
and then, and a few keys. It prints the address of the web UI and commands to
try. Everything stops when you interrupt it.
It takes the same options as the agent.

    $ {program} demo
    $ {program} demo -http-port=18500 -dns-port=18600 -server-port=18300 \\
        -serf-lan-port=18301 -serf-wan-port=-1
",
    run: Run::Agent(run),
    ..Command::LOCAL
};

/// In this order, so that the first key has a history.
const KEYS: [(&str, &str); 4] = [
    ("demo/web/greeting", "Hello"),
    ("demo/web/greeting", "Hello, world"),
    ("demo/api/timeout", "2s"),
    ("demo/api/features.json", r#"{"search": true}"#),
];

/// The limit for the start of an agent in memory; a busy machine needs seconds.
const START_TIME_MAX: Duration = Duration::from_secs(30);

/// The time between two checks whether the agent answers.
const START_CHECK_INTERVAL: Duration = Duration::from_millis(20);

fn run(console: &mut Console, words: &[String]) -> Result<(), Failure> {
    // A later flag wins.
    let demo_flags =
        ["-dev", "-log-level=error", "-hcl=connect { run_sidecars = true }"].map(str::to_owned);
    let words: Vec<String> = demo_flags.iter().chain(words).cloned().collect();
    let args = parse_agent_args(&words).map_err(|error| Failure::with_usage(error.to_string()))?;
    let loaded = load(&args, &Machine).map_err(|errors| Failure::text(errors.to_string()))?;
    let Some(http) = loaded.config.network.http.first().map(ToString::to_string) else {
        return Err(Failure::text("The demo needs an HTTP port: choose one with -http-port."));
    };
    // Otherwise the samples could reach that agent before this one has failed to start.
    if is_taken(&http) {
        let program = console.program();
        return Err(Failure::text(format!(
            "Another program is listening on {http}. Stop it, or choose other ports: see \
             `{program} demo -help`."
        )));
    }
    let (end, ended) = oneshot::channel();
    let agent = std::thread::Builder::new().name("agent".to_owned());
    let started = agent.spawn(move || end.send(tribune_agent::run(&words) == ExitCode::SUCCESS));
    started.map_err(|error| Failure::text(format!("cannot start: {error}")))?;
    runtime()?.block_on(play(console, &http, &loaded.config, ended))
}

/// True if something listens at this address of the HTTP API.
fn is_taken(http: &str) -> bool {
    match http.strip_prefix("unix://") {
        Some(path) => UnixStream::connect(path).is_ok(),
        None => TcpListener::bind(http).is_err_and(|error| error.kind() == ErrorKind::AddrInUse),
    }
}

/// Serves until the agent ends. The agent logs the reason.
async fn play(
    console: &mut Console,
    http: &str,
    config: &RuntimeConfig,
    mut ended: oneshot::Receiver<bool>,
) -> Result<(), Failure> {
    let mut tasks = JoinSet::new();
    let opening = async {
        let mut samples = Vec::new();
        for (name, fails) in SAMPLES {
            let sample = Sample::open(name, *fails, &mut tasks).await;
            samples.push(sample.map_err(|error| Failure::text(format!("{name}: {error}")))?);
        }
        tasks.spawn(mesh::call_forever(register(http, &samples).await?));
        Ok::<_, Failure>(samples)
    };
    let ended_well = tokio::select! {
        samples = opening => {
            let called = std::env::args_os().next().unwrap_or_default();
            console.print(&text(&invocation(called.as_ref()), http, config, &samples?));
            ended.await
        }
        ended_well = &mut ended => ended_well,
    };
    if ended_well == Ok(true) { Ok(()) } else { Err(Failure::code(1)) }
}

/// Waits for the agent, registers the services and writes the keys. Returns the upstreams' ports.
async fn register(http: &str, samples: &[Sample]) -> Result<Vec<u16>, Failure> {
    let failed = |error| Failure::text(format!("the agent at {http}: {error}"));
    let client = Client::new(Config::new(http)).map_err(failed)?;
    let deadline = Instant::now() + START_TIME_MAX;
    while let Err(error) = client.status().leader().await {
        if Instant::now() > deadline {
            return Err(failed(error));
        }
        tokio::time::sleep(START_CHECK_INTERVAL).await;
    }
    for entry in mesh::entries() {
        client.put("/v1/config", entry.to_string()).await.map_err(failed)?;
    }
    let mut ports = Vec::new();
    for sample in samples {
        let sidecar =
            mesh::sidecar(sample.name, &mut ports).map_err(|why| Failure::text(why.to_string()))?;
        let health = format!("http://{}/health", sample.address);
        let body = json!({
            "Name": sample.name, "Tags": ["demo"],
            "Connect": { "SidecarService": sidecar },
            "Address": sample.address.ip().to_string(), "Port": sample.address.port(),
            "Check": { "HTTP": health, "Interval": "1s", "Timeout": "1s" },
        });
        client.put("/v1/agent/service/register", body.to_string()).await.map_err(failed)?;
    }
    for (key, value) in KEYS {
        client.put(&format!("/v1/kv/{key}"), value).await.map_err(failed)?;
    }
    Ok(ports)
}

/// How another shell starts this program. After `cargo run` it is not on the path.
fn invocation(called: &Path) -> String {
    let is_on_path = called.parent() == Some(Path::new(""));
    let absolute = std::path::absolute(called).ok().filter(|_| !is_on_path);
    shell_word(&absolute.as_deref().unwrap_or(called).to_string_lossy())
}

fn text(program: &str, http: &str, config: &RuntimeConfig, samples: &[Sample]) -> String {
    let mut text =
        String::from("\nAn agent in memory, with keys under demo/ and three services:\n\n");
    for sample in samples {
        let fails = match sample.fails {
            true => format!(", fails for {FAILS_FOR_S} s of {PERIOD_S}"),
            false => String::new(),
        };
        text.push_str(&format!("  {:<6} http://{}/{fails}\n", sample.name, sample.address));
    }
    text.push('\n');
    if !http.starts_with("unix://") {
        text.push_str(&format!("Web UI:   http://{http}{}\n", config.ui.content_path));
        let (base, datacenter) = (&config.ui.content_path, &config.node.datacenter);
        text.push_str(&format!("Mesh:     http://{http}{base}{datacenter}/mesh\n"));
        text.push_str(&format!("HTTP API: curl 'http://{http}/v1/health/service/web?passing'\n"));
    }
    if let Some(dns) = config.network.dns.first() {
        let (address, port, domain) = (dns.ip(), dns.port(), config.dns.domain.trim_matches('.'));
        text.push_str(&format!("DNS:      dig @{address} -p {port} web.service.{domain} SRV\n"));
    }
    text.push_str("\nTry, in another shell:\n\n");
    if http != ADDRESS_DEFAULT {
        text.push_str(&format!("  export CONSUL_HTTP_ADDR={http}\n"));
    }
    for command in ["catalog services -tags", "why service flaky", "kv get -recurse demo/"] {
        text.push_str(&format!("  {program} {command}\n"));
    }
    text.push_str("\nCtrl-C stops everything.\n");
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_program_is_named_so_that_any_shell_finds_it() {
        assert_eq!(invocation("tribune".as_ref()), "tribune");
        assert_eq!(invocation("/Ann's code/tribune".as_ref()), r"'/Ann'\''s code/tribune'");
        let absolute = std::env::current_dir().unwrap().join("debug/tribune");
        assert_eq!(invocation("debug/tribune".as_ref()), invocation(&absolute));
    }

    #[test]
    fn the_suggested_commands_use_the_address_of_the_agent() {
        let sample = |name, fails| Sample { name, address: ([127, 0, 0, 1], 4000).into(), fails };
        let samples = [sample("web", false), sample("flaky", true)];
        let config = |flags: &str| {
            let words: Vec<String> = flags.split(' ').map(str::to_owned).collect();
            load(&parse_agent_args(&words).unwrap(), &Machine).unwrap().config
        };
        let shown = text("tribune", ADDRESS_DEFAULT, &config("-dev -dns-port=-1"), &samples);
        assert!(shown.contains("  web    http://127.0.0.1:4000/\n"), "{shown}");
        assert!(
            shown.contains("  flaky  http://127.0.0.1:4000/, fails for 5 s of 15\n"),
            "{shown}"
        );
        assert!(!shown.contains("export") && !shown.contains("dig"), "{shown}");
        assert!(shown.contains("\nWeb UI:   http://127.0.0.1:8500/ui/\n"), "{shown}");
        let other = config("-dev -client=127.0.0.2 -dns-port=53 -domain=test -ui-content-path=/x/");
        let shown = text("tribune", "127.0.0.2:80", &other, &samples);
        assert!(shown.contains(" http://127.0.0.2:80/x/\n"), "{shown}");
        assert!(shown.contains("  export CONSUL_HTTP_ADDR=127.0.0.2:80\n"), "{shown}");
        assert!(shown.contains("  dig @127.0.0.2 -p 53 web.service.test SRV\n"), "{shown}");
    }
}
