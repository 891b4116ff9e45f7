//! The probe of `?try`: takes the path of a client on this machine. It asks the agent's real DNS
//! ports for the service, and then opens a TCP connection to each instance in the answer.
//!
//! Invariant: the probe connects only to addresses that DNS returns, and sends them no data.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tribune_dns::probe::{LookupError, Target, look_up};
use tribune_http_api::Api;
use tribune_ordering::Order as _;
use tribune_outcomes::{Cause, Failure, ProbeStep};
use tribune_reporting::cause_of_io;

/// Limits the connections of one probe. DNS shuffles its answer, so these are a random sample.
const CONNECTIONS_MAX: usize = 10;
const CONNECT_TIME_MAX: Duration = Duration::from_secs(3);

/// Returns the steps of the probe. If a lookup fails, it is the last step.
pub(super) async fn run(api: &Api, service: &str, tag: Option<&str>) -> Vec<ProbeStep> {
    let name = dns_name(api, service, tag);
    let node = &api.config.node.name;
    if api.config.network.dns.is_empty() {
        let error = "this agent has no DNS port; ask an agent that sets ports.dns";
        let failure = Failure::new(Cause::Unknown, &error);
        return vec![step(format!("look up {name} on {node}"), Err(failure))];
    }

    let mut steps = Vec::new();
    let mut targets = Vec::new();
    for listener in &api.config.network.dns {
        let server = reachable_address(*listener);
        let action = format!("look up {name} at {server} on {node}");
        match look_up(server, &name).await {
            Ok(found) => targets = found,
            Err(error) => {
                steps.push(step(action, Err(failure_of_lookup(&error))));
                return steps;
            }
        }
        steps.push(step(action, Ok(describe_answer(targets.len()))));
    }

    targets.truncate(CONNECTIONS_MAX);
    targets.order_by_cached_key(Target::clone);
    steps.extend(join_all(targets.iter().map(connect)).await);
    steps
}

fn dns_name(api: &Api, service: &str, tag: Option<&str>) -> String {
    let mut labels = Vec::new();
    labels.extend(tag);
    labels.extend([service, "service"]);
    if api.membership.is_remote {
        labels.push(&api.config.node.datacenter);
    }
    labels.push(api.config.dns.domain.trim_matches('.'));
    labels.join(".")
}

/// Replaces the address of a listener on all interfaces with the loopback address.
fn reachable_address(mut listener: SocketAddr) -> SocketAddr {
    if listener.ip().is_unspecified() {
        listener.set_ip(match listener {
            SocketAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
            SocketAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
        });
    }
    listener
}

fn failure_of_lookup(error: &LookupError) -> Failure {
    let cause = match error {
        LookupError::NoAnswer(error) => cause_of_io(error),
        LookupError::NoSuchName | LookupError::NoRecords => Cause::NoInstance,
        LookupError::InvalidName | LookupError::ServerFailure | LookupError::OtherCode(_) => {
            Cause::Unknown
        }
    };
    Failure::new(cause, error)
}

fn describe_answer(instances: usize) -> String {
    match instances {
        1 => "1 instance".to_owned(),
        count if count <= CONNECTIONS_MAX => format!("{count} instances"),
        count => format!("{count} instances, of which {CONNECTIONS_MAX} are tried"),
    }
}

async fn connect(target: &Target) -> ProbeStep {
    let Target { host, port } = target;
    let action = if host.contains(':') {
        format!("connect to [{host}]:{port}")
    } else {
        format!("connect to {host}:{port}")
    };
    if *port == 0 {
        return step(
            action,
            Ok("skipped, because the instance has no port".to_owned()),
        );
    }
    let connecting = timeout(CONNECT_TIME_MAX, TcpStream::connect((host.as_str(), *port)));
    let connected = connecting
        .await
        .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    let outcome = match connected {
        Ok(_) => Ok("connected".to_owned()),
        Err(error) => Err(Failure::new(cause_of_io(&error), &error)),
    };
    step(action, outcome)
}

fn step(action: String, outcome: Result<String, Failure>) -> ProbeStep {
    let (result, failure) = match outcome {
        Ok(result) => (result, None),
        Err(failure) => (String::new(), Some(failure)),
    };
    ProbeStep {
        action,
        result,
        failure,
    }
}
