//! Stores, reads and runs prepared queries. The servers check the definitions.

use hyper::StatusCode;
use tribune_api::prepared_query::PreparedQuery;
use tribune_base::entropy::random_uuid;
use tribune_cluster::server_call::{CallOutcome, ServerCall};
use tribune_cluster::{ClusterError, Consistency, Contact, Write};
use tribune_http_api::meta::Meta;
use tribune_http_api::options::Options;
use tribune_http_api::{Api, HttpError};
use tribune_state::prepared_query::execute::{Execute, Execution};
use tribune_state::prepared_query::{
    PreparedCommand, PreparedError, PreparedRead, PreparedRefusal, PreparedRow,
};
use tribune_state::{Caller, Command, Outcome, Refusal, query};

/// The maximum size of a query's definition, which holds only a few names and lists of tags.
pub const DEFINITION_BYTES_MAX: usize = 64 << 10;

/// Stores a query, and returns its id.
///
/// # Errors
/// If the query already has an id, or the cluster refuses it.
pub async fn store_new(api: &Api, query: PreparedQuery, write: Write) -> Result<String, HttpError> {
    if !query.id.is_empty() {
        return Err(HttpError::rejected(
            "ID must be empty when creating a new prepared query",
        ));
    }
    let id = random_uuid().to_string();
    let row = PreparedRow::from(PreparedQuery {
        id: id.clone(),
        ..query
    });
    propose(api, PreparedCommand::Create(row.into()), write).await?;
    Ok(id)
}

/// Creates, updates or deletes a prepared query.
///
/// # Errors
/// If the cluster refuses the command.
pub async fn propose(api: &Api, command: PreparedCommand, write: Write) -> Result<(), HttpError> {
    match api.cluster.propose(Command::Prepared(command), write).await {
        // Both results mean that a server runs a version without prepared queries.
        Ok(Outcome::Refused(Refusal::Level { .. })) | Err(ClusterError::UnknownRequest) => Err(
            HttpError::internal("prepared queries need this version on all servers"),
        ),
        Ok(Outcome::Refused(Refusal::Invalid(message)))
            if PreparedRefusal::decode(&message) == PreparedRefusal::OverLimit =>
        {
            Err(HttpError::bad(message))
        }
        Ok(Outcome::Refused(refusal)) => Err(refusal.into()),
        Ok(_) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Reads the definitions of prepared queries, with the metadata for the response's headers.
///
/// # Errors
/// If there is no such query, or the caller may not read it.
pub async fn definitions(
    api: &Api,
    read: PreparedRead,
    options: &Options,
) -> Result<(Vec<PreparedQuery>, Meta), HttpError> {
    let rows = api
        .read(query::prepared(read), options)
        .await
        .map_err(HttpError::with_meta)?;
    let meta = Meta {
        effective: Some(options.read.consistency),
        ..api.meta(rows.shared(), options)
    };
    let stored = rows.as_ref().map_err(refused)?;
    let queries = stored.iter().map(PreparedRow::query).collect();
    Ok((queries, meta))
}

/// Executes a prepared query on a server.
///
/// # Errors
/// If there is no such query, or the cluster cannot answer.
pub async fn run(
    api: &Api,
    request: Execute,
    consistency: Consistency,
    caller: Caller,
) -> Result<Execution, HttpError> {
    let call = ServerCall::Execute(request.into(), consistency);
    match api.cluster.call(call, caller).await? {
        CallOutcome::Executed(result) => result.map_err(|error| refused(&error)),
        _ => Err(ClusterError::UnknownRequest.into()),
    }
}

/// Returns the metadata for the headers of the response to an executed query.
pub fn meta_of(execution: &Execution, index: u64, consistency: Consistency) -> Meta {
    let contact = Contact {
        known_leader: execution.last_contact_ms.is_some(),
        last_contact_ms: execution.last_contact_ms.unwrap_or_default(),
    };
    Meta {
        effective: Some(consistency),
        is_filtered: execution.is_filtered,
        ..Meta::new(index, contact, consistency)
    }
}

/// Converts the error of a query that is missing, denied or invalid to an HTTP error.
pub fn refused(error: &PreparedError) -> HttpError {
    let status = match error {
        PreparedError::NotFound => StatusCode::NOT_FOUND,
        PreparedError::Denied => StatusCode::FORBIDDEN,
        PreparedError::Invalid(_) => StatusCode::INTERNAL_SERVER_ERROR,
    };
    HttpError::new(status, error.to_string()).with_meta()
}
