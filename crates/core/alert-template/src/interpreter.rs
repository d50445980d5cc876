//! Runs a parsed template, to expand it or to check it.
//!
//! The crate `gotmpl` parses the templates. Its interpreter is not used to run them, because it supports neither
//! structs nor methods, and cannot limit the work that a template does.

use crate::functions;
use crate::html;
use crate::markup::Markup;
use crate::methods;
use crate::parse::{BODY, Definitions};
use crate::run::{Dialect, Findings, Mode, Outcome, Run, STEP_WORK, TemplateError, take};
use crate::value::{ListKind, MapKind, Value};
use gotmpl::parse::{BranchNode, Expr, ListNode, Node, Number, PipeNode, SmolStr, TemplateNode};
use std::sync::Arc;

/// The maximum nesting of blocks, included templates and parentheses, which are evaluated recursively.
const DEPTH_MAX: usize = 200;
/// The template functions that parse their first argument, as a regular expression, duration or query. If that argument
/// is a string literal and the call fails, it would fail with any data, so a check reports the mistake.
const PARSERS: [&str; 4] = ["match", "parseDuration", "query", "reReplaceAll"];

/// Expands the top-level text of `definitions[0]`. If several entries of `definitions` define a template of the same
/// name, the first of those entries is used.
pub(super) fn expand(
    dialect: &Dialect,
    definitions: &[&Definitions],
    run: Run<'_>,
    data: &Value,
) -> Outcome<String> {
    let mut interpreter = Interpreter::new(dialect, definitions, run);
    interpreter.template(BODY, data)?;
    Ok(interpreter.output)
}

/// Checks the templates in `definitions[0]`, with `example` as their data. Returns `findings` extended by the templates
/// that they include, the time zones that they use, and the first mistake found.
///
/// # Errors
///
/// Returns [`TemplateError::Syntax`] for an unknown function or variable.
pub(super) fn check(
    dialect: &Dialect,
    definitions: &[&Definitions],
    findings: Findings,
    example: &Value,
) -> Outcome<Findings> {
    let run = Run {
        mode: Mode::CheckNames,
        budget: dialect.budget,
        findings,
        ..Run::default()
    };
    let mut interpreter = Interpreter::new(dialect, definitions, run);
    for name in definitions[0].keys() {
        interpreter.template(name, &Value::Unknown)?;
    }

    interpreter.run.mode = Mode::CheckTypes;
    interpreter.run.budget = dialect.budget;
    interpreter.run.findings.mistake = None;
    if let Err(error) = interpreter.template(BODY, example) {
        interpreter.run.findings.mistake.get_or_insert(error);
    }
    Ok(interpreter.run.findings)
}

struct Interpreter<'t, 'r> {
    dialect: &'t Dialect,
    definitions: &'t [&'t Definitions],
    run: Run<'r>,
    /// The variables in scope, innermost last.
    variables: Vec<(&'t str, Value)>,
    /// The names of the templates that are running: the top-level text, then each included template down to the current
    /// one.
    callers: Vec<&'t str>,
    depth: usize,
    output: String,
}

/// Where execution continues after a block: with the next node, or as a `{{break}}` or `{{continue}}` in the block
/// directs.
#[derive(PartialEq, Eq)]
enum Flow {
    Next,
    Break,
    Continue,
}

impl<'t, 'r> Interpreter<'t, 'r> {
    fn new(dialect: &'t Dialect, definitions: &'t [&'t Definitions], run: Run<'r>) -> Self {
        Interpreter {
            dialect,
            definitions,
            run,
            variables: Vec::new(),
            callers: Vec::new(),
            depth: 0,
            output: String::new(),
        }
    }

    fn template(&mut self, name: &'t str, dot: &Value) -> Outcome<()> {
        let body = self.definitions.iter().find_map(|all| all.get(name));
        let body = body.ok_or_else(|| TemplateError::Undefined(name.into()))?;
        let outer = std::mem::replace(&mut self.variables, vec![("$", dot.clone())]);
        for (variable, field) in self.dialect.variables.iter().filter(|_| name == BODY) {
            self.declare(variable, dot.get(field).cloned().unwrap_or(Value::Unknown));
        }

        self.callers.push(name);
        self.block(body, dot)?;
        self.callers.pop();
        self.variables = outer;
        Ok(())
    }

    fn block(&mut self, list: &'t ListNode, dot: &Value) -> Outcome<Flow> {
        self.descend()?;
        let outer = self.variables.len();
        let mut flow = Flow::Next;
        for node in &list.nodes {
            flow = self.node(node, dot)?;
            if flow != Flow::Next && !self.run.is_check() {
                break;
            }
        }
        self.variables.truncate(outer);
        self.depth -= 1;
        Ok(flow)
    }

    fn descend(&mut self) -> Outcome<()> {
        self.depth += 1;
        match self.depth {
            ..=DEPTH_MAX => self.run.spend(STEP_WORK),
            _ => Err(TemplateError::Limit),
        }
    }

    fn node(&mut self, node: &'t Node, dot: &Value) -> Outcome<Flow> {
        match node {
            Node::Text(node) => self.write(&node.text)?,
            Node::Action(action) => self.action(&action.pipe, dot)?,
            Node::Template(node) => self.include(node, dot)?,
            Node::Define(_) => {}
            Node::List(list) => return self.block(list, dot),
            Node::Break(_) => return Ok(Flow::Break),
            Node::Continue(_) => return Ok(Flow::Continue),
            Node::If(branch) | Node::With(branch) | Node::Range(branch) => {
                return self.branch(node, branch, dot);
            }
        }
        Ok(Flow::Next)
    }

    fn action(&mut self, pipe: &'t PipeNode, dot: &Value) -> Outcome<()> {
        let value = self.pipe(pipe, dot)?;
        match value {
            _ if !pipe.decl.is_empty() => self.bind(pipe, value.clone(), value),
            Value::Nil if self.run.markup == Markup::Html => Ok(()),
            Value::Nil => self.write("<no value>"),
            _ => {
                let mut text = self.run.render(&value)?;
                if self.run.markup == Markup::Html {
                    text = html::escape(&mut self.run, &self.output, &value, text)?;
                }
                self.write(&text)
            }
        }
    }

    fn write(&mut self, text: &str) -> Outcome<()> {
        if !self.run.is_check() {
            take(&mut self.run.budget.output_bytes, text.len())?;
            self.output.push_str(text);
        }
        self.run.spend(1)
    }

    fn include(&mut self, node: &'t TemplateNode, dot: &Value) -> Outcome<()> {
        let argument = node
            .pipe
            .as_ref()
            .map_or(Ok(Value::Nil), |pipe| self.pipe(pipe, dot))?;
        match self.run.mode {
            Mode::CheckNames => drop(self.run.findings.included.insert(node.name.to_string())),
            Mode::CheckTypes if self.callers.contains(&node.name.as_str()) => {}
            _ => self.template(&node.name, &argument)?,
        }
        Ok(())
    }

    fn branch(&mut self, node: &Node, branch: &'t BranchNode, dot: &Value) -> Outcome<Flow> {
        let outer = self.variables.len();
        let value = self.pipe(&branch.pipe, dot)?;
        let takes_all = self.run.is_check();
        if value.is_unknown() && !takes_all {
            return Ok(Flow::Next);
        }
        self.bind(&branch.pipe, value.clone(), value.clone())?;

        let mut flow = Flow::Next;
        match node {
            Node::Range(_) => self.repeat(branch, &value)?,
            _ if !value.is_true() && !takes_all => {}
            Node::With(_) => flow = self.block(&branch.body, &value)?,
            _ => flow = self.block(&branch.body, dot)?,
        }
        if let Some(other) = branch
            .else_body
            .as_ref()
            .filter(|_| !value.is_true() || takes_all)
        {
            flow = self.block(other, dot)?;
        }
        self.variables.truncate(outer);
        Ok(flow)
    }

    fn repeat(&mut self, branch: &'t BranchNode, value: &Value) -> Outcome<()> {
        let mut items: Box<dyn Iterator<Item = (Value, Value)>> = match value {
            Value::List(_, items) => Box::new((0..).map(Value::Int).zip(items.iter().cloned())),
            Value::Map(_, entries) => Box::new(
                entries
                    .keys()
                    .cloned()
                    .map(Value::Text)
                    .zip(entries.values().cloned()),
            ),
            Value::Int(count) => {
                Box::new((0..*count).map(|index| (Value::Int(index), Value::Int(index))))
            }
            Value::Nil | Value::Unknown => Box::new(std::iter::empty()),
            _ => {
                let error =
                    TemplateError::Type(format!("`range` cannot take {}", value.describe()));
                self.settle(Err(error), branch.pos.line)?;
                Box::new(std::iter::empty())
            }
        };
        if self.run.is_check() {
            let is_mixed = matches!(
                value,
                Value::List(ListKind::Any, _) | Value::Map(MapKind::Any, _)
            );
            let first = items.next().filter(|_| !is_mixed);
            items = Box::new(std::iter::once(
                first.unwrap_or((Value::Unknown, Value::Unknown)),
            ));
        }

        let outer = self.variables.len();
        for (key, item) in items {
            self.bind(&branch.pipe, key, item.clone())?;
            let flow = self.block(&branch.body, &item)?;
            self.variables.truncate(outer);
            if flow == Flow::Break {
                break;
            }
        }
        Ok(())
    }

    /// Sets the variable that a pipeline declares or assigns to `value`. If there are two variables, as in
    /// `range $k, $v := ...`, the first gets `key` and the second gets `value`.
    fn bind(&mut self, pipe: &'t PipeNode, key: Value, value: Value) -> Outcome<()> {
        for (name, value) in pipe.decl.iter().rev().zip([value, key]) {
            if !pipe.is_assign {
                self.declare(name, value);
            } else if self.run.is_check() {
                self.variable(name, pipe.pos.line)?;
                self.run.findings.reassigned.insert(name.to_string());
            } else {
                *self.variable(name, pipe.pos.line)? = value;
            }
        }
        Ok(())
    }

    fn declare(&mut self, name: &'t str, value: Value) {
        let is_known = !self.run.findings.reassigned.contains(name);
        self.variables
            .push((name, if is_known { value } else { Value::Unknown }));
    }

    fn variable(&mut self, name: &str, line: usize) -> Outcome<&mut Value> {
        self.run.spend(self.variables.len())?;
        let found = self
            .variables
            .iter_mut()
            .rfind(|variable| variable.0 == name);
        found
            .map(|variable| &mut variable.1)
            .ok_or_else(|| TemplateError::Syntax {
                line,
                message: format!("unknown variable {name}; {}", self.dialect.hint),
            })
    }

    fn pipe(&mut self, pipe: &'t PipeNode, dot: &Value) -> Outcome {
        self.descend()?;
        let mut piped = None;
        for (first, rest) in pipe
            .commands
            .iter()
            .filter_map(|command| command.args.split_first())
        {
            piped = Some(self.command(first, rest, piped, dot)?);
        }
        self.depth -= 1;
        Ok(piped.unwrap_or(Value::Nil))
    }

    fn command(
        &mut self,
        first: &'t Expr,
        rest: &'t [Expr],
        piped: Option<Value>,
        dot: &Value,
    ) -> Outcome {
        // `or` stops at its first true argument, and `and` at its first false one. `deciding` is that truth value.
        let deciding = match first {
            Expr::Identifier(_, name) if name == "and" || name == "or" => Some(name == "or"),
            _ => None,
        };
        let mut arguments = Vec::new();
        for argument in rest {
            let value = self.command(argument, &[], None, dot)?;
            if !self.run.is_check()
                && deciding.is_some_and(|truth| value.is_unknown() || value.is_true() == truth)
            {
                return Ok(value);
            }
            arguments.push(value);
        }
        arguments.extend(piped);

        let mut result = self.apply(first, &arguments, dot);
        if let (
            Expr::Identifier(_, name),
            [Expr::String(..), ..],
            Err(TemplateError::Execution(problem)),
        ) = (first, rest, &result)
            && PARSERS.contains(&name.as_str())
        {
            result = Err(TemplateError::Type(problem.clone()));
        }
        self.settle(result, first.pos().line)
    }

    /// Charges the budget for `result`, and returns it. If the template is only being checked, type and execution
    /// errors become `Value::Unknown`, so that the check continues. The first type error is recorded as a mistake,
    /// because it would occur with any data.
    fn settle(&mut self, result: Outcome, line: usize) -> Outcome {
        let bytes = result
            .as_ref()
            .ok()
            .and_then(Value::as_str)
            .map_or(0, str::len);
        self.run.spend(STEP_WORK + bytes)?;
        match result {
            _ if !self.run.is_check() => result,
            Err(TemplateError::Type(message)) => {
                self.run
                    .findings
                    .mistake
                    .get_or_insert(match self.callers[..] {
                        [_, .., name] => TemplateError::Type(format!(
                            "line {line}, in the template {name:?}: {message}"
                        )),
                        _ => TemplateError::Syntax { line, message },
                    });
                Ok(Value::Unknown)
            }
            Ok(Value::Nil) | Err(TemplateError::Execution(_)) => Ok(Value::Unknown),
            _ => result,
        }
    }

    fn apply(&mut self, expression: &'t Expr, arguments: &[Value], dot: &Value) -> Outcome {
        let (mut value, names): (Value, &[SmolStr]) = match expression {
            Expr::Identifier(pos, name) => {
                return functions::call(self.dialect, &mut self.run, name, arguments, pos.line);
            }
            Expr::Field(_, names) => (dot.clone(), names),
            Expr::Variable(pos, name, names) => (self.variable(name, pos.line)?.clone(), names),
            Expr::Chain(_, inner, names) => (self.command(inner, &[], None, dot)?, names),
            Expr::Pipe(_, pipe) => (self.pipe(pipe, dot)?, &[]),
            Expr::Dot(_) => (dot.clone(), &[]),
            Expr::String(_, text) => (Value::Text(Arc::clone(text)), &[]),
            Expr::Number(_, Number::Int(number)) => (Value::Int(*number), &[]),
            Expr::Number(_, Number::Uint(number)) => (Value::Float(*number as f64), &[]),
            Expr::Number(_, Number::Float(number)) => (Value::Float(*number), &[]),
            Expr::Bool(_, flag) => (Value::Bool(*flag), &[]),
            Expr::Nil(_) => (Value::Nil, &[]),
        };
        let Some((last, path)) = names.split_last() else {
            return match arguments {
                [] => Ok(value),
                _ => Err(TemplateError::Type(
                    "only a function or a method takes arguments".into(),
                )),
            };
        };
        for name in path {
            value = methods::select(&mut self.run, &value, name, &[])?;
        }
        methods::select(&mut self.run, &value, last, arguments)
    }
}
