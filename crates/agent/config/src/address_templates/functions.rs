//! Template functions: the built-ins of Go's text/template, and the functions that select addresses
//! ([`super::addresses`]).
//! Source: Go 1.22 documentation, package text/template.

use std::cmp::Ordering;

use super::error::{EvaluationError, SyntaxError};
use super::value::Value;
use super::{addresses, printf, properties};
use crate::environment::InterfaceAddress;

/// The addresses of the machine, in the order of its interfaces.
pub type Machine<'a> = &'a [InterfaceAddress];

/// Each function with an example of its use.
const FUNCTIONS: &[(&str, &str)] = &[
    ("GetAllInterfaces", "GetAllInterfaces"),
    ("GetDefaultInterfaces", "GetDefaultInterfaces"),
    ("GetPrivateInterfaces", "GetPrivateInterfaces"),
    ("GetPublicInterfaces", "GetPublicInterfaces"),
    ("GetPrivateIP", "GetPrivateIP"),
    ("GetPrivateIPs", "GetPrivateIPs"),
    ("GetPublicIP", "GetPublicIP"),
    ("GetPublicIPs", "GetPublicIPs"),
    ("GetInterfaceIP", "GetInterfaceIP \"eth0\""),
    ("GetInterfaceIPs", "GetInterfaceIPs \"eth0\""),
    ("include", "GetAllInterfaces | include \"name\" \"^eth\""),
    ("exclude", "GetAllInterfaces | exclude \"type\" \"IPv6\""),
    ("sort", "GetAllInterfaces | sort \"name,-address\""),
    (
        "unique",
        "GetAllInterfaces | sort \"name\" | unique \"name\"",
    ),
    ("limit", "GetAllInterfaces | limit 1"),
    ("offset", "GetAllInterfaces | offset 1"),
    ("math", "GetAllInterfaces | math \"network\" \"+1\""),
    ("attr", "GetAllInterfaces | attr \"address\""),
    ("join", "GetAllInterfaces | join \"address\" \" \""),
    ("and", "and GetPrivateIP GetPublicIP"),
    ("or", "or GetPrivateIP GetPublicIP"),
    ("not", "not GetPrivateIP"),
    ("eq", "eq GetPrivateIP \"10.0.0.1\""),
    ("ne", "ne GetPrivateIP \"10.0.0.1\""),
    ("lt", "lt (len GetAllInterfaces) 3"),
    ("le", "le (len GetAllInterfaces) 3"),
    ("gt", "gt (len GetAllInterfaces) 3"),
    ("ge", "ge (len GetAllInterfaces) 3"),
    ("len", "len GetAllInterfaces"),
    ("index", "index GetAllInterfaces 0"),
    ("slice", "slice GetAllInterfaces 0 2"),
    ("print", "print GetPrivateIP \":8301\""),
    ("println", "println GetPrivateIP"),
    ("printf", "printf \"%s:%d\" GetPrivateIP 8301"),
    ("html", "html GetPrivateIP"),
    ("urlquery", "urlquery GetPrivateIP"),
];

pub fn is_known(name: &str) -> bool {
    FUNCTIONS.iter().any(|(known, _)| *known == name)
}

/// Builds the error for an unknown function, with the names that the user may have meant.
pub fn unknown(name: String) -> SyntaxError {
    let similar = FUNCTIONS
        .iter()
        .find(|(known, _)| known.eq_ignore_ascii_case(&name));
    if let Some((known, _)) = similar {
        return SyntaxError::MisspelledFunction { name, known };
    }
    // Suggest only functions of the same kind: those that find addresses are capitalised
    // (`Get...`).
    let is_capitalised = name.starts_with(char::is_uppercase);
    let suggestions = FUNCTIONS
        .iter()
        .map(|(function, _)| *function)
        .filter(|function| function.starts_with("Get") == is_capitalised);
    SyntaxError::UnknownFunction {
        name,
        known: suggestions.collect(),
    }
}

/// Calls a template function by name.
///
/// # Errors
/// If the function does not accept these arguments.
pub fn call(
    name: &str,
    arguments: Vec<Value>,
    machine: Machine<'_>,
) -> Result<Value, EvaluationError> {
    if let Some(result) = addresses::call(name, &arguments, machine) {
        return result;
    }
    Ok(match (name, arguments.as_slice()) {
        // The caller short-circuits `and` and `or`, and calls this function only if no earlier
        // argument has decided the result. So the result is the last argument.
        ("and" | "or", [_, ..]) => arguments.into_iter().next_back().unwrap_or(Value::Nil),
        ("not", [value]) => Value::Bool(!value.is_true()),
        ("eq", [first, others @ ..]) if !others.is_empty() => {
            Value::Bool(equals_any(first, others)?)
        }
        ("ne", [a, b]) => Value::Bool(compare(a, b)?.is_ne()),
        ("lt", [a, b]) => Value::Bool(compare(a, b)?.is_lt()),
        ("le", [a, b]) => Value::Bool(compare(a, b)?.is_le()),
        ("gt", [a, b]) => Value::Bool(compare(a, b)?.is_gt()),
        ("ge", [a, b]) => Value::Bool(compare(a, b)?.is_ge()),
        ("len", [Value::Addresses(list)]) => count(list.len()),
        ("len", [Value::Text(text)]) => count(text.len()),
        ("index", [Value::Addresses(list), Value::Integer(at)]) => {
            let address = usize::try_from(*at).ok().and_then(|at| list.get(at));
            let address = address.ok_or(EvaluationError::IndexOutOfRange {
                index: *at,
                length: list.len(),
            })?;
            Value::Address(Box::new(address.clone()))
        }
        ("slice", [Value::Addresses(list), bounds @ ..]) => {
            let range = slice_range(bounds, list.len())?;
            Value::Addresses(list.get(range).unwrap_or_default().to_vec())
        }
        ("slice", [Value::Text(text), bounds @ ..]) => {
            let range = slice_range(bounds, text.len())?;
            let part = text
                .get(range)
                .ok_or(EvaluationError::SliceInsideCharacter)?;
            Value::Text(part.to_owned())
        }
        ("print", values) => Value::Text(printf::print(values)),
        ("println", values) => {
            let texts: Vec<String> = values.iter().map(ToString::to_string).collect();
            Value::Text(texts.join(" ") + "\n")
        }
        ("printf", [Value::Text(format), values @ ..]) => {
            Value::Text(printf::printf(format, values)?)
        }
        ("html", values) => Value::Text(escape_html(&printf::print(values))),
        ("urlquery", values) => Value::Text(escape_query(&printf::print(values))),
        _ => return Err(misuse(name, &arguments)),
    })
}

/// Builds the error for a call with wrong arguments. It lists them, and shows an example of correct
/// use.
fn misuse(name: &str, arguments: &[Value]) -> EvaluationError {
    let example = FUNCTIONS.iter().find(|(known, _)| *known == name);
    let example = example.map_or("", |(_, example)| example);
    let given: Vec<String> = arguments
        .iter()
        .map(|value| match value {
            Value::Addresses(_) => "addresses".to_owned(),
            Value::Address(_) => "an address".to_owned(),
            value => format!("{:?}", value.to_string()),
        })
        .collect();
    let given = if given.is_empty() {
        "nothing".to_owned()
    } else {
        given.join(", ")
    };
    EvaluationError::WrongArguments {
        function: name.to_owned(),
        given,
        example,
    }
}

/// Reads a field of a value, or calls one of its methods.
///
/// # Errors
/// If the value has no such field or method.
pub fn field(value: &Value, name: &str, arguments: &[Value]) -> Result<Value, EvaluationError> {
    Ok(match (value, name, arguments) {
        (Value::Addresses(list), "Len", []) => count(list.len()),
        (Value::Address(address), "Name", []) => Value::Text(address.interface.name.clone()),
        (Value::Address(address), "Index", []) => Value::Integer(address.interface.index.into()),
        (Value::Address(address), "HardwareAddr", []) => {
            Value::Text(address.interface.hardware_address.clone())
        }
        (Value::Address(address), "Flags" | "Type" | "SockAddr", []) => {
            let property = if name == "SockAddr" { "string" } else { name };
            Value::Text(properties::property(address, property)?)
        }
        (Value::Address(address), "String", []) => Value::Text(address.to_string()),
        (Value::Address(_), "Interface", []) => value.clone(),
        (Value::Address(address), "Attr", [Value::Text(property)]) => {
            Value::Text(properties::property(address, property)?)
        }
        _ => {
            return Err(EvaluationError::UnknownField {
                type_name: value.type_name(),
                field: name.to_owned(),
            });
        }
    })
}

fn equals_any(first: &Value, others: &[Value]) -> Result<bool, EvaluationError> {
    // Keep comparing after a match, because a later argument of another type is an error.
    let mut is_equal = false;
    for other in others {
        is_equal |= compare(first, other)?.is_eq();
    }
    Ok(is_equal)
}

/// Compares two values. Values of different types cannot be compared, and neither can addresses.
fn compare(a: &Value, b: &Value) -> Result<Ordering, EvaluationError> {
    match (a, b) {
        (Value::Integer(a), Value::Integer(b)) => Ok(a.cmp(b)),
        (Value::Text(a), Value::Text(b)) => Ok(a.cmp(b)),
        (Value::Bool(a), Value::Bool(b)) => Ok(a.cmp(b)),
        (Value::Nil, Value::Nil) => Ok(Ordering::Equal),
        _ => Err(EvaluationError::Incomparable {
            left: a.to_string(),
            right: b.to_string(),
            left_type: a.type_name(),
            right_type: b.type_name(),
        }),
    }
}

fn count(length: usize) -> Value {
    Value::Integer(i64::try_from(length).unwrap_or(i64::MAX))
}

/// Converts the arguments of the `slice` function to a range within `length`.
fn slice_range(bounds: &[Value], length: usize) -> Result<std::ops::Range<usize>, EvaluationError> {
    let start = slice_bound(bounds.first(), length)?.unwrap_or(0);
    let end = slice_bound(bounds.get(1), length)?.unwrap_or(length);
    if start > end {
        return Err(EvaluationError::SliceReversed { start, end });
    }
    Ok(start..end)
}

fn slice_bound(argument: Option<&Value>, length: usize) -> Result<Option<usize>, EvaluationError> {
    match argument {
        None => Ok(None),
        Some(Value::Integer(index)) => match usize::try_from(*index) {
            Ok(bound) if bound <= length => Ok(Some(bound)),
            _ => Err(EvaluationError::IndexOutOfRange {
                index: *index,
                length,
            }),
        },
        Some(other) => Err(EvaluationError::SliceWithoutNumbers(other.to_string())),
    }
}

fn escape_html(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&#34;")
        .replace('\'', "&#39;")
}

/// Escapes a string for use in the query of a URL.
fn escape_query(text: &str) -> String {
    let escape = |byte: &u8| match byte {
        b' ' => "+".to_owned(),
        b'-' | b'_' | b'.' | b'~' => char::from(*byte).to_string(),
        byte if byte.is_ascii_alphanumeric() => char::from(*byte).to_string(),
        byte => format!("%{byte:02X}"),
    };
    text.as_bytes().iter().map(escape).collect()
}
