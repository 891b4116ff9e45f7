//! Writes the audit log line for a write that does not go through a route of the HTTP API.
//!
//! Tribune's client agents log such writes themselves. Consul's do not, so the server does.
//! Invariant: anti-entropy and session renewals are not audited, so a full disk never causes the
//! loss of a service or a lock. A call counts as anti-entropy only if it comes from the agent's
//! gossip address, because anybody can send a node's id.

use hyper::StatusCode;
use tribune_cluster::Pending;
use tribune_consul_wire::{Reply, RpcError};
use tribune_http_api::AuditedRequest;
use tribune_http_api::audit_lines::notes::AuditNotes;
use tribune_state::acl::DenialKind;

use crate::Context;

/// The audit record of one write. It does nothing if the audit log is off. If it is dropped before
/// the write has finished, the log shows the verdict `unknown`.
#[derive(Default)]
pub struct Audit {
    /// `None` if the audit log is off.
    request: Option<Box<AuditedRequest>>,
    /// Details that the write adds to its line in the audit log.
    pub notes: AuditNotes,
}

impl Audit {
    /// Starts the audit record of a call.
    ///
    /// # Errors
    /// Fails if the audit log is enforced and cannot be written.
    pub async fn begin(context: &Context) -> Result<Audit, RpcError> {
        let Context {
            home: home_api,
            caller,
            peer,
            method,
            ..
        } = context;
        if !home_api.security.audit.is_on() {
            return Ok(Audit::default());
        }
        let remote_datacenter = if context.api.membership.is_remote {
            Some(&*context.options.datacenter)
        } else {
            None
        };
        let beginning: Pending<'_, _> = Box::pin(AuditedRequest::of_call(
            home_api,
            method,
            caller,
            peer.address,
            remote_datacenter,
        ));
        let request = beginning.await?;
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
            let empty_body = b"";
            let logging: Pending<'_, _> = Box::pin(request.end(status, empty_body));
            logging.await;
        }
    }
}

/// Returns the HTTP status that a Consul agent gives its client for this error. The agent sees only
/// the text of the error, so the status depends on that text.
fn status_of(error: &RpcError) -> StatusCode {
    match error {
        RpcError::Denied => StatusCode::FORBIDDEN,
        RpcError::Failed(text) if DenialKind::decode(text).is_some() => StatusCode::FORBIDDEN,
        RpcError::Busy(_) => StatusCode::TOO_MANY_REQUESTS,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
