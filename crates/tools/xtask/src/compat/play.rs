//! Plays one transcript against a new agent, in order, and lists the differences of each exchange.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Context, Result, ensure};
use tribune_testkit::recording::{Bindings, Client, Exchange, Transcript, compare, expand};
use tribune_testkit::{Agent, AgentCommand, wait_until};

use crate::workspace;

/// The result of one exchange.
#[derive(Debug)]
pub struct Outcome {
    pub number: usize,
    /// Where it starts in the file.
    pub line: usize,
    pub title: String,
    pub differences: Vec<String>,
}

/// Plays the whole file. An agent that does not start fails every exchange.
pub fn play(program: &Path, transcript: &Transcript) -> Vec<Outcome> {
    let outcome = |exchange: &Exchange, differences| Outcome {
        number: exchange.number,
        line: exchange.line,
        title: exchange.request.title(),
        differences,
    };
    let mut player = match Player::start(program, transcript) {
        Ok(player) => player,
        Err(error) => {
            let failed = |exchange| outcome(exchange, vec![format!("{error:#}")]);
            return transcript.exchanges.iter().map(failed).collect();
        }
    };
    let mut bindings = Bindings::default();
    bindings.ports.clone_from(&player.ports);
    let mut outcomes = Vec::new();
    for exchange in &transcript.exchanges {
        thread::sleep(exchange.wait);
        let (request, unknown) = exchange.request.filled(&bindings);
        let answer = player.client.send(&request);
        let mut differences = compare(exchange, &answer, &mut bindings);
        if !differences.is_empty() && !unknown.is_empty() {
            differences.push(format!("sent without a value for {}", unknown.join(", ")));
        }
        // The next exchanges expect closed ports, which may take longer than the recorded pause.
        if stops_agent(exchange)
            && differences.is_empty()
            && let Err(error) = player.agent.process.wait()
        {
            differences.push(format!("{error:#}"));
        }
        outcomes.push(outcome(exchange, differences));
    }
    outcomes
}

/// Consul's default. With the second that some random requests ask for, the later answers would
/// depend on the machine's speed.
const RECORDED_MINIMUM: &str = r#"-hcl=check_deregister_interval_min = "1m""#;

/// Both programs start a check at a random time. In the recordings, only checks with an interval of
/// one second have run before their status is read.
const LATE_FIRST_RUNS: &str = r#"-hcl=check_first_run_delay = "1m""#;

/// The recordings ended before the agent had written its own coordinate.
const LATE_COORDINATE: &str = r#"-hcl=sync_coordinate_interval_min = "1h""#;

/// The time in which a server changes its tags and compares its node. It gives no sign of that.
const OWN_NODE_SETTLES_AFTER: Duration = Duration::from_secs(1);

/// A new agent. Its folder has its log, the program under the name `consul`, and `work`: the
/// transcript's files, among which the command line runs.
struct Player {
    agent: Agent,
    ports: BTreeMap<&'static str, u16>,
    client: Client,
}

impl Player {
    fn start(program: &Path, transcript: &Transcript) -> Result<Self> {
        let folder = workspace::target()
            .join("compat")
            .join(transcript.name.replace('/', "-"));
        workspace::empty_folder(&folder.join("work"))?;
        let consul = folder.join("consul");
        // A link of an earlier run may lead to another program.
        let _ = fs::remove_file(&consul);
        std::os::unix::fs::symlink(program, &consul)?;
        for (name, text) in &transcript.files {
            let path = folder.join("work").join(name);
            fs::create_dir_all(path.parent().context("a file without a folder")?)?;
            fs::write(path, expand(text))?;
        }
        let command = AgentCommand::dev(&consul).folder(&folder);
        let command = command
            .config(&transcript.config.join("\n"))
            .arg(RECORDED_MINIMUM)
            .arg(LATE_FIRST_RUNS)
            .arg(LATE_COORDINATE);
        let command = transcript
            .args
            .iter()
            .fold(command, |command, argument| command.arg(argument));
        let agent = command.start()?;
        // Some requests name an index of the recorded agent. Without this refused write, one of
        // them would be that of a key here. It changes nothing else, and some agents accept no
        // writes at all.
        let _ = agent.put("/v1/kv/none?cas=1", "");
        if transcript.name.starts_with("random/catalog") {
            settle_own_node(&agent)?;
        }
        if transcript.exchanges.iter().any(reads_shape_of_metrics) {
            wait_for_timed_request(&agent)?;
        }
        let http = command.http();
        let dns = command.dns();
        let folder = folder.join("work");
        let client = Client {
            http,
            dns,
            program: consul,
            folder,
        };
        Ok(Self {
            agent,
            ports: command.ports,
            client,
        })
    }
}

/// A server repairs its own node in the catalog whenever its tags change, which would undo the
/// random requests that overwrite this node. The last such change follows the first data of a user,
/// so a key is written to cause it before the recording begins.
fn settle_own_node(agent: &Agent) -> Result<()> {
    agent.put("/v1/kv/first-data", "")?;
    thread::sleep(OWN_NODE_SETTLES_AFTER);
    Ok(())
}

fn stops_agent(exchange: &Exchange) -> bool {
    exchange.request.title() == "CLI leave"
}

fn reads_shape_of_metrics(exchange: &Exchange) -> bool {
    exchange.modes.types
        && exchange
            .request
            .title()
            .starts_with("GET /v1/agent/metrics")
}

/// Waits until the metrics show the time of a request, as the recorded ones do. They describe the
/// last interval, and the first one may have ended before any request.
fn wait_for_timed_request(agent: &Agent) -> Result<()> {
    wait_until("the metrics show a request", || {
        let metrics = agent.get("/v1/agent/metrics")?;
        ensure!(metrics.contains("consul.api.http"), "they are {metrics}");
        Ok(())
    })?;
    Ok(())
}
