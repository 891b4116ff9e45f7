//! Runs an RPC call from one of Consul's agents. `Request::new` finds the method. `Request::answer`
//! applies the rules that all methods share, and runs it as a write, a blocking call or a plain
//! read. In this file, `home` is the API of the server's own datacenter, and *standby* is a mode in
//! which the cluster refuses writes.
//!
//! Invariant: a server that must not serve Consul's agents now answers `No cluster leader`. An
//! agent then sends the call to its next server, and its client notices only a delay.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep, timeout};
use tribune_api::duration::GoDuration;
use tribune_cluster::{ClusterError, Consistency};
use tribune_consul_wire::memory::count_arguments;
use tribune_consul_wire::options::CallOptions;
use tribune_consul_wire::{Reply, RpcError};
use tribune_http_api::Api;
use tribune_http_api::options::other_datacenter;
use tribune_http_server::body::BODY_BYTES_FREE;
use tribune_http_server::memory::held;
use tribune_pki::Purpose;
use tribune_state::Caller;
use tribune_state::acl::SECRET_BYTES_MAX;

use crate::methods::TABLES;
use crate::table::{Method, MethodKind, Work};
use crate::{Context, Peer};

/// The only RPC method that an agent may call while it has no TLS certificate yet.
const SIGN_CERTIFICATE: &str = "AutoEncrypt.Sign";
/// How long the server holds back a call while the cluster is in standby (refusing writes), in the
/// hope that the standby ends. After that the call fails, and the agent tries another server. The
/// time is short because a Consul agent by default retries a call for only 7 seconds, and may have
/// to try all of its servers in that time.
const HOLD_TIME_MAX: Duration = Duration::from_millis(500);
/// The pause before retrying a write that was refused because the cluster is in standby.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// While a blocking call waits, its arguments stay in memory. They count against a memory budget
/// only if they are larger than this, which is rare.
const WAITING_BYTES_FREE: usize = 2 << 10;
/// The wait that makes a blocking call return at once. Zero would select the default wait.
const SHORTEST_WAIT: GoDuration = GoDuration(1);
const NO_LEADER: RpcError = RpcError::NoLeader { cause: None };

static METHODS: LazyLock<HashMap<&str, &Method>> = LazyLock::new(|| {
    TABLES
        .iter()
        .copied()
        .flatten()
        .map(|method| (method.name, method))
        .collect()
});

/// The names of all methods, such as `KVS.Get`.
pub fn method_names() -> impl Iterator<Item = &'static str> {
    TABLES.iter().copied().flatten().map(|method| method.name)
}

/// A call of a known method.
pub struct Request {
    method: &'static Method,
    options: CallOptions,
    arguments: Bytes,
}

impl Request {
    /// Looks up the method, and decodes the options that all methods share.
    ///
    /// # Errors
    /// Fails if the method is unknown or not offered to this peer, or if the options are malformed.
    pub fn new(name: &str, arguments: Bytes, peer: &Peer) -> Result<Request, RpcError> {
        Ok(Request {
            method: find_method(name, peer)?,
            options: CallOptions::of(&arguments)?,
            arguments,
        })
    }

    pub fn is_blocking(&self) -> bool {
        self.options.min_query_index > 0
    }

    /// Runs the method, and returns its reply.
    ///
    /// # Errors
    /// Fails if the arguments cannot be decoded, or if the method fails.
    pub async fn answer(self, home: Arc<Api>, peer: &Arc<Peer>) -> Result<Reply, RpcError> {
        wait_until_serving(&home).await?;
        let is_blocking = self.is_blocking();
        let Request {
            method,
            options,
            arguments,
        } = self;

        let mut context = context(home, peer.clone(), method.name, options).await?;
        // Decoding large arguments costs time and memory. So if the arguments are large, first
        // check that the caller's ACL token is valid.
        let has_large_arguments = arguments.len() > BODY_BYTES_FREE;
        if has_large_arguments {
            Box::pin(check_token(&context)).await?;
        }
        let arguments = if is_blocking {
            move_to_url_budget(&context, arguments)?
        } else {
            arguments
        };

        let result = match method.kind {
            MethodKind::Write => run_write(method, &context, &arguments).await,
            _ if is_blocking => run_blocking(method, &mut context, &arguments).await,
            _ => run(method, &context, &arguments).await,
        };

        match result {
            Err(RpcError::NoLeader { cause: None }) => Err(RpcError::NoLeader {
                cause: context.api.why_no_leader().await,
            }),
            // A read is safe to repeat, and this error makes the agent retry it on another server.
            Err(RpcError::Stopping | RpcError::LeadershipLost)
                if method.kind != MethodKind::Write =>
            {
                Err(NO_LEADER)
            }
            result => result,
        }
    }
}

/// Refuses an unknown token before the server spends time and memory on a call's large arguments.
async fn check_token(context: &Context) -> Result<(), RpcError> {
    if context.permissions().await.is_err() {
        // The token may have been created by a write that this server has not applied yet, so check
        // it again with a read that is not stale.
        context
            .api
            .cluster
            .permissions(context.caller.clone(), Consistency::Default)
            .await?;
    }
    Ok(())
}

/// Moves the large arguments of a blocking call from one memory budget to another.
///
/// The arguments arrive under the budget for request bodies. A blocking call can wait for minutes,
/// and could starve writes of that budget. So the arguments move to the budget for the URLs of HTTP
/// requests, where blocking HTTP queries also keep their parameters while they wait.
fn move_to_url_budget(context: &Context, arguments: Bytes) -> Result<Bytes, RpcError> {
    if arguments.len() <= WAITING_BYTES_FREE {
        return Ok(arguments);
    }
    let url_budget = &context.home.budgets.targets;
    let reservation = count_arguments(url_budget, context.peer.address, arguments.len())?;
    Ok(held(arguments.to_vec(), reservation))
}

/// Runs a method once. A call that may be expensive runs on the threads for long-running work.
async fn run(
    method: &'static Method,
    context: &Context,
    arguments: &Bytes,
) -> Result<Reply, RpcError> {
    let is_long = method.kind == MethodKind::LongRead
        || arguments.len() > BODY_BYTES_FREE
        || !context.options.filter.is_empty();
    if is_long {
        let own_context = context.clone();
        let arguments = arguments.clone();
        let work = async move { decode_and_run(method, &own_context, &arguments).await };
        return context.api.long_work.run(work).await?;
    }
    decode_and_run(method, context, arguments).await
}

/// Decodes the arguments, charges their lists and maps to a memory budget if they are large, and
/// runs the method.
async fn decode_and_run(
    method: &Method,
    context: &Context,
    arguments: &[u8],
) -> Result<Reply, RpcError> {
    let Work { reply, items_bytes } = (method.handler)(context.clone(), arguments)?;
    let is_blocking = context.options.min_query_index > 0;
    let url_budget = &context.home.budgets.targets;
    let (budget, bytes_free) = if is_blocking {
        (url_budget, WAITING_BYTES_FREE)
    } else {
        (&context.home.budgets.bodies, BODY_BYTES_FREE)
    };
    // The lists and maps decoded from the arguments take `items_bytes` on top of the raw bytes.
    // Charge that memory until the reply is ready, unless it is too small to track.
    let _reservation = if items_bytes > bytes_free {
        Some(count_arguments(budget, context.peer.address, items_bytes)?)
    } else {
        None
    };
    reply.await
}

/// Runs a write. While the cluster is in standby, retries the write for up to `HOLD_TIME_MAX`.
async fn run_write(
    method: &'static Method,
    context: &Context,
    arguments: &Bytes,
) -> Result<Reply, RpcError> {
    let deadline = Instant::now() + HOLD_TIME_MAX;
    loop {
        match run(method, context, arguments).await {
            Err(RpcError::Standby) if Instant::now() < deadline => sleep(RETRY_PAUSE).await,
            result => {
                return result.map(|reply| Reply {
                    is_of_write: true,
                    ..reply
                });
            }
        }
    }
}

/// Runs a blocking call. The wait ends early if this server stops serving Consul's agents, because
/// the agents must then move on to other servers.
async fn run_blocking(
    method: &'static Method,
    context: &mut Context,
    arguments: &Bytes,
) -> Result<Reply, RpcError> {
    let mut serving = context.home.membership.lan.answers_consul_agents();
    // Run the blocking call. If Consul's agents should move to other servers in the meantime, stop
    // waiting, and answer with the stale read after this `select!`.
    tokio::select! {
        biased;
        result = run(method, context, arguments) => match result {
            // This cluster has no leader, and Consul's servers may have taken over from it in a
            // migration. After a long wait, the Consul agent would pass this error on to its
            // application instead of trying those servers. So answer with the stale read below.
            Err(RpcError::NoLeader { .. }) if context.home.cluster.is_superseded() => {}
            result => return result,
        },
        // This server has stopped serving Consul's agents. The pattern `true` ignores the other
        // case in which `wait_for` returns: that the channel's sender is dropped.
        true = async { serving.wait_for(|is_serving| !is_serving).await.is_ok() } => {}
    }

    // This server can no longer serve the Consul agent, so the agent should move to another server.
    // A "no leader" error normally makes it retry elsewhere. But if the call has already blocked
    // for a long time, the agent does not retry, and passes the error on to its application.
    //
    // So answer this call with a stale read. The agent's next call gets the error without a long
    // wait, and is retried elsewhere.
    context.options.max_query_time = SHORTEST_WAIT;
    context.options.allow_stale = true;
    context.options.require_consistent = false;
    run(method, context, arguments).await
}

/// Waits up to `HOLD_TIME_MAX` until this server may answer the calls of Consul's agents. During a
/// migration, it may not answer them while they should use Consul's servers instead.
///
/// # Errors
/// Fails if the server still may not answer them after that time, or if it is stopping.
pub(crate) async fn wait_until_serving(home: &Api) -> Result<(), RpcError> {
    let mut serving = home.membership.lan.answers_consul_agents();
    if home.lifecycle.ending.is_cancelled() {
        return Err(NO_LEADER);
    }
    if *serving.borrow() {
        return Ok(());
    }
    match timeout(HOLD_TIME_MAX, serving.wait_for(|is_serving| *is_serving)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(_)) | Err(_) => Err(NO_LEADER),
    }
}

fn find_method(name: &str, peer: &Peer) -> Result<&'static Method, RpcError> {
    let may_only_ask_for_certificate = peer.purpose == Purpose::Certificate;
    if may_only_ask_for_certificate && name != SIGN_CERTIFICATE {
        return Err(RpcError::UnknownService(name.to_owned()));
    }
    if let Some(method) = METHODS.get(name) {
        return Ok(method);
    }

    let is_known_service = method_names().any(|known| service_of(known) == service_of(name));
    if is_known_service {
        Err(RpcError::UnknownMethod(name.to_owned()))
    } else {
        Err(RpcError::UnknownService(name.to_owned()))
    }
}

/// Returns the part of a method's name before the dot, such as `KVS` for `KVS.Get`.
fn service_of(method_name: &str) -> Option<&str> {
    method_name.split('.').next()
}

/// Builds the context of an RPC call. The ACL token is removed from `options`, and stored in the
/// context's field `caller`, which permission checks use.
///
/// # Errors
/// Fails if the call is addressed to a datacenter that cannot be reached.
pub(crate) async fn context(
    home: Arc<Api>,
    peer: Arc<Peer>,
    method: &'static str,
    mut options: CallOptions,
) -> Result<Context, RpcError> {
    let secret = std::mem::take(&mut options.token);
    let end = secret.floor_char_boundary(SECRET_BYTES_MAX);
    let truncated_secret = secret.get(..end).unwrap_or_default();
    let caller = Caller::from(truncated_secret);
    let api = match other_datacenter(&options.datacenter, &home.config) {
        None => home.clone(),
        Some(name) => {
            let remote = home.in_datacenter(&name).await?;
            Arc::new(remote.ok_or(ClusterError::NoPathToDatacenter)?)
        }
    };
    Ok(Context {
        api,
        home,
        peer,
        caller,
        options,
        method,
    })
}
