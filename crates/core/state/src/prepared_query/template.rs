//! A template is a prepared query that answers for every name that starts with its own name. This
//! file fills in its variables: `${name.full}`, `${name.prefix}`, `${name.suffix}`, `${match(N)}`
//! and `${agent.segment}`. They may appear in any string of its `Service` block.
//!
//! Invariant: substituted values are not expanded again, so a name cannot inject a variable.

use tribune_api::prepared_query::{FailoverTarget, PreparedQuery, QueryFailover, ServiceQuery};

use super::error::TemplateError;
use crate::filter::{FilterError, Groups};

const PREFIX_MATCH: &str = "name_prefix_match";

/// Fills in a template's variables for the queried `name`. Whether this fails does not depend on
/// the name, so rendering with an empty name validates a template.
pub(super) fn render(template: &PreparedQuery, name: &str) -> Result<PreparedQuery, TemplateError> {
    let options = &template.template;
    if options.kind != PREFIX_MATCH {
        return Err(TemplateError::UnknownType(options.kind.clone()));
    }
    let groups = match options.regexp.as_str() {
        "" => None,
        text => Some(Groups::new(text, name).map_err(bad_regexp)?),
    };
    let mut variables = Variables {
        name,
        prefix: &template.name,
        groups,
    };
    let mut query = template.clone();
    for text in strings_of(&mut query.service) {
        *text = variables.fill(text)?;
    }
    if options.remove_empty_tags
        && let Some(tags) = &mut query.service.tags
    {
        tags.retain(|tag| !tag.is_empty());
    }
    Ok(query)
}

/// Counts the uses of variables. The template is taken by value only because `strings_of` needs
/// mutable access.
pub(super) fn count_variables(mut template: PreparedQuery) -> usize {
    strings_of(&mut template.service)
        .iter()
        .map(|text| text.matches("${").count())
        .sum()
}

/// Returns the strings that may contain variables, in field order. Map keys are not expanded.
fn strings_of(query: &mut ServiceQuery) -> Vec<&mut String> {
    // The patterns list every field, so that adding a field is a compile error until it is handled.
    let ServiceQuery {
        service,
        sameness_group,
        failover:
            QueryFailover {
                nearest_n: _,
                datacenters,
                targets,
            },
        only_passing: _,
        ignore_check_ids,
        near,
        tags,
        node_meta,
        service_meta,
        connect: _,
        peer,
    } = query;
    let mut strings = vec![service, sameness_group];
    strings.extend(datacenters.iter_mut().flatten());
    for FailoverTarget {
        peer,
        datacenter,
        service,
    } in targets.iter_mut().flatten()
    {
        strings.extend([peer, datacenter, service]);
    }
    strings.extend(ignore_check_ids.iter_mut().flatten());
    strings.push(near);
    strings.extend(tags.iter_mut().flatten());
    for meta in [node_meta, service_meta].into_iter().flatten() {
        strings.extend(meta.values_mut());
    }
    strings.push(peer);
    strings
}

fn bad_regexp(error: FilterError) -> TemplateError {
    match error {
        FilterError::Regex { why, .. } => TemplateError::InvalidRegexp { why },
        _ => TemplateError::RegexpTooLarge,
    }
}

/// The values of the template variables for one queried name.
struct Variables<'a> {
    name: &'a str,
    /// The value of `${name.prefix}`. This is the template's own name, which is a prefix of the
    /// queried `name`.
    prefix: &'a str,
    /// The capture groups from matching the template's regular expression against the queried
    /// `name`. This is `None` if the template has no regular expression.
    groups: Option<Groups<'a>>,
}

impl<'a> Variables<'a> {
    /// Returns `text` with each `${variable}` replaced by its value.
    fn fill(&mut self, text: &str) -> Result<String, TemplateError> {
        let mut filled = String::new();
        let mut rest = text;
        while let Some((before, after_opening)) = rest.split_once("${") {
            let Some((variable, after_closing)) = after_opening.split_once('}') else {
                return Err(TemplateError::Unclosed(text.to_owned()));
            };
            let Some(value) = self.value(variable.trim())? else {
                return Err(TemplateError::UnknownVariable(variable.to_owned()));
            };
            filled.push_str(before);
            filled.push_str(value);
            rest = after_closing;
        }
        Ok(filled + rest)
    }

    /// Returns the value of a variable, or `None` if there is no variable of that name.
    fn value(&mut self, variable: &str) -> Result<Option<&'a str>, TemplateError> {
        let value = match variable {
            "name.full" => self.name,
            "name.prefix" => self.prefix,
            "name.suffix" => self.name.strip_prefix(self.prefix).unwrap_or(self.name),
            // Network segments exist only in Consul Enterprise.
            "agent.segment" => "",
            _ => {
                let Some(number) = parse_match(variable) else {
                    return Ok(None);
                };
                match &mut self.groups {
                    Some(groups) => groups.get(number).map_err(bad_regexp)?,
                    // The template has no regular expression, so every group is empty.
                    None => "",
                }
            }
        };
        Ok(Some(value))
    }
}

/// Returns `N` if the variable has the form `match(N)`.
fn parse_match(variable: &str) -> Option<usize> {
    let argument = variable.strip_prefix("match(")?.strip_suffix(')')?;
    argument.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use tribune_api::prepared_query::{QueryDns, QueryTemplate};

    use super::*;

    const VARIABLE: &str = "${name.suffix}";

    /// A template with `value` in every string of its service, and a variable in other strings.
    fn template_with(value: &str) -> PreparedQuery {
        let text = |field: &str| format!("{field}-{value}");
        let list = |field: &str| Some(vec![text(field), value.to_owned()]);
        let map = |field: &str| Some(BTreeMap::from([(VARIABLE.to_owned(), text(field))]));
        let target = FailoverTarget {
            peer: text("target-peer"),
            datacenter: text("target-datacenter"),
            service: text("target-service"),
        };
        let service = ServiceQuery {
            service: text("service"),
            sameness_group: text("group"),
            failover: QueryFailover {
                nearest_n: 2,
                datacenters: list("datacenter"),
                targets: Some(vec![target.clone(), target]),
            },
            only_passing: true,
            ignore_check_ids: list("check"),
            near: text("near"),
            tags: list("tag"),
            node_meta: map("node"),
            service_meta: map("meta"),
            connect: true,
            peer: text("peer"),
        };
        PreparedQuery {
            name: "geo-".to_owned(),
            session: VARIABLE.to_owned(),
            template: QueryTemplate {
                kind: PREFIX_MATCH.to_owned(),
                ..QueryTemplate::default()
            },
            service,
            dns: QueryDns {
                ttl: VARIABLE.to_owned(),
            },
            ..PreparedQuery::default()
        }
    }

    #[test]
    fn every_string_of_the_service_is_filled_in_and_nothing_else() {
        assert_eq!(
            render(&template_with(VARIABLE), "geo-web"),
            Ok(template_with("web"))
        );
    }

    #[test]
    fn the_first_field_with_a_mistake_is_reported() {
        let error = render(&template_with("${name"), "geo-web").unwrap_err();
        assert_eq!(
            error.to_string(),
            r#""service-${name" has a ${ without a }"#
        );
    }

    #[test]
    fn a_template_may_have_many_groups() {
        let mut template = template_with("${match(130)}");
        let groups: Vec<_> = (1..=130).map(|number| format!("(s{number})")).collect();
        template.template.regexp = format!("^geo-(?:{})$", groups.join("|"));
        assert_eq!(
            render(&template, "geo-s130").unwrap().service.service,
            "service-s130"
        );
    }
}
