//! The values that a template computes with: strings, numbers, booleans and addresses.

use std::fmt;

use crate::environment::InterfaceAddress;

#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    Nil,
    Bool(bool),
    Integer(i64),
    Text(String),
    Address(Box<InterfaceAddress>),
    Addresses(Vec<InterfaceAddress>),
}

impl Value {
    /// Whether `if` and `with` treat the value as true. Nil, zero and empty values are false.
    pub fn is_true(&self) -> bool {
        match self {
            Value::Nil => false,
            Value::Bool(is_true) => *is_true,
            Value::Integer(number) => *number != 0,
            Value::Text(text) => !text.is_empty(),
            Value::Address(_) => true,
            Value::Addresses(addresses) => !addresses.is_empty(),
        }
    }

    /// The approximate size of a string or a list in memory. Other values count as zero.
    pub fn bytes(&self) -> usize {
        match self {
            Value::Text(text) => text.len(),
            Value::Addresses(addresses) => size_of_val(addresses.as_slice()),
            Value::Nil | Value::Bool(_) | Value::Integer(_) | Value::Address(_) => 0,
        }
    }

    /// The Go name of the value's type, for error messages and `%T`.
    pub fn type_name(&self) -> &'static str {
        match self {
            Value::Nil => "nil",
            Value::Bool(_) => "bool",
            Value::Integer(_) => "int",
            Value::Text(_) => "string",
            Value::Address(_) => "sockaddr.IfAddr",
            Value::Addresses(_) => "sockaddr.IfAddrs",
        }
    }
}

/// Formats the value in the way that the Go template `{{ . }}` would print it.
impl fmt::Display for Value {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Value::Nil => out.write_str("<nil>"),
            Value::Bool(is_true) => is_true.fmt(out),
            Value::Integer(number) => number.fmt(out),
            Value::Text(text) => out.write_str(text),
            Value::Address(address) => address.fmt(out),
            Value::Addresses(addresses) => {
                let texts: Vec<String> = addresses.iter().map(ToString::to_string).collect();
                write!(out, "[{}]", texts.join(" "))
            }
        }
    }
}
