//! Fills in the variables of a template: `${name.full}`, `${name.prefix}`, `${name.suffix}`,
//! `${match(N)}` and `${agent.segment}`. They work in every string of its `Service`.
//!
//! Invariant: a value is never searched for variables, so a name cannot add one.

use serde_json::Value;
use tribune_api::prepared_query::PreparedQuery;

use crate::filter::{FilterError, Pattern};

const PREFIX_MATCH: &str = "name_prefix_match";

/// The query that a template gives for a name. An error does not depend on the name.
pub(super) fn render(template: &PreparedQuery, name: &str) -> Result<PreparedQuery, String> {
    let options = &template.template;
    if options.kind != PREFIX_MATCH {
        return Err(format!("Bad Template.Type '{}'", options.kind));
    }
    let groups = match options.regexp.as_str() {
        "" => Vec::new(),
        text => Pattern::new(text).map_err(bad_regexp)?.groups(name),
    };
    let mut fields = serde_json::to_value(&template.service).map_err(|why| why.to_string())?;
    Variables { name, prefix: &template.name, groups }.fill_all(&mut fields)?;
    let service = serde_json::from_value(fields).map_err(|why| why.to_string())?;
    let mut query = PreparedQuery { service, ..template.clone() };
    if options.remove_empty_tags {
        query.service.tags.iter_mut().for_each(|tags| tags.retain(|tag| !tag.is_empty()));
    }
    Ok(query)
}

fn bad_regexp(error: FilterError) -> String {
    match error {
        FilterError::Regex { why, .. } => format!("Bad Regexp: {why}"),
        _ => "Bad Regexp: it is too large".to_owned(),
    }
}

struct Variables<'a> {
    name: &'a str,
    prefix: &'a str,
    groups: Vec<&'a str>,
}

impl Variables<'_> {
    fn fill_all(&self, value: &mut Value) -> Result<(), String> {
        match value {
            Value::String(text) => self.fill(text).map(|filled| *text = filled),
            Value::Array(items) => items.iter_mut().try_for_each(|item| self.fill_all(item)),
            Value::Object(fields) => fields.values_mut().try_for_each(|item| self.fill_all(item)),
            Value::Null | Value::Bool(_) | Value::Number(_) => Ok(()),
        }
    }

    fn fill(&self, text: &str) -> Result<String, String> {
        let (mut filled, mut rest) = (String::new(), text);
        while let Some((before, after)) = rest.split_once("${") {
            let unclosed = || format!("{text:?} has a ${{ without a }}");
            let (variable, after) = after.split_once('}').ok_or_else(unclosed)?;
            let unknown = || {
                format!(
                    "unknown variable {variable:?}: use name.full, name.prefix, name.suffix or \
                     match(N)"
                )
            };
            filled.extend([before, self.value(variable.trim()).ok_or_else(unknown)?]);
            rest = after;
        }
        Ok(filled + rest)
    }

    fn value(&self, variable: &str) -> Option<&str> {
        Some(match variable {
            "name.full" => self.name,
            "name.prefix" => self.prefix,
            "name.suffix" => self.name.strip_prefix(self.prefix).unwrap_or(self.name),
            "agent.segment" => "",
            _ => {
                let number = variable.strip_prefix("match(")?.strip_suffix(')')?;
                self.groups.get(number.trim().parse::<usize>().ok()?).copied().unwrap_or_default()
            }
        })
    }
}
