//! `execute?watch`: a blocking query for the result of a prepared query. A server runs the query
//! and reports which data it has read, and this agent waits for that data to change.
//!
//! Invariant: the index is a hash of the result, so indexes can be compared only for equality.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::select_all;
use tokio::time::{Instant, sleep, timeout_at};
use tribune_client_agent::federation::or_anonymous;
use tribune_cluster::server_call::{CallOutcome, ServerCall};
use tribune_cluster::{ClusterError, Read, Wait};
use tribune_http_api::{Api, HttpError};
use tribune_operations::prepared_query::refused;
use tribune_state::catalog::ServiceRead;
use tribune_state::prepared_query::PreparedRead;
use tribune_state::prepared_query::execute::{Dependencies, Execute, Execution};
use tribune_state::{Index, Query, query};

/// A datacenter that has not answered is tried again after this time.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// While a client watches a prepared query, the agent runs the query again whenever the data behind
/// it changes. If the result turns out to be the same, the agent waits at least this long before
/// the next run, which limits the load on the servers.
const UNCHANGED_PAUSE: Duration = Duration::from_millis(50);
/// A watched prepared query is run again after this time even if its data has not changed. Its
/// result also depends on the permissions of the ACL token saved with it, and on which datacenters
/// are nearest for failover. Neither of those is watched.
const QUIET_TIME_MAX: Duration = Duration::from_secs(30);
/// An index has at most this many bits, so that JavaScript can represent it.
const INDEX_BITS: u32 = 53;
/// The lowest index that is reported for the result of a prepared query. That index is really a
/// hash of the result, and must avoid two values with special meanings. A client sends 0 to mean
/// "do not block", and responses use 1 when they have no real index.
const INDEX_MIN: u64 = 2;

/// Returns the result of the prepared query and its index, as soon as that index differs from the
/// one in `read`, or when the wait times out.
pub(super) async fn next(
    api: &Api,
    request: &Execute,
    read: &Read,
) -> Result<(Execution, u64), HttpError> {
    let until = Instant::now() + read.wait.map_or(Duration::ZERO, |wait| wait.max);
    loop {
        let call = ServerCall::ExecuteForWatch(request.clone().into(), read.consistency);
        let CallOutcome::ExecutedForWatch(result) =
            api.cluster.call(call, read.caller.clone()).await?
        else {
            return Err(ClusterError::UnknownRequest.into());
        };
        let (execution, dependencies) = result.map_err(|refusal| refused(&refusal))?;
        // This is a hash of the result and not a Raft index, so only equality is meaningful.
        let index = index_of(&execution);
        let must_wait = read.wait.is_some_and(|wait| wait.index.0 == index);
        if !must_wait {
            return Ok((execution, index));
        }

        let change_and_pause =
            async { tokio::join!(any_change(api, &dependencies, read), sleep(UNCHANGED_PAUSE)) };
        let shutdown = &api.lifecycle.ending;
        let waiting = shutdown.run_until_cancelled(timeout_at(until, change_and_pause));
        // The wait yields `None` at shutdown, and `Some(Err(_))` when the time is up.
        let may_have_changed = matches!(waiting.await, Some(Ok(_)));
        if !may_have_changed {
            return Ok((execution, index));
        }
    }
}

/// Completes when the query's result may have changed. This works even if the caller's token cannot
/// read the rows involved, because their index advances regardless.
async fn any_change(api: &Api, dependencies: &Dependencies, read: &Read) {
    let own_datacenter = api.config.node.datacenter.clone();
    let definitions = Query::Prepared(PreparedRead::List);
    let definitions_index = Some(dependencies.definitions);
    let mut waits =
        vec![wait_for_change(api, read, own_datacenter, definitions, definitions_index).boxed()];
    for (target, index) in &dependencies.targets {
        let service = target.service.as_str().into();
        let connect = dependencies.connect;
        let statuses = query::statuses(ServiceRead {
            service,
            connect,
            ..ServiceRead::default()
        });
        let datacenter = target.datacenter.clone();
        waits.push(wait_for_change(api, read, datacenter, statuses.query.into(), *index).boxed());
    }
    select_all(waits).await;
}

/// Waits until data that a prepared query depends on may have changed. The wait also ends after
/// `QUIET_TIME_MAX`, or shortly after a failed read. `query` reads that data in `datacenter`, and
/// `index` is the data's index at the last run of the prepared query.
///
/// `index` is `None` if `datacenter` did not answer during that run. This function then waits until
/// the datacenter answers again.
async fn wait_for_change(
    api: &Api,
    read: &Read,
    datacenter: String,
    query: Query,
    index: Option<Index>,
) {
    let Some(index) = index else {
        loop {
            sleep(RETRY_PAUSE).await;
            if is_answered(api, read, &datacenter, &query, None).await {
                return;
            }
        }
    };
    let wait = Wait {
        // We want to wait for a change, but a blocking query with the index 0 returns at once. So
        // use an index of at least 1.
        index: index.max(Index(1)),
        max: QUIET_TIME_MAX,
    };
    if !is_answered(api, read, &datacenter, &query, Some(wait)).await {
        sleep(RETRY_PAUSE).await;
    }
}

/// Sends `query` to a datacenter, as a blocking query if `wait` is given. Returns true if an answer
/// arrives. The answer is discarded, because the caller only needs to know when to run the prepared
/// query again.
async fn is_answered(
    api: &Api,
    read: &Read,
    datacenter: &str,
    query: &Query,
    wait: Option<Wait>,
) -> bool {
    let Some(federation) = &api.membership.federation else {
        return false;
    };
    let Ok(cluster) = federation.cluster(datacenter).await else {
        return false;
    };
    let ask = |caller| {
        cluster.ask(
            query.clone(),
            Read {
                wait,
                caller,
                ..read.clone()
            },
        )
    };
    or_anonymous(&read.caller, ask).await.is_ok()
}

/// Computes the index that a client uses to watch a prepared query. The result can come from
/// different datacenters, so no single Raft index describes it. The index is therefore a hash of
/// the result, which changes whenever the result does.
fn index_of(execution: &Execution) -> u64 {
    let mut hasher = DefaultHasher::new();
    (&execution.service, &execution.dns_ttl).hash(&mut hasher);
    for instance in &execution.instances {
        (
            &execution.datacenter,
            &instance.node.node,
            &instance.service.id,
        )
            .hash(&mut hasher);
        (instance.node.modify_index, instance.service.modify_index).hash(&mut hasher);
        for check in &instance.checks {
            (&check.id, &check.status).hash(&mut hasher);
        }
    }
    let excess_bits = u64::BITS - INDEX_BITS;
    (hasher.finish() >> excess_bits).max(INDEX_MIN)
}
