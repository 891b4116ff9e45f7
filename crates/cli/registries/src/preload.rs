//! What `eureka preload` and `nacos preload` share: their flags, and their rounds of copying.
//!
//! A copy is registered like any other instance, and the command renews its lease. An application
//! that registers with Tribune takes the place of its copy, and the command then leaves it alone.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use tokio::time::{Instant, sleep_until, timeout};
use tribune_cli_base::console::runtime;
use tribune_cli_base::signals::Signals;
use tribune_cli_base::{Console, Failure, Flag, Parsed, failed};
use tribune_client::outside::read_text;
use tribune_client::tls::Credentials;

use crate::server::{Server, ServerError};

/// The time from the start of one round to the next.
const ROUND_INTERVAL: Duration = Duration::from_secs(5);
/// A round waits only this long for the old server, so that the leases do not end meanwhile.
const LIST_TIME_MAX: Duration = Duration::from_secs(8);
/// After this time, a request to Tribune is sent to its next address.
const WRITE_TIME_MAX: Duration = Duration::from_secs(8);
/// A server that has restarted answers before its clients have registered again. For this time
/// after a failed round, the copies of the instances that it does not list are kept.
const RECOVERY_TIME: Duration = Duration::from_secs(60);
/// A copy gets at least this lease, whatever its application has chosen, so that it lasts from one
/// round to the next.
pub const LEASE_MIN_S: u64 = 30;
/// The key in the metadata that tells a copy from an application's own registration.
pub const COPY_KEY: &str = "tribune.preloaded";
pub const REQUESTS_AT_ONCE_MAX: usize = 16;

pub const TOKEN_FLAG: Flag = Flag::text(
    "token-file",
    "File with a token that may write all services and read all nodes. The default is the token \
     in CONSUL_HTTP_TOKEN.",
);
pub const CA_FLAG: Flag = Flag::text(
    "ca-file",
    "File with the CA certificates of both servers, if they use HTTPS. For Tribune, the default \
     is the file in CONSUL_CACERT.",
);
pub const ONCE_FLAG: Flag = Flag::bool(
    "once",
    "Copy the instances once, and exit. Copies that have a lease leave when it ends.",
);

/// The details of one protocol.
pub struct Defaults {
    /// The path of the protocol's routes, if an address has none.
    pub path: &'static str,
    pub tribune_address: &'static str,
    /// The environment variable that may hold the password of the old server.
    pub password_variable: &'static str,
}

pub struct Servers {
    pub old: Server,
    /// Its password is the secret of a token.
    pub tribune: Server,
}

/// Copies the instances of one protocol.
pub trait Copier {
    type Instance;

    /// Lists the instances of the old server.
    async fn list(&self) -> Result<Vec<Self::Instance>, ServerError>;

    /// Registers or renews an instance in Tribune.
    async fn copy(&self, instance: &Self::Instance) -> Result<(), ServerError>;

    /// Finds the copies without a lease that an earlier run has left, so that they can vanish too.
    async fn adopt_earlier_copies(&self) -> Result<(), ServerError> {
        Ok(())
    }

    /// Returns the instances that were copied earlier, and that are not in `listed`.
    fn vanished(&self, listed: &[Self::Instance]) -> Vec<Self::Instance>;

    /// Deregisters a copy, unless its application has taken its place, and forgets it.
    async fn remove(&self, instance: &Self::Instance) -> Result<(), ServerError>;
}

impl Servers {
    pub fn of(console: &Console, flags: &Parsed, defaults: &Defaults) -> Result<Servers, Failure> {
        flags.no_words()?;
        let Some(from) = flags.given("from") else {
            return Err(Failure::with_usage("Name the old server with -from"));
        };
        let ca_file = flags.given("ca-file");
        let mut old =
            Server::new(from, defaults.path, trusting(ca_file)?).map_err(failed("-from"))?;
        if let Some(password) = console.non_empty_variable(defaults.password_variable) {
            old.password = password;
        }
        if !old.user.is_empty() && old.password.is_empty() {
            let variable = defaults.password_variable;
            return Err(Failure::text(format!(
                "-from names a user, so set {variable} to the password"
            )));
        }
        let to = flags.text_or("to", defaults.tribune_address);
        let usual_ca_file = console.non_empty_variable("CONSUL_CACERT");
        let trusted = trusting(ca_file.or(usual_ca_file.as_deref()))?;
        let mut tribune = Server::new(to, defaults.path, trusted).map_err(failed("-to"))?;
        tribune.time_max = WRITE_TIME_MAX;
        if let Some(path) = flags.given("token-file") {
            read_file(path)?.trim().clone_into(&mut tribune.password);
        } else if tribune.password.is_empty() {
            let token = console.non_empty_variable("CONSUL_HTTP_TOKEN");
            tribune.password = token.unwrap_or_default();
        }
        Ok(Servers { old, tribune })
    }
}

/// Copies instances until the operator stops the command, or only once with `-once`.
pub fn run(console: &mut Console, flags: &Parsed, copier: impl Copier) -> Result<(), Failure> {
    runtime()?.block_on(async {
        let mut signals = Signals::listen()?;
        let copying = copy_in_rounds(console, &copier, flags.bool("once"));
        tokio::select! {
            result = copying => result,
            _ = signals.next() => Ok(()),
        }
    })
}

/// Fails if every copy fails in the first round, which points to a mistake in the flags. With
/// `is_once`, one failed copy is enough.
async fn copy_in_rounds(
    console: &mut Console,
    copier: &impl Copier,
    is_once: bool,
) -> Result<(), Failure> {
    let mut next_round = Instant::now() + ROUND_INTERVAL;
    let listed = copier.list().await;
    let mut instances = listed.map_err(failed("Cannot list the instances"))?;
    let first = Round::copy(copier, &instances).await;
    if let Some(error) = &first.first_error
        && (first.copied == 0 || is_once)
    {
        return Err(Failure::text(format!("{} {error}", first.summary())));
    }
    let mut last_report = first.report();
    console.line(&last_report);
    if instances.is_empty() {
        console.notice("The old server lists no instances. Check the address and the other flags.");
    }
    if is_once {
        return Ok(());
    }
    console.notice("Keeping the copies up to date. Press Ctrl-C when all applications have moved.");

    let adopted = copier.adopt_earlier_copies().await;
    adopted.map_err(failed("Cannot list the copies of earlier runs"))?;
    let mut keep_vanished_until = Instant::now();
    loop {
        sleep_until(next_round).await;
        next_round = Instant::now() + ROUND_INTERVAL;
        // If the old server fails or hangs, the instances that it has listed last are renewed.
        let problem = match timeout(LIST_TIME_MAX, copier.list()).await {
            Ok(Ok(listed)) => {
                instances = listed;
                None
            }
            Ok(Err(error)) => Some(error.to_string()),
            Err(_) => Some("the old server does not answer in time".to_owned()),
        };
        if problem.is_some() {
            keep_vanished_until = Instant::now() + RECOVERY_TIME;
        } else if Instant::now() < keep_vanished_until {
            instances.extend(copier.vanished(&instances));
        }
        let mut report = Round::copy(copier, &instances).await.report();
        remove_vanished(copier, &instances).await;
        if let Some(problem) = problem {
            report = format!("{report} They may be outdated: {problem}");
        }
        if report != last_report {
            console.line(&report);
            last_report = report;
        }
    }
}

/// A removal that fails, or that does not fit into this round, is tried again in the next one.
async fn remove_vanished<C: Copier>(copier: &C, listed: &[C::Instance]) {
    let vanished = copier.vanished(listed);
    let removals = stream::iter(&vanished)
        .map(|instance| copier.remove(instance))
        .buffer_unordered(REQUESTS_AT_ONCE_MAX);
    let _ = timeout(ROUND_INTERVAL, removals.count()).await;
}

/// The result of copying all instances once.
struct Round {
    copied: usize,
    total: usize,
    first_error: Option<ServerError>,
}

impl Round {
    async fn copy<C: Copier>(copier: &C, instances: &[C::Instance]) -> Round {
        let results: Vec<_> = stream::iter(instances)
            .map(|instance| copier.copy(instance))
            .buffered(REQUESTS_AT_ONCE_MAX)
            .collect()
            .await;
        Round {
            copied: results.iter().filter(|result| result.is_ok()).count(),
            total: results.len(),
            first_error: results.into_iter().find_map(Result::err),
        }
    }

    fn summary(&self) -> String {
        format!("Copied {} of {} instances.", self.copied, self.total)
    }

    fn report(&self) -> String {
        match &self.first_error {
            Some(error) => format!("{} {error}", self.summary()),
            None => self.summary(),
        }
    }
}

/// Returns TLS settings that trust the CAs in a file. Without a file, they trust the system's CAs.
fn trusting(ca_file: Option<&str>) -> Result<Arc<Credentials>, Failure> {
    let Some(path) = ca_file else {
        return Ok(Arc::default());
    };
    let credentials = Credentials::trusting(&read_file(path)?);
    let credentials =
        credentials.ok_or_else(|| Failure::text(format!("{path} contains no certificate")))?;
    Ok(Arc::new(credentials))
}

fn read_file(path: &str) -> Result<String, Failure> {
    read_text(path.as_ref()).map_err(|error| Failure::text(error.to_string()))
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::collections::BTreeSet;

    use super::*;

    /// An old server that has one instance, then fails for a round, and then has none.
    struct Restarting {
        started_at: Instant,
        copies: RefCell<BTreeSet<u8>>,
    }

    impl Copier for Restarting {
        type Instance = u8;

        async fn list(&self) -> Result<Vec<u8>, ServerError> {
            match self.started_at.elapsed().as_secs() {
                0..5 => Ok(vec![1]),
                5..10 => Err(ServerError::InvalidUrl),
                _ => Ok(Vec::new()),
            }
        }

        async fn copy(&self, instance: &u8) -> Result<(), ServerError> {
            self.copies.borrow_mut().insert(*instance);
            Ok(())
        }

        fn vanished(&self, listed: &[u8]) -> Vec<u8> {
            let copies = self.copies.borrow();
            copies
                .iter()
                .copied()
                .filter(|copy| !listed.contains(copy))
                .collect()
        }

        async fn remove(&self, instance: &u8) -> Result<(), ServerError> {
            self.copies.borrow_mut().remove(instance);
            Ok(())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn copies_outlast_a_restart_of_the_old_server() {
        for (seconds, copies) in [(60, 1), (80, 0)] {
            let copier = Restarting {
                started_at: Instant::now(),
                copies: RefCell::default(),
            };
            let mut console = Console::of_process("tribune");
            let rounds = copy_in_rounds(&mut console, &copier, false);
            assert!(timeout(Duration::from_secs(seconds), rounds).await.is_err());
            assert_eq!(copier.copies.borrow().len(), copies);
        }
    }
}
