//! Parses a template into nodes. The types of values are not checked until evaluation.

use std::collections::HashMap;
use std::vec::IntoIter;

use super::error::SyntaxError;
use super::functions;
use super::lexer::{Piece, Token, TokenKind, split};
use super::value::Value;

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

#[derive(Debug)]
pub struct Operand {
    pub base: Base,
    /// The field names that follow the base, such as `A` and `B` in `.A.B`.
    pub fields: Vec<String>,
}

#[derive(Debug)]
pub enum Base {
    Literal(Value),
    Dot,
    Variable(String),
    Function(String),
    Pipeline(Box<Pipeline>),
}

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

/// The nesting limit for blocks, and for parentheses.
const DEPTH_MAX: usize = 40;

struct Parser {
    pieces: IntoIter<Piece>,
    named: HashMap<String, Vec<Node>>,
    depth: usize,
}

/// The reason why a list of nodes ended.
enum Ending {
    /// The template has no more input.
    EndOfInput,
    End,
    /// An `else` action, with the tokens that follow the keyword.
    Else(Tokens),
}

impl Parser {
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
            match tokens.keyword() {
                Some("end") => break Ending::End,
                Some("else") => break Ending::Else(tokens),
                Some(word @ ("if" | "with" | "range")) => nodes.push(self.branch(word, tokens)?),
                Some("define") => {
                    let name = tokens.name()?;
                    tokens.end()?;
                    self.define(name)?;
                }
                Some("block") => {
                    let name = tokens.name()?;
                    let value = tokens.whole_pipeline()?;
                    self.define(name.clone())?;
                    nodes.push(Node::Template(name, Some(value)));
                }
                Some("template") => {
                    let name = tokens.name()?;
                    let is_alone = tokens.rest.peek().is_none();
                    let value = if is_alone {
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
            Ending::Else(mut tokens) => match tokens.keyword() {
                None if tokens.rest.peek().is_none() => self.until_end()?,
                // In `else if` and `else with`, a single `end` closes both the inner and outer
                // block.
                Some(word @ ("if" | "with")) => {
                    self.depth += 1;
                    let within = self.branch(word, tokens)?;
                    self.depth -= 1;
                    vec![within]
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

    fn define(&mut self, name: String) -> Result<(), SyntaxError> {
        let nodes = self.until_end()?;
        self.named.insert(name, nodes);
        Ok(())
    }

    fn until_end(&mut self) -> Result<Vec<Node>, SyntaxError> {
        match self.nodes()? {
            (nodes, Ending::End) => Ok(nodes),
            (_, Ending::Else(_)) => Err(SyntaxError::SecondElse),
            (_, Ending::EndOfInput) => Err(SyntaxError::UnclosedBlock),
        }
    }
}

const KEYWORDS: [&str; 10] = [
    "end", "else", "if", "with", "range", "define", "block", "template", "break", "continue",
];

/// The tokens of an action that are still to be parsed.
struct Tokens {
    rest: std::iter::Peekable<IntoIter<Token>>,
    /// The number of parentheses that are currently open.
    depth: usize,
}

impl Tokens {
    /// Takes the first word if it is a keyword.
    fn keyword(&mut self) -> Option<&'static str> {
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
    fn name(&mut self) -> Result<String, SyntaxError> {
        match self.rest.next().map(|token| token.kind) {
            Some(TokenKind::Literal(Value::Text(name))) => Ok(name),
            _ => Err(SyntaxError::UnnamedPart),
        }
    }

    fn end(&mut self) -> Result<(), SyntaxError> {
        match self.rest.next() {
            None => Ok(()),
            Some(token) => Err(SyntaxError::UnexpectedToken(written(token.kind))),
        }
    }

    fn whole_pipeline(mut self) -> Result<Pipeline, SyntaxError> {
        let pipeline = self.pipeline()?;
        self.end()?;
        Ok(pipeline)
    }

    /// Parses a pipeline, up to the end of the action or a closing parenthesis.
    fn pipeline(&mut self) -> Result<Pipeline, SyntaxError> {
        let (variables, declares) = self.variables();
        let mut commands = Vec::new();
        loop {
            let first = self.operand()?;
            let first = first.ok_or(SyntaxError::MissingOperand)?;
            let mut arguments = Vec::new();
            while let Some(argument) = self.operand()? {
                arguments.push(argument);
            }
            commands.push(Command { first, arguments });
            let pipe = self
                .rest
                .next_if(|token| token.kind == TokenKind::Sign("|"));
            if pipe.is_none() {
                return Ok(Pipeline {
                    variables,
                    declares,
                    commands,
                });
            }
        }
    }

    /// Takes the variables in front of `:=` or `=`, and returns whether the operator was `:=`.
    fn variables(&mut self) -> (Vec<String>, bool) {
        let mut ahead = self.rest.clone();
        let mut variables = Vec::new();
        while let Some(Token {
            kind: TokenKind::Variable(name),
            ..
        }) = ahead.next()
        {
            variables.push(name);
            match ahead.next().map(|token| token.kind) {
                Some(TokenKind::Sign(",")) => {}
                Some(TokenKind::Sign(sign @ (":=" | "="))) if variables.len() <= 2 => {
                    self.rest = ahead;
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
            TokenKind::Sign("(") => {
                self.depth += 1;
                if self.depth > DEPTH_MAX {
                    return Err(SyntaxError::ParenthesesTooDeep {
                        depth_max: DEPTH_MAX,
                    });
                }
                let pipeline = self.pipeline()?;
                let closing = self
                    .rest
                    .next_if(|token| token.kind == TokenKind::Sign(")"));
                closing.ok_or(SyntaxError::UnclosedParenthesis)?;
                self.depth -= 1;
                Base::Pipeline(Box::new(pipeline))
            }
            _ => Base::Dot,
        };
        while let Some(Token {
            kind: TokenKind::Field(name),
            ..
        }) = self
            .rest
            .next_if(|token| !token.follows_space && matches!(token.kind, TokenKind::Field(_)))
        {
            fields.push(name);
        }
        Ok(Some(Operand { base, fields }))
    }
}

/// Formats a token as it is written in a template, but without the quotes of a string.
fn written(token: TokenKind) -> String {
    match token {
        TokenKind::Word(text) | TokenKind::Variable(text) => text,
        TokenKind::Field(name) => format!(".{name}"),
        TokenKind::Sign(sign) => sign.to_owned(),
        TokenKind::Literal(value) => value.to_string(),
    }
}
