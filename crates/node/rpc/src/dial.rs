//! Dials a server, and paces the attempts.

use std::io::{self, ErrorKind};
use std::time::Duration;

use tokio::time::{Instant, timeout};
use tribune_base::clock::whole_ms;
use tribune_base::entropy::random_bytes;

use super::agent_message::{self, AgentRequest, AgentWork, AnswerHead, Greeting, Hop, Welcome};
use super::{OpenConnection, PortAccess, Stream, frame};

/// The time in which a server must accept a connection and introduce itself.
pub const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(5);
/// The delay after a first failure. It doubles with each further one.
pub(crate) const RETRY_DELAY_MIN: Duration = Duration::from_millis(50);
/// The longest delay before a server is dialled again.
pub const RETRY_DELAY_MAX: Duration = Duration::from_secs(1);
/// A server that does not answer for this long is reported.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Connects to an address and begins a connection for this purpose.
pub async fn connect(
    access: &PortAccess,
    address: &str,
    purpose: u8,
) -> io::Result<OpenConnection> {
    timeout(HANDSHAKE_TIME_MAX, access.dial(address, purpose)).await?
}

/// Introduces a client agent. Returns the reason if the server refuses it.
pub async fn greet(
    stream: &mut Stream,
    greeting: &Greeting,
    hop: Option<Hop>,
) -> io::Result<Option<String>> {
    let mut first = agent_message::encode(greeting);
    if let Some(hop) = hop {
        first.append(&mut agent_message::encode(&hop));
    }
    frame::write_frame(stream, &first).await?;
    let welcome = frame::read_frame(stream).await?;
    Ok(agent_message::decode::<Welcome>(&welcome)
        .map_err(io::Error::other)?
        .refusal)
}

/// Sends one request on a new connection. Returns the head and the content of a short answer.
pub async fn ask_once(
    stream: &mut Stream,
    work: &AgentWork,
    remaining: Duration,
) -> io::Result<(AnswerHead, Vec<u8>)> {
    let work = agent_message::encode(work).into();
    let remaining_ms = whole_ms(remaining);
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

/// The delays between attempts to reach an address.
pub struct Retry {
    delay: Duration,
    delay_max: Duration,
    /// When the address is reported; none if it has been.
    report_at: Option<Instant>,
}

impl Retry {
    pub fn new(delay_max: Duration) -> Retry {
        let delay = RETRY_DELAY_MIN.min(delay_max);
        Retry {
            delay,
            delay_max,
            report_at: Some(Instant::now() + SILENCE_MAX),
        }
    }

    /// Reports an address that has not answered for long, once. Returns the time to wait.
    pub fn failed(&mut self, address: &str, error: &io::Error, is_reported: bool) -> Duration {
        tracing::debug!(address, %error, "cannot reach a server");
        // A refusal has been reported.
        let is_reported = is_reported && error.kind() != ErrorKind::PermissionDenied;
        if is_reported && self.report_at.is_some_and(|at| Instant::now() >= at) {
            self.report_at = None;
            tracing::warn!(address, %error, "a server does not answer; trying again until it does");
        }
        let delay = self.delay;
        self.delay = (delay * 2).min(self.delay_max);
        // Servers that lost each other at the same time do not all return at the same time.
        let [random] = random_bytes();
        delay.mul_f64(1.0 - f64::from(random) / 512.0)
    }
}
