//! What an agent remembers about a proxy across its own restart: the proxy's registration, and the
//! tokens with which it has obtained certificates.

use serde::{Deserialize, Serialize};
use tribune_mesh_model::Registration;

use crate::UpdaterStatus;

/// The agent remembers the ACL tokens that a proxy has used, so that a running proxy can reconnect
/// even after its token is revoked. This is how many it remembers per proxy. One is not enough,
/// because a proxy that is restarted with a new token runs next to its old process for a while.
const TOKENS_MAX: usize = 4;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ProxyRecord {
    pub(crate) registration: Registration,
    /// The tokens that the proxy has used, newest first.
    pub(crate) tokens: Vec<UsedToken>,
}

/// A token with which a proxy has obtained certificates.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct UsedToken {
    /// The hash of the token, whose secret is not stored.
    pub digest: [u8; 32],
    /// The latest expiry time among the certificates that the proxy obtained with this ACL token,
    /// in seconds since 1970.
    pub certificate_end_s: u64,
    /// The services for which the proxy obtained certificates with this ACL token.
    pub services: Vec<String>,
}

impl ProxyRecord {
    pub(crate) fn find(&self, digest: &[u8; 32]) -> Option<&UsedToken> {
        self.tokens.iter().find(|token| token.digest == *digest)
    }

    /// Records the proxy's current registration, and the certificates that it has obtained with the
    /// ACL token whose hash is `digest`. Returns true if anything has changed.
    ///
    /// If the token is later revoked, this record shows that the proxy used it legitimately. The
    /// proxy may then still reconnect, to get updated intentions for the services that it serves.
    pub(crate) fn renew(
        &mut self,
        registration: &Registration,
        digest: [u8; 32],
        status: &UpdaterStatus,
    ) -> bool {
        let has_new_registration = self.registration != *registration;
        if has_new_registration {
            if self.registration.service != registration.service {
                self.tokens.clear();
            }
            self.registration = registration.clone();
        }

        // For each ACL token, we record when the last certificate obtained with it expires, because
        // the token must be remembered until then. The value 0 means that no certificate was
        // obtained with this token.
        let recorded_end_s = self
            .find(&digest)
            .map_or(0, |token| token.certificate_end_s);
        let certificate_end_s = status.certificate_end_s.max(recorded_end_s);
        let used = UsedToken {
            digest,
            certificate_end_s,
            services: status.services.clone(),
        };
        let has_certificate = certificate_end_s > 0;
        let has_new_token = has_certificate && self.find(&digest) != Some(&used);
        if has_new_token {
            self.tokens.retain(|token| token.digest != digest);
            self.tokens.insert(0, used);
            self.tokens.truncate(TOKENS_MAX);
        }
        has_new_registration || has_new_token
    }
}
