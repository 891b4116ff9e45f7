//! The calling side of a connection to a server's RPC port: connecting, the greeting of a client
//! agent, single requests, and the backoff between failed attempts.

use std::io::{self, ErrorKind};
use std::time::Duration;

use tokio::time::{Instant, timeout};
use tribune_base::clock::whole_ms;
use tribune_base::entropy::random_bytes;

use super::agent_message::{self, AgentRequest, AgentWork, AnswerHead, Greeting, Hop, Welcome};
use super::{OpenConnection, PortAccess, Stream, frame};

/// The time limit for connecting to a server and completing the handshake.
pub const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(5);
/// The delay after the first failed attempt. It doubles with each further failure.
pub(crate) const RETRY_DELAY_MIN: Duration = Duration::from_millis(50);
/// The longest delay before a server is dialled again.
pub const RETRY_DELAY_MAX: Duration = Duration::from_secs(1);
/// A warning is logged for a server that has not answered for this long.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Connects to a server and performs the handshake, within a time limit. The byte `purpose` tells
/// the server what the connection is for.
pub async fn connect(
    access: &PortAccess,
    address: &str,
    purpose: u8,
) -> io::Result<OpenConnection> {
    timeout(HANDSHAKE_TIME_MAX, access.dial(address, purpose)).await?
}

/// Sends a client agent's first message to a server, and reads the reply. Returns the reason if the
/// server refuses the agent.
///
/// `hop` is `None` unless the connection goes to another datacenter:
/// - `Hop::To` asks the local server to relay the connection to a server over there.
/// - `Hop::FromServer` tells the remote server that the caller is a server of another datacenter.
pub async fn greet(
    stream: &mut Stream,
    greeting: &Greeting,
    hop: Option<Hop>,
) -> io::Result<Option<String>> {
    let mut first_frame = agent_message::encode(greeting);
    if let Some(hop) = hop {
        first_frame.append(&mut agent_message::encode(&hop));
    }
    frame::write_frame(stream, &first_frame).await?;
    let reply = frame::read_frame(stream).await?;
    let welcome: Welcome = agent_message::decode(&reply).map_err(io::Error::other)?;
    Ok(welcome.refusal)
}

/// Sends one request on a new connection, and returns the header and the body of the answer. The
/// answer must fit into a single frame.
pub async fn ask_once(
    stream: &mut Stream,
    work: &AgentWork,
    remaining: Duration,
) -> io::Result<(AnswerHead, Vec<u8>)> {
    let work = agent_message::encode(work).into();
    let remaining_ms = whole_ms(remaining);
    // This is the only request on the connection, so it needs no number, and there are no earlier
    // answers to acknowledge.
    let request = AgentRequest {
        number: 0,
        answered: 0,
        remaining_ms,
        work,
    };
    frame::write_frame(stream, &agent_message::encode(&request)).await?;
    let answer = frame::read_frame(stream).await?;
    let (head, content) = agent_message::decode_begin(&answer).map_err(io::Error::other)?;
    Ok((head, content.to_vec()))
}

/// Exponential backoff between attempts to reach an address.
pub struct Retry {
    delay: Duration,
    delay_max: Duration,
    /// When to warn that the address does not answer; `None` once the warning has been logged.
    warn_at: Option<Instant>,
}

impl Retry {
    pub fn new(delay_max: Duration) -> Retry {
        let delay = RETRY_DELAY_MIN.min(delay_max);
        Retry {
            delay,
            delay_max,
            warn_at: Some(Instant::now() + SILENCE_MAX),
        }
    }

    /// Records a failed attempt, and returns how long to wait before the next. If `may_warn` is
    /// true, logs one warning once the address has not answered for `SILENCE_MAX`.
    pub fn failed(&mut self, address: &str, error: &io::Error, may_warn: bool) -> Duration {
        tracing::debug!(address, %error, "cannot reach a server");
        // `PortAccess` has already logged a refusal, so it needs no second warning.
        let is_refusal = error.kind() == ErrorKind::PermissionDenied;
        if may_warn && !is_refusal && self.is_warning_due() {
            self.warn_at = None;
            tracing::warn!(address, %error, "a server does not answer; trying again until it does");
        }
        let delay = self.delay;
        self.delay = (delay * 2).min(self.delay_max);
        // Add jitter, so that servers that lost each other together do not all retry together.
        let [random_byte] = random_bytes();
        let up_to_half = f64::from(random_byte) / 512.0;
        delay.mul_f64(1.0 - up_to_half)
    }

    fn is_warning_due(&self) -> bool {
        self.warn_at.is_some_and(|at| Instant::now() >= at)
    }
}
