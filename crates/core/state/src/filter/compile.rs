//! Checks a filter against a model: selectors exist, operators fit, values are of the type.
//!
//! The order of the checks is Consul's: the first mistake from the left, and of one comparison the
//! selector, then the operator, then the value.

use tribune_api::flags::parse_bool;
use tribune_api::schema::Type;

use super::model::Model;
use super::parse::{Expression, Operator, Test};
use super::pattern::Pattern;
use super::{FILTER_REGEXES_MAX, FilterError};

/// A filter ready to run.
#[derive(Debug)]
pub(super) enum Program {
    Or(Vec<Program>),
    And(Vec<Program>),
    Not(Box<Program>),
    Test {
        steps: Vec<Step>,
        check: Check,
        negated: bool,
    },
}

impl Program {
    /// See [`super::Filter::possible_values`].
    pub fn possible_values(&self, path: &[&str]) -> Option<Vec<String>> {
        let of_part = |part: &Program| part.possible_values(path);
        match self {
            Program::Or(parts) => Some(
                parts
                    .iter()
                    .map(of_part)
                    .collect::<Option<Vec<_>>>()?
                    .concat(),
            ),
            Program::And(parts) => parts.iter().find_map(of_part),
            Program::Test {
                steps,
                check: Check::EqualText(value),
                negated: false,
            } => {
                let is_field = |(step, name)| matches!(step, &Step::Field(own) if &own == name);
                let is_of_path = steps.len() == path.len() && steps.iter().zip(path).all(is_field);
                is_of_path.then(|| vec![value.clone()])
            }
            Program::Not(_) | Program::Test { .. } => None,
        }
    }
}

/// One step from a row to the tested value.
#[derive(Debug)]
pub(super) enum Step {
    Field(&'static str),
    /// An entry of a map.
    Key(String),
    /// Any element of a list.
    Each,
}

/// The condition of a test.
#[derive(Debug)]
pub(super) enum Check {
    EqualText(String),
    EqualBool(bool),
    EqualInt(i128),
    /// A text contains it.
    Part(String),
    /// A list or the keys of a map hold it.
    Holds(String),
    /// A list or map is empty.
    Empty,
    Matches(Pattern),
}

pub(super) fn compile(
    expression: &Expression,
    model: &'static Model,
) -> Result<Program, FilterError> {
    Compiler { model, regexes: 0 }.program(expression)
}

struct Compiler {
    model: &'static Model,
    regexes: usize,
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
        let (steps, found) = resolve(self.model, &test.selector)?;
        let check = match (test.operator, found) {
            (Operator::Equal, Type::Text) => Check::EqualText(test.value.clone()),
            (Operator::Equal, Type::Bool) => {
                let read = |text: &str| parse_bool(text).ok_or(("ParseBool", ParseError::Syntax));
                Check::EqualBool(coerced(test, read)?)
            }
            (Operator::Equal, Type::Whole(0, max)) => {
                Check::EqualInt(coerced(test, |text| go_uint(text, *max))?)
            }
            (Operator::Equal, Type::Whole(..)) => Check::EqualInt(coerced(test, go_int)?),
            (Operator::In, Type::Text) => Check::Part(test.value.clone()),
            (Operator::In, Type::Map(_)) => Check::Holds(test.value.clone()),
            (Operator::In, Type::List(item)) if **item == Type::Text => {
                Check::Holds(test.value.clone())
            }
            (Operator::Empty, Type::List(_) | Type::Map(_)) => Check::Empty,
            (Operator::Matches, Type::Text) => Check::Matches(self.regex(&test.value)?),
            _ => return Err(misfit(test)),
        };
        Ok(Program::Test {
            steps,
            check,
            negated: test.negated,
        })
    }

    fn regex(&mut self, text: &str) -> Result<Pattern, FilterError> {
        self.regexes += 1;
        if self.regexes > FILTER_REGEXES_MAX {
            let what = "regular expressions";
            return Err(FilterError::Limit {
                what,
                limit: FILTER_REGEXES_MAX,
            });
        }
        Pattern::new(text)
    }
}

/// Finds the value of a selector; an error has the selector up to the first unknown step.
fn resolve(
    model: &'static Model,
    selector: &[String],
) -> Result<(Vec<Step>, &'static Type), FilterError> {
    let mut steps = Vec::with_capacity(selector.len());
    let mut found = &model.schema.root;
    for (at, name) in selector.iter().enumerate() {
        let unknown = || {
            let known = selector.get(..=at).unwrap_or_default().join(".");
            FilterError::Invalid(format!("Selector {known:?} is not valid"))
        };
        let object = match found {
            Type::Map(entry) => {
                steps.push(Step::Key(name.clone()));
                found = entry;
                continue;
            }
            Type::List(item) => {
                steps.push(Step::Each);
                &**item
            }
            other => other,
        };
        let Type::Object(object) = object else {
            return Err(unknown());
        };
        let (name, field) = model.field(object, name).ok_or_else(unknown)?;
        match at {
            0 => steps.extend((model.path)(name).into_iter().map(Step::Field)),
            _ => steps.push(Step::Field(name)),
        }
        found = &field.holds;
    }
    Ok((steps, found))
}

fn misfit(test: &Test) -> FilterError {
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

/// Why a string is not a number or boolean: the name of Go's function, and its error.
type CoercionError = (&'static str, ParseError);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
enum ParseError {
    #[error("invalid syntax")]
    Syntax,
    #[error("value out of range")]
    Range,
}

fn coerced<T>(
    test: &Test,
    read: impl Fn(&str) -> Result<T, CoercionError>,
) -> Result<T, FilterError> {
    let value = &test.value;
    let selector = test.selector.join(".");
    read(value).map_err(|(function, why)| {
        FilterError::Invalid(format!(
            "Failed to coerce value {value:?} for selector {selector:?}: \
             strconv.{function}: parsing {value:?}: {why}"
        ))
    })
}

/// A signed number as Go reads it when the text may name its base.
fn go_int(text: &str) -> Result<i128, CoercionError> {
    let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
    let size = i128::from(magnitude(digits).map_err(|why| ("ParseInt", why))?);
    let signed = if text.starts_with('-') { -size } else { size };
    i64::try_from(signed)
        .map(i128::from)
        .map_err(|_| ("ParseInt", ParseError::Range))
}

fn go_uint(text: &str, max: i128) -> Result<i128, CoercionError> {
    let size = magnitude(text).map_err(|why| ("ParseUint", why))?.into();
    if size > max {
        Err(("ParseUint", ParseError::Range))
    } else {
        Ok(size)
    }
}

/// Digits with an optional base, `_` allowed between digits if a base is given.
fn magnitude(text: &str) -> Result<u64, ParseError> {
    let lower = text.to_ascii_lowercase();
    let bases = [("0x", 16), ("0b", 2), ("0o", 8), ("0", 8)];
    let based = bases
        .iter()
        .find(|(prefix, _)| lower.len() > 1 && lower.starts_with(prefix));
    let (digits, base) = match based {
        Some((prefix, base)) => (lower.get(prefix.len()..).unwrap_or_default(), *base),
        None => (lower.as_str(), 10),
    };
    let misplaced = digits.ends_with('_') || digits.contains("__");
    if digits.contains('_') && (based.is_none() || misplaced) {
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
            assert_eq!(go_int(text).map_err(|(_, why)| why), expected, "{text}");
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
