//! The YAML parser for `kv push` and for kubeconfigs.
//!
//! The parser of granit is generic over its input, so each crate that runs it would compile all of
//! it. This crate compiles it once, for strings.

#![forbid(unsafe_code)]
#![deny(clippy::indexing_slicing, clippy::string_slice)]

use granit_parser::{Options, ParseResult, StrInput};

/// Yields the events of a YAML document, each with its position.
pub struct Parser<'a>(granit_parser::Parser<'a, StrInput<'a>>);

impl<'a> Parser<'a> {
    pub fn new(text: &'a str, options: Options) -> Parser<'a> {
        Parser(granit_parser::Parser::new_from_str_with_options(
            text, options,
        ))
    }
}

impl<'a> Iterator for Parser<'a> {
    type Item = ParseResult<'a>;

    fn next(&mut self) -> Option<ParseResult<'a>> {
        self.0.next()
    }
}
