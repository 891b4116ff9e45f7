//! Compiles a parsed filter, and checks it against a model: each selector must exist, each operator
//! must suit the selected field, and each value must have the field's type.
//!
//! A model describes the fields of the rows that are filtered. A selector is the path of a field,
//! such as `Service.Meta.env`.
//!
//! The checks run in Consul's order, so that the same mistake is reported: from left to right, and
//! within one comparison first the selector, then the operator, then the value.

use tribune_api::flags::parse_bool;
use tribune_api::schema::Type;

use super::model::Model;
use super::parse::{Expression, Operator, Test};
use super::pattern::Pattern;
use super::{FILTER_REGEXES_MAX, FilterError};

/// A compiled filter that is ready to run.
#[derive(Debug)]
pub(super) enum Program {
    Or(Vec<Program>),
    And(Vec<Program>),
    Not(Box<Program>),
    /// One comparison, which follows `steps` to a value and applies `check` to it.
    Test {
        steps: Vec<Step>,
        check: Check,
        negated: bool,
    },
}

impl Program {
    /// Returns the only values that the string field at `path` can have in a row that passes this
    /// filter. Returns `None` if the filter does not restrict the field to a fixed list.
    pub fn possible_values(&self, path: &[&str]) -> Option<Vec<String>> {
        match self {
            Program::Or(parts) => {
                let mut values = Vec::new();
                for part in parts {
                    values.extend(part.possible_values(path)?);
                }
                Some(values)
            }
            Program::And(parts) => parts.iter().find_map(|part| part.possible_values(path)),
            Program::Test {
                steps,
                check: Check::EqualText(value),
                negated: false,
            } if selects_field(steps, path) => Some(vec![value.clone()]),
            Program::Not(_) | Program::Test { .. } => None,
        }
    }
}

/// Returns true if a comparison in a filter tests exactly the field at `path`, such as `["Node"]`.
/// `steps` is the compiled path from a row to the value that the comparison tests.
fn selects_field(steps: &[Step], path: &[&str]) -> bool {
    if steps.len() != path.len() {
        return false;
    }
    steps
        .iter()
        .zip(path)
        .all(|(step, name)| matches!(step, Step::Field(field) if field == name))
}

/// One step on the path from a row to the value that a filter tests.
#[derive(Debug)]
pub(super) enum Step {
    Field(&'static str),
    /// Selects the entry of a map with this key.
    Key(String),
    /// Selects every element of a list. The filter's comparison is true if it is true for any
    /// element.
    Each,
}

/// The condition that one comparison in a filter applies to a field, such as `== "prod"`.
#[derive(Debug)]
pub(super) enum Check {
    EqualText(String),
    EqualBool(bool),
    EqualInt(i128),
    /// The selected string contains this substring.
    Substring(String),
    /// The selected list has this element, or the selected map has this key.
    Contains(String),
    /// The selected list or map is empty.
    Empty,
    Matches(Pattern),
}

pub(super) fn compile(
    expression: &Expression,
    model: &'static Model,
) -> Result<Program, FilterError> {
    Compiler {
        model,
        regex_count: 0,
    }
    .program(expression)
}

struct Compiler {
    model: &'static Model,
    /// The number of regular expressions in the filter so far.
    regex_count: usize,
}

impl Compiler {
    fn program(&mut self, expression: &Expression) -> Result<Program, FilterError> {
        match expression {
            Expression::Or(parts) => Ok(Program::Or(self.programs(parts)?)),
            Expression::And(parts) => Ok(Program::And(self.programs(parts)?)),
            Expression::Not(inner) => Ok(Program::Not(Box::new(self.program(inner)?))),
            Expression::Test(test) => self.test(test),
        }
    }

    fn programs(&mut self, parts: &[Expression]) -> Result<Vec<Program>, FilterError> {
        parts.iter().map(|part| self.program(part)).collect()
    }

    fn test(&mut self, test: &Test) -> Result<Program, FilterError> {
        let (steps, field_type) = resolve(self.model, &test.selector)?;
        let check = match (test.operator, field_type) {
            (Operator::Equal, Type::Text) => Check::EqualText(test.value.clone()),
            (Operator::Equal, Type::Bool) => Check::EqualBool(parse_value(test, go_bool)?),
            // An integer type whose minimum is 0 is unsigned.
            (Operator::Equal, Type::Whole(0, max)) => {
                Check::EqualInt(parse_value(test, |text| go_uint(text, *max))?)
            }
            (Operator::Equal, Type::Whole(..)) => Check::EqualInt(parse_value(test, go_int)?),
            (Operator::In, Type::Text) => Check::Substring(test.value.clone()),
            (Operator::In, Type::Map(_)) => Check::Contains(test.value.clone()),
            (Operator::In, Type::List(item)) if **item == Type::Text => {
                Check::Contains(test.value.clone())
            }
            (Operator::Empty, Type::List(_) | Type::Map(_)) => Check::Empty,
            (Operator::Matches, Type::Text) => Check::Matches(self.regex(&test.value)?),
            _ => return Err(invalid_operator(test)),
        };
        Ok(Program::Test {
            steps,
            check,
            negated: test.negated,
        })
    }

    fn regex(&mut self, text: &str) -> Result<Pattern, FilterError> {
        self.regex_count += 1;
        if self.regex_count > FILTER_REGEXES_MAX {
            return Err(FilterError::Limit {
                what: "regular expressions",
                limit: FILTER_REGEXES_MAX,
            });
        }
        Pattern::new(text)
    }
}

/// Resolves a selector to the steps that reach its value, and to the type of that value. The error
/// for an invalid selector quotes it up to the first unknown part.
fn resolve(
    model: &'static Model,
    selector: &[String],
) -> Result<(Vec<Step>, &'static Type), FilterError> {
    let mut steps = Vec::with_capacity(selector.len());
    let mut current_type = &model.schema.root;
    for (depth, name) in selector.iter().enumerate() {
        let unknown = || {
            let prefix = selector.get(..=depth).unwrap_or_default().join(".");
            FilterError::Invalid(format!("Selector {prefix:?} is not valid"))
        };
        // In a map, `name` is a key. In a list, it is a field of each element.
        let parent_type = match current_type {
            Type::Map(entry) => {
                steps.push(Step::Key(name.clone()));
                current_type = entry;
                continue;
            }
            Type::List(item) => {
                steps.push(Step::Each);
                &**item
            }
            other => other,
        };
        let Type::Object(object) = parent_type else {
            return Err(unknown());
        };
        let (field_name, field) = model.field(object, name).ok_or_else(unknown)?;
        if depth == 0 {
            // Filters use the field names of the HTTP API, but the stored row may be nested
            // differently. For example, `NodeMeta` is stored as `Node.Meta`.
            steps.extend((model.path)(field_name).into_iter().map(Step::Field));
        } else {
            steps.push(Step::Field(field_name));
        }
        current_type = &field.holds;
    }
    Ok((steps, current_type))
}

fn invalid_operator(test: &Test) -> FilterError {
    let operator = match (test.operator, test.negated) {
        (Operator::Equal, false) => "Equal",
        (Operator::Equal, true) => "Not Equal",
        (Operator::In, false) => "In",
        (Operator::In, true) => "Not In",
        (Operator::Empty, false) => "Is Empty",
        (Operator::Empty, true) => "Is Not Empty",
        (Operator::Matches, false) => "Matches",
        (Operator::Matches, true) => "Not Matches",
    };
    let selector = test.selector.join(".");
    FilterError::Invalid(format!(
        "Invalid match operator {operator:?} for selector {selector:?}"
    ))
}

/// Why a string is not a number or a boolean: the name of the Go function that Consul's message
/// mentions, and that function's error.
type CoercionError = (&'static str, ParseError);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
enum ParseError {
    #[error("invalid syntax")]
    Syntax,
    #[error("value out of range")]
    Range,
}

/// Converts the value of a test with `parse`, and reports a failure in Consul's words.
fn parse_value<T>(
    test: &Test,
    parse: impl Fn(&str) -> Result<T, CoercionError>,
) -> Result<T, FilterError> {
    let value = &test.value;
    let selector = test.selector.join(".");
    parse(value).map_err(|(function, error)| {
        FilterError::Invalid(format!(
            "Failed to coerce value {value:?} for selector {selector:?}: \
             strconv.{function}: parsing {value:?}: {error}"
        ))
    })
}

/// Parses a boolean as Go's `strconv.ParseBool` does.
fn go_bool(text: &str) -> Result<bool, CoercionError> {
    parse_bool(text).ok_or(("ParseBool", ParseError::Syntax))
}

/// Parses a signed 64-bit integer as Go's `strconv.ParseInt` does with base 0, where a prefix such
/// as `0x` selects the base.
fn go_int(text: &str) -> Result<i128, CoercionError> {
    let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
    let absolute = i128::from(parse_magnitude(digits).map_err(|error| ("ParseInt", error))?);
    let signed = if text.starts_with('-') {
        -absolute
    } else {
        absolute
    };
    i64::try_from(signed)
        .map(i128::from)
        .map_err(|_| ("ParseInt", ParseError::Range))
}

/// Parses an unsigned integer of at most `max`, as Go's `strconv.ParseUint` does with base 0.
fn go_uint(text: &str, max: i128) -> Result<i128, CoercionError> {
    let number = parse_magnitude(text)
        .map_err(|error| ("ParseUint", error))?
        .into();
    if number > max {
        Err(("ParseUint", ParseError::Range))
    } else {
        Ok(number)
    }
}

/// Parses an unsigned number with an optional base prefix. Underscores are allowed between the
/// digits only if the number has such a prefix.
fn parse_magnitude(text: &str) -> Result<u64, ParseError> {
    let lower = text.to_ascii_lowercase();
    let bases = [("0x", 16), ("0b", 2), ("0o", 8), ("0", 8)];
    let base_prefix = bases
        .iter()
        .find(|(prefix, _)| lower.len() > 1 && lower.starts_with(prefix));
    let (digits, base) = match base_prefix {
        Some((prefix, base)) => (lower.get(prefix.len()..).unwrap_or_default(), *base),
        None => (lower.as_str(), 10),
    };

    if base_prefix.is_none() && digits.contains('_') {
        return Err(ParseError::Syntax);
    }
    if digits.ends_with('_') || digits.contains("__") {
        return Err(ParseError::Syntax);
    }

    let digits = digits.replace('_', "");
    if digits.is_empty() || !digits.chars().all(|digit| digit.is_digit(base)) {
        return Err(ParseError::Syntax);
    }
    u64::from_str_radix(&digits, base).map_err(|_| ParseError::Range)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_read_as_go_reads_them() {
        for (text, expected) in [
            ("80", Ok(80)),
            ("-1", Ok(-1)),
            ("+5", Ok(5)),
            ("0x50", Ok(80)),
            ("0X5_0", Ok(80)),
            ("0b11", Ok(3)),
            ("0o17", Ok(15)),
            ("017", Ok(15)),
            ("0", Ok(0)),
            ("0_7", Ok(7)),
            ("-9223372036854775808", Ok(i64::MIN.into())),
            ("9223372036854775808", Err(ParseError::Range)),
            ("-9223372036854775809", Err(ParseError::Range)),
            ("99999999999999999999", Err(ParseError::Range)),
            ("", Err(ParseError::Syntax)),
            ("-", Err(ParseError::Syntax)),
            ("1_000", Err(ParseError::Syntax)),
            ("0x", Err(ParseError::Syntax)),
            ("08", Err(ParseError::Syntax)),
            ("0x_", Err(ParseError::Syntax)),
            (" 80", Err(ParseError::Syntax)),
            ("eighty", Err(ParseError::Syntax)),
        ] {
            assert_eq!(go_int(text).map_err(|(_, error)| error), expected, "{text}");
        }
        assert_eq!(go_uint("65535", u16::MAX.into()), Ok(65_535));
        assert_eq!(
            go_uint("65536", u16::MAX.into()),
            Err(("ParseUint", ParseError::Range))
        );
        assert_eq!(
            go_uint("-1", u16::MAX.into()),
            Err(("ParseUint", ParseError::Syntax))
        );
        assert_eq!(
            go_uint("18446744073709551615", u64::MAX.into()),
            Ok(u64::MAX.into())
        );
    }
}
