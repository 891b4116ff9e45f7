//! The audit line of a write that does not go through a route of the HTTP API.
//!
//! Tribune's client agents log such writes themselves. Consul's do not, so the server does.
//! Invariant: anti-entropy and renewals need no line, so a full disk costs no service and no lock.
//! Anti-entropy must come from the agent's gossip address, since anybody can send a node's id.

use hyper::StatusCode;
use tribune_cluster::Pending;
use tribune_consul_wire::error::PERMISSION_DENIED;
use tribune_consul_wire::{Reply, RpcError};
use tribune_http_api::AuditedRequest;
use tribune_http_api::audit_notes::AuditNotes;
use tribune_state::acl::Denial;

use crate::Context;

/// Without an audit log it does nothing. If it is dropped early, the verdict is `unknown`.
#[derive(Default)]
pub struct Audit {
    request: Option<Box<AuditedRequest>>,
    pub notes: AuditNotes,
}

impl Audit {
    /// # Errors
    /// If the log is enforced and cannot be written.
    pub async fn begin(context: &Context) -> Result<Audit, RpcError> {
        let Context {
            home,
            caller,
            peer,
            method,
            ..
        } = context;
        if !home.security.audit.is_on() {
            return Ok(Audit::default());
        }
        let datacenter = context
            .api
            .membership
            .is_remote
            .then_some(&*context.options.datacenter);
        let request = AuditedRequest::of_call(home, method, caller, peer.address, datacenter);
        let request: Pending<'_, _> = Box::pin(request);
        let request = request.await?;
        Ok(Audit {
            notes: request.notes().clone(),
            request: Some(Box::new(request)),
        })
    }

    /// Runs the write, and logs its result.
    pub async fn run(
        self,
        write: impl Future<Output = Result<Reply, RpcError>>,
    ) -> Result<Reply, RpcError> {
        let result = write.await;
        self.end(&result).await;
        result
    }

    async fn end(self, result: &Result<Reply, RpcError>) {
        if let Some(request) = self.request {
            let status = result.as_ref().map_or_else(status_of, |_| StatusCode::OK);
            let logged: Pending<'_, _> = Box::pin(request.end(status, b""));
            logged.await;
        }
    }
}

/// The status that the agent gives its client. It decides by the text.
fn status_of(error: &RpcError) -> StatusCode {
    match error {
        RpcError::Denied => StatusCode::FORBIDDEN,
        RpcError::Failed(text)
            if text.starts_with(PERMISSION_DENIED)
                || text.ends_with(&Denial::UnknownToken.to_string()) =>
        {
            StatusCode::FORBIDDEN
        }
        RpcError::Busy(_) => StatusCode::TOO_MANY_REQUESTS,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
