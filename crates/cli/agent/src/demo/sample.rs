//! The services of the demonstration: web servers that answer every request with one line, and
//! `/health` with their state.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Instant;

use hyper::{StatusCode, Uri};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tribune_http_server::{Reply, pages};

/// The names of the services, and whether they fail now and then.
pub(super) const SAMPLES: &[(&str, bool)] = &[("web", false), ("api", false), ("flaky", true)];

/// How often a failing service fails, and for how long.
pub(super) const PERIOD_S: u64 = 15;
pub(super) const FAILS_FOR_S: u64 = 5;
/// It starts healthy, so that the user sees the change.
const HEALTHY_FIRST_S: u64 = 5;

/// A running service.
#[derive(Debug)]
pub(super) struct Sample {
    pub(super) name: &'static str,
    pub(super) address: SocketAddr,
    pub(super) fails: bool,
}

impl Sample {
    /// Listens on a free port of this machine, and serves in a task of the set.
    pub(super) async fn open(
        name: &'static str,
        fails: bool,
        tasks: &mut JoinSet<()>,
    ) -> io::Result<Sample> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let (address, began) = (listener.local_addr()?, Instant::now());
        let page = move |url: &Uri| {
            let is_healthy = !fails || is_healthy(began.elapsed().as_secs());
            let (status, text) = answer(url.path(), name, is_healthy);
            Reply::text(status, text)
        };
        tasks.spawn(pages::serve(listener, page, std::future::pending()));
        Ok(Sample { name, address, fails })
    }
}

/// Whether a failing service is healthy this many seconds after its start.
fn is_healthy(seconds: u64) -> bool {
    let bad = HEALTHY_FIRST_S..HEALTHY_FIRST_S + FAILS_FOR_S;
    !bad.contains(&(seconds % PERIOD_S))
}

fn answer(path: &str, name: &str, is_healthy: bool) -> (StatusCode, String) {
    match (path, is_healthy) {
        ("/health", true) => (StatusCode::OK, format!("{name} is well\n")),
        (_, false) => (StatusCode::SERVICE_UNAVAILABLE, format!("{name} is failing on purpose\n")),
        _ => (StatusCode::OK, format!("hello from {name}\n")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sample_answers_health_checks_and_other_requests() {
        for (path, is_healthy, status, text) in [
            ("/", true, 200, "hello from api\n"),
            ("/", false, 503, "api is failing on purpose\n"),
            ("/health", true, 200, "api is well\n"),
            ("/health", false, 503, "api is failing on purpose\n"),
        ] {
            let answer = answer(path, "api", is_healthy);
            assert_eq!((answer.0.as_u16(), answer.1.as_str()), (status, text));
        }
    }

    #[test]
    fn the_flaky_sample_fails_a_third_of_the_time() {
        let bad: Vec<u64> = (0..30).filter(|second| !is_healthy(*second)).collect();
        assert_eq!(bad, [5, 6, 7, 8, 9, 20, 21, 22, 23, 24]);
    }
}
