//! A login trades the credential of another system for a token. Only a server may believe such a
//! credential, and to check it takes the network. So it is neither a command nor a query: it is a
//! call to a server, which ends in an ordinary write.

use std::collections::BTreeMap;

use serde::Serialize;
use tribune_positional::DeserializePositional;
use tribune_state::acl::{AclRow, Credential};

use crate::{Cluster, ClusterError, Pending};

/// Checks credentials on a server. The crate `agent` implements it.
pub trait Authenticator: std::fmt::Debug + Send + Sync + 'static {
    fn login<'a>(
        &'a self,
        server: &'a dyn Cluster,
        login: Login,
    ) -> Pending<'a, Result<LoginOutcome, ClusterError>>;
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Login {
    pub method: String,
    /// For the description of the token.
    pub meta: BTreeMap<String, String>,
    pub step: LoginStep,
}

/// Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum LoginStep {
    Bearer(Credential),
    /// Asks for the page at which a person logs in.
    Begin {
        redirect_uri: String,
        client_nonce: Credential,
    },
    /// The browser has come back from that page.
    Finish {
        state: String,
        code: Credential,
        client_nonce: Credential,
    },
}

/// Variants are appended, never reordered.
#[derive(Clone, Debug, Serialize, DeserializePositional)]
pub enum LoginOutcome {
    Token {
        row: Box<AclRow>,
        logout_url: String,
    },
    Page(String),
    /// The method is unknown, or gives this credential no permissions.
    Denied(String),
    /// The credential is invalid, or the provider fails.
    Failed(String),
}
