//! A login exchanges a credential from another system for a token. Only a server may decide to
//! trust such a credential, and verifying it needs the network. A login is therefore neither a
//! command nor a query, but a call to a server that ends in an ordinary write.

use std::collections::BTreeMap;

use serde::Serialize;
use tribune_positional::DeserializePositional;
use tribune_state::acl::{AclRow, Credential};

use crate::{Cluster, ClusterError, Pending};

/// Verifies credentials on a server. The agent supplies the implementation.
pub trait Authenticator: std::fmt::Debug + Send + Sync + 'static {
    fn login<'a>(
        &'a self,
        server: &'a dyn Cluster,
        login: Login,
    ) -> Pending<'a, Result<LoginOutcome, ClusterError>>;
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Login {
    /// The name of the auth method that is to verify the credential.
    pub method: String,
    /// Metadata that goes into the description of the new token.
    pub meta: BTreeMap<String, String>,
    pub step: LoginStep,
}

/// One step of a login. This enum is serialised: append new variants, and never reorder them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum LoginStep {
    /// Logs in with a single credential, such as a JWT.
    Bearer(Credential),
    /// Asks for the URL of the provider's page on which a person logs in.
    Begin {
        redirect_uri: String,
        client_nonce: Credential,
    },
    /// Completes the login after the browser has returned from the provider's page.
    Finish {
        state: String,
        code: Credential,
        client_nonce: Credential,
    },
}

/// The result of a login step. This enum is serialised: append new variants, and never reorder
/// them.
#[derive(Clone, Debug, Serialize, DeserializePositional)]
pub enum LoginOutcome {
    /// The login has succeeded, and `row` holds the new ACL token.
    Token {
        row: Box<AclRow>,
        logout_url: String,
    },
    /// The URL of the provider's login page, in response to `LoginStep::Begin`.
    Page(String),
    /// The ACL auth method named in the login does not exist, or grants this credential no
    /// permissions.
    Denied(String),
    /// The credential is invalid, or the provider fails.
    Failed(String),
}
