//! What a program says of a request that has failed at an instance.

use std::error::Error;
use std::time::Duration;

use tokio::time::error::Elapsed;
use tribune_balancer_core::target::RequestResult;

use crate::error::{Cause, ErrorKind};

/// Why a request has no answer; see [`BalancedService::request`]. An answer that only says no, such
/// as a 404, is none.
///
/// `?` makes one from any error, that of `anyhow` included. The request is then not repeated, since
/// it may have had an effect, unless the service is [repeatable].
///
/// [`BalancedService::request`]: super::BalancedService::request
/// [repeatable]: super::BalancedService::repeatable
///
/// ```no_run
/// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
/// let failure = Failure::from("status 500");
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct Failure {
    pub(super) result: RequestResult,
    pub(super) may_repeat: bool,
    pub(super) cause: Cause,
}

impl Failure {
    /// The instance accepts no connection. Nothing was sent, so another instance gets the request.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let stream = tokio::net::TcpStream::connect("db:5432").await.map_err(Failure::unreachable);
    /// # Ok(()) }
    /// ```
    pub fn unreachable(cause: impl Into<Box<dyn Error + Send + Sync>>) -> Failure {
        let cause = cause_of(ErrorKind::NoConnection, cause.into());
        Failure {
            result: RequestResult::Unreachable,
            may_repeat: true,
            cause,
        }
    }

    /// The instance failed. The request changes nothing if it is carried out twice, so another
    /// instance gets it.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let failure = Failure::repeatable("status 503");
    /// # Ok(()) }
    /// ```
    pub fn repeatable(cause: impl Into<Box<dyn Error + Send + Sync>>) -> Failure {
        Failure {
            may_repeat: true,
            ..Failure::from(cause)
        }
    }

    /// There is no answer in time. It may still come, so the request is not repeated.
    pub(super) fn late(time_max: Duration, elapsed: Elapsed) -> Failure {
        let cause = Cause::late(&format!("no answer within {time_max:?}"), elapsed);
        Failure {
            result: RequestResult::Failed,
            may_repeat: false,
            cause,
        }
    }
}

impl<E: Into<Box<dyn Error + Send + Sync>>> From<E> for Failure {
    fn from(error: E) -> Failure {
        let cause = cause_of(ErrorKind::InstanceFailed, error.into());
        Failure {
            result: RequestResult::Failed,
            may_repeat: false,
            cause,
        }
    }
}

fn cause_of(kind: ErrorKind, error: Box<dyn Error + Send + Sync>) -> Cause {
    Cause::new(kind, text_of(&*error), error)
}

/// An error and its causes. Many errors name only themselves, and others quote their cause.
fn text_of(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let message = cause.to_string();
        if !text.contains(&message) {
            text = format!("{text}: {message}");
        }
        source = cause.source();
    }
    text
}
