//! Replaces the selectors, windows and aggregates of an expression with generated names, so that
//! the ordinary type checker and evaluator can handle the rest.

use super::aggregate::Aggregate;
use super::input::Input;
use super::window::Window;
use crate::ast::{AggregateFunction, Ast, Function, Node, WindowFunction};
use crate::lex::Name;
use crate::{Dimension, Error, Expression, NodeKey, NodeSchema, Schema, Type};
use peermon_model::{Selector, Unit};
use std::time::Duration;

/// The range of windows and forecasts in seconds: from a millisecond to about ten years.
const WINDOW_SECONDS: std::ops::RangeInclusive<f64> = 1e-3..=3.2e8;

/// Returns the unit of the series that a selector matches, or `None` if there are none yet.
pub type Units<'a> = &'a dyn Fn(&Selector) -> Option<Unit>;

/// Where a name gets its value.
#[derive(Clone, PartialEq, Debug)]
pub(super) enum Key {
    Input(usize),
    Aggregate(usize),
    Node(NodeKey),
    /// A label of the series or, failing that, of the node.
    Label(String, NodeKey),
    /// The value of the point that is being filtered.
    Value,
}

pub(super) struct Plan<'a> {
    text: &'a str,
    units: Units<'a>,
    nodes: NodeSchema,
    /// The meanings of the generated names `#0`, `#1` and so on.
    generated: Vec<(Key, Type)>,
    pub(super) inputs: Vec<Input>,
    pub(super) aggregates: Vec<Aggregate>,
}

impl<'a> Plan<'a> {
    pub(super) fn new(text: &'a str, units: Units<'a>) -> Self {
        Plan {
            text,
            units,
            nodes: NodeSchema::new(),
            generated: Vec::new(),
            inputs: Vec::new(),
            aggregates: Vec::new(),
        }
    }

    pub(super) fn rewrite(&mut self, ast: &mut Ast) -> Result<(), Error> {
        let meaning = match &mut ast.node {
            Node::Number(..) | Node::Text(_) | Node::Bool(_) | Node::Call(Function::Tag, _) => {
                return Ok(());
            }
            Node::Name(name) if !self.is_series(&name.full()) => return Ok(()),
            Node::Name(_) | Node::Selector(..) => self.input(ast, None)?,
            Node::Call(Function::Window(function), arguments) => {
                let ahead = arguments.get(2).map(|ahead| self.duration(ahead));
                let window = Window {
                    function: *function,
                    length: self.duration(&arguments[1])?,
                    ahead: ahead.transpose()?.unwrap_or_default(),
                };
                self.input(&arguments[0], Some(window))?
            }
            Node::Call(Function::Aggregate(function), arguments) => {
                self.aggregate(*function, arguments)?
            }
            Node::Call(_, arguments) => {
                return arguments.iter_mut().try_for_each(|a| self.rewrite(a));
            }
            Node::Neg(inner) | Node::Not(inner) | Node::In(inner, ..) => {
                return self.rewrite(inner);
            }
            Node::Binary(_, left, right) => {
                self.rewrite(left)?;
                return self.rewrite(right);
            }
        };

        let segments = vec![format!("#{}", self.generated.len()).into()];
        ast.node = Node::Name(Name { segments });
        self.generated.push(meaning);
        Ok(())
    }

    /// Returns a part of the expression, with error positions that refer to the whole.
    pub(super) fn part(&self, ast: &Ast) -> Expression {
        Expression {
            text: self.text.into(),
            ast: ast.clone(),
        }
    }

    fn is_series(&self, name: &str) -> bool {
        matches!(
            self.find(name),
            None | Some((
                Key::Node(NodeKey::Vital(..) | NodeKey::Fact(..)),
                Type::Number(_)
            ))
        )
    }

    fn input(&mut self, ast: &Ast, window: Option<Window>) -> Result<(Key, Type), Error> {
        let selector = match &ast.node {
            Node::Name(name) if self.is_series(&name.full()) => Selector::named(&name.full()),
            Node::Selector(name, matchers) => (name.full() + matchers)
                .parse::<Selector>()
                .map_err(|e| self.error(ast, &e.to_string()))?,
            _ => {
                let error = self.error(ast, "expected a metric");
                return Err(error.with_hint("apply the window function to each metric separately"));
            }
        };

        // Copies of a selector share their compiled patterns.
        let mut known = self.inputs.iter().map(|input| &input.selector);
        let selector = known.find(|s| **s == selector).cloned().unwrap_or(selector);

        let name = selector.name().filter(|_| selector.matchers().len() == 1);
        let in_table = match name.and_then(|name| self.nodes.find(name)) {
            Some((key @ (NodeKey::Vital(..) | NodeKey::Fact(..)), Type::Number(unit))) => {
                Some((key, unit))
            }
            _ => None,
        };
        let unit = in_table
            .as_ref()
            .map(|found| found.1)
            .or_else(|| (self.units)(&selector));
        let fallback = in_table
            .filter(|_| window.is_none())
            .map(|(key, unit)| (key, Dimension::from_unit(unit).1));

        let same = |input: &Input| input.selector == selector && input.window == window;
        let index = self
            .inputs
            .iter()
            .position(same)
            .unwrap_or(self.inputs.len());
        if index == self.inputs.len() {
            self.inputs.push(Input::new(selector, window, fallback));
        }
        Ok((Key::Input(index), result_type(unit, window)))
    }

    fn aggregate(
        &mut self,
        function: AggregateFunction,
        arguments: &[Ast],
    ) -> Result<(Key, Type), Error> {
        let (number, filter) = match function {
            AggregateFunction::Count => (None, arguments.first()),
            _ => (arguments.first(), arguments.get(1)),
        };
        if let Some(window) = filter.filter(|ast| self.duration(ast).is_ok()) {
            let error = self.error(window, "expected a condition that selects nodes");
            return Err(error.with_hint("for a time window, write avg_over_time(METRIC, 5m)"));
        }

        let measure = number
            .map(|ast| self.part(ast).measure(&self.nodes))
            .transpose()?;
        let filter = filter
            .map(|ast| self.part(ast).condition(&self.nodes))
            .transpose()?;
        let dimension = measure
            .as_ref()
            .map_or(Dimension::PLAIN, crate::Measure::dimension);
        self.aggregates.push(Aggregate {
            function,
            measure,
            filter,
        });
        Ok((
            Key::Aggregate(self.aggregates.len() - 1),
            Type::Quantity(Some(dimension)),
        ))
    }

    fn duration(&self, ast: &Ast) -> Result<Duration, Error> {
        let measure = self.part(ast).measure(&self.nodes).ok();
        measure
            .filter(|measure| measure.dimension() == Dimension::SECONDS)
            .and_then(|measure| measure.constant())
            .filter(|seconds| WINDOW_SECONDS.contains(seconds))
            .map(Duration::from_secs_f64)
            .ok_or_else(|| self.error(ast, "expected a duration such as 5m, from 1ms to 10 years"))
    }

    fn error(&self, ast: &Ast, message: &str) -> Error {
        Error::new(self.text, ast.span.range(), message)
    }
}

impl Schema for Plan<'_> {
    type Key = Key;

    fn find(&self, name: &str) -> Option<(Key, Type)> {
        if let Some(index) = name.strip_prefix('#') {
            return self.generated.get(index.parse::<usize>().ok()?).cloned();
        }
        if name == "value" {
            return Some((Key::Value, Type::Quantity(None)));
        }
        let (key, ty) = self.nodes.find(name)?;
        Some(match name.strip_prefix("label.") {
            Some(label) => (Key::Label(label.into(), key), ty),
            None => (Key::Node(key), ty),
        })
    }

    fn names(&self, visit: &mut dyn FnMut(&str)) {
        self.nodes.names(visit);
    }
}

fn result_type(unit: Option<Unit>, window: Option<Window>) -> Type {
    use WindowFunction::{Absent, Delta, Increase, Predict, Rate};
    let dimension = |unit| Dimension::from_unit(unit).0;
    match (window.map(|window| window.function), unit) {
        (Some(Absent), _) => Type::Bool,
        (_, None | Some(Unit::None)) => Type::Quantity(None),
        (Some(Rate), Some(unit)) => Type::Quantity(dimension(unit).product(Dimension::SECONDS, -1)),
        // A change or forecast of a ratio can be outside 0 to 1, and inputs convert bits to bytes.
        (Some(Increase | Delta | Predict), Some(unit)) | (_, Some(unit @ Unit::BitsPerSecond)) => {
            Type::Quantity(Some(dimension(unit)))
        }
        (_, Some(unit)) => Type::Number(unit),
    }
}
