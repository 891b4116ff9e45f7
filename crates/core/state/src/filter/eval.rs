//! Runs a filter over a row, whose `Serialize` gives its fields by name.
//!
//! A test of an absent value (a key that a map lacks) is true if it is negated, and `matches` is
//! then true in both forms: Consul does the same, and clients rely on it. A field that a row leaves
//! out has the empty value of its type.

use std::fmt::Display;

use serde::Serialize;
use serde::ser::{self, Impossible, Serializer};
use serde_json::Value as Json;

use super::compile::{Check, Program, Step};
use super::pattern::Budget;
use crate::shared_strings::OTHER_FIELDS;

/// `row` gives the row for a selector with so many parts.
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
        } => ValueTest {
            steps,
            test: Test::Check(check),
            negated: *negated,
            budget,
        }
        .at(row(steps.len())),
    }
}

/// A serialiser that follows the steps to a value, and answers a test of it.
#[derive(Clone, Copy)]
struct ValueTest<'a> {
    steps: &'a [Step],
    test: Test<'a>,
    negated: bool,
    budget: &'a Budget,
}

#[derive(Clone, Copy)]
enum Test<'a> {
    Check(&'a Check),
    /// Whether a string is this one.
    Is(&'a str),
    /// The text is JSON, and the check is for a value in it.
    Json(&'a Check),
}

/// The answer, once it is known before the end of a row.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct EarlyAnswer(bool);

/// How many bytes are compared or parsed in about the time in which a field is looked up.
const BYTES_PER_STEP: usize = 16;

impl<'a> ValueTest<'a> {
    fn at<T: Serialize + ?Sized>(self, value: &T) -> bool {
        match value.serialize(self) {
            Ok(answer) | Err(EarlyAnswer(answer)) => answer,
        }
    }

    /// The answer of a value to the same test, some steps on.
    fn after<T: Serialize + ?Sized>(self, steps: &'a [Step], value: &T) -> bool {
        ValueTest { steps, ..self }.at(value)
    }

    /// Takes steps out of the budget; an error if it is exceeded.
    fn spend(&self, steps: usize) -> Result<(), EarlyAnswer> {
        let steps = u64::try_from(steps).unwrap_or(u64::MAX);
        if self.budget.spend(steps) {
            Ok(())
        } else {
            Err(EarlyAnswer(false))
        }
    }

    fn holds(self, holds: bool) -> Result<bool, EarlyAnswer> {
        Ok(holds != self.negated)
    }

    /// The answer if there is no such value, or no element of a list.
    fn of_nothing(self) -> bool {
        match self.test {
            _ if matches!(self.steps, [Step::Each, ..]) => false,
            Test::Check(Check::Matches(_)) => true,
            Test::Check(Check::Empty) => !self.negated,
            _ => self.negated,
        }
    }

    /// The answer of a field that is left out: that of the empty value of its type.
    fn of_empty(self) -> bool {
        match self
            .steps
            .iter()
            .find(|step| !matches!(step, Step::Field(_)))
        {
            Some(Step::Each) => false,
            Some(_) => self.of_nothing(),
            None => {
                let (Test::Check(check) | Test::Json(check)) = self.test else {
                    return false;
                };
                let holds = match check {
                    Check::EqualText(wanted) | Check::Part(wanted) => wanted.is_empty(),
                    Check::EqualBool(wanted) => !wanted,
                    Check::EqualInt(wanted) => *wanted == 0,
                    Check::Holds(_) => false,
                    Check::Empty => true,
                    Check::Matches(regex) => regex.is_match("", self.budget),
                };
                holds != self.negated
            }
        }
    }

    fn in_json(self, json: &Json) -> bool {
        let Some((step, rest)) = self.steps.split_first() else {
            return self.at(json);
        };
        let next = ValueTest {
            steps: rest,
            ..self
        };
        match step {
            Step::Field(name) => json
                .get(name)
                .map_or_else(|| self.of_empty(), |json| next.in_json(json)),
            Step::Key(key) => json
                .get(key)
                .map_or_else(|| self.of_nothing(), |json| next.in_json(json)),
            Step::Each => json
                .as_array()
                .into_iter()
                .flatten()
                .any(|json| next.in_json(json)),
        }
    }

    fn number(self, number: i128) -> Result<bool, EarlyAnswer> {
        self.holds(matches!(self.test, Test::Check(Check::EqualInt(wanted)) if *wanted == number))
    }

    fn inside(self, elements: Option<usize>) -> Result<Inside<'a>, EarlyAnswer> {
        self.spend(1 + elements.unwrap_or_default())?;
        Ok(Inside {
            test: self,
            is_wanted: false,
        })
    }
}

macro_rules! numbers {
    ($($method:ident $number:ty),*) => {$(
        fn $method(self, value: $number) -> Result<bool, EarlyAnswer> {
            self.number(value.into())
        }
    )*};
}

/// Values that no selector can reach.
macro_rules! not_in_rows {
    ($($method:ident($($argument:ty),*) -> $answer:ty),*) => {$(
        fn $method(self, $(_: $argument),*) -> Result<$answer, EarlyAnswer> {
            Err(EarlyAnswer(self.negated))
        }
    )*};
}

impl<'a> Serializer for ValueTest<'a> {
    type Ok = bool;
    type Error = EarlyAnswer;
    type SerializeSeq = Inside<'a>;
    type SerializeMap = Inside<'a>;
    type SerializeStruct = Inside<'a>;
    type SerializeTuple = Impossible<bool, EarlyAnswer>;
    type SerializeTupleStruct = Impossible<bool, EarlyAnswer>;
    type SerializeTupleVariant = Impossible<bool, EarlyAnswer>;
    type SerializeStructVariant = Impossible<bool, EarlyAnswer>;

    numbers!(
        serialize_i8 i8, serialize_i16 i16, serialize_i32 i32, serialize_i64 i64,
        serialize_u8 u8, serialize_u16 u16, serialize_u32 u32, serialize_u64 u64
    );

    fn serialize_bool(self, value: bool) -> Result<bool, EarlyAnswer> {
        self.holds(matches!(self.test, Test::Check(Check::EqualBool(wanted)) if *wanted == value))
    }

    fn serialize_str(self, text: &str) -> Result<bool, EarlyAnswer> {
        self.spend(text.len() / BYTES_PER_STEP)?;
        match self.test {
            Test::Is(wanted) => Ok(wanted == text),
            Test::Check(Check::EqualText(wanted)) => self.holds(wanted == text),
            Test::Check(Check::Part(wanted)) => self.holds(text.contains(wanted.as_str())),
            Test::Check(Check::Matches(regex)) => self.holds(regex.is_match(text, self.budget)),
            Test::Check(_) => self.holds(false),
            Test::Json(check) => {
                let json = serde_json::from_slice(text.as_bytes()).unwrap_or(Json::Null);
                Ok(ValueTest {
                    test: Test::Check(check),
                    ..self
                }
                .in_json(&json))
            }
        }
    }

    fn serialize_none(self) -> Result<bool, EarlyAnswer> {
        Ok(self.of_nothing())
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<bool, EarlyAnswer> {
        value.serialize(self)
    }

    fn serialize_unit(self) -> Result<bool, EarlyAnswer> {
        Ok(self.of_empty())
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

    fn serialize_seq(self, elements: Option<usize>) -> Result<Inside<'a>, EarlyAnswer> {
        self.inside(elements)
    }

    fn serialize_map(self, entries: Option<usize>) -> Result<Inside<'a>, EarlyAnswer> {
        self.inside(entries)
    }

    fn serialize_struct(self, _name: &'static str, _: usize) -> Result<Inside<'a>, EarlyAnswer> {
        self.inside(None)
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

/// A list, a map or an object under way.
struct Inside<'a> {
    test: ValueTest<'a>,
    /// True if the last key is the wanted one.
    is_wanted: bool,
}

impl<'a> Inside<'a> {
    /// Checks an element of a list, or a key of a map.
    fn element<T: Serialize + ?Sized>(&self, element: &T) -> Result<(), EarlyAnswer> {
        let test = self.test;
        match test.test {
            Test::Check(Check::Empty) => Err(EarlyAnswer(test.negated)),
            Test::Check(Check::Holds(wanted)) if self.is(wanted, element) => {
                Err(EarlyAnswer(!test.negated))
            }
            _ => Ok(()),
        }
    }

    fn is<T: Serialize + ?Sized>(&self, wanted: &'a str, text: &T) -> bool {
        ValueTest {
            steps: &[],
            test: Test::Is(wanted),
            negated: false,
            ..self.test
        }
        .at(text)
    }
}

impl ser::SerializeSeq for Inside<'_> {
    type Ok = bool;
    type Error = EarlyAnswer;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, element: &T) -> Result<(), EarlyAnswer> {
        match self.test.steps {
            [Step::Each, rest @ ..] if self.test.after(rest, element) => Err(EarlyAnswer(true)),
            [] => self.element(element),
            _ => Ok(()),
        }
    }

    fn end(self) -> Result<bool, EarlyAnswer> {
        Ok(self.test.of_nothing())
    }
}

impl ser::SerializeMap for Inside<'_> {
    type Ok = bool;
    type Error = EarlyAnswer;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), EarlyAnswer> {
        match self.test.steps {
            [Step::Key(wanted), ..] => self.is_wanted = self.is(wanted, key),
            _ => self.element(key)?,
        }
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), EarlyAnswer> {
        match self.test.steps {
            [_, rest @ ..] if self.is_wanted => Err(EarlyAnswer(self.test.after(rest, value))),
            _ => Ok(()),
        }
    }

    fn end(self) -> Result<bool, EarlyAnswer> {
        Ok(self.test.of_nothing())
    }
}

impl ser::SerializeStruct for Inside<'_> {
    type Ok = bool;
    type Error = EarlyAnswer;

    fn serialize_field<T: Serialize + ?Sized>(
        &mut self,
        name: &'static str,
        value: &T,
    ) -> Result<(), EarlyAnswer> {
        match (self.test.steps, self.test.test) {
            ([Step::Field(wanted), rest @ ..], _) if *wanted == name => {
                Err(EarlyAnswer(self.test.after(rest, value)))
            }
            (_, Test::Check(check)) if name == OTHER_FIELDS => Err(EarlyAnswer(
                ValueTest {
                    test: Test::Json(check),
                    ..self.test
                }
                .at(value),
            )),
            _ => Ok(()),
        }
    }

    fn skip_field(&mut self, name: &'static str) -> Result<(), EarlyAnswer> {
        match self.test.steps {
            [Step::Field(wanted), ..] if *wanted == name => Err(EarlyAnswer(self.test.of_empty())),
            _ => Ok(()),
        }
    }

    fn end(self) -> Result<bool, EarlyAnswer> {
        Ok(self.test.of_empty())
    }
}

impl ser::Error for EarlyAnswer {
    fn custom<T: Display>(_: T) -> EarlyAnswer {
        EarlyAnswer(false)
    }
}
