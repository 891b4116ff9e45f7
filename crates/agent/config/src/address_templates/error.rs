//! Why an address template cannot be used. Such a template, for example `{{ GetPrivateIP }}`, is a
//! setting in Go's template syntax that picks an address from the machine's network interfaces.
//!
//! In the messages, "it" is the template. An "action" is the text between `{{` and `}}`, and a
//! "part" is a named template within the template. `#[error]` needs `{{{{` to print two braces.

use std::net::IpAddr;

use tribune_balancer_core::limits::InvalidNetwork;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TemplateError {
    #[error(transparent)]
    Syntax(#[from] SyntaxError),
    #[error(transparent)]
    Evaluation(#[from] EvaluationError),
}

/// Why an address template cannot be parsed. Unlike an `EvaluationError`, this never depends on the
/// machine's network interfaces.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SyntaxError {
    #[error("a template may have at most {bytes_max} bytes")]
    TooLong { bytes_max: usize },
    #[error("\"{{{{ }}}}\" is empty")]
    EmptyAction,
    #[error("\"{{{{\" has no \"}}}}\"")]
    UnclosedAction,
    #[error("a comment has no \"*/\"")]
    UnclosedComment,
    #[error("nothing may follow a comment in its braces")]
    TokenAfterComment,
    #[error("a quote is not closed")]
    UnclosedQuote,
    #[error("a \"`\" is not closed")]
    UnclosedBacktick,
    #[error("a string needs double quotes or \"`\", not \"'\"")]
    SingleQuote,
    #[error("a quoted string is not UTF-8")]
    NotUtf8,
    #[error("\"\\{0}\" is not a known escape; write a backslash as \"\\\\\"")]
    UnknownEscape(char),
    #[error("{:?} has no meaning here", .0.to_string())]
    UnexpectedCharacter(char),
    #[error("{0:?} is not a whole number")]
    InvalidNumber(String),

    #[error("\"end\" has no matching block")]
    UnmatchedEnd,
    #[error("\"else\" has no matching block")]
    UnmatchedElse,
    #[error("there is one \"else\" too many")]
    SecondElse,
    #[error("only \"if\" and \"with\" may follow \"else\"")]
    TokenAfterElse,
    #[error("a block has no \"{{{{ end }}}}\"")]
    UnclosedBlock,
    #[error("more than {depth_max} blocks are nested")]
    BlocksTooDeep { depth_max: usize },
    #[error("a parenthesis is not closed")]
    UnclosedParenthesis,
    #[error("more than {depth_max} parentheses are open")]
    ParenthesesTooDeep { depth_max: usize },
    #[error("a part of a template needs a name in quotes")]
    UnnamedPart,
    #[error("a value or a function is missing")]
    MissingOperand,
    #[error("{0:?} is not expected here")]
    UnexpectedToken(String),
    #[error("the function {name:?} is not known: write {known:?}")]
    MisspelledFunction { name: String, known: &'static str },
    #[error("the function {name:?} is not known; choose from {}", .known.join(", "))]
    UnknownFunction {
        name: String,
        known: Vec<&'static str>,
    },
}

/// An error while a template runs. Template values are stored here in their printed form.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum EvaluationError {
    #[error(transparent)]
    Address(#[from] AddressError),

    #[error("more than {depth_max} blocks are nested")]
    BlocksTooDeep { depth_max: usize },
    #[error("it takes more than {steps_max} steps")]
    TooManySteps { steps_max: usize },
    #[error("it prints more than {bytes_max} bytes")]
    OutputTooLong { bytes_max: usize },
    #[error("its strings and lists exceed {bytes_max} bytes: make it simpler")]
    ValuesTooLarge { bytes_max: usize },
    #[error("a width of {digits} is more than {width_max}")]
    TooWide { digits: String, width_max: usize },

    #[error("the part {0:?} is not defined")]
    UndefinedPart(String),
    #[error("the variable {0:?} has no value")]
    UndefinedVariable(String),
    #[error("{0:?} has no value yet: set it with \":=\"")]
    UndeclaredAssignment(String),
    #[error("{type_name:?} has no field \".{field}\"")]
    UnknownField {
        type_name: &'static str,
        field: String,
    },

    #[error("{0:?} is not a function: it takes no arguments")]
    NotAFunction(String),
    #[error("{function:?} does not take {given}; use it as in \"{{{{ {example} }}}}\"")]
    WrongArguments {
        function: String,
        given: String,
        example: &'static str,
    },
    #[error("\"range\" needs addresses, not {0:?}")]
    RangeWithoutAddresses(String),
    #[error(
        "{left:?} and {right:?} cannot be compared: one is {left_type}, the other {right_type}"
    )]
    Incomparable {
        left: String,
        right: String,
        left_type: &'static str,
        right_type: &'static str,
    },
    #[error("there is no element {index}: the list has {length}, counted from 0")]
    IndexOutOfRange { index: i64, length: usize },
    #[error("\"slice\" needs numbers, not {0:?}")]
    SliceWithoutNumbers(String),
    #[error("\"slice\" cannot begin at {start} and end at {end}")]
    SliceReversed { start: usize, end: usize },
    #[error("\"slice\" would cut a character in two")]
    SliceInsideCharacter,
}

/// An invalid argument to a function that selects, sorts, changes or prints addresses.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    #[error("addresses have no property {name:?}; choose from {known}")]
    UnknownProperty { name: String, known: &'static str },
    #[error("{0:?} is a property of addresses of the other family")]
    PropertyOfOtherFamily(String),

    #[error(
        "addresses cannot be selected by {0:?}; use address, flags, name, network, port, rfc, size \
         or type"
    )]
    UnknownSelector(String),
    #[error("{pattern:?} is not a regular expression: {reason}")]
    InvalidPattern { pattern: String, reason: String },
    #[error(
        "{0:?} is not a known flag; choose from broadcast, down, forwardable, global unicast, \
         interface-local multicast, link-local multicast, link-local unicast, loopback, multicast, \
         point-to-point, unspecified and up"
    )]
    UnknownFlag(String),
    #[error("{0:?} is not a type: choose from IP, IPv4, IPv6 and unix")]
    UnknownType(String),
    #[error("{number:?} is not the number of a known RFC; choose from {}", .known.join(", "))]
    UnknownRfc { number: String, known: Vec<String> },
    #[error(transparent)]
    InvalidNetwork(#[from] InvalidNetwork),
    #[error("{0:?} is not the length of a prefix, such as 24")]
    InvalidPrefixLength(String),
    #[error(
        "the prefix of {address} has at most {bits_max} bits, not {bits}: include a type of \
         addresses first"
    )]
    PrefixTooLong {
        address: IpAddr,
        bits: u8,
        bits_max: u8,
    },

    #[error(
        "addresses cannot be sorted by {0:?}; use address, default, name, port, private, size or \
         type"
    )]
    UnknownSortKey(String),
    #[error("{0:?} is not \"address\" or \"name\"")]
    UnknownUniqueKey(String),
    #[error("\"limit\" cannot be {0}")]
    InvalidLimit(i64),
    #[error("the offset {offset} is beyond the list, which has {length} addresses")]
    OffsetOutOfRange { offset: i64, length: usize },
    #[error("\"math\" does not support {0:?}; use address, network or mask")]
    UnknownMathProperty(String),
    #[error("\"math\" needs a number that begins with \"+\" or \"-\", not {0:?}")]
    InvalidMathOperand(String),
}
