//! Address templates such as `{{ GetPrivateIP }}`, compatible with go-sockaddr: the functions find
//! addresses of the machine, and Go's template language connects them.
//!
//! The lexer and the parser read a template, `evaluate` runs it with the functions, and the other
//! modules are about addresses. Nothing here reads the machine.

mod addresses;
pub mod blocks;
mod error;
mod evaluate;
mod functions;
mod lexer;
mod order;
mod parser;
mod printf;
mod properties;
mod select;
mod value;

use self::error::{SyntaxError, TemplateError};
pub(crate) use self::lexer::go_string;
use super::environment::{InterfaceAddress, InterfaceFlags};

/// The length limit of a string that contains a template.
const TEMPLATE_BYTES_MAX: usize = 64 << 10;

/// Whether a string contains a template to expand.
pub fn is_template(text: &str) -> bool {
    text.contains("{{")
}

/// The result of expanding the templates in a string.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expanded {
    pub text: String,
    /// True if one of the space-separated words in the input was a template that expanded to
    /// nothing. The result then has fewer addresses than the operator intended.
    pub lacks_word: bool,
}

/// Replaces each `{{ .. }}` in a string by its output. `machine` lists the machine's addresses, in
/// the order of its interfaces.
///
/// # Errors
/// If the template is invalid, or its evaluation fails for these addresses.
pub fn expand(text: &str, machine: &[InterfaceAddress]) -> Result<Expanded, TemplateError> {
    if !is_template(text) {
        return Ok(Expanded {
            text: text.to_owned(),
            lacks_word: false,
        });
    }
    if text.len() > TEMPLATE_BYTES_MAX {
        return Err(SyntaxError::TooLong {
            bytes_max: TEMPLATE_BYTES_MAX,
        }
        .into());
    }
    let printed = evaluate::evaluate(&parser::parse(text)?, machine)?;
    // Where a `{{ .. }}` expression yields no output, `evaluate` prints the marker character
    // `NOTHING` instead. Split the output at whitespace. If a piece consists only of these markers,
    // the template was meant to produce a value there, such as an address, but did not.
    let is_only_placeholders = |word: &str| word.chars().all(|symbol| symbol == NOTHING);
    let lacks_word = printed.split_whitespace().any(is_only_placeholders);
    Ok(Expanded {
        text: printed.replace(NOTHING, ""),
        lacks_word,
    })
}

/// Marks the place in a template's output where a `{{ .. }}` printed nothing. Without the marker, a
/// template for several addresses could not tell that one of them was not found. No address
/// contains this character.
const NOTHING: char = '\0';

/// Builds the message for a template, or a part of one, that finds no address. The message lists
/// the addresses that the machine does have. `what` introduces the template's `text`, as in "the
/// template".
pub fn finds_nothing(what: &str, text: &str, machine: &[InterfaceAddress]) -> String {
    let mut facts = Vec::new();
    for address in machine.iter().take(SHOWN_MAX) {
        let state = if address.interface.has(InterfaceFlags::IFF_UP) {
            ""
        } else {
            " (down)"
        };
        facts.push(format!(
            "{} {}{state}",
            address.interface.name,
            address.with_prefix()
        ));
    }
    if machine.len() > SHOWN_MAX {
        facts.push(format!("and {} more", machine.len() - SHOWN_MAX));
    }
    let has_default_route = |address: &InterfaceAddress| {
        address.interface.has_default_route || address.interface.has_other_default_route
    };
    if text.contains("GetDefaultInterfaces") && !machine.iter().any(has_default_route) {
        facts.push("no default route".to_owned());
    }
    let summary = if facts.is_empty() {
        "no addresses".to_owned()
    } else {
        facts.join(", ")
    };
    format!(
        "{what} {text:?} finds no address. This machine has {summary}. Correct the \
         template, or start the agent when the interface has its address"
    )
}

/// The maximum number of addresses that an error message lists.
const SHOWN_MAX: usize = 20;

#[cfg(test)]
mod tests;
