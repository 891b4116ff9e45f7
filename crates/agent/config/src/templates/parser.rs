//! Parses a template into nodes. Whether a value has the right type shows only when it is
//! evaluated.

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
    /// The parts that `define` and `block` name.
    pub named: HashMap<String, Vec<Node>>,
}

#[derive(Debug)]
pub enum Node {
    Text(String),
    Print(Pipeline),
    Branch(Branch),
    /// The named part, with the value that `.` has in it.
    Template(String, Option<Pipeline>),
    Break,
    Continue,
}

/// `if`, `with` or `range`.
#[derive(Debug)]
pub struct Branch {
    pub kind: BranchKind,
    pub condition: Pipeline,
    pub nodes: Vec<Node>,
    /// What follows `else`.
    pub otherwise: Vec<Node>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BranchKind {
    If,
    With,
    Range,
}

/// Commands, each of which gets the result of the one before as its last argument.
#[derive(Debug)]
pub struct Pipeline {
    /// The variables that get the result.
    pub variables: Vec<String>,
    /// True for `:=`, false for `=`.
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
    /// The fields that follow: `.A.B` has two.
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
/// The template is not valid, or deeper than any that people write.
pub fn parse(template: &str) -> Result<Template, SyntaxError> {
    let mut parser = Parser {
        pieces: split(template)?.into_iter(),
        named: HashMap::new(),
        depth: 0,
    };
    match parser.nodes()? {
        (nodes, Ending::Text) => Ok(Template {
            nodes,
            named: parser.named,
        }),
        (_, Ending::End) => Err(SyntaxError::UnmatchedEnd),
        (_, Ending::Else(_)) => Err(SyntaxError::UnmatchedElse),
    }
}

/// Blocks and parentheses within each other.
const DEPTH_MAX: usize = 40;

struct Parser {
    pieces: IntoIter<Piece>,
    named: HashMap<String, Vec<Node>>,
    depth: usize,
}

/// What ends a list of nodes.
enum Ending {
    Text,
    End,
    /// With the tokens that follow `else`.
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
                break Ending::Text;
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
            Ending::Else(mut tokens) => match (tokens.rest.peek().is_some(), tokens.keyword()) {
                (false, _) => self.until_end()?,
                // The branch within ends both.
                (true, Some(word @ ("if" | "with"))) => {
                    self.depth += 1;
                    let within = self.branch(word, tokens)?;
                    self.depth -= 1;
                    vec![within]
                }
                _ => return Err(SyntaxError::TokenAfterElse),
            },
            Ending::Text => return Err(SyntaxError::UnclosedBlock),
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
            (_, Ending::Text) => Err(SyntaxError::UnclosedBlock),
        }
    }
}

const KEYWORDS: [&str; 10] = [
    "end", "else", "if", "with", "range", "define", "block", "template", "break", "continue",
];

/// The tokens of an action that are still to be parsed.
struct Tokens {
    rest: std::iter::Peekable<IntoIter<Token>>,
    /// The parentheses that are open.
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

    /// The name of a part.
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

    /// A pipeline up to the end or a closing parenthesis.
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
            if self
                .rest
                .next_if(|token| token.kind == TokenKind::Sign("|"))
                .is_none()
            {
                return Ok(Pipeline {
                    variables,
                    declares,
                    commands,
                });
            }
        }
    }

    /// The variables before `:=` or `=`, and whether they are new.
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

    /// None if something else follows.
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
            .next_if(|token| !token.is_apart && matches!(token.kind, TokenKind::Field(_)))
        {
            fields.push(name);
        }
        Ok(Some(Operand { base, fields }))
    }
}

/// A token as a template has it, without quotes.
fn written(token: TokenKind) -> String {
    match token {
        TokenKind::Word(text) | TokenKind::Variable(text) => text,
        TokenKind::Field(name) => format!(".{name}"),
        TokenKind::Sign(sign) => sign.to_owned(),
        TokenKind::Literal(value) => value.to_string(),
    }
}
