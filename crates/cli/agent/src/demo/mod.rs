//! `demo`: runs an in-memory agent with sample services, traffic and keys. Everything stops when
//! the command exits. Consul has no such command. The `Fleet` is the set of small web servers that
//! play the instances of the sample services.
//!
//! Invariant: the demo writes only to its own agent, and prints its welcome only after that agent
//! has started.

mod content;
mod front_door;
mod instance;
mod mesh;
mod sample;
mod welcome;

use std::io::ErrorKind;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::ExitCode;

use serde_json::json;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tribune_cli_base::console::runtime;
use tribune_cli_base::{Command, Console, Failure, Run};
use tribune_client::{Client, Config};
use tribune_config::{Machine, load, parse_agent_args};
use tribune_os::net::sockets::listen_at;

use self::instance::Fleet;
use self::welcome::Shell;

pub const COMMAND: Command = Command {
    name: "demo",
    synopsis: "Runs an agent with sample services, traffic and keys",
    help: "
Runs an in-memory agent with a few small web servers that call each other
through the mesh. One of them is a canary, and another fails now and then. The
demo also sets up intentions, a load balancer, a front door, a prepared query,
and keys with a history.

The demo prints the address of the web UI and some commands to try. Everything
stops when you interrupt it. It accepts the same flags as the agent, but logs
only errors unless you set -log-level.

    $ {program} demo
    $ {program} demo -log-level=info
    $ {program} demo -http-port=18500 -dns-port=18600 -server-port=18300 \\
        -serf-lan-port=18301 -serf-wan-port=-1
",
    run: Run::Agent(run),
    ..Command::LOCAL
};

fn run(console: &mut Console, user_flags: &[String]) -> Result<(), Failure> {
    let cannot_start = |error| Failure::text(format!("The demo cannot start: {error}"));
    let fleet = Fleet::open().map_err(cannot_start)?;
    // The demo syncs its KV keys to files in a temporary directory. A container may have no
    // writable directory, and the demo then runs without those files.
    let sync_folder = tempfile::Builder::new()
        .prefix("tribune-demo-")
        .tempdir()
        .ok();
    // The user's flags come last, so that they override the demo's.
    let mut flags = agent_flags(&fleet, sync_folder.as_ref().map(|folder| folder.path()));
    flags.extend_from_slice(user_flags);
    let args = parse_agent_args(&flags).map_err(Failure::of_flag_error)?;
    let config = load(&args, &Machine)
        .map_err(|errors| Failure::multiline(errors.to_string()))?
        .config;
    let Some(http) = config.network.http.first().map(ToString::to_string) else {
        return Err(Failure::text(
            "The demo needs an HTTP port: choose one with -http-port.",
        ));
    };
    // Check the port here, because the agent would silently wait several seconds for it.
    if is_in_use(&http) {
        let program = console.program();
        return Err(Failure::text(format!(
            "Another program is listening on {http}. Stop it, or choose other ports: see \
             `{program} demo -help`."
        )));
    }
    let welcome = welcome::text(&Shell::of_process(console), &http, &config, &fleet);
    let agent = Agent::spawn(flags).map_err(cannot_start)?;
    runtime()?.block_on(serve(console, agent, &http, &fleet, &welcome))
}

/// Returns the agent flags that the demo needs. If `files` is given, the agent syncs the demo's
/// keys to that directory.
fn agent_flags(fleet: &Fleet, files: Option<&Path>) -> Vec<String> {
    let listen = format!("listen = \"127.0.0.1:{}\"", fleet.balancer_port);
    let mut flags = vec![
        "-dev".to_owned(),
        "-log-level=error".to_owned(),
        "-hcl=connect { run_sidecars = true }".to_owned(),
        format!("-hcl=load_balancer {{ service = \"web\" {listen} allow_on_server = true }}"),
        format!("-hcl={}", front_door::settings(fleet.front_door_port)),
    ];
    if let Some(folder) = files.and_then(Path::to_str) {
        let prefix = json!(content::KEY_PREFIX);
        let folder = json!(folder);
        flags.push(format!(
            "-hcl=sync {{ prefix = {prefix} folder = {folder} }}"
        ));
    }
    flags
}

/// Returns true if another program listens at the address of the HTTP API.
fn is_in_use(http: &str) -> bool {
    match http.strip_prefix("unix://") {
        Some(path) => UnixStream::connect(path).is_ok(),
        None => listen_at(http).is_err_and(|error| error.kind() == ErrorKind::AddrInUse),
    }
}

/// The demo's agent, which runs on its own thread. If it fails, it prints the reason itself.
struct Agent {
    /// Completes once the agent has started, and fails if it never does.
    ready: oneshot::Receiver<()>,
    ended: oneshot::Receiver<ExitCode>,
}

impl Agent {
    fn spawn(flags: Vec<String>) -> std::io::Result<Agent> {
        let (send_ready, ready) = oneshot::channel();
        let (send_end, ended) = oneshot::channel();
        let run = move || send_end.send(tribune_agent::run_embedded(&flags, send_ready));
        std::thread::Builder::new()
            .name("agent".to_owned())
            .spawn(run)?;
        Ok(Agent { ready, ended })
    }
}

/// Runs the web servers of the demo's example services, fills the agent with data, and sends
/// traffic until the agent stops.
async fn serve(
    console: &mut Console,
    Agent { ready, mut ended }: Agent,
    http: &str,
    fleet: &Fleet,
    welcome: &str,
) -> Result<(), Failure> {
    let mut tasks = JoinSet::new();
    fleet
        .serve(&mut tasks)
        .map_err(|error| Failure::text(format!("cannot start a sample service: {error}")))?;
    let request_failed = |error| Failure::text(format!("the agent at {http}: {error}"));
    let client = Client::new(Config::new(http)).map_err(request_failed)?;
    let demo = async {
        if ready.await.is_ok() {
            content::write(&client, fleet).await?;
            console.print(welcome);
            tokio::join!(
                mesh::call_forever(&client, fleet),
                front_door::visit_forever(fleet.front_door_port)
            );
        }
        Ok(())
    };
    // An error in the demo ends the command at once. Otherwise it ends when the agent does.
    let exit_code = tokio::select! {
        result = demo => {
            result.map_err(request_failed)?;
            ended.await
        }
        exit_code = &mut ended => exit_code,
    };
    if exit_code == Ok(ExitCode::SUCCESS) {
        Ok(())
    } else {
        Err(Failure::code(1))
    }
}
