//! Evaluates a parsed template. Its work and its output are limited, since parts may call
//! themselves.

use super::NOTHING;
use super::error::EvaluationError;
use super::functions::{self, Machine};
use super::parser::{Base, Branch, BranchKind, Command, Node, Operand, Pipeline, Template};
use super::value::Value;

/// What the template prints, with [`NOTHING`] for each command that prints nothing.
///
/// # Errors
/// A function refuses its arguments, or the limits are reached.
pub fn evaluate(template: &Template, machine: Machine<'_>) -> Result<String, EvaluationError> {
    // `.` and `$` are all addresses at the beginning.
    let all = Value::Addresses(machine.to_vec());
    let mut run = Run {
        template,
        machine,
        variables: vec![("$".to_owned(), all.clone())],
        output: String::new(),
        value_bytes: 0,
        steps: 0,
        depth: 0,
    };
    run.nodes(&template.nodes, &all)?;
    Ok(run.output)
}

/// Commands and passes of `range`.
const STEPS_MAX: usize = 100_000;
const OUTPUT_BYTES_MAX: usize = 1 << 20;
/// The texts and lists of all steps together, with their copies: a text can double at each step.
pub(super) const VALUE_BYTES_MAX: usize = 64 << 20;
/// Blocks and parts within each other.
const DEPTH_MAX: usize = 100;

struct Run<'a> {
    template: &'a Template,
    machine: Machine<'a>,
    /// The newest is last; a block removes its own.
    variables: Vec<(String, Value)>,
    output: String,
    /// Of all values so far.
    value_bytes: usize,
    steps: usize,
    depth: usize,
}

/// How a list of nodes ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Flow {
    Next,
    Break,
    Continue,
}

impl Run<'_> {
    fn nodes(&mut self, nodes: &[Node], dot: &Value) -> Result<Flow, EvaluationError> {
        if self.depth == DEPTH_MAX {
            return Err(EvaluationError::BlocksTooDeep {
                depth_max: DEPTH_MAX,
            });
        }
        self.depth += 1;
        let outer = self.variables.len();
        let mut flow = Flow::Next;
        for node in nodes {
            flow = match node {
                Node::Text(text) => self.print(text)?,
                Node::Print(pipeline) => {
                    let value = self.pipeline(pipeline, dot)?;
                    if pipeline.variables.is_empty() {
                        let text = Some(value.to_string()).filter(|text| !text.is_empty());
                        self.print(&text.unwrap_or_else(|| NOTHING.into()))?;
                    }
                    Flow::Next
                }
                Node::Branch(branch) => self.branch(branch, dot)?,
                Node::Template(name, value) => self.part(name, value.as_ref(), dot)?,
                Node::Break => Flow::Break,
                Node::Continue => Flow::Continue,
            };
            if flow != Flow::Next {
                break;
            }
        }
        self.variables.truncate(outer);
        self.depth -= 1;
        Ok(flow)
    }

    fn print(&mut self, text: &str) -> Result<Flow, EvaluationError> {
        if self.output.len() + text.len() > OUTPUT_BYTES_MAX {
            return Err(EvaluationError::OutputTooLong {
                bytes_max: OUTPUT_BYTES_MAX,
            });
        }
        self.output.push_str(text);
        Ok(Flow::Next)
    }

    fn branch(&mut self, branch: &Branch, dot: &Value) -> Result<Flow, EvaluationError> {
        let outer = self.variables.len();
        let value = self.pipeline(&branch.condition, dot)?;
        let flow = match branch.kind {
            BranchKind::Range => self.range(branch, value, dot)?,
            _ if !value.is_true() => self.nodes(&branch.otherwise, dot)?,
            BranchKind::If => self.nodes(&branch.nodes, dot)?,
            BranchKind::With => self.nodes(&branch.nodes, &value)?,
        };
        self.variables.truncate(outer);
        Ok(flow)
    }

    fn range(
        &mut self,
        branch: &Branch,
        value: Value,
        dot: &Value,
    ) -> Result<Flow, EvaluationError> {
        let Value::Addresses(addresses) = value else {
            return Err(EvaluationError::RangeWithoutAddresses(value.to_string()));
        };
        if addresses.is_empty() {
            return self.nodes(&branch.otherwise, dot);
        }
        for (index, address) in addresses.into_iter().enumerate() {
            self.step()?;
            let index = Value::Integer(i64::try_from(index).unwrap_or(i64::MAX));
            let address = Value::Address(Box::new(address));
            match branch.condition.variables.as_slice() {
                [] => {}
                [each] => self.assign(each, address.clone())?,
                [at, each, ..] => {
                    self.assign(at, index)?;
                    self.assign(each, address.clone())?;
                }
            }
            if self.nodes(&branch.nodes, &address)? == Flow::Break {
                break;
            }
        }
        Ok(Flow::Next)
    }

    fn part(
        &mut self,
        name: &str,
        at: Option<&Pipeline>,
        dot: &Value,
    ) -> Result<Flow, EvaluationError> {
        let value = at.map_or(Ok(Value::Nil), |pipeline| self.pipeline(pipeline, dot))?;
        let template = self.template;
        let nodes = template.named.get(name);
        let nodes = nodes.ok_or_else(|| EvaluationError::UndefinedPart(name.to_owned()))?;
        let outer = std::mem::replace(&mut self.variables, vec![("$".to_owned(), value.clone())]);
        self.nodes(nodes, &value)?;
        self.variables = outer;
        Ok(Flow::Next)
    }

    fn pipeline(&mut self, pipeline: &Pipeline, dot: &Value) -> Result<Value, EvaluationError> {
        let mut result = None;
        for command in &pipeline.commands {
            self.step()?;
            result = Some(self.command(command, dot, result)?);
        }
        let result = result.unwrap_or(Value::Nil);
        for name in &pipeline.variables {
            if pipeline.declares {
                self.variables.push((name.clone(), result.clone()))
            } else {
                self.assign(name, result.clone())?
            }
        }
        Ok(result)
    }

    fn step(&mut self) -> Result<(), EvaluationError> {
        self.steps += 1;
        if self.steps > STEPS_MAX {
            return Err(EvaluationError::TooManySteps {
                steps_max: STEPS_MAX,
            });
        }
        Ok(())
    }

    /// Counts a new value, or a copy of one.
    fn counted(&mut self, value: Value) -> Result<Value, EvaluationError> {
        self.value_bytes = self.value_bytes.saturating_add(value.bytes());
        if self.value_bytes > VALUE_BYTES_MAX {
            return Err(EvaluationError::ValuesTooLarge {
                bytes_max: VALUE_BYTES_MAX,
            });
        }
        Ok(value)
    }

    fn assign(&mut self, name: &str, value: Value) -> Result<(), EvaluationError> {
        let found = self
            .variables
            .iter_mut()
            .rev()
            .find(|(variable, _)| variable == name);
        found
            .ok_or_else(|| EvaluationError::UndeclaredAssignment(name.to_owned()))?
            .1 = value;
        Ok(())
    }

    /// The value of a command whose last argument is the result of the one before.
    fn command(
        &mut self,
        command: &Command,
        dot: &Value,
        last: Option<Value>,
    ) -> Result<Value, EvaluationError> {
        let Command { first, arguments } = command;
        let function = match &first.base {
            Base::Function(name) if first.fields.is_empty() => Some(name.as_str()),
            _ => None,
        };
        let mut values = Vec::new();
        for argument in arguments {
            let value = self.operand(argument, dot, Vec::new())?;
            // These two stop at the argument that decides.
            if matches!(
                (function, value.is_true()),
                (Some("and"), false) | (Some("or"), true)
            ) {
                return Ok(value);
            }
            values.push(value);
        }
        values.extend(last);
        let Some(name) = function else {
            return self.operand(first, dot, values);
        };
        self.counted(functions::call(name, values, self.machine)?)
    }

    /// The value of an operand, whose last field may be a method with arguments.
    fn operand(
        &mut self,
        operand: &Operand,
        dot: &Value,
        arguments: Vec<Value>,
    ) -> Result<Value, EvaluationError> {
        let mut value = match &operand.base {
            Base::Literal(value) => value.clone(),
            Base::Dot => dot.clone(),
            Base::Variable(name) => {
                let found = self
                    .variables
                    .iter()
                    .rev()
                    .find(|(variable, _)| variable == name);
                found
                    .ok_or_else(|| EvaluationError::UndefinedVariable(name.clone()))?
                    .1
                    .clone()
            }
            Base::Function(name) => functions::call(name, Vec::new(), self.machine)?,
            Base::Pipeline(pipeline) => {
                let outer = self.variables.len();
                let value = self.pipeline(pipeline, dot)?;
                self.variables.truncate(outer);
                value
            }
        };
        value = self.counted(value)?;
        let Some((method, fields)) = operand.fields.split_last() else {
            return if arguments.is_empty() {
                Ok(value)
            } else {
                Err(EvaluationError::NotAFunction(value.to_string()))
            };
        };
        for field in fields {
            value = functions::field(&value, field, &[])?;
        }
        functions::field(&value, method, &arguments)
    }
}
