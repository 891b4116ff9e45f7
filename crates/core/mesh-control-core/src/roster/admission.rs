//! Decides whether a proxy may connect to its agent.
//!
//! Invariant: only a proxy that is running already can connect without a registration or without a
//! valid token. With a token that has lost its permission, it must have had a certificate for it.

use tribune_mesh_model::Registration;
use tribune_mesh_model::outcomes::{Cause, TokenUse};
use tribune_state::Permissions;
use tribune_state::acl::{Denial, Resource};

use super::index::ConnectionId;
use super::record::{ProxyRecord, UsedToken};
use crate::UpdaterStatus;

/// A proxy that is connecting to the agent in order to receive its configuration.
#[derive(Debug)]
pub struct ConnectingProxy {
    pub id: String,
    /// The proxy's service registration, or `None` if no service with the proxy's `id` is
    /// registered on this agent.
    pub registration: Option<Registration>,
    pub permissions: Result<Permissions, Denial>,
    pub token: [u8; 32],
    /// True if the proxy is already running and is only reconnecting. False if it has just started.
    pub is_running: bool,
    /// True if the proxy acknowledges the configurations that it receives.
    pub confirms_plans: bool,
}

/// The result of accepting a proxy's connection.
#[derive(Debug)]
pub struct Admission {
    pub connection: ConnectionId,
    pub registration: Registration,
    /// The initial status for the `ProxyUpdater` that will send this proxy its configuration.
    pub status: UpdaterStatus,
}

#[derive(Debug, PartialEq, thiserror::Error)]
pub enum Refusal {
    #[error("{}", tribune_api::messages::unknown_local_service(.0))]
    Unknown(String),
    #[error("{0}")]
    Denied(Denial),
}

impl ConnectingProxy {
    /// Returns the status with which the proxy starts, apart from its version. `remembered` is what
    /// the agent has saved about the proxy, if the proxy is already running.
    ///
    /// # Errors
    /// Fails if the token lacks `service:write` on `service`, and has never had it.
    pub(super) fn initial_status(
        &self,
        service: &str,
        remembered: Option<&ProxyRecord>,
    ) -> Result<UpdaterStatus, Denial> {
        // A running proxy may reconnect even if its ACL token has lost `service:write`, because it
        // still needs new intentions for the callers that it serves. To keep anyone else from
        // posing as the proxy, allow that only if the proxy once obtained a certificate for the
        // same service with that token.
        let earlier_use = remembered
            .filter(|record| record.registration.service == service)
            .and_then(|record| record.find(&self.token));
        let permitted = match &self.permissions {
            Ok(permissions) => permissions.require(Resource::Service.write(service)),
            Err(denial) => Err(denial.clone()),
        };
        let revocation = match permitted {
            Ok(()) => None,
            Err(denial) if earlier_use.is_some() => {
                Some(Cause::of_denial(&denial, TokenUse::Proxy))
            }
            Err(denial) => return Err(denial),
        };

        let UsedToken {
            certificate_end_s,
            services,
            ..
        } = earlier_use.cloned().unwrap_or_default();
        Ok(UpdaterStatus {
            is_deregistered: self.registration.is_none(),
            is_revoked: revocation.is_some(),
            revocation_cause: revocation.unwrap_or_default(),
            certificate_end_s,
            services,
            ..UpdaterStatus::default()
        })
    }
}
