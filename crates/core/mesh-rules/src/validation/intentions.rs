//! Validates a `service-intentions` entry, which says who may call one destination service.
//!
//! `require!` returns an error with the given message unless its condition holds.

use std::collections::BTreeSet;

use tribune_mesh_model::WILDCARD;
use tribune_mesh_model::codec::{Field as _, Keyword};
use tribune_mesh_model::entry::{Action, IntentionSource, ServiceIntentions, SourceType};

use super::error::{InvalidEntry, NO_SAMENESS, require};
use super::http;

pub(super) fn validate(entry: &ServiceIntentions) -> Result<(), InvalidEntry> {
    validate_name(&entry.name)?;
    require!(!entry.sources.is_empty(), "At least one source is required");
    let mut seen = BTreeSet::new();
    for (position, source) in entry.sources.iter().enumerate() {
        validate_source(source, &entry.name)
            .map_err(|error| error.with_prefix(&format!("Sources[{position}].")))?;
        let is_new = seen.insert((source.peer.as_str(), source.name.as_str()));
        require!(
            is_new,
            "Sources[{position}] defines {:?} more than once",
            source.name
        );
    }
    Ok(())
}

/// Checks that `name` is either a complete service name or the wildcard `*`.
fn validate_name(name: &str) -> Result<(), InvalidEntry> {
    require!(!name.is_empty(), "Name is required");
    require!(
        name == WILDCARD || !name.contains('*'),
        "Name: wildcard character '*' cannot be used with partial values"
    );
    Ok(())
}

fn validate_source(source: &IntentionSource, destination: &str) -> Result<(), InvalidEntry> {
    validate_name(&source.name)?;
    require!(
        source.source_type == SourceType::Consul,
        "Type must be set to 'consul'"
    );
    require!(
        source.sameness_group.is_empty(),
        "SamenessGroup: {NO_SAMENESS}"
    );
    if source.permissions.is_empty() {
        return validate_action(&source.action);
    }
    require!(
        !source.action.is_set(),
        "Action must be omitted if Permissions are specified"
    );
    require!(
        destination != WILDCARD,
        "Permissions need a destination that is not a wildcard"
    );
    for (position, permission) in source.permissions.iter().enumerate() {
        let field_path = format!("Permissions[{position}].");
        validate_action(&permission.action).map_err(|error| error.with_prefix(&field_path))?;
        match &permission.http {
            Some(condition) if condition.is_set() => {
                http::permission(condition, format!("{field_path}HTTP"))?
            }
            _ => {
                return Err(InvalidEntry(format!(
                    "{field_path}HTTP needs a path, a header or a method"
                )));
            }
        }
    }
    Ok(())
}

fn validate_action(action: &Keyword<Action>) -> Result<(), InvalidEntry> {
    require!(
        action.known().is_some(),
        "Action must be set to 'allow' or 'deny'"
    );
    Ok(())
}
