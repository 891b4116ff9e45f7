//! The reasons why a write of a prepared query is refused.
//!
//! Invariant: a message that applying a log entry can produce is never reworded, because servers
//! compare the hashes of refusals.
//! Source: recordings query/, random/query*.

use tribune_api::duration::ParseDurationError;

use super::admit::{FAILOVER_TARGETS_MAX, QUERIES_BYTES_MAX, VARIABLES_MAX};
use super::rows::QUERY_NAME_BYTES_MAX;
use super::write::{NOT_AN_ID, PREPARED_QUERIES_MAX};
use crate::filter::FILTER_REGEX_BYTES_MAX;
use crate::outcome::{Outcome, Refusal};
use crate::secret::HIDDEN;

#[derive(Debug, thiserror::Error)]
pub(super) enum QueryWriteError {
    #[error("Invalid prepared query: {0}")]
    Definition(#[from] DefinitionError),
    #[error("raft apply failed: failed compiling template: {0}")]
    Template(#[from] TemplateError),
    #[error("prepared query {id:?} already exists")]
    Exists { id: String },
    #[error("there are {PREPARED_QUERIES_MAX} prepared queries: delete some")]
    TooMany,
    #[error("all prepared queries would have more than {QUERIES_BYTES_MAX} bytes: delete some")]
    TooManyBytes,
    #[error("Cannot modify non-existent prepared query: '{id}'")]
    NotFound { id: String },
    #[error("Prepared Query lookup failed: {NOT_AN_ID}")]
    NotAnId,
    /// A template with an empty name matches every name, so only one may exist.
    #[error("raft apply failed: there is already a template with an empty name")]
    SecondCatchAll,
    #[error("raft apply failed: name '{0}' aliases an existing query name")]
    NameInUse(String),
    #[error("raft apply failed: name '{0}' aliases an existing query ID")]
    NameIsId(String),
    #[error("raft apply failed: invalid session {0:?}")]
    InvalidSession(String),
}

/// Says whether a write of a prepared query was refused for exceeding a limit. The HTTP API reports
/// that case as a bad request, and all others as internal errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PreparedRefusal {
    /// The query, or all queries together, would exceed a limit.
    OverLimit,
    Other,
}

impl PreparedRefusal {
    /// Classifies a [`Refusal::Invalid`] by its message. The text has to be compared, because
    /// servers send no error code.
    pub fn decode(message: &str) -> PreparedRefusal {
        let limits = [
            QueryWriteError::TooMany,
            QueryWriteError::TooManyBytes,
            DefinitionError::NameTooLong.into(),
            DefinitionError::TooManyTargets.into(),
            DefinitionError::TooManyVariables.into(),
            TemplateError::RegexpTooLarge.into(),
        ];
        if limits.iter().any(|limit| limit.to_string() == message) {
            PreparedRefusal::OverLimit
        } else {
            PreparedRefusal::Other
        }
    }
}

impl From<QueryWriteError> for Outcome {
    fn from(error: QueryWriteError) -> Outcome {
        Outcome::Refused(Refusal::Invalid(error.to_string()))
    }
}

/// A mistake in a query's own definition, which does not depend on any stored data.
#[derive(Debug, thiserror::Error)]
pub(super) enum DefinitionError {
    #[error("Must be bound to a session")]
    NoSession,
    #[error("its Name is longer than {QUERY_NAME_BYTES_MAX} bytes")]
    NameTooLong,
    #[error("its Token is {HIDDEN}: send the token itself, or an empty string")]
    HiddenToken,
    #[error("DNS TTL '{nanos}', must be >=0")]
    NegativeTtl { nanos: i64 },
    #[error("Bad DNS TTL '{ttl}': {why}")]
    InvalidTtl {
        ttl: String,
        why: ParseDurationError,
    },
    #[error("Must provide a Service name to query")]
    NoService,
    #[error("Bad NearestN '{0}', must be >= 0")]
    NegativeNearest(i64),
    #[error("Failover has either Targets, or NearestN and Datacenters")]
    MixedFailover,
    #[error("Failover has more than {FAILOVER_TARGETS_MAX} Targets")]
    TooManyTargets,
    #[error("the template has more than {VARIABLES_MAX} variables")]
    TooManyVariables,
    #[error("Tribune has no cluster peering: name a Datacenter in place of a Peer")]
    Peering,
    #[error("sameness groups belong to Consul Enterprise")]
    SamenessGroup,
}

/// The reason why the variables of a template cannot be filled in.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum TemplateError {
    #[error("Bad Template.Type '{0}'")]
    UnknownType(String),
    #[error("Bad Regexp: {why}")]
    InvalidRegexp { why: String },
    #[error("Bad Regexp: it is too large: the limit is {FILTER_REGEX_BYTES_MAX} bytes, compiled")]
    RegexpTooLarge,
    #[error("{0:?} has a ${{ without a }}")]
    Unclosed(String),
    #[error("unknown variable {0:?}: use name.full, name.prefix, name.suffix or match(N)")]
    UnknownVariable(String),
}
