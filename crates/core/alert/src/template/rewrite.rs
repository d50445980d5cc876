//! Checks a template's names, and passes each of its values through [`GUARD`].
//!
//! `gotmpl` has no limit on the work of a template, and its missing keys are not empty text. The
//! guard adds both. The arguments from which a function makes a new value are paid for first.

use super::TemplateError;
use super::functions::{self, GUARD, PRINT, UNSUPPORTED};
use super::methods;
use super::run::Dialect;
use gotmpl::parse::{CommandNode, Expr, ListNode, Node, PipeNode, Pos, SmolStr};

/// The levels of parentheses, fields and methods in an expression, which is evaluated recursively.
const DEPTH_MAX: usize = 100;

pub(super) struct Rewriter {
    dialect: &'static Dialect,
    /// The names of the templates that are included.
    pub(super) included: Vec<SmolStr>,
    /// The time zones that `tz` is called with.
    pub(super) zones: Vec<String>,
    /// The variables in scope.
    variables: Vec<SmolStr>,
    depth: usize,
    unsupported: Option<&'static str>,
}

impl Rewriter {
    pub(super) fn new(dialect: &'static Dialect) -> Rewriter {
        Rewriter {
            dialect,
            included: Vec::new(),
            zones: Vec::new(),
            variables: Vec::new(),
            depth: 0,
            unsupported: None,
        }
    }

    /// Returns the first function seen that peermon lacks.
    pub(super) fn unsupported(&self) -> Option<&'static str> {
        self.unsupported
    }

    pub(super) fn list(&mut self, list: &mut ListNode) -> Result<(), TemplateError> {
        let outer = self.variables.len();
        for node in &mut list.nodes {
            self.node(node)?;
        }
        self.variables.truncate(outer);
        Ok(())
    }

    fn node(&mut self, node: &mut Node) -> Result<(), TemplateError> {
        match node {
            Node::List(list) => self.list(list)?,
            Node::Action(action) => {
                self.pipe(&mut action.pipe)?;
                if action.pipe.decl.is_empty() {
                    action.pipe.commands.push(call(action.pos, PRINT));
                }
            }
            Node::If(branch) | Node::Range(branch) | Node::With(branch) => {
                let outer = self.variables.len();
                self.pipe(&mut branch.pipe)?;
                self.list(&mut branch.body)?;
                if let Some(list) = &mut branch.else_body {
                    self.list(list)?;
                }
                self.variables.truncate(outer);
            }
            Node::Template(template) => {
                let pos = template.pos;
                self.included.push(template.name.clone());
                let argument = template.pipe.get_or_insert_with(|| pipe_of(Expr::Dot(pos)));
                self.pipe(argument)?;
            }
            Node::Text(_) | Node::Define(_) | Node::Break(_) | Node::Continue(_) => {}
        }
        Ok(())
    }

    fn pipe(&mut self, pipe: &mut PipeNode) -> Result<(), TemplateError> {
        self.depth += 1;
        for mut command in std::mem::take(&mut pipe.commands) {
            if command
                .args
                .iter()
                .any(|one| self.depth + fields(one) > DEPTH_MAX)
            {
                return Err(TemplateError::Limit);
            }
            if self.dialect.has_methods {
                methods::lower(&mut command);
            }
            if let [Expr::Identifier(_, name), Expr::String(_, zone), ..] = &command.args[..]
                && name.as_str() == "tz"
            {
                self.zones.push(zone.to_string());
            }
            let meter = match command.args.first() {
                Some(Expr::Identifier(_, name)) => functions::meter(name),
                _ => None,
            };
            let meter = meter.map(|name| call(command.pos, name));
            for (index, argument) in command.args.iter_mut().enumerate() {
                self.expression(argument)?;
                let reads_data = matches!(
                    argument,
                    Expr::String(..)
                        | Expr::Dot(_)
                        | Expr::Field(..)
                        | Expr::Variable(..)
                        | Expr::Chain(..)
                );
                if index > 0 && reads_data {
                    let mut guarded = pipe_of(argument.clone());
                    guarded.commands.push(call(command.pos, GUARD));
                    *argument = Expr::Pipe(command.pos, guarded);
                }
                if let Expr::Pipe(_, inner) = argument {
                    inner.commands.extend(meter.clone());
                }
            }
            if !pipe.commands.is_empty() {
                pipe.commands.extend(meter);
            }
            let guard = call(command.pos, GUARD);
            pipe.commands.extend([command, guard]);
        }
        self.depth -= 1;
        self.variables.extend(pipe.decl.iter().cloned());
        Ok(())
    }

    fn expression(&mut self, expression: &mut Expr) -> Result<(), TemplateError> {
        let line = expression.pos().line;
        let message = match expression {
            Expr::Pipe(_, pipe) => return self.pipe(pipe),
            Expr::Chain(_, inner, _) => return self.expression(inner),
            Expr::Identifier(_, name) if name.as_str() == methods::CALL => return Ok(()),
            Expr::Variable(_, name, _)
                if self.dialect.has_methods
                    && name.as_str() != "$"
                    && !self.variables.contains(name) =>
            {
                format!("unknown variable {name}; a message has .Alerts and .CommonLabels")
            }
            Expr::Variable(_, name, _)
                if name.as_str() != "$" && !self.variables.contains(name) =>
            {
                format!("unknown variable {name}; use $labels or $value")
            }
            Expr::Identifier(_, name) if name.as_str() == "labels" => {
                "unknown function `labels`; did you mean `$labels`?".into()
            }
            Expr::Identifier(_, name)
                if !functions::names(self.dialect).any(|known| known == name.as_str()) =>
            {
                let known: Vec<&str> = functions::names(self.dialect).collect();
                match peermon_expr::nearest(name, &known) {
                    Some(near) => format!("unknown function `{name}`; did you mean `{near}`?"),
                    None if self.dialect.has_methods => format!("unknown function `{name}`"),
                    None => {
                        format!("unknown function `{name}`; for a label, write `$labels.{name}`")
                    }
                }
            }
            Expr::Identifier(_, name) => {
                let lacking = UNSUPPORTED
                    .into_iter()
                    .find(|known| *known == name.as_str());
                self.unsupported = self.unsupported.or(lacking);
                return Ok(());
            }
            _ => return Ok(()),
        };
        Err(TemplateError::Syntax { line, message })
    }
}

fn fields(expression: &Expr) -> usize {
    match expression {
        Expr::Field(_, names) | Expr::Variable(_, _, names) | Expr::Chain(_, _, names) => {
            names.len()
        }
        _ => 0,
    }
}

fn call(pos: Pos, function: &str) -> CommandNode {
    CommandNode {
        pos,
        args: vec![Expr::Identifier(pos, function.into())],
    }
}

fn pipe_of(expression: Expr) -> PipeNode {
    let pos = expression.pos();
    PipeNode {
        pos,
        decl: Vec::new(),
        commands: vec![CommandNode {
            pos,
            args: vec![expression],
        }],
        is_assign: false,
    }
}
