//! `Failure`, with which a program tells the load balancer how a request to an instance failed.

use std::error::Error;
use std::time::Duration;

use tokio::time::error::Elapsed;
use tribune_balancer_core::target::RequestResult;

use crate::error::{Cause, ErrorKind};

/// The reason why an instance did not answer a request; see [`BalancedService::request`]. A valid
/// negative response, such as a 404, is not a failure.
///
/// The `?` operator converts any error into a `Failure`, including an `anyhow` error. An arbitrary
/// error does not show whether the instance has already acted on the request. So after a `Failure`
/// that was made with `?`, the request is retried only if the service is [repeatable].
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
    /// Reports that the instance did not accept a connection. Nothing was sent, so the request can
    /// be retried on another instance.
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

    /// Reports that the instance failed on an idempotent request, which can therefore be retried on
    /// another instance.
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

    /// Reports a timeout. The instance may still carry out the request, so a retry is not safe.
    pub(super) fn timed_out(time_max: Duration, elapsed: Elapsed) -> Failure {
        let cause = Cause::timed_out(&format!("no answer within {time_max:?}"), elapsed);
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

/// Joins the messages of an error and its sources. Some errors already quote their source, so a
/// message that is already present is not repeated.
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
