//! `run`: starts a program with keys as environment variables, and restarts it when they change. It
//! also sends the agent a status for each prefix, which says what version of the keys the program
//! runs with, or why it could not be given the latest one. Commands such as `kv applied` and `kv
//! push -wait` rely on those statuses.
//!
//! `Runner::supervise` waits for signals, for the program's exit, and for changed keys, which it
//! hands to `Runner::update`. A newly started program is *on trial* for one `-interval`: its values
//! count as applied only if it is still running after that time.
//!
//! Invariant: if the keys cannot be converted to variables, the running program is left alone.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ffi::OsStr;
use std::io::{self, IsTerminal as _};
use std::os::unix::ffi::OsStrExt as _;
use std::process::ExitStatus;
use std::time::Duration;

use tokio::process::Child;
use tokio::time::{Instant, sleep_until, timeout};
use tribune_api::push::SyncStatus;
use tribune_cli_base::console::runtime;
use tribune_cli_base::signals::{Signals, exit_code};
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, WordRule};
use tribune_client::io_text;
use tribune_file_sync::folder::Files;
use tribune_file_sync::inputs::{Inputs, ReadError};
use tribune_file_sync::{HeldKeys, LostKey, folder_prefix, hash, shortened, signal_named};
use tribune_os::posix::Signal;
use tribune_os::process::limits::ENVIRONMENT_BYTES_MAX;
use tribune_os::process::{Interrupt, Processes, is_linker_variable};

use super::report::{Reporter, fetch};

pub const COMMAND: Command = Command {
    name: "run",
    synopsis: "Runs a program with keys as environment variables",
    arguments: "[options] -- PROGRAM [ARGUMENTS]",
    help: "
Starts a program with one environment variable for each key below a prefix.
For example, with the prefix app/, the key app/db/host becomes DB_HOST. When
the keys change, the program is restarted.

    $ {program} run -prefix=app/ -- ./server -port=8080

Signals are forwarded to the program. When the program exits, the command
exits with the same code.
",
    flags: &[
        Flag::list(
            "allow",
            "Let a key set this variable, even if it is a protected one such as PATH or \
             LD_PRELOAD; may be repeated.",
        ),
        Flag::text(
            "interval",
            "The minimum time between two restarts; 1s by default.",
        ),
        Flag::bool("once", "Read the keys once, and never restart the program."),
        Flag::list(
            "prefix",
            "The prefix of the keys; may be repeated. If two prefixes set the same variable, the \
             last one wins.",
        ),
        Flag::text(
            "signal",
            "Send this signal on a change, such as HUP, and do not restart.",
        ),
        Flag::text(
            "timeout",
            "How long to wait after SIGTERM before sending SIGKILL at a restart; 30s by default.",
        ),
    ],
    word_rule: WordRule::Program,
    run: Run::Flags(run),
    ..Command::FOR_AGENT
};

/// The maximum size in bytes that Linux allows for a single environment variable.
///
/// Source: the manual page execve(2).
const VARIABLE_BYTES_MAX: usize = 128 << 10;
const INTERVAL_DEFAULT: Duration = Duration::from_secs(1);
const STOP_TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);
const ENDING_SIGNALS: [Signal; 3] = [Signal::INT, Signal::TERM, Signal::QUIT];
/// How long to wait for the child program's processes to end after sending them SIGKILL. The wait
/// needs a limit, because the program may have started a process as another user, for example with
/// `sudo`, and we cannot kill that process.
const KILL_TIME_MAX: Duration = Duration::from_secs(1);

/// Why the child program cannot be run with the latest values of the keys as its environment.
#[derive(Debug, thiserror::Error)]
enum RunError {
    #[error("{0}")]
    Refused(String),
    #[error("cannot start {program}: {}", io_text(error))]
    Start {
        program: String,
        error: std::io::Error,
    },
    #[error("{0:?} contains a NUL byte, or is larger than 128 KiB")]
    InvalidValue(String),
    #[error("{other:?} and {key:?} both map to the variable {name}")]
    SameVariable {
        other: String,
        key: String,
        name: String,
    },
    #[error("the variables exceed {} MiB", ENVIRONMENT_BYTES_MAX as f64 / f64::from(1 << 20))]
    TooLarge,
}

/// The values of environment variables, by name. This reuses the map of file contents from the
/// folder sync, so that its `hash` function works on variables too.
type Variables = Files;

/// The running child program.
struct Program {
    child: Child,
    /// The child together with every process that it has started.
    processes: Processes,
}

/// How the command ends.
struct Ending {
    result: Result<(), Failure>,
    /// True if the child program could not be started, or has failed without being told to stop.
    has_program_failed: bool,
}

impl Ending {
    /// The `run` command exits with `result`, for a reason other than a failure of the child
    /// program.
    fn without_program_failure(result: Result<(), Failure>) -> Ending {
        Ending {
            result,
            has_program_failed: false,
        }
    }
}

/// What the command does after it has handled a change of the keys.
enum AfterUpdate {
    Continue,
    /// Exit, because a signal asked for that during the restart of the child program.
    Exit,
}

/// The environment variables for the child program, computed from the latest KV keys. `held`
/// records the names of those keys and the cluster that they came from.
struct NewValues {
    variables: Variables,
    held: HashMap<String, HeldKeys>,
}

/// Keeps the child program running with the latest values of the keys.
struct Runner<'a> {
    flags: &'a Parsed,
    /// Watches the keys under the prefixes.
    inputs: Inputs,
    /// One status for each KV prefix, in the order of the `-prefix` flags. It tells the local agent
    /// which values of those keys the child program is running with.
    statuses: Vec<SyncStatus>,
    /// The signal that announces a change to the child program. `None` means to restart it instead.
    change_signal: Option<Signal>,
    /// The time from SIGTERM to SIGKILL when the child program is stopped.
    stop_timeout: Duration,
    /// `None` before the first start, and briefly during a restart or at the end.
    program: Option<Program>,
    /// The environment variables, by name, as of the last change that was handled by starting the
    /// child program or by sending it the signal from `-signal`.
    variables: Variables,
    /// For each prefix, the names of the keys from which `variables` was computed, and the id of
    /// the cluster that they came from. If a key later disappears and the id has changed, the
    /// cluster was rebuilt, and the key may have been lost rather than deleted.
    held: HashMap<String, HeldKeys>,
    /// True during the first `-interval` after the child program starts. Bad KV values may make the
    /// program exit at once, so they are reported to the agent as applied only after this time.
    is_on_trial: bool,
    /// Set if the user has killed the child program with Ctrl-C. The terminal sends that signal
    /// only to the program in its foreground, so a script that runs this command has not received
    /// it. We forward the signal to the script just before we exit.
    ctrl_c_to_forward: Option<Interrupt>,
}

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    if flags
        .list("prefix")
        .iter()
        .any(|prefix| prefix.trim().is_empty())
    {
        return Err(Failure::with_usage(super::EMPTY_PREFIX));
    }
    let prefixes: Vec<_> = flags
        .list("prefix")
        .iter()
        .map(|prefix| folder_prefix(prefix))
        .collect();
    let program = match flags.words.first() {
        Some(program) if !prefixes.is_empty() => program,
        _ => return Err(Failure::with_usage("Specify -prefix and a program")),
    };
    let signal = flags.text("signal").map(signal_named).transpose();
    let change_signal = signal.map_err(|why| Failure::with_usage(why.to_string()))?;
    let interval = flags.duration("interval")?.unwrap_or(INTERVAL_DEFAULT);
    let stop_timeout = flags.duration("timeout")?.unwrap_or(STOP_TIMEOUT_DEFAULT);
    let client = console.client(flags)?;
    let name = format!("{program} ({})", std::process::id());
    let status = |prefix: &String| SyncStatus {
        name: name.clone(),
        prefix: prefix.clone(),
        ..Default::default()
    };
    let statuses = prefixes.iter().map(status).collect();
    let inputs = Inputs::new(fetch(&client), prefixes);

    let mut runner = Runner {
        flags,
        inputs,
        statuses,
        change_signal,
        stop_timeout,
        program: None,
        variables: Variables::new(),
        held: HashMap::new(),
        is_on_trial: false,
        ctrl_c_to_forward: None,
    };
    runtime()?.block_on(async {
        let reporter = Reporter::start(&client);
        let Ending {
            result,
            has_program_failed,
        } = runner.supervise(console, &reporter, interval).await;
        reporter.set(runner.reported());
        reporter.end(has_program_failed).await;
        if let Some(interrupt) = runner.ctrl_c_to_forward.take() {
            interrupt.pass_on();
        }
        result
    })
}

impl Runner<'_> {
    /// Returns the reports that tell the agent which values of the KV keys the child program is
    /// running with. With `-once`, the program does not follow changes to the keys, so nothing is
    /// reported.
    fn reported(&self) -> Vec<SyncStatus> {
        if self.flags.bool("once") {
            Vec::new()
        } else {
            self.statuses.clone()
        }
    }

    /// Runs the child program, and restarts it when the keys change, until `run` has to exit.
    /// At least `interval` passes between two restarts.
    async fn supervise(
        &mut self,
        console: &mut Console,
        reporter: &Reporter,
        interval: Duration,
    ) -> Ending {
        let mut signals = match Signals::listen() {
            Ok(signals) => signals,
            Err(failure) => return Ending::without_program_failure(Err(failure)),
        };
        // The time at which `interval` has passed since the last update. Changes of the keys wait
        // until then, so that frequent writes do not restart the program constantly. A newly
        // started program must also keep running until then for its values to count as applied.
        let mut interval_ends_at = Instant::now();
        // True once a signal to exit has been forwarded to the program.
        let mut was_told_to_stop = false;
        loop {
            reporter.set(self.reported());
            let Runner {
                inputs,
                program,
                flags,
                is_on_trial,
                ..
            } = &mut *self;
            let has_program = program.is_some();
            let keeps_first_values = has_program && flags.bool("once");
            let follows_keys = !was_told_to_stop && !keeps_first_values;
            let program_exited = async { program.as_mut()?.child.wait().await.ok() };
            let keys_changed = async {
                sleep_until(interval_ends_at).await;
                inputs.changed().await;
            };
            tokio::select! {
                biased;
                signal = next_signal(&mut signals, has_program) => {
                    let Some(program) = &self.program else {
                        return Ending::without_program_failure(Err(Failure::code(1)));
                    };
                    forward_signal(&program.processes, signal);
                    was_told_to_stop |= ENDING_SIGNALS.contains(&signal);
                }
                // This branch is disabled while no program runs.
                Some(status) = program_exited => {
                    return self.end_after_exit(status, was_told_to_stop).await;
                }
                // The newly started program has run for a whole `interval`, so tell the agent that
                // its values are applied. This branch comes before the next one, so that a steady
                // stream of key changes cannot keep postponing that report.
                () = sleep_until(interval_ends_at), if *is_on_trial => self.record_applied(),
                () = keys_changed, if follows_keys => {
                    match self.update(console, &mut signals).await {
                        Ok(AfterUpdate::Continue) => {}
                        Ok(AfterUpdate::Exit) => return Ending::without_program_failure(Ok(())),
                        Err(why) => return self.end_after_failed_start(&why),
                    }
                    if self.program.is_some() {
                        interval_ends_at = Instant::now() + interval;
                    }
                }
            }
        }
    }

    /// Records why the child program could not be started, and says how `run` ends.
    fn end_after_failed_start(&mut self, why: &RunError) -> Ending {
        self.record_no_program(&why.to_string());
        Ending {
            result: Err(Failure::text(format!("Error! {why}"))),
            has_program_failed: true,
        }
    }

    /// Cleans up after the child program has exited, and says how `run` ends. `was_told_to_stop` is
    /// true if a signal to exit has been forwarded to the program.
    async fn end_after_exit(&mut self, status: ExitStatus, was_told_to_stop: bool) -> Ending {
        let processes = self.program.as_ref().map(|program| &program.processes);
        // A likely Ctrl-C, such as the exit code 130, is no failure of the program. Forwarding the
        // Ctrl-C to the script that runs this command needs certainty: the signal itself must have
        // killed the program.
        let is_ctrl_c_likely = processes.is_some_and(|group| group.was_interrupted(status));
        self.ctrl_c_to_forward = processes.and_then(|group| group.interrupt(status));
        self.stop().await;
        // Even a successful exit is recorded as a failure, because nothing uses the values any
        // more. Otherwise `kv applied` would still count this node as up to date.
        self.record_no_program(&format!("the program has exited ({status})"));
        let has_program_failed = !was_told_to_stop && !is_ctrl_c_likely && !status.success();
        Ending {
            result: exit(status),
            has_program_failed,
        }
    }

    /// Reacts to changed keys by restarting the child program with new variables, or by sending it
    /// the signal from `-signal`.
    async fn update(
        &mut self,
        console: &mut Console,
        signals: &mut Signals,
    ) -> Result<AfterUpdate, RunError> {
        let Some(NewValues { variables, held }) = self.read_new_values(console)? else {
            return Ok(AfterUpdate::Continue);
        };
        match (&self.program, self.change_signal) {
            (Some(_), _) if variables == self.variables => {}
            (Some(program), Some(signal)) => program.processes.send(signal),
            _ => {
                self.stop().await;
                if has_pending_ending_signal(signals).await {
                    return Ok(AfterUpdate::Exit);
                }
                self.is_on_trial = true;
                let started = start(&self.flags.words, &variables);
                let failed = |error| RunError::Start {
                    program: self.flags.words[0].clone(),
                    error,
                };
                self.program = Some(started.map_err(failed)?);
            }
        }
        self.variables = variables;
        self.held = held;
        if !self.is_on_trial {
            self.record_applied();
        }
        Ok(AfterUpdate::Continue)
    }

    /// Converts the latest keys to environment variables. Returns `None` if they cannot be used
    /// yet, so that the child program should stay as it is.
    ///
    /// Refused access and invalid keys are an `Err`, which ends the command, only before the first
    /// start of the program. Later they are printed and reported, and the program keeps running.
    fn read_new_values(&mut self, console: &mut Console) -> Result<Option<NewValues>, RunError> {
        let is_first_start = self.program.is_none();
        // `inputs` can also watch services in the catalog, but this command reads only keys.
        let no_services = BTreeSet::new();
        if let Some(error) = self.inputs.error(&no_services).cloned() {
            if error.is_refusal && is_first_start {
                return Err(RunError::Refused(error.text));
            }
            console.error(&format!("Error! {}", error.text));
            self.record_read_error(&error);
            return Ok(None);
        }
        if !self.inputs.is_complete() {
            return Ok(None);
        }
        let Some(held) = self.held_keys_unless_lost(console) else {
            return Ok(None);
        };
        let variables = match self.variables_from_keys(console) {
            Ok(variables) => variables,
            Err(why) if is_first_start => return Err(why),
            Err(why) => {
                console.error(&format!("Error! {why}. The program keeps its variables"));
                self.record_failure(&why.to_string());
                return Ok(None);
            }
        };
        Ok(Some(NewValues { variables, held }))
    }

    /// Returns the new value for `self.held`, or `None` if a key has vanished and no server
    /// confirms that it was deleted. The cluster may then have lost its data, so the program should
    /// keep its current environment variables.
    fn held_keys_unless_lost(
        &mut self,
        console: &mut Console,
    ) -> Option<HashMap<String, HeldKeys>> {
        let by_prefix = self.inputs.keys.iter().map(|(prefix, keys)| {
            let before = self.held.get(prefix).cloned().unwrap_or_default();
            Ok((prefix.clone(), before.replaced_by(keys.held())?))
        });
        let held: Result<_, LostKey> = by_prefix.collect();
        // Tell the operator if the cluster seems to have lost a key. The other error,
        // `LostKey::Unconfirmed`, only lasts until a server answers, so it is not printed.
        if let Err(why @ LostKey::Lost(_)) = &held {
            // The message in `why` ends by asking the operator to restore the lost KV keys. The
            // words "until then" below depend on that ending.
            let why = format!(
                "{why}. The program keeps its variables until then, or until you restart it"
            );
            console.error(&format!("Error! {why}"));
            self.record_failure(&why);
        }
        held.ok()
    }

    /// Records that the child program is running with the values in `inputs`, in the statuses that
    /// are sent to the agent.
    ///
    /// For a newly started program, this is called only after it has survived one `-interval`.
    /// `supervise` does not update `inputs` during that time, so they are still the values with
    /// which the program was started.
    fn record_applied(&mut self) {
        self.is_on_trial = false;
        for status in &mut self.statuses {
            status.applied = self
                .inputs
                .keys
                .get(&status.prefix)
                .map(|keys| keys.version.clone());
            status.hash = hash(&self.variables);
            status.failed = None;
            status.error = String::new();
        }
    }

    /// Records that the latest values of the keys could not be given to the child program, or made
    /// it fail. The agent is sent `why` as the error.
    fn record_failure(&mut self, why: &str) {
        for status in &mut self.statuses {
            status.failed = self
                .inputs
                .keys
                .get(&status.prefix)
                .map(|keys| keys.version.clone());
            status.error = shortened(why);
        }
    }

    /// Records in the statuses for the agent that the keys could not be read. If the read was
    /// refused, the statuses also say that this process cannot apply any version of the keys. After
    /// a temporary error they do not say so, because a retry may succeed.
    fn record_read_error(&mut self, error: &ReadError) {
        for status in &mut self.statuses {
            status.failed = error.version();
            status.error = shortened(&error.text);
        }
    }

    /// Records a failure that has left no child program running. The next report to the agent then
    /// says that this process is not using any version of the KV keys.
    fn record_no_program(&mut self, why: &str) {
        self.record_failure(why);
        for status in &mut self.statuses {
            status.applied = None;
        }
    }

    /// Converts the keys to environment variables. A later prefix overrides an earlier one.
    fn variables_from_keys(&self, console: &mut Console) -> Result<Variables, RunError> {
        let mut variables = Variables::new();
        for SyncStatus { prefix, .. } in &self.statuses {
            let mut key_by_variable = BTreeMap::new();
            let Some(input) = self.inputs.keys.get(prefix) else {
                continue;
            };
            for (relative_key, value) in &input.values {
                let name = variable_name(relative_key);
                let key = format!("{prefix}{relative_key}");
                let loads_code = name == "PATH" || is_linker_variable(&name);
                if loads_code && !self.flags.list("allow").contains(&name) {
                    console.error(&format!("The key {key:?} is ignored without -allow={name}"));
                    continue;
                }
                // The kernel stores `NAME=value` and a terminating NUL byte.
                let variable_bytes = name.len() + value.len() + 2;
                if value.contains(&0) || variable_bytes > VARIABLE_BYTES_MAX {
                    return Err(RunError::InvalidValue(key));
                }
                if let Some(other) = key_by_variable.insert(name.clone(), key.clone()) {
                    return Err(RunError::SameVariable { other, key, name });
                }
                variables.insert(name, value.slice_ref(without_file_marks(value)));
            }
        }
        if variables.is_empty() && self.program.is_none() {
            console.error("No key maps to a variable: check -prefix");
        }
        let bytes: usize = variables
            .iter()
            .map(|(name, value)| name.len() + value.len())
            .sum();
        if bytes > ENVIRONMENT_BYTES_MAX {
            Err(RunError::TooLarge)
        } else {
            Ok(variables)
        }
    }

    /// Stops the program and every process that it has started.
    async fn stop(&mut self) {
        let Some(Program {
            mut child,
            processes,
        }) = self.program.take()
        else {
            return;
        };
        processes.send(Signal::TERM);
        let ended = async {
            let _ = child.wait().await;
            processes.ended().await;
        };
        if timeout(self.stop_timeout, ended).await.is_err() {
            processes.send(Signal::KILL);
            let _ = child.wait().await;
            let _ = timeout(KILL_TIME_MAX, processes.ended()).await;
        }
    }
}

/// Waits for the next signal. While a child program runs, this includes the signals that are only
/// forwarded to it. Otherwise it waits only for signals that tell this process to exit.
async fn next_signal(signals: &mut Signals, has_program: bool) -> Signal {
    if has_program {
        signals.next_any().await
    } else {
        signals.next().await
    }
}

/// Returns true if a signal to exit has arrived already. It does not wait for one.
async fn has_pending_ending_signal(signals: &mut Signals) -> bool {
    while let Ok(signal) = timeout(Duration::ZERO, signals.next()).await {
        if ENDING_SIGNALS.contains(&signal) {
            return true;
        }
    }
    false
}

/// Passes a signal on to the child program. SIGINT and SIGQUIT usually come from the keyboard, so
/// they are skipped if the terminal has already sent them to the program.
fn forward_signal(processes: &Processes, signal: Signal) {
    let is_from_keyboard = [Signal::INT, Signal::QUIT].contains(&signal);
    let has_arrived_already = is_from_keyboard && processes.shares_interrupts();
    if !has_arrived_already {
        processes.send(signal);
    }
}

/// Removes a byte-order mark and a final line break. A value that was pushed from a file may have
/// them, but a variable should not.
fn without_file_marks(value: &[u8]) -> &[u8] {
    let text = value.strip_prefix("\u{feff}".as_bytes()).unwrap_or(value);
    text.strip_suffix(b"\r\n")
        .or(text.strip_suffix(b"\n"))
        .unwrap_or(text)
}

fn variable_name(key: &str) -> String {
    key.replace(|character: char| !character.is_ascii_alphanumeric(), "_")
        .to_ascii_uppercase()
}

fn start(words: &[String], variables: &Variables) -> io::Result<Program> {
    let mut command = tokio::process::Command::new(&words[0]);
    command.args(&words[1..]).envs(
        variables
            .iter()
            .map(|(name, value)| (name, OsStr::from_bytes(value))),
    );
    let (child, processes) = Processes::spawn(&mut command, io::stdin().is_terminal())?;
    Ok(Program { child, processes })
}

fn exit(status: ExitStatus) -> Result<(), Failure> {
    match exit_code(status) {
        0 => Ok(()),
        code => Err(Failure::code(code)),
    }
}
