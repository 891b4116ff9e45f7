//! Evaluates a parsed template. The number of steps and the size of the output are limited, because
//! named templates can call themselves recursively.
//!
//! The language is that of Go's templates. `dot` is the value of `.`, which `with` and `range`
//! change for their blocks. A *pipeline* is a list of commands joined by `|`.

use super::NOTHING;
use super::error::EvaluationError;
use super::functions::{self, Machine};
use super::parser::{Base, Branch, BranchKind, Command, Node, Operand, Pipeline, Template};
use super::value::Value;

/// The limit on evaluation steps. Each command and each iteration of `range` is one step.
const STEPS_MAX: usize = 100_000;
const OUTPUT_BYTES_MAX: usize = 1 << 20;
/// The most bytes that a template may create or copy as values during one evaluation. Without this
/// limit, a loop that keeps doubling a string would exhaust the memory.
pub(super) const VALUE_BYTES_MAX: usize = 64 << 20;
/// The nesting limit for blocks and for calls of named templates.
const DEPTH_MAX: usize = 100;

/// Runs the template and returns its output. Each `{{ .. }}` that prints nothing leaves the marker
/// [`NOTHING`] in the output, so that the caller can tell where an expected address was not found.
///
/// # Errors
/// If a function refuses its arguments, or a limit is reached.
pub fn evaluate(template: &Template, machine: Machine<'_>) -> Result<String, EvaluationError> {
    // Both `.` and `$` start out as the list of all addresses.
    let all_addresses = Value::Addresses(machine.to_vec());
    let mut evaluator = Evaluator {
        template,
        machine,
        variables: vec![("$".to_owned(), all_addresses.clone())],
        output: String::new(),
        value_bytes: 0,
        steps: 0,
        depth: 0,
    };
    evaluator.evaluate_nodes(&template.nodes, &all_addresses)?;
    Ok(evaluator.output)
}

/// The state of one evaluation of a template.
struct Evaluator<'a> {
    template: &'a Template,
    machine: Machine<'a>,
    /// The variables in scope, with the newest last. A block removes its variables when it ends.
    variables: Vec<(String, Value)>,
    output: String,
    /// The total size of all values that have been created or copied so far.
    value_bytes: usize,
    steps: usize,
    depth: usize,
}

/// Whether evaluation goes on with the next node, or has reached a `break` or `continue`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Flow {
    Next,
    Break,
    Continue,
}

impl Evaluator<'_> {
    fn evaluate_nodes(&mut self, nodes: &[Node], dot: &Value) -> Result<Flow, EvaluationError> {
        if self.depth == DEPTH_MAX {
            return Err(EvaluationError::BlocksTooDeep {
                depth_max: DEPTH_MAX,
            });
        }
        self.depth += 1;
        let outer_variable_count = self.variables.len();
        let mut flow = Flow::Next;
        for node in nodes {
            flow = match node {
                Node::Text(text) => self.print(text)?,
                Node::Print(pipeline) => self.print_pipeline(pipeline, dot)?,
                Node::Branch(branch) => self.evaluate_branch(branch, dot)?,
                Node::Template(name, value) => self.call_template(name, value.as_ref(), dot)?,
                Node::Break => Flow::Break,
                Node::Continue => Flow::Continue,
            };
            if flow != Flow::Next {
                break;
            }
        }
        self.variables.truncate(outer_variable_count);
        self.depth -= 1;
        Ok(flow)
    }

    /// Evaluates a pipeline and prints its value, unless the pipeline stores it in a variable.
    fn print_pipeline(
        &mut self,
        pipeline: &Pipeline,
        dot: &Value,
    ) -> Result<Flow, EvaluationError> {
        let value = self.evaluate_pipeline(pipeline, dot)?;
        if !pipeline.variables.is_empty() {
            return Ok(Flow::Next);
        }
        let mut text = value.to_string();
        if text.is_empty() {
            text.push(NOTHING);
        }
        self.print(&text)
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

    /// Evaluates an `if`, `with` or `range` block, or its `else` part.
    fn evaluate_branch(&mut self, branch: &Branch, dot: &Value) -> Result<Flow, EvaluationError> {
        let outer_variable_count = self.variables.len();
        let value = self.evaluate_pipeline(&branch.condition, dot)?;
        let flow = match branch.kind {
            BranchKind::Range => self.evaluate_range(branch, value, dot)?,
            _ if !value.is_true() => self.evaluate_nodes(&branch.otherwise, dot)?,
            BranchKind::If => self.evaluate_nodes(&branch.nodes, dot)?,
            BranchKind::With => self.evaluate_nodes(&branch.nodes, &value)?,
        };
        self.variables.truncate(outer_variable_count);
        Ok(flow)
    }

    fn evaluate_range(
        &mut self,
        branch: &Branch,
        value: Value,
        dot: &Value,
    ) -> Result<Flow, EvaluationError> {
        let Value::Addresses(addresses) = value else {
            return Err(EvaluationError::RangeWithoutAddresses(value.to_string()));
        };
        if addresses.is_empty() {
            return self.evaluate_nodes(&branch.otherwise, dot);
        }
        for (index, address) in addresses.into_iter().enumerate() {
            self.count_step()?;
            let index = Value::Integer(i64::try_from(index).unwrap_or(i64::MAX));
            let address = Value::Address(Box::new(address));
            match branch.condition.variables.as_slice() {
                [] => {}
                [address_name] => self.assign(address_name, address.clone())?,
                [index_name, address_name, ..] => {
                    self.assign(index_name, index)?;
                    self.assign(address_name, address.clone())?;
                }
            }
            if self.evaluate_nodes(&branch.nodes, &address)? == Flow::Break {
                break;
            }
        }
        Ok(Flow::Next)
    }

    /// Runs a named template with `argument` as its `.` and `$`. The caller's variables are not
    /// visible.
    fn call_template(
        &mut self,
        name: &str,
        argument: Option<&Pipeline>,
        dot: &Value,
    ) -> Result<Flow, EvaluationError> {
        let value = match argument {
            Some(pipeline) => self.evaluate_pipeline(pipeline, dot)?,
            None => Value::Nil,
        };
        let template = self.template;
        let nodes = template.named.get(name);
        let nodes = nodes.ok_or_else(|| EvaluationError::UndefinedPart(name.to_owned()))?;
        let caller_variables =
            std::mem::replace(&mut self.variables, vec![("$".to_owned(), value.clone())]);
        self.evaluate_nodes(nodes, &value)?;
        self.variables = caller_variables;
        Ok(Flow::Next)
    }

    /// Runs the commands of a pipeline, and stores the last result in the pipeline's variables.
    fn evaluate_pipeline(
        &mut self,
        pipeline: &Pipeline,
        dot: &Value,
    ) -> Result<Value, EvaluationError> {
        let mut result = None;
        for command in &pipeline.commands {
            self.count_step()?;
            result = Some(self.evaluate_command(command, dot, result)?);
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

    fn count_step(&mut self) -> Result<(), EvaluationError> {
        self.steps += 1;
        if self.steps > STEPS_MAX {
            return Err(EvaluationError::TooManySteps {
                steps_max: STEPS_MAX,
            });
        }
        Ok(())
    }

    /// Adds the size of a new or copied value to the total, and fails if that exceeds the limit.
    fn count_bytes(&mut self, value: Value) -> Result<Value, EvaluationError> {
        self.value_bytes = self.value_bytes.saturating_add(value.bytes());
        if self.value_bytes > VALUE_BYTES_MAX {
            return Err(EvaluationError::ValuesTooLarge {
                bytes_max: VALUE_BYTES_MAX,
            });
        }
        Ok(value)
    }

    /// Returns the value of the innermost variable with this name.
    fn variable(&self, name: &str) -> Result<&Value, EvaluationError> {
        let found = self
            .variables
            .iter()
            .rev()
            .find(|(variable, _)| variable == name);
        let Some((_, value)) = found else {
            return Err(EvaluationError::UndefinedVariable(name.to_owned()));
        };
        Ok(value)
    }

    fn assign(&mut self, name: &str, value: Value) -> Result<(), EvaluationError> {
        let found = self
            .variables
            .iter_mut()
            .rev()
            .find(|(variable, _)| variable == name);
        let Some((_, current)) = found else {
            return Err(EvaluationError::UndeclaredAssignment(name.to_owned()));
        };
        *current = value;
        Ok(())
    }

    /// Evaluates one command of a pipeline. `piped` is the result of the previous command, and
    /// becomes the last argument.
    fn evaluate_command(
        &mut self,
        command: &Command,
        dot: &Value,
        piped: Option<Value>,
    ) -> Result<Value, EvaluationError> {
        let Command { first, arguments } = command;
        let function = match &first.base {
            Base::Function(name) if first.fields.is_empty() => Some(name.as_str()),
            _ => None,
        };
        let mut values = Vec::new();
        for argument in arguments {
            let value = self.evaluate_operand(argument, dot, Vec::new())?;
            // `and` and `or` short-circuit: they return the first argument that decides the result.
            let decides_result = match function {
                Some("and") => !value.is_true(),
                Some("or") => value.is_true(),
                _ => false,
            };
            if decides_result {
                return Ok(value);
            }
            values.push(value);
        }
        if let Some(piped) = piped {
            values.push(piped);
        }
        let Some(name) = function else {
            return self.evaluate_operand(first, dot, values);
        };
        self.count_bytes(functions::call(name, values, self.machine)?)
    }

    /// Evaluates an operand such as `$x.A.B`. As in Go's templates, the last name in the chain may
    /// be a method, which is then called with `arguments`.
    fn evaluate_operand(
        &mut self,
        operand: &Operand,
        dot: &Value,
        arguments: Vec<Value>,
    ) -> Result<Value, EvaluationError> {
        let mut value = match &operand.base {
            Base::Literal(value) => value.clone(),
            Base::Dot => dot.clone(),
            Base::Variable(name) => self.variable(name)?.clone(),
            Base::Function(name) => functions::call(name, Vec::new(), self.machine)?,
            Base::Pipeline(pipeline) => {
                let outer_variable_count = self.variables.len();
                let value = self.evaluate_pipeline(pipeline, dot)?;
                self.variables.truncate(outer_variable_count);
                value
            }
        };
        value = self.count_bytes(value)?;
        let Some((last_name, fields)) = operand.fields.split_last() else {
            return if arguments.is_empty() {
                Ok(value)
            } else {
                Err(EvaluationError::NotAFunction(value.to_string()))
            };
        };
        for field in fields {
            value = functions::field(&value, field, &[])?;
        }
        functions::field(&value, last_name, &arguments)
    }
}
