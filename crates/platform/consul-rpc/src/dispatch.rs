//! Finds the method of a call, and applies the rules that all methods share.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use tribune_cluster::ClusterError;
use tribune_http_api::Api;
use tribune_http_api::options::other_datacenter;
use tribune_pki::Purpose;
use tribune_state::Caller;
use tribune_state::acl::SECRET_BYTES_MAX;

use crate::methods::TABLES;
use crate::options::CallOptions;
use crate::table::{Method, MethodKind};
use crate::{Context, Peer, Reply, RpcError};

/// The only method for an agent that has no certificate yet.
const SIGN_CERTIFICATE: &str = "AutoEncrypt.Sign";

static METHODS: LazyLock<BTreeMap<&str, &Method>> = LazyLock::new(|| {
    TABLES.iter().copied().flatten().map(|method| (method.name, method)).collect()
});

/// Answers one call.
///
/// # Errors
/// If the method is unknown, its arguments cannot be decoded, or it fails.
pub async fn answer(
    home: Arc<Api>,
    peer: Arc<Peer>,
    name: &str,
    arguments: Bytes,
) -> Result<Reply, RpcError> {
    let method = find(name, &peer)?;
    let context = context(home, peer, method.name, CallOptions::of(&arguments)?).await?;
    let api = context.api.clone();
    let is_long = method.kind == MethodKind::LongRead || !context.options.filter.is_empty();
    let work = (method.handler)(context, &arguments)?;
    // A blocking call may wait for minutes.
    drop(arguments);
    let result = if is_long { api.long_work.run(work).await? } else { work.await };
    match result {
        Err(RpcError::NoLeader { cause: None }) => {
            Err(RpcError::NoLeader { cause: Box::pin(api.why_no_leader()).await })
        }
        // With this error the agent asks another server, and its client notices nothing.
        Err(RpcError::Stopping | RpcError::LeadershipLost) if method.kind != MethodKind::Write => {
            Err(RpcError::NoLeader { cause: None })
        }
        result => result,
    }
}

fn find(name: &str, peer: &Peer) -> Result<&'static Method, RpcError> {
    let is_allowed = peer.purpose != Purpose::Certificate || name == SIGN_CERTIFICATE;
    if let Some(method) = METHODS.get(name).filter(|_| is_allowed) {
        return Ok(method);
    }
    let service = |name| str::split(name, '.').next();
    let has_service = is_allowed && METHODS.keys().any(|known| service(known) == service(name));
    let name = name.to_owned();
    Err(if has_service { RpcError::UnknownMethod(name) } else { RpcError::UnknownService(name) })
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
            let remote = Box::pin(home.in_datacenter(&name)).await?;
            Arc::new(remote.ok_or(ClusterError::NoPathToDatacenter)?)
        }
    };
    Ok(Context { api, home, peer, caller, options, method })
}
