//! The `filter` parameter of HTTP requests, an expression that selects items of a list.
//! `tribune_state` applies it to replicated rows; this module applies it to rows that only the
//! agent has. A `Model` lists the fields that a filter may use, and a `Budget` limits its steps.

use serde::Serialize;
use tribune_state::filter::{Budget, CHECK, Filter, FilterError, Model};

use crate::{Call, HttpError};

/// Parses the `filter` parameter of a request. Returns `None` if it is missing or empty.
///
/// # Errors
/// 500 with Consul's message if the filter is invalid; 400 if it exceeds a limit.
pub fn filter(call: &Call, model: &'static Model) -> Result<Option<Filter>, HttpError> {
    let Some(text) = call.params.find("filter").filter(|text| !text.is_empty()) else {
        return Ok(None);
    };
    Ok(Some(Filter::new(text, model)?))
}

/// Collects the rows that match a filter, or all rows if there is none. `to_json_form` converts a
/// row to the JSON form against which the filter is evaluated.
///
/// # Errors
/// 400 if the filter takes too many steps.
pub fn matching<T, N: Serialize, L: FromIterator<T>>(
    filter: Option<Filter>,
    rows: impl IntoIterator<Item = T>,
    to_json_form: impl Fn(&T) -> N,
) -> Result<L, HttpError> {
    with_matching(filter, rows, to_json_form, |matches| matches.collect())
}

/// Filters rows like `matching`, but passes the matches to `consume` as an iterator, so that they
/// need not be collected.
///
/// # Errors
/// 400 if the filter takes too many steps.
pub fn with_matching<T, N: Serialize, R>(
    filter: Option<Filter>,
    rows: impl IntoIterator<Item = T>,
    to_json_form: impl Fn(&T) -> N,
    consume: impl FnOnce(&mut dyn Iterator<Item = T>) -> R,
) -> Result<R, HttpError> {
    let budget = Budget::default();
    let is_match = |row: &T| {
        filter
            .as_ref()
            .is_none_or(|filter| filter.matches(&to_json_form(row), &budget))
    };
    let result = consume(&mut rows.into_iter().filter(is_match));
    if budget.is_exceeded() {
        Err(FilterError::TooCostly.into())
    } else {
        Ok(result)
    }
}

/// Parses the `filter` parameter for the agent's own checks. It is separate from `filter` because
/// Consul words the errors of this route differently.
///
/// # Errors
/// 500 if the filter is invalid; 400 if it exceeds a limit.
///
/// Source: Consul's behaviour, as recorded in transcripts agent/types.
pub fn filter_of_checks(call: &Call) -> Result<Option<Filter>, HttpError> {
    let Some(text) = call.params.find("filter").filter(|text| !text.is_empty()) else {
        return Ok(None);
    };
    match Filter::new(text, &CHECK) {
        Ok(filter) => Ok(Some(filter)),
        Err(error @ FilterError::Limit { .. }) => Err(error.into()),
        Err(error) => Err(HttpError::rejected(error.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use tribune_api::agent::{self as wire, AgentService};
    use tribune_state::filter::{MEMBER, NODE_SERVICE};

    use super::*;

    fn wants(text: &str, model: &'static Model, shown: &impl Serialize) -> bool {
        let filter = Filter::new(text, model).ok();
        let found: Vec<()> = matching(filter, [()], |()| shown).unwrap();
        !found.is_empty()
    }

    #[test]
    fn members_can_be_filtered_by_their_tags() {
        let member = wire::Member {
            name: "node1".into(),
            port: 8301,
            tags: [("role".to_owned(), "consul".to_owned())].into(),
            ..wire::Member::default()
        };
        for (text, expected) in [
            ("Name == node1", true),
            ("Tags.role == consul and Port == 8301", true),
            ("Status == 1", false),
            ("role in Tags", true),
        ] {
            assert_eq!(wants(text, &MEMBER, &member), expected, "{text}");
        }
    }

    #[test]
    fn agent_services_can_be_filtered_by_the_fields_of_the_catalog() {
        let service = AgentService {
            service: "web".into(),
            tags: vec!["a".into()],
            port: 80,
            ..AgentService::default()
        };
        for (text, expected) in [
            ("Service == web and a in Tags and Port == 80", true),
            ("Meta is empty and Proxy.Upstreams is empty", true),
            ("Kind == \"\"", true),
            ("Connect.Native == true", false),
        ] {
            assert_eq!(wants(text, &NODE_SERVICE, &service), expected, "{text}");
        }
    }

    #[test]
    fn a_filter_with_too_many_steps_is_refused() {
        let output = "x".repeat(4 << 10);
        let check = tribune_api::health::HealthCheck {
            output,
            ..Default::default()
        };
        let filter = Filter::new("Output matches `^a{1000}`", &CHECK).ok();
        let found: Result<Vec<_>, _> = matching(filter, vec![check; 5], Clone::clone);
        assert_eq!(found.unwrap_err().status, hyper::StatusCode::BAD_REQUEST);
    }
}
