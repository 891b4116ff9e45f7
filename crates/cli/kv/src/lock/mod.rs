//! `lock`: runs a program while it holds a lock, or a slot of a semaphore.
//!
//! The command acquires the lock, waits until no evicted holder can still be running, runs the
//! program, and releases the lock. An evicted holder is one that has lost the lock because its
//! key was deleted, and so may still be stopping its own program.
//!
//! Invariant: the lock is released only after the program has ended.
//!
//! Source: transcripts/cli/lock.txt; Consul 2.1 documentation, `consul lock`.

mod child;
mod evicted;
mod semaphore;
pub mod watchdog;

use std::time::Duration;

use tribune_api::session::SessionCreate;
use tribune_cli_base::console::runtime;
use tribune_cli_base::signals::Signals;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, WordRule};
use tribune_client::lock::LOCK_FLAGS;
use tribune_client::{Client, Error, LockGuard, io_text};
use tribune_os::clock::since_boot;

use self::child::ProgramEnd;
use self::evicted::EvictedHolders;
use self::semaphore::Slot;
use self::watchdog::STOP_TIME_AFTER_LOSS;

pub const COMMAND: Command = Command {
    name: "lock",
    synopsis: "Runs a program while it holds a lock",
    arguments: "[options] PREFIX PROGRAM...",
    help: "
Waits for the lock PREFIX/.lock, runs a program, and releases the lock when
the program exits. Signals are forwarded to the program. If the lock is lost,
the program gets SIGTERM, and SIGKILL a second later.

    $ {program} lock jobs/report ./report.sh
    $ {program} lock -n=3 -child-exit-code jobs/restart systemctl restart web
",
    flags: &[
        Flag::bool("child-exit-code", "Exit with 2 if the program fails."),
        Flag::uint(
            "monitor-retry",
            "Accepted for compatibility; it has no effect.",
        ),
        Flag::text(
            "n",
            "How many programs may hold the lock at the same time; 1 by default.",
        ),
        Flag::text(
            "name",
            "The name of the session that holds the lock. By default, a name is generated.",
        ),
        Flag::bool("pass-stdin", "Let the program read the standard input."),
        Flag::bool("shell", "Run the command with $SHELL; true by default."),
        Flag::text(
            "timeout",
            "Give up if the lock is not free within this time, such as 30s. By default, the \
             command waits indefinitely.",
        ),
        Flag::text("try", "The same as -timeout."),
        Flag::bool("verbose", "Show each step."),
    ],
    word_rule: WordRule::Program,
    run: Run::Flags(run),
    ..Command::FOR_SERVERS
};

const EXIT_CHILD_FAILED: u8 = 2;
const LOST_BEFORE_START: &str = "the lock was lost before the program could start";
/// If the command gives up on acquiring the lock, for example after Ctrl-C, a background task
/// destroys its session. The command gives that task this much time before it exits.
const CLEANUP_TIME: Duration = Duration::from_millis(300);

/// The lock or semaphore that the command asks for.
struct LockRequest {
    client: Client,
    /// The prefix of the lock's key. Unless it is empty, it ends with a slash.
    prefix: String,
    key: String,
    /// How many processes may hold the lock at a time. More than one makes it a semaphore.
    holders_max: usize,
    session_name: String,
    /// How long to wait for the lock. It is `Duration::MAX` if there is no timeout.
    wait_max: Duration,
}

/// What the command holds: an exclusive lock, or one slot of a semaphore.
enum Holding {
    Lock(Box<LockGuard>),
    Slot(Slot),
}

impl Holding {
    /// Waits until this process loses its lock, or its place among the holders of a semaphore.
    async fn lost(&self, request: &LockRequest) {
        match self {
            Holding::Lock(guard) => guard.lost().await,
            Holding::Slot(slot) => slot.lost(request).await,
        }
    }

    /// The time since boot at which the lock counts as lost, unless its session is renewed.
    fn lease_end(&self) -> Duration {
        match self {
            Holding::Lock(guard) => guard.lease_end(),
            Holding::Slot(slot) => slot.lease_end(),
        }
    }
}

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let holders_max = parse_holders_max(flags.text_or("n", "1"))?;
    let (given_prefix, words) = prefix_and_program(&flags.words)?;
    let timeout = flags.duration("timeout")?.or(flags.duration("try")?);
    let default_name = format!("Consul lock for '{}' at '{given_prefix}'", words.join(" "));
    let prefix = normalized_prefix(given_prefix);
    let request = LockRequest {
        client: console.client(flags)?,
        key: format!("{prefix}.lock"),
        prefix,
        holders_max,
        session_name: flags.text_or("name", &default_name).to_owned(),
        wait_max: timeout
            .filter(|time| !time.is_zero())
            .unwrap_or(Duration::MAX),
    };
    runtime()?.block_on(hold_and_run(console, flags, &request, words))
}

/// Splits `PREFIX [--] PROGRAM...` into the prefix and the words of the program.
fn prefix_and_program(arguments: &[String]) -> Result<(&String, &[String]), Failure> {
    let (prefix, words) = match arguments {
        [prefix, dashes, words @ ..] if dashes == "--" && !words.is_empty() => (prefix, words),
        [prefix, words @ ..] if words.first().is_some_and(|word| word != "--") => (prefix, words),
        _ => {
            return Err(Failure::text(
                "Key prefix and child command must be specified",
            ));
        }
    };
    if words[0].starts_with('-') {
        let flag = &words[0];
        return Err(Failure::text(format!(
            "{flag:?} is not read as a flag: flags come first, and a program's name cannot begin \
             with a dash"
        )));
    }
    Ok((prefix, words))
}

/// Removes empty and `.` segments from a prefix, and ends each other segment with a slash.
fn normalized_prefix(prefix: &str) -> String {
    prefix
        .split('/')
        .filter(|segment| !matches!(*segment, "" | "."))
        .flat_map(|segment| [segment, "/"])
        .collect()
}

fn parse_holders_max(text: &str) -> Result<usize, Failure> {
    let Ok(number) = text.parse::<isize>() else {
        return Err(Failure::text(format!(
            "invalid value {text:?} for flag -n: expected a number, as in -n=2"
        )));
    };
    if number <= 0 {
        return Err(Failure::text("Lock holder limit must be positive"));
    }
    Ok(number.unsigned_abs())
}

/// Acquires the lock, runs the program that `words` name, and releases the lock.
///
/// The first of these decides how the command exits: a Ctrl-C that has ended the program, a lost
/// lock or a failed release, and the program's own result.
async fn hold_and_run(
    console: &mut Console,
    flags: &Parsed,
    request: &LockRequest,
    words: &[String],
) -> Result<(), Failure> {
    let setup = describe_lock(request, flags);
    log_step(console, flags, &format!("Setting up {setup}"));
    log_step(console, flags, "Attempting lock acquisition");
    let mut signals = Signals::listen()?;
    let acquired = request.acquire(&mut signals).await;
    let has_given_up = !matches!(acquired, Ok(Some(_)));
    if has_given_up {
        tokio::time::sleep(CLEANUP_TIME).await;
    }
    let holding = acquired
        .map_err(|why| Failure::text(format!("Lock acquisition failed: {why}")))?
        .ok_or(Failure::text(
            "Shutdown triggered or timeout during lock acquisition",
        ))?;

    log_step(console, flags, "Starting handler");
    let kill_deadline = || holding.lease_end() + STOP_TIME_AFTER_LOSS;
    // This process may have been suspended since it got the lock. Do not start the program if the
    // lock may have expired in the meantime.
    let may_have_expired = since_boot() >= holding.lease_end();
    let (end, interrupt) = if may_have_expired {
        (ProgramEnd::LockLost, None)
    } else {
        match child::start(console, flags, words, kill_deadline()) {
            Ok(job) => child::run(job, &mut signals, holding.lost(request), kill_deadline).await,
            Err(error) => (
                ProgramEnd::Failed(format!("Error starting handler: {}", io_text(&error))),
                None,
            ),
        }
    };
    if let ProgramEnd::Failed(why) = &end {
        console.error(why);
    }

    log_step(console, flags, "Child terminated, releasing lock");
    let released = request.release(holding).await;
    match release_message(released, &end) {
        Ok(text) => log_step(console, flags, &text),
        // Print the error instead of returning it, so that the user's Ctrl-C is still passed on
        // below.
        Err(why) if interrupt.is_some() => console.error(&why),
        Err(why) => return Err(Failure::text(why)),
    }
    if let Some(interrupt) = interrupt {
        // Only the program received the signal of a key such as Ctrl-C. Send it to our own process
        // group too, so that a script that runs this command also stops. This call does not return.
        interrupt.pass_on();
    }
    exit_result(flags, &end)
}

/// Fails if the program has not succeeded and `-child-exit-code` is given.
fn exit_result(flags: &Parsed, end: &ProgramEnd) -> Result<(), Failure> {
    if *end != ProgramEnd::Succeeded && flags.bool("child-exit-code") {
        return Err(Failure::code(EXIT_CHILD_FAILED));
    }
    Ok(())
}

/// Names the lock or the semaphore for the output of `-verbose`.
fn describe_lock(request: &LockRequest, flags: &Parsed) -> String {
    match request.holders_max {
        1 => format!("lock at path: {}", request.key),
        limit => format!("semaphore (limit {limit}) at prefix: {}", flags.words[0]),
    }
}

/// Describes the result of releasing the lock. A lost lock is an error, whatever that result is.
fn release_message(released: Result<Cleanup, Error>, end: &ProgramEnd) -> Result<String, String> {
    if *end == ProgramEnd::LockLost {
        return Err("Lock lost: the program was terminated".to_owned());
    }
    match released {
        Ok(cleanup) => Ok(cleanup.message()),
        Err(why) => Err(format!("Lock release failed: {why}")),
    }
}

/// Prints a step of the command if `-verbose` is given.
fn log_step(console: &mut Console, flags: &Parsed, text: &str) {
    if flags.bool("verbose") {
        console.line(text);
    }
}

impl LockRequest {
    /// Waits until this process holds the lock, and may start its program. Returns `None` after a
    /// signal or the timeout.
    ///
    /// A previous holder may have lost the lock because someone deleted the lock's key. In that
    /// case, this function also gives that holder time to stop its own program, so that the two
    /// programs do not run at once.
    async fn acquire(&self, signals: &mut Signals) -> Result<Option<Holding>, Error> {
        let mut evicted = EvictedHolders::default();
        let holding = tokio::select! {
            biased;
            // If someone deletes the lock's key while we wait for the lock, the holder loses the
            // lock, but may still be running its command. `follow` records such holders, so that we
            // can wait below for their commands to stop before we start ours.
            never = evicted.follow(self) => match never {},
            holding = self.compete(signals) => holding?,
        };
        let Some(holding) = holding else {
            return Ok(None);
        };
        let given_up = tokio::select! {
            biased;
            _ = signals.next() => Ok(None),
            () = evicted.stopped(self) => return Ok(Some(holding)),
            () = holding.lost(self) => Err(Error::Invalid(LOST_BEFORE_START.to_owned())),
        };
        // If the release fails, the lock is freed when the session expires.
        let _ = self.release(holding).await;
        given_up
    }

    /// Waits until this process holds the lock. Returns `None` after a signal or the timeout.
    async fn compete(&self, signals: &mut Signals) -> Result<Option<Holding>, Error> {
        let session = SessionCreate {
            name: self.session_name.clone(),
            ..Default::default()
        };
        if self.holders_max > 1 {
            return Ok(Slot::acquire(self, session, signals)
                .await?
                .map(Holding::Slot));
        }
        let acquire = async {
            // Check that the agent is reachable first. `try_acquire` retries after errors, so with
            // a wrong address it would keep trying instead of failing at once.
            self.client.status().leader().await?;
            self.client
                .lock(&self.key)
                .session(session)
                .try_acquire(self.wait_max)
                .await
        };
        tokio::select! {
            biased;
            _ = signals.next() => Ok(None),
            guard = acquire => Ok(guard?.map(|guard| Holding::Lock(guard.into()))),
        }
    }

    /// Releases the lock or the slot, and deletes the key unless somebody else uses it.
    async fn release(&self, holding: Holding) -> Result<Cleanup, Error> {
        match holding {
            Holding::Slot(slot) => return slot.release(self).await,
            Holding::Lock(guard) => guard.release().await?,
        }
        match self.delete_unused_key().await {
            // The lock was released above, and only deleting its key has failed. That is harmless,
            // because the next holder can use the existing key.
            Err(error) if error.is_transient() => Ok(Cleanup::Failed(error)),
            result => result,
        }
    }

    async fn delete_unused_key(&self) -> Result<Cleanup, Error> {
        let Some(pair) = self.client.kv().get(&self.key).await? else {
            return Ok(Cleanup::KeyDeleted);
        };
        let is_free = pair.session.is_empty() && pair.flags == LOCK_FLAGS;
        if !is_free {
            return Ok(Cleanup::KeyInUse);
        }
        let kv = self.client.kv();
        let is_deleted = kv.delete_cas(&self.key, pair.modify_index).await?;
        if is_deleted {
            Ok(Cleanup::KeyDeleted)
        } else {
            Ok(Cleanup::KeyInUse)
        }
    }
}

/// The result of trying to delete the key `.lock` after releasing a lock or a semaphore.
enum Cleanup {
    KeyDeleted,
    KeyInUse,
    Failed(Error),
}

impl Cleanup {
    fn message(&self) -> String {
        match self {
            Cleanup::KeyDeleted => "Cleanup succeeded".to_owned(),
            Cleanup::KeyInUse => "Cleanup aborted, lock in use".to_owned(),
            Cleanup::Failed(error) => format!("Cleanup aborted, but the lock is released: {error}"),
        }
    }
}
