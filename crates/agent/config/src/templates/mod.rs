//! Address templates such as `{{ GetPrivateIP }}`, as go-sockaddr has them: the functions find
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

/// The longest text with a template.
const TEMPLATE_BYTES_MAX: usize = 64 << 10;

/// Whether a text has anything to expand.
pub fn is_template(text: &str) -> bool {
    text.contains("{{")
}

/// A string without its templates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expanded {
    pub text: String,
    /// True if a `{{ .. }}` that stands alone between blanks prints nothing.
    pub lacks_word: bool,
}

/// The text with each `{{ .. }}` replaced by what it prints. The addresses come from the machine,
/// in the order of its interfaces.
///
/// # Errors
/// The template is not valid, or does not fit the machine.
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
    let is_nothing = |word: &str| word.chars().all(|symbol| symbol == NOTHING);
    let lacks_word = printed.split_whitespace().any(is_nothing);
    Ok(Expanded {
        text: printed.replace(NOTHING, ""),
        lacks_word,
    })
}

/// Stands in the output where a `{{ .. }}` prints nothing. No address has this character.
const NOTHING: char = '\0';

/// Says that a template, or a part of it, finds no address, and what there is to find.
pub fn finds_nothing(what: &str, text: &str, machine: &[InterfaceAddress]) -> String {
    let shown = machine.iter().take(SHOWN_MAX).map(|address| {
        let state = if address.interface.has(InterfaceFlags::IFF_UP) {
            ""
        } else {
            " (down)"
        };
        format!(
            "{} {}{state}",
            address.interface.name,
            address.with_prefix()
        )
    });
    let mut shown: Vec<String> = shown.collect();
    if let Some(more) = machine
        .len()
        .checked_sub(SHOWN_MAX)
        .filter(|more| *more > 0)
    {
        shown.push(format!("and {more} more"));
    }
    let is_default = |address: &InterfaceAddress| {
        address.interface.has_default_route || address.interface.has_other_default_route
    };
    if text.contains("GetDefaultInterfaces") && !machine.iter().any(is_default) {
        shown.push("no default route".to_owned());
    }
    let has = if shown.is_empty() {
        "no addresses".to_owned()
    } else {
        shown.join(", ")
    };
    format!(
        "{what} {text:?} finds no address. This machine has {has}. Correct the \
         template, or start the agent when the interface has its address"
    )
}

/// The addresses that a message lists.
const SHOWN_MAX: usize = 20;

#[cfg(test)]
mod tests;
