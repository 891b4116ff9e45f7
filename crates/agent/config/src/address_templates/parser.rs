//! Parses a template in the syntax of Go's text/template into nodes, by recursive descent. The
//! types of values are not checked until evaluation.
//!
//! An *action* is the part between `{{` and `}}`. `Parser` handles the blocks that span several
//! actions, such as `if` to `end`, and `Tokens` parses the inside of one action.

use std::collections::HashMap;
use std::vec::IntoIter;

use super::error::SyntaxError;
use super::functions;
use super::lexer::{Piece, Token, TokenKind, split};
use super::value::Value;

/// The nesting limit for blocks, and for parentheses.
const DEPTH_MAX: usize = 40;

/// The most variables that one pipeline can set, as in `range $index, $item := ...`.
const VARIABLES_MAX: usize = 2;

const KEYWORDS: [&str; 10] = [
    "end", "else", "if", "with", "range", "define", "block", "template", "break", "continue",
];

/// A template that can be evaluated.
#[derive(Debug, Default)]
pub struct Template {
    pub nodes: Vec<Node>,
    /// The named templates that `define` and `block` declare.
    pub named: HashMap<String, Vec<Node>>,
}

#[derive(Debug)]
pub enum Node {
    Text(String),
    Print(Pipeline),
    Branch(Branch),
    /// A call of a named template, with the pipeline that gives `.` its value inside that template.
    Template(String, Option<Pipeline>),
    Break,
    Continue,
}

/// An `if`, `with` or `range` block.
#[derive(Debug)]
pub struct Branch {
    pub kind: BranchKind,
    pub condition: Pipeline,
    pub nodes: Vec<Node>,
    /// The nodes after `else`.
    pub otherwise: Vec<Node>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BranchKind {
    If,
    With,
    Range,
}

/// A chain of commands, each of which gets the previous command's result as its last argument.
#[derive(Debug)]
pub struct Pipeline {
    /// The variables to which the pipeline's result is assigned.
    pub variables: Vec<String>,
    /// Whether the variables are declared with `:=`, rather than assigned with `=`.
    pub declares: bool,
    pub commands: Vec<Command>,
}

/// A value, or a function or method with its arguments.
#[derive(Debug)]
pub struct Command {
    pub first: Operand,
    pub arguments: Vec<Operand>,
}

/// A value or a function name, with the fields that are selected from it, such as `$a.Name`.
#[derive(Debug)]
pub struct Operand {
    pub base: Base,
    /// The field names that follow the base, such as `A` and `B` in `.A.B`.
    pub fields: Vec<String>,
}

/// The start of an operand, before any field names.
#[derive(Debug)]
pub enum Base {
    Literal(Value),
    /// `.`, the current value.
    Dot,
    Variable(String),
    Function(String),
    /// A pipeline in parentheses.
    Pipeline(Box<Pipeline>),
}

/// Parses the text of a whole template.
///
/// # Errors
/// If the template is invalid, or nested deeper than `DEPTH_MAX`.
pub fn parse(template: &str) -> Result<Template, SyntaxError> {
    let mut parser = Parser {
        pieces: split(template)?.into_iter(),
        named: HashMap::new(),
        depth: 0,
    };
    match parser.nodes()? {
        (nodes, Ending::EndOfInput) => Ok(Template {
            nodes,
            named: parser.named,
        }),
        (_, Ending::End) => Err(SyntaxError::UnmatchedEnd),
        (_, Ending::Else(_)) => Err(SyntaxError::UnmatchedElse),
    }
}

/// Parses the blocks that span several actions, such as `if` to `end`.
struct Parser {
    pieces: IntoIter<Piece>,
    /// The named templates that `define` and `block` have declared so far.
    named: HashMap<String, Vec<Node>>,
    /// How deeply the current list of nodes is nested. The top level is 1.
    depth: usize,
}

/// The reason why a list of nodes ended.
enum Ending {
    /// The template has no more input.
    EndOfInput,
    /// An `end` action.
    End,
    /// An `else` action, with the tokens that follow the keyword.
    Else(Tokens),
}

impl Parser {
    /// Parses nodes up to the next unmatched `end` or `else`, or to the end of the input.
    fn nodes(&mut self) -> Result<(Vec<Node>, Ending), SyntaxError> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(SyntaxError::BlocksTooDeep {
                depth_max: DEPTH_MAX,
            });
        }
        let mut nodes = Vec::new();
        let ending = loop {
            let Some(piece) = self.pieces.next() else {
                break Ending::EndOfInput;
            };
            let mut tokens = match piece {
                Piece::Text(text) => {
                    nodes.push(Node::Text(text));
                    continue;
                }
                Piece::Action(tokens) => Tokens {
                    rest: tokens.into_iter().peekable(),
                    depth: 0,
                },
            };
            match tokens.take_keyword() {
                Some("end") => break Ending::End,
                Some("else") => break Ending::Else(tokens),
                Some(word @ ("if" | "with" | "range")) => nodes.push(self.branch(word, tokens)?),
                Some("define") => {
                    let name = tokens.take_name()?;
                    tokens.expect_end()?;
                    self.define(name)?;
                }
                Some("block") => {
                    let name = tokens.take_name()?;
                    let value = tokens.whole_pipeline()?;
                    self.define(name.clone())?;
                    nodes.push(Node::Template(name, Some(value)));
                }
                Some("template") => {
                    let name = tokens.take_name()?;
                    let value = if tokens.has_ended() {
                        None
                    } else {
                        Some(tokens.whole_pipeline()?)
                    };
                    nodes.push(Node::Template(name, value));
                }
                Some("break") => nodes.push(Node::Break),
                Some("continue") => nodes.push(Node::Continue),
                _ => nodes.push(Node::Print(tokens.whole_pipeline()?)),
            }
        };
        self.depth -= 1;
        Ok((nodes, ending))
    }

    /// Parses an `if`, `with` or `range` block up to its `end`. `tokens` holds the condition.
    fn branch(&mut self, keyword: &str, tokens: Tokens) -> Result<Node, SyntaxError> {
        let kind = match keyword {
            "if" => BranchKind::If,
            "with" => BranchKind::With,
            _ => BranchKind::Range,
        };
        let condition = tokens.whole_pipeline()?;
        let (nodes, ending) = self.nodes()?;
        let otherwise = match ending {
            Ending::End => Vec::new(),
            Ending::Else(mut tokens) => match tokens.take_keyword() {
                None if tokens.has_ended() => self.nodes_until_end()?,
                // In `else if` and `else with`, a single `end` closes both the inner and outer
                // block.
                Some(word @ ("if" | "with")) => {
                    self.depth += 1;
                    let inner = self.branch(word, tokens)?;
                    self.depth -= 1;
                    vec![inner]
                }
                _ => return Err(SyntaxError::TokenAfterElse),
            },
            Ending::EndOfInput => return Err(SyntaxError::UnclosedBlock),
        };
        Ok(Node::Branch(Branch {
            kind,
            condition,
            nodes,
            otherwise,
        }))
    }

    /// Parses the body of a named template, and stores it under `name`.
    fn define(&mut self, name: String) -> Result<(), SyntaxError> {
        let nodes = self.nodes_until_end()?;
        self.named.insert(name, nodes);
        Ok(())
    }

    fn nodes_until_end(&mut self) -> Result<Vec<Node>, SyntaxError> {
        match self.nodes()? {
            (nodes, Ending::End) => Ok(nodes),
            (_, Ending::Else(_)) => Err(SyntaxError::SecondElse),
            (_, Ending::EndOfInput) => Err(SyntaxError::UnclosedBlock),
        }
    }
}

/// The tokens of an action that are still to be parsed.
struct Tokens {
    rest: std::iter::Peekable<IntoIter<Token>>,
    /// The number of parentheses that are currently open.
    depth: usize,
}

impl Tokens {
    fn has_ended(&mut self) -> bool {
        self.rest.peek().is_none()
    }

    /// Takes the next token if it is `sign`, and returns whether it was.
    fn take_sign(&mut self, sign: &'static str) -> bool {
        self.rest
            .next_if(|token| token.kind == TokenKind::Sign(sign))
            .is_some()
    }

    /// Takes the next token if it is a field such as `.Name` with no space before it.
    fn take_attached_field(&mut self) -> Option<String> {
        let is_attached_field =
            |token: &Token| !token.follows_space && matches!(token.kind, TokenKind::Field(_));
        match self.rest.next_if(is_attached_field)?.kind {
            TokenKind::Field(name) => Some(name),
            _ => None,
        }
    }

    /// Takes the first word if it is a keyword.
    fn take_keyword(&mut self) -> Option<&'static str> {
        let TokenKind::Word(word) = &self.rest.peek()?.kind else {
            return None;
        };
        let keyword = KEYWORDS
            .into_iter()
            .find(|keyword| *keyword == word.as_str())?;
        self.rest.next();
        Some(keyword)
    }

    /// Takes the quoted name that follows `define`, `block` or `template`.
    fn take_name(&mut self) -> Result<String, SyntaxError> {
        match self.rest.next().map(|token| token.kind) {
            Some(TokenKind::Literal(Value::Text(name))) => Ok(name),
            _ => Err(SyntaxError::UnnamedPart),
        }
    }

    /// Fails if any tokens are left before the closing `}}`.
    fn expect_end(&mut self) -> Result<(), SyntaxError> {
        match self.rest.next() {
            None => Ok(()),
            Some(token) => Err(SyntaxError::UnexpectedToken(source_text(token.kind))),
        }
    }

    /// Parses the rest of the action as one pipeline.
    fn whole_pipeline(mut self) -> Result<Pipeline, SyntaxError> {
        let pipeline = self.pipeline()?;
        self.expect_end()?;
        Ok(pipeline)
    }

    /// Parses a pipeline, up to the end of the action or a closing parenthesis.
    fn pipeline(&mut self) -> Result<Pipeline, SyntaxError> {
        let (variables, declares) = self.take_variables();
        let mut commands = Vec::new();
        loop {
            let first = self.operand()?;
            let first = first.ok_or(SyntaxError::MissingOperand)?;
            let mut arguments = Vec::new();
            while let Some(argument) = self.operand()? {
                arguments.push(argument);
            }
            commands.push(Command { first, arguments });
            if !self.take_sign("|") {
                return Ok(Pipeline {
                    variables,
                    declares,
                    commands,
                });
            }
        }
    }

    /// Takes the variables in front of `:=` or `=`, and returns whether the operator was `:=`.
    fn take_variables(&mut self) -> (Vec<String>, bool) {
        // Look ahead on a copy of the token iterator. If no `:=` or `=` follows, the variable is an
        // ordinary operand and must not be consumed here.
        let mut lookahead = self.rest.clone();
        let mut variables = Vec::new();
        while let Some(Token {
            kind: TokenKind::Variable(name),
            ..
        }) = lookahead.next()
        {
            variables.push(name);
            match lookahead.next().map(|token| token.kind) {
                Some(TokenKind::Sign(",")) => {}
                Some(TokenKind::Sign(sign @ (":=" | "="))) if variables.len() <= VARIABLES_MAX => {
                    self.rest = lookahead;
                    return (variables, sign == ":=");
                }
                _ => break,
            }
        }
        (Vec::new(), false)
    }

    /// Parses the next operand, or returns `None` if the next token cannot start one.
    fn operand(&mut self) -> Result<Option<Operand>, SyntaxError> {
        let is_operand =
            |token: &Token| !matches!(token.kind, TokenKind::Sign(")" | "|" | "," | ":=" | "="));
        let Some(token) = self.rest.next_if(is_operand) else {
            return Ok(None);
        };
        let mut fields = Vec::new();
        let base = match token.kind {
            TokenKind::Literal(value) => Base::Literal(value),
            TokenKind::Variable(name) => Base::Variable(name),
            TokenKind::Field(name) => {
                fields.push(name);
                Base::Dot
            }
            TokenKind::Word(name) if functions::is_known(&name) => Base::Function(name),
            TokenKind::Word(name) => return Err(functions::unknown(name)),
            TokenKind::Sign("(") => Base::Pipeline(Box::new(self.parenthesized()?)),
            // The only punctuation that can reach this arm is a dot.
            TokenKind::Sign(_) => Base::Dot,
        };
        while let Some(name) = self.take_attached_field() {
            fields.push(name);
        }
        Ok(Some(Operand { base, fields }))
    }

    /// Parses a pipeline and its closing parenthesis. The opening one has already been taken.
    fn parenthesized(&mut self) -> Result<Pipeline, SyntaxError> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(SyntaxError::ParenthesesTooDeep {
                depth_max: DEPTH_MAX,
            });
        }
        let pipeline = self.pipeline()?;
        if !self.take_sign(")") {
            return Err(SyntaxError::UnclosedParenthesis);
        }
        self.depth -= 1;
        Ok(pipeline)
    }
}

/// Formats a token as it is written in a template, but without the quotes of a string.
fn source_text(token: TokenKind) -> String {
    match token {
        TokenKind::Word(text) | TokenKind::Variable(text) => text,
        TokenKind::Field(name) => format!(".{name}"),
        TokenKind::Sign(sign) => sign.to_owned(),
        TokenKind::Literal(value) => value.to_string(),
    }
}
