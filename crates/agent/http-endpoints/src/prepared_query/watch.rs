//! `execute?watch`: a blocking query for the result of a prepared query. A server runs the query
//! and names what it has read, and this agent waits for a change of that.
//!
//! Invariant: the index is a hash of the result. It has no order.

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
/// The pause after a change that has left the result as it was.
const UNCHANGED_PAUSE: Duration = Duration::from_millis(50);
/// The query runs again after this time: a stored token or the nearest datacenters may change.
const QUIET_TIME_MAX: Duration = Duration::from_secs(30);

/// The result with its index, as soon as that differs from the one that the read waits for.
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
        let (found, dependencies) = result.map_err(|why| refused(&why))?;
        let index = hash(&found);
        if read.wait.is_none_or(|wait| wait.index.0 != index) {
            return Ok((found, index));
        }
        let changed =
            async { tokio::join!(change(api, &dependencies, read), sleep(UNCHANGED_PAUSE)) };
        let changed = api
            .lifecycle
            .ending
            .run_until_cancelled(timeout_at(until, changed));
        if !matches!(changed.await, Some(Ok(_))) {
            return Ok((found, index));
        }
    }
}

/// Returns once the result may have changed. The caller's token may not see the rows, but their
/// index moves all the same.
async fn change(api: &Api, dependencies: &Dependencies, read: &Read) {
    let wait = |datacenter: String, query: Query, index: Option<Index>| async move {
        let wait = index.map(|index| Wait {
            index: index.max(Index(1)),
            max: QUIET_TIME_MAX,
        });
        let answer = || async {
            let cluster = api
                .membership
                .federation
                .as_ref()?
                .cluster(&datacenter)
                .await
                .ok()?;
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
            or_anonymous(&read.caller, ask).await.ok().map(drop)
        };
        if wait.is_some() && answer().await.is_some() {
            return;
        }
        sleep(RETRY_PAUSE).await;
        while wait.is_none() && answer().await.is_none() {
            sleep(RETRY_PAUSE).await;
        }
    };
    let home = api.config.node.datacenter.clone();
    let definitions = Query::Prepared(PreparedRead::List);
    let mut waits = vec![wait(home, definitions, Some(dependencies.definitions)).boxed()];
    for (target, index) in &dependencies.targets {
        let service = target.service.as_str().into();
        let connect = dependencies.connect;
        let wanted = query::statuses(ServiceRead {
            service,
            connect,
            ..ServiceRead::default()
        });
        waits.push(wait(target.datacenter.clone(), wanted.query.into(), *index).boxed());
    }
    select_all(waits).await;
}

/// JavaScript reads numbers of up to 53 bits, and 0 and 1 have a meaning of their own.
fn hash(found: &Execution) -> u64 {
    let mut hasher = DefaultHasher::new();
    (&found.service, &found.dns_ttl).hash(&mut hasher);
    for instance in &found.instances {
        (&found.datacenter, &instance.node.node, &instance.service.id).hash(&mut hasher);
        (instance.node.modify_index, instance.service.modify_index).hash(&mut hasher);
        instance
            .checks
            .iter()
            .for_each(|check| (&check.id, &check.status).hash(&mut hasher));
    }
    (hasher.finish() >> 11).max(2)
}
