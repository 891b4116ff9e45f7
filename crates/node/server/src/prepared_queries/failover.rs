//! The failover of a prepared query: looks for instances in other datacenters, when this one has
//! none that are usable.
//!
//! Invariant: a datacenter that does not answer delays a failover by [`NEXT_AFTER`] at most.

use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, timeout_at};
use tribune_client_agent::federation::or_anonymous;
use tribune_cluster::Read;
use tribune_state::Index;
use tribune_state::prepared_query::execute::{
    Dependencies, Execution, QueryTarget, ServiceQuery, failover_order,
};

use super::candidate::{Candidate, Purpose, candidate};
use crate::datacenter_links::LocalServer;

/// If a datacenter has not answered after this time, a failover also asks the next datacenter. This
/// is longer than a round trip between any two continents.
const NEXT_AFTER: Duration = Duration::from_millis(800);
/// The time limit for a whole failover. DNS resolvers give up after five seconds.
const FAILOVER_TIME_MAX: Duration = Duration::from_secs(4);

/// Runs a prepared query against its failover targets in order, until one of them has instances
/// that can serve requests. `best` is the result from this datacenter. `dependencies.targets` must
/// already hold the local target, and each target that is asked is appended to it.
///
/// If no target has such instances, returns the least bad ones according to `FailoverRank`. For
/// example, instances that an operator is taking out of service are preferred to failing ones. If
/// no target has any instances, returns the empty result that arrived last.
pub(super) async fn fail_over(
    server: &LocalServer<'_>,
    query: &ServiceQuery,
    read: &Read,
    purpose: Purpose,
    mut best: Candidate,
    dependencies: &mut Dependencies,
) -> Execution {
    let Some(federation) = &server.federation else {
        return best.found;
    };
    let names = federation.names().await;
    // The first name is that of this datacenter.
    let others: Vec<_> = names.iter().skip(1).map(String::as_str).collect();
    let order = failover_order(query, federation.home(), &others);
    let ask = |target: QueryTarget| async move {
        let cluster = federation.cluster(&target.datacenter).await?;
        // If that datacenter does not know the token, `or_anonymous` asks again without one.
        or_anonymous(&read.caller, |caller| {
            let read = Read {
                caller,
                ..read.clone()
            };
            candidate(&*cluster, &target, query, read, purpose)
        })
        .await
    };

    let mut remaining = order.into_iter();
    let mut in_flight = FuturesUnordered::new();
    let deadline = Instant::now() + FAILOVER_TIME_MAX;
    let targets = &mut dependencies.targets;
    // Each round asks one more target, and waits for one answer from any target asked so far.
    while !best.ends_failover() && Instant::now() < deadline {
        if let Some(target) = remaining.next() {
            targets.push((target.clone(), None));
            in_flight.push(ask(target));
        }
        let round_end = if remaining.len() == 0 {
            deadline
        } else {
            (Instant::now() + NEXT_AFTER).min(deadline)
        };
        let Ok(finished) = timeout_at(round_end, in_flight.next()).await else {
            // No datacenter has answered in time. Ask the next one in the failover order, and keep
            // waiting for the earlier ones too.
            continue;
        };
        let Some(result) = finished else {
            // Every target has answered or failed.
            break;
        };
        match result {
            Ok(answer) => {
                record_index(targets, &answer);
                if answer.replaces(&best) {
                    best = answer;
                }
            }
            Err(error) => tracing::debug!(%error, "a failover skips a datacenter"),
        }
    }
    Execution {
        // Count the failover attempts. `targets` lists every place where the query has looked for
        // instances, starting with the local datacenter, so subtract one.
        failovers: targets.len() - 1,
        ..best.found
    }
}

/// Finds the service and datacenter of `answer` in `targets`, and stores the catalog index of
/// `answer` there. A watch uses that index for its next blocking query.
fn record_index(targets: &mut [(QueryTarget, Option<Index>)], answer: &Candidate) {
    let found = &answer.found;
    for (target, index) in targets {
        if target.datacenter == found.datacenter && target.service == found.service {
            *index = Some(answer.index);
        }
    }
}
