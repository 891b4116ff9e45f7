//! Finds the method of a call, and applies the rules that all methods share.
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

/// The only method for an agent that has no certificate yet.
const SIGN_CERTIFICATE: &str = "AutoEncrypt.Sign";
/// How long a call waits for the end of standby. An agent repeats a call for only 7 seconds, and
/// may have to try all of its servers in that time.
const HOLD_TIME_MAX: Duration = Duration::from_millis(500);
/// The pause before a write that standby has refused is proposed again.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// A blocking call may keep this much of its arguments without counting: more than the usual ones.
const WAITING_BYTES_FREE: usize = 2 << 10;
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
    /// # Errors
    /// If the peer has no such method, or the options cannot be decoded.
    pub fn new(name: &str, arguments: Bytes, peer: &Peer) -> Result<Request, RpcError> {
        Ok(Request {
            method: find(name, peer)?,
            options: CallOptions::of(&arguments)?,
            arguments,
        })
    }

    pub fn is_blocking(&self) -> bool {
        self.options.min_query_index > 0
    }

    /// # Errors
    /// If the arguments cannot be decoded, or the method fails.
    pub async fn answer(self, home: Arc<Api>, peer: &Arc<Peer>) -> Result<Reply, RpcError> {
        await_duty(&home).await?;
        let is_blocking = self.is_blocking();
        let Request {
            method,
            options,
            arguments,
        } = self;
        let mut context = context(home, peer.clone(), method.name, options).await?;
        if arguments.len() > BODY_BYTES_FREE {
            Box::pin(check_token(&context)).await?;
        }
        let arguments = if is_blocking {
            for_waiting(&context, arguments)?
        } else {
            arguments
        };
        let result = match method.kind {
            MethodKind::Write => write(method, &context, &arguments).await,
            _ if is_blocking => wait(method, &mut context, &arguments).await,
            _ => run(method, &context, &arguments).await,
        };
        match result {
            Err(RpcError::NoLeader { cause: None }) => Err(RpcError::NoLeader {
                cause: context.api.why_no_leader().await,
            }),
            Err(RpcError::Stopping | RpcError::LeadershipLost)
                if method.kind != MethodKind::Write =>
            {
                Err(NO_LEADER)
            }
            result => result,
        }
    }
}

/// Refuses an unknown token, before a call costs much.
async fn check_token(context: &Context) -> Result<(), RpcError> {
    if context.rights().await.is_err() {
        // The token may be newer than the state of this server.
        context
            .api
            .cluster
            .rights(context.caller.clone(), Consistency::Default)
            .await?;
    }
    Ok(())
}

/// Moves the long arguments of a blocking call to the budget for the parameters of HTTP requests,
/// so that no write lacks memory for as long as the call waits.
fn for_waiting(context: &Context, arguments: Bytes) -> Result<Bytes, RpcError> {
    if arguments.len() <= WAITING_BYTES_FREE {
        return Ok(arguments);
    }
    let budget = &context.home.budgets.targets;
    let reservation = count_arguments(budget, context.peer.address, arguments.len())?;
    Ok(held(arguments.to_vec(), reservation))
}

async fn run(
    method: &'static Method,
    context: &Context,
    arguments: &Bytes,
) -> Result<Reply, RpcError> {
    let is_long = method.kind == MethodKind::LongRead
        || arguments.len() > BODY_BYTES_FREE
        || !context.options.filter.is_empty();
    if is_long {
        let handle = context.clone();
        let arguments = arguments.clone();
        let work = async move { decode_and_run(method, &handle, &arguments).await };
        return context.api.long_work.run(work).await?;
    }
    decode_and_run(method, context, arguments).await
}

async fn decode_and_run(
    method: &Method,
    context: &Context,
    arguments: &[u8],
) -> Result<Reply, RpcError> {
    let Work { reply, items_bytes } = (method.handler)(context.clone(), arguments)?;
    let (budget, bytes_free) = match context.options.min_query_index {
        0 => (&context.home.budgets.bodies, BODY_BYTES_FREE),
        _ => (&context.home.budgets.targets, WAITING_BYTES_FREE),
    };
    let _memory = (items_bytes > bytes_free)
        .then(|| count_arguments(budget, context.peer.address, items_bytes))
        .transpose()?;
    reply.await
}

/// Runs a write, and runs it again if standby ends soon.
async fn write(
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

/// Runs a blocking call. It must not go on waiting here once the agents have other servers.
async fn wait(
    method: &'static Method,
    context: &mut Context,
    arguments: &Bytes,
) -> Result<Reply, RpcError> {
    let mut answers = context.home.membership.lan.answers_consul_agents();
    tokio::select! {
        biased;
        result = run(method, context, arguments) => match result {
            Err(RpcError::NoLeader { .. }) if context.home.cluster.is_superseded() => {}
            result => return result,
        },
        true = async { answers.wait_for(|answers| !answers).await.is_ok() } => {}
    }
    // An agent does not repeat a call that has waited long, so an error would reach its client.
    // It gets the answer that it already has, and its next call goes to another server.
    context.options.max_query_time = GoDuration(1);
    context.options.allow_stale = true;
    context.options.require_consistent = false;
    run(method, context, arguments).await
}

/// Holds a call for a moment while this server does not serve Consul's agents.
///
/// # Errors
/// If it still does not serve them, or is stopping.
pub(crate) async fn await_duty(home: &Api) -> Result<(), RpcError> {
    let mut answers = home.membership.lan.answers_consul_agents();
    if home.lifecycle.ending.is_cancelled() {
        return Err(NO_LEADER);
    }
    if *answers.borrow() {
        return Ok(());
    }
    match timeout(HOLD_TIME_MAX, answers.wait_for(|answers| *answers)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(_)) | Err(_) => Err(NO_LEADER),
    }
}

fn find(name: &str, peer: &Peer) -> Result<&'static Method, RpcError> {
    let is_allowed = peer.purpose != Purpose::Certificate || name == SIGN_CERTIFICATE;
    if let Some(method) = METHODS.get(name).filter(|_| is_allowed) {
        return Ok(method);
    }
    let service = |name| str::split(name, '.').next();
    let has_service = is_allowed && method_names().any(|known| service(known) == service(name));
    let name = name.to_owned();
    Err(if has_service {
        RpcError::UnknownMethod(name)
    } else {
        RpcError::UnknownService(name)
    })
}

/// # Errors
/// If the options name a datacenter that cannot be reached.
pub(crate) async fn context(
    home: Arc<Api>,
    peer: Arc<Peer>,
    method: &'static str,
    mut options: CallOptions,
) -> Result<Context, RpcError> {
    let secret = std::mem::take(&mut options.token);
    let end = secret.floor_char_boundary(SECRET_BYTES_MAX);
    let caller = Caller::from(secret.get(..end).unwrap_or_default());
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
