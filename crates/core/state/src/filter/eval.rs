//! Runs a filter over a row. Each comparison serialises the row into a `ValueTest`, which follows
//! the steps of the selector (a path such as `Meta.env`) and tests the value at their end. A result
//! that is known early is returned as `Err(EarlyAnswer(result))`, only to stop serde.
//!
//! A value can be missing in two ways. The `result_*` methods give the final result, in which a
//! negated operator such as `!=` is already accounted for.
//!
//! - An *absent* value (`None`, or a key that a map lacks) goes to `result_if_not_found`.
//! - An *omitted* field (skipped by serde, or JSON `null`) goes to `result_for_omitted_field`,
//!   which compares the empty value of the field's type, in `result_for_empty_value`.

use std::fmt::Display;

use serde::Serialize;
use serde::ser::{self, Impossible, Serializer};
use serde_json::Value as Json;

use super::compile::{Check, Program, Step};
use super::pattern::Budget;
use crate::shared_strings::OTHER_FIELDS;

/// Comparing or parsing this many bytes counts as one unit of work, because it takes about as long
/// as looking up one field.
const BYTES_PER_UNIT: usize = 16;

/// Returns true if a row passes the compiled filter `program`.
///
/// `row` is a callback that supplies the row for each comparison. Its argument is the number of
/// segments in the compared field's path: 1 for `value`, and 2 for `value.name`. Most callers
/// ignore the argument. `Filter::matches_by_depth` explains why ACL binding rules need it.
pub(super) fn matches<'a, R: Serialize + ?Sized + 'a>(
    program: &Program,
    row: &impl Fn(usize) -> &'a R,
    budget: &Budget,
) -> bool {
    match program {
        Program::Or(parts) => parts.iter().any(|part| matches(part, row, budget)),
        Program::And(parts) => parts.iter().all(|part| matches(part, row, budget)),
        Program::Not(inner) => !matches(inner, row, budget),
        Program::Test {
            steps,
            check,
            negated,
        } => {
            let test = ValueTest {
                steps,
                condition: Condition::Check(check),
                negated: *negated,
                budget,
            };
            test.evaluate(row(steps.len()))
        }
    }
}

/// A serde serialiser that writes nothing. It follows `steps` into the serialised row, and returns
/// the result of testing the value that it finds there.
#[derive(Clone, Copy)]
struct ValueTest<'a> {
    /// The part of the selector that remains to be followed.
    steps: &'a [Step],
    condition: Condition<'a>,
    negated: bool,
    budget: &'a Budget,
}

/// What the selected value is tested for.
#[derive(Clone, Copy)]
enum Condition<'a> {
    /// A comparison that the filter contains.
    Check(&'a Check),
    /// Tests whether a list element or map key is exactly this string. The operators `in` and `not
    /// in` both use this test to search a list or map.
    IsString(&'a str),
    /// Parses a string field as JSON, follows the rest of the selector inside it, and applies this
    /// condition to the value found there.
    InsideJson(&'a Check),
}

/// The result of a filter's comparison, when it is known before serde has visited all fields of the
/// row. It is returned as an error, because only an error makes serde stop serialising.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct EarlyAnswer(bool);

/// Ends a comparison that cannot be completed, because the query's budget is exceeded or the row
/// fails to serialise. It looks like an ordinary false, so the query must check
/// `Budget::is_exceeded` before it trusts the result.
const GIVE_UP: EarlyAnswer = EarlyAnswer(false);

impl<'a> ValueTest<'a> {
    fn evaluate<T: Serialize + ?Sized>(self, value: &T) -> bool {
        match value.serialize(self) {
            Ok(answer) | Err(EarlyAnswer(answer)) => answer,
        }
    }

    /// Evaluates this test on a nested value, from which `steps` remain to be followed.
    fn evaluate_nested<T: Serialize + ?Sized>(self, steps: &'a [Step], value: &T) -> bool {
        ValueTest { steps, ..self }.evaluate(value)
    }

    /// Takes `units` of work from the query's budget. If the budget is exceeded, the comparison
    /// ends with a meaningless false, so the query must check `Budget::is_exceeded` afterwards.
    fn spend(&self, units: usize) -> Result<(), EarlyAnswer> {
        let units = u64::try_from(units).unwrap_or(u64::MAX);
        if self.budget.spend(units) {
            Ok(())
        } else {
            Err(GIVE_UP)
        }
    }

    /// Inverts a result if the operator is negated, such as `!=` or `not in`.
    fn negate_if_needed(self, holds: bool) -> bool {
        holds != self.negated
    }

    /// Returns the result of this comparison when nothing was found: either the selected value does
    /// not exist, or a whole list or map was searched without a hit.
    fn result_if_not_found(self) -> bool {
        // A comparison on the elements of a list needs at least one element that satisfies it, even
        // if its operator is negated, such as `!=`.
        if matches!(self.steps, [Step::Each, ..]) {
            return false;
        }
        match self.condition {
            // The operators `matches` and `not matches` both accept an absent value. Consul does
            // the same, and clients rely on it.
            Condition::Check(Check::Matches(_)) => true,
            // No element was found, so `is empty` holds.
            Condition::Check(Check::Empty) => self.negate_if_needed(true),
            // Operators such as `==` and `in` do not hold when nothing was found.
            _ => self.negate_if_needed(false),
        }
    }

    /// Returns the result of the test for a field that the row omits. Such a field counts as the
    /// empty value of its type.
    fn result_for_omitted_field(self) -> bool {
        let first_collection_step = self
            .steps
            .iter()
            .find(|step| !matches!(step, Step::Field(_)));
        match first_collection_step {
            // An empty list has no element that could satisfy the comparison.
            Some(Step::Each) => false,
            // An empty map lacks the selected key.
            Some(_) => self.result_if_not_found(),
            None => self.result_for_empty_value(),
        }
    }

    /// Returns the result of the test for an empty value: `""`, `false`, 0 or an empty collection.
    fn result_for_empty_value(self) -> bool {
        let (Condition::Check(check) | Condition::InsideJson(check)) = self.condition else {
            return false;
        };
        let holds = match check {
            Check::EqualText(wanted) | Check::Substring(wanted) => wanted.is_empty(),
            Check::EqualBool(wanted) => !wanted,
            Check::EqualInt(wanted) => *wanted == 0,
            Check::Contains(_) => false,
            Check::Empty => true,
            Check::Matches(regex) => regex.is_match("", self.budget),
        };
        self.negate_if_needed(holds)
    }

    /// Follows the rest of the selector's path through parsed JSON, and evaluates the comparison on
    /// the value at its end.
    fn evaluate_json(self, json: &Json) -> bool {
        let Some((step, rest)) = self.steps.split_first() else {
            return self.evaluate(json);
        };
        let next = ValueTest {
            steps: rest,
            ..self
        };
        match step {
            Step::Field(name) => match json.get(name) {
                Some(field) => next.evaluate_json(field),
                None => self.result_for_omitted_field(),
            },
            Step::Key(key) => match json.get(key) {
                Some(value) => next.evaluate_json(value),
                None => self.result_if_not_found(),
            },
            Step::Each => match json.as_array() {
                Some(elements) => elements.iter().any(|element| next.evaluate_json(element)),
                None => false,
            },
        }
    }

    /// True if a string satisfies `check`, before negation.
    fn holds_for_text(self, check: &Check, text: &str) -> bool {
        match check {
            Check::EqualText(wanted) => wanted == text,
            Check::Substring(wanted) => text.contains(wanted.as_str()),
            Check::Matches(regex) => regex.is_match(text, self.budget),
            // The filter compiler produces these checks only for booleans, integers, lists and
            // maps, so they do not apply to a string.
            Check::EqualBool(_) | Check::EqualInt(_) | Check::Contains(_) | Check::Empty => false,
        }
    }

    fn check_number(self, number: i128) -> Result<bool, EarlyAnswer> {
        let holds = match self.condition {
            Condition::Check(Check::EqualInt(wanted)) => *wanted == number,
            _ => false,
        };
        Ok(self.negate_if_needed(holds))
    }

    /// Starts to visit a list, map or struct, and charges its elements to the query's budget.
    fn enter_container(self, elements: Option<usize>) -> Result<Container<'a>, EarlyAnswer> {
        self.spend(1 + elements.unwrap_or_default())?;
        Ok(Container {
            test: self,
            is_wanted_key: false,
        })
    }
}

/// Implements the `Serializer` methods for integers, which all compare the number in the same way.
macro_rules! numbers {
    ($($method:ident $number:ty),*) => {$(
        fn $method(self, value: $number) -> Result<bool, EarlyAnswer> {
            self.check_number(value.into())
        }
    )*};
}

/// Implements the `Serializer` methods for types that no filterable field has, such as floats and
/// tuples. A comparison with a value of these types is false, unless it is negated.
macro_rules! not_in_rows {
    ($($method:ident($($argument:ty),*) -> $answer:ty),*) => {$(
        fn $method(self, $(_: $argument),*) -> Result<$answer, EarlyAnswer> {
            Err(EarlyAnswer(self.negate_if_needed(false)))
        }
    )*};
}

impl<'a> Serializer for ValueTest<'a> {
    type Ok = bool;
    type Error = EarlyAnswer;
    type SerializeSeq = Container<'a>;
    type SerializeMap = Container<'a>;
    type SerializeStruct = Container<'a>;
    type SerializeTuple = Impossible<bool, EarlyAnswer>;
    type SerializeTupleStruct = Impossible<bool, EarlyAnswer>;
    type SerializeTupleVariant = Impossible<bool, EarlyAnswer>;
    type SerializeStructVariant = Impossible<bool, EarlyAnswer>;

    numbers!(
        serialize_i8 i8, serialize_i16 i16, serialize_i32 i32, serialize_i64 i64,
        serialize_u8 u8, serialize_u16 u16, serialize_u32 u32, serialize_u64 u64
    );

    fn serialize_bool(self, value: bool) -> Result<bool, EarlyAnswer> {
        let holds = match self.condition {
            Condition::Check(Check::EqualBool(wanted)) => *wanted == value,
            _ => false,
        };
        Ok(self.negate_if_needed(holds))
    }

    fn serialize_str(self, text: &str) -> Result<bool, EarlyAnswer> {
        self.spend(text.len() / BYTES_PER_UNIT)?;
        Ok(match self.condition {
            Condition::IsString(wanted) => wanted == text,
            Condition::Check(check) => self.negate_if_needed(self.holds_for_text(check, text)),
            Condition::InsideJson(check) => {
                let json = serde_json::from_slice(text.as_bytes()).unwrap_or(Json::Null);
                let test = ValueTest {
                    condition: Condition::Check(check),
                    ..self
                };
                test.evaluate_json(&json)
            }
        })
    }

    fn serialize_none(self) -> Result<bool, EarlyAnswer> {
        // A field that is `None` counts like a key that is missing from a map.
        Ok(self.result_if_not_found())
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<bool, EarlyAnswer> {
        value.serialize(self)
    }

    fn serialize_unit(self) -> Result<bool, EarlyAnswer> {
        // A JSON `null` arrives here. It counts like a field that the JSON leaves out.
        Ok(self.result_for_omitted_field())
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _name: &'static str,
        value: &T,
    ) -> Result<bool, EarlyAnswer> {
        value.serialize(self)
    }

    fn serialize_unit_variant(
        self,
        _name: &'static str,
        _number: u32,
        variant: &'static str,
    ) -> Result<bool, EarlyAnswer> {
        self.serialize_str(variant)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _name: &'static str,
        _number: u32,
        _variant: &'static str,
        value: &T,
    ) -> Result<bool, EarlyAnswer> {
        value.serialize(self)
    }

    fn serialize_seq(self, elements: Option<usize>) -> Result<Container<'a>, EarlyAnswer> {
        self.enter_container(elements)
    }

    fn serialize_map(self, entries: Option<usize>) -> Result<Container<'a>, EarlyAnswer> {
        self.enter_container(entries)
    }

    fn serialize_struct(self, _name: &'static str, _: usize) -> Result<Container<'a>, EarlyAnswer> {
        self.enter_container(None)
    }

    not_in_rows!(
        serialize_f32(f32) -> bool,
        serialize_f64(f64) -> bool,
        serialize_char(char) -> bool,
        serialize_bytes(&[u8]) -> bool,
        serialize_unit_struct(&'static str) -> bool,
        serialize_tuple(usize) -> Self::SerializeTuple,
        serialize_tuple_struct(&'static str, usize) -> Self::SerializeTupleStruct,
        serialize_tuple_variant(&'static str, u32, &'static str, usize)
            -> Self::SerializeTupleVariant,
        serialize_struct_variant(&'static str, u32, &'static str, usize)
            -> Self::SerializeStructVariant
    );
}

/// The state of one comparison while serde passes it the elements of a list, map or struct.
struct Container<'a> {
    test: ValueTest<'a>,
    /// True if the map key that was visited last is the one that the selector asks for.
    is_wanted_key: bool,
}

impl<'a> Container<'a> {
    /// Applies an `is empty` or `in` test to one list element or map key, and ends the test early
    /// if that element decides it.
    fn check_element<T: Serialize + ?Sized>(&self, element: &T) -> Result<(), EarlyAnswer> {
        let test = self.test;
        let end_with = |holds: bool| Err(EarlyAnswer(test.negate_if_needed(holds)));
        match test.condition {
            // One element is enough to disprove `is empty`.
            Condition::Check(Check::Empty) => end_with(false),
            // One equal element is enough to prove `in`.
            Condition::Check(Check::Contains(wanted)) if self.is_string(wanted, element) => {
                end_with(true)
            }
            _ => Ok(()),
        }
    }

    /// Returns true if `value` serialises to exactly the string `wanted`.
    fn is_string<T: Serialize + ?Sized>(&self, wanted: &'a str, value: &T) -> bool {
        let test = ValueTest {
            steps: &[],
            condition: Condition::IsString(wanted),
            negated: false,
            ..self.test
        };
        test.evaluate(value)
    }
}

impl ser::SerializeSeq for Container<'_> {
    type Ok = bool;
    type Error = EarlyAnswer;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, element: &T) -> Result<(), EarlyAnswer> {
        match self.test.steps {
            // One element that satisfies the comparison makes it true for the list, even if the
            // operator is negated: `!=` is true if at least one element differs.
            [Step::Each, rest @ ..] if self.test.evaluate_nested(rest, element) => {
                Err(EarlyAnswer(true))
            }
            [] => self.check_element(element),
            _ => Ok(()),
        }
    }

    fn end(self) -> Result<bool, EarlyAnswer> {
        Ok(self.test.result_if_not_found())
    }
}

impl ser::SerializeMap for Container<'_> {
    type Ok = bool;
    type Error = EarlyAnswer;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), EarlyAnswer> {
        match self.test.steps {
            [Step::Key(wanted), ..] => self.is_wanted_key = self.is_string(wanted, key),
            // The filter does not select an entry of this map, so it tests the map itself, as in
            // `"env" in Meta`. Such a test looks at the map's keys.
            _ => self.check_element(key)?,
        }
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), EarlyAnswer> {
        match self.test.steps {
            [_, rest @ ..] if self.is_wanted_key => {
                Err(EarlyAnswer(self.test.evaluate_nested(rest, value)))
            }
            _ => Ok(()),
        }
    }

    fn end(self) -> Result<bool, EarlyAnswer> {
        Ok(self.test.result_if_not_found())
    }
}

impl ser::SerializeStruct for Container<'_> {
    type Ok = bool;
    type Error = EarlyAnswer;

    fn serialize_field<T: Serialize + ?Sized>(
        &mut self,
        name: &'static str,
        value: &T,
    ) -> Result<(), EarlyAnswer> {
        match (self.test.steps, self.test.condition) {
            ([Step::Field(wanted), rest @ ..], _) if *wanted == name => {
                Err(EarlyAnswer(self.test.evaluate_nested(rest, value)))
            }
            // Some of a row's fields are stored together in one JSON string, which is serialised
            // after the regular fields. So at this point, no regular field has matched the field
            // name in the filter. Look for that name in the JSON.
            (_, Condition::Check(check)) if name == OTHER_FIELDS => {
                let test = ValueTest {
                    condition: Condition::InsideJson(check),
                    ..self.test
                };
                Err(EarlyAnswer(test.evaluate(value)))
            }
            _ => Ok(()),
        }
    }

    fn skip_field(&mut self, name: &'static str) -> Result<(), EarlyAnswer> {
        match self.test.steps {
            [Step::Field(wanted), ..] if *wanted == name => {
                Err(EarlyAnswer(self.test.result_for_omitted_field()))
            }
            _ => Ok(()),
        }
    }

    fn end(self) -> Result<bool, EarlyAnswer> {
        Ok(self.test.result_for_omitted_field())
    }
}

impl ser::Error for EarlyAnswer {
    fn custom<T: Display>(_: T) -> EarlyAnswer {
        GIVE_UP
    }
}
