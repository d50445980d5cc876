//! Evaluates expressions over streams of samples, for subscriptions and alert rules.
//!
//! An [`Evaluator`] keeps the latest value or a window of each series that its expression selects.
//! Series with the same target and labels are combined into one result. A series with fewer labels
//! takes part in every result whose labels include them.
//!
//! The number of series is limited. The host's come first, and other producers share the rest equally.

mod aggregate;
mod input;
mod jobs;
mod plan;
mod shares;
#[cfg(test)]
mod tests;
mod window;

pub use input::Instance;
pub use plan::Units;
pub use shares::share_name;
pub use window::Line;

use crate::ast::{Ast, COMPARISON, Node};
use crate::limits::SERIES_BYTES_MAX;
use crate::{Compiled, Dimension, Error, Expression, Measure, NodeKey, NodeRow, Row, Schema, Type};
use aggregate::Aggregate;
use input::Input;
use peermon_model::names::{JOB, NAME_LABEL, PUSHED_BY};
use peermon_model::{Point, Producer, Selector, Series, SeriesId, Timestamp, Unit};
use plan::{Key, Plan};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// A compiled expression and the samples that it needs.
#[derive(Clone, Debug)]
pub struct Evaluator {
    compiled: Compiled<Key>,
    subject: Option<(Measure<Key>, Unit)>,
    inputs: Vec<Input>,
    aggregates: Vec<Aggregate>,
    /// The instances that have a result, or `None` after a series was added or removed.
    instances: Option<Vec<Joined>>,
    /// The time of first use, from which `absent` waits for a series that it has never seen.
    started: Option<Timestamp>,
    dropped: u64,
}

/// An instance that has a result, and the producer of the series that it was taken from.
#[derive(Clone, Debug)]
struct Joined {
    instance: Arc<Instance>,
    producer: Option<Producer>,
}

/// The time and place of an evaluation.
#[derive(Clone, Copy, Debug)]
pub struct Environment<'a> {
    /// The end of all windows.
    pub now: Timestamp,
    /// The name of the node.
    pub target: &'a str,
    /// The node's entry in the cluster table. Without it, facts and aggregates are unknown.
    pub node: Option<NodeRow<'a>>,
}

/// One result of an expression.
#[derive(Clone, PartialEq, Debug)]
pub struct Outcome {
    /// The target and labels.
    pub instance: Arc<Instance>,
    /// The producer of the series with these labels, if there is one.
    pub producer: Option<Producer>,
    /// The result in base units, or `None` if it is unknown. It can be infinite, but not NaN.
    /// A condition gives 1 or 0.
    pub value: Option<f64>,
    /// The first number that a condition compares, or the result of a numeric expression.
    pub subject: Option<f64>,
}

impl Outcome {
    /// Returns the result of a condition, or `None` if it is unknown.
    pub fn holds(&self) -> Option<bool> {
        self.value.map(|value| value != 0.0)
    }
}

impl Evaluator {
    /// Compiles a condition or a numeric expression. Metrics need not exist yet.
    ///
    /// # Errors
    ///
    /// Fails on an invalid selector or window, and on mismatched types or known units.
    pub fn new(expression: &Expression, units: Units<'_>) -> Result<Evaluator, Error> {
        Evaluator::compile(expression, units, false)
    }

    /// Like [`Evaluator::new`], but also fails if the expression is not a condition.
    pub fn condition(expression: &Expression, units: Units<'_>) -> Result<Evaluator, Error> {
        Evaluator::compile(expression, units, true)
    }

    fn compile(source: &Expression, units: Units<'_>, is_condition: bool) -> Result<Self, Error> {
        let mut plan = Plan::new(&source.text, units);
        let mut expression = source.clone();
        plan.rewrite(&mut expression.ast)?;

        let compiled = if is_condition {
            Compiled::Condition(expression.condition(&plan)?)
        } else {
            expression.compile(&plan)?
        };
        let bytes_max = SERIES_BYTES_MAX / plan.inputs.len().max(1);
        for input in &mut plan.inputs {
            input.bytes_max = bytes_max;
        }
        Ok(Evaluator {
            compiled,
            subject: subject(&plan, &expression.ast),
            inputs: plan.inputs,
            aggregates: plan.aggregates,
            instances: None,
            started: None,
            dropped: 0,
        })
    }

    /// Makes each selector ignore series with a `pushed_by` label, unless it mentions that label.
    #[must_use]
    pub fn ignoring_pushed_series(mut self) -> Evaluator {
        for input in &mut self.inputs {
            input.ignores_pushed = !input.selector.mentions(PUSHED_BY);
        }
        self
    }

    /// Returns whether the expression is a condition.
    pub fn is_condition(&self) -> bool {
        matches!(self.compiled, Compiled::Condition(_))
    }

    /// Returns the unit of [`Outcome::subject`].
    pub fn unit(&self) -> Unit {
        self.subject
            .as_ref()
            .map_or(Unit::None, |subject| subject.1)
    }

    /// Returns the distinct selectors, in order of first appearance.
    pub fn selectors(&self) -> Vec<Selector> {
        let mut selectors = Vec::new();
        for input in &self.inputs {
            if !selectors.contains(&input.selector) {
                selectors.push(input.selector.clone());
            }
        }
        selectors
    }

    /// Returns the longest window, or zero if there is none.
    pub fn window(&self) -> Duration {
        let lengths = self
            .inputs
            .iter()
            .filter_map(|input| Some(input.window?.length));
        lengths.max().unwrap_or_default()
    }

    /// Returns whether the expression aggregates over the cluster table.
    pub fn has_aggregates(&self) -> bool {
        !self.aggregates.is_empty()
    }

    /// Returns whether the cluster table has everything that the expression reads.
    pub fn reads_only_table(&self) -> bool {
        self.inputs.iter().all(|input| input.fallback.is_some())
    }

    /// Returns the names used outside aggregates that are not series, such as `state`.
    pub fn properties(&self) -> Vec<&str> {
        let mut names: Vec<_> = match &self.compiled {
            Compiled::Condition(condition) => condition.names().collect(),
            Compiled::Measure(measure) => measure.names().collect(),
        };
        names.retain(|name| !name.starts_with('#'));
        names
    }

    /// Returns the number of samples ignored and series evicted because of [`crate::limits::SERIES_MAX`] or
    /// [`SERIES_BYTES_MAX`].
    pub fn dropped(&self) -> u64 {
        self.dropped
    }

    /// Estimates the memory of the series that the expression has recorded, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.inputs.iter().map(Input::memory_bytes).sum()
    }

    /// Returns whether the expression reads the series.
    pub fn wants(&self, series: &Series) -> bool {
        self.inputs.iter().any(|input| input.wants(&series.key))
    }

    /// Records a sample or the end of a series, and returns whether the expression uses it.
    pub fn push(&mut self, point: &Point) -> bool {
        self.started.get_or_insert(point.time);
        let mut is_used = false;
        let mut has_changed = false;
        for input in &mut self.inputs {
            let pushed = input.push(point);
            is_used |= pushed.is_used;
            has_changed |= pushed.has_changed;
            self.dropped += pushed.dropped;
        }
        if has_changed {
            self.handle_series_change();
        }
        is_used
    }

    /// Forgets the series for which `exists` is false, once their samples have left all windows.
    pub fn retain(&mut self, now: Timestamp, exists: impl Fn(SeriesId) -> bool) {
        let mut has_changed = false;
        for input in &mut self.inputs {
            has_changed |= input.retain(now, &exists);
        }
        if has_changed {
            self.handle_series_change();
        }
    }

    fn handle_series_change(&mut self) {
        self.instances = None;
        jobs::update(&mut self.inputs);
    }

    /// Returns one result per instance, in order. If no series matches, there is one result for
    /// the node, without labels.
    pub fn evaluate(&mut self, environment: Environment<'_>) -> Vec<Outcome> {
        self.started.get_or_insert(environment.now);
        if self.instances.is_none() {
            self.instances = Some(self.join());
        }

        let aggregates = self.aggregate(environment);
        let outcome = |Joined { instance, producer }: &Joined| {
            let row = SeriesRow {
                evaluator: self,
                instance,
                environment,
                aggregates: &aggregates,
                value: None,
            };
            Outcome {
                instance: Arc::clone(instance),
                producer: producer.clone(),
                value: row.result(),
                subject: self
                    .subject
                    .as_ref()
                    .and_then(|subject| subject.0.value(&row)),
            }
        };
        match self.instances.as_deref() {
            None | Some([]) => vec![outcome(&Joined {
                instance: Arc::new(Instance {
                    target: environment.target.into(),
                    ..Instance::default()
                }),
                producer: None,
            })],
            Some(instances) => instances.iter().map(outcome).collect(),
        }
    }

    /// Returns the result for one instance, which may come from another expression.
    pub fn evaluate_at(&self, instance: &Instance, environment: Environment<'_>) -> Option<f64> {
        self.result(instance, environment, None)
    }

    /// Returns whether a series of `instance` exists but is NaN, as opposed to missing.
    pub fn reads_nan(&self, instance: &Instance) -> bool {
        self.inputs.iter().any(|input| input.is_nan(instance))
    }

    /// Returns the result for the target and labels of `point`, whose value has the name `value`.
    pub fn evaluate_for(&self, point: &Point, environment: Environment<'_>) -> Option<f64> {
        let key = &point.series.key;
        let mut instance = Instance {
            target: key.target.clone(),
            labels: key.labels.to_map(),
        };
        if self.inputs.iter().any(|i| i.selector.name().is_none()) {
            let name = key.metric.clone();
            instance.labels.entry(NAME_LABEL.into()).or_insert(name);
        }
        let value = point.value * Dimension::from_unit(point.series.unit).1;
        self.result(&instance, environment, Some(value))
    }

    fn result(
        &self,
        instance: &Instance,
        environment: Environment<'_>,
        value: Option<f64>,
    ) -> Option<f64> {
        let aggregates = &self.aggregate(environment);
        SeriesRow {
            evaluator: self,
            instance,
            environment,
            aggregates,
            value,
        }
        .result()
    }

    fn aggregate(&self, environment: Environment<'_>) -> Vec<Option<f64>> {
        self.aggregates
            .iter()
            .map(|aggregate| aggregate.value(environment.node?))
            .collect()
    }

    /// Returns the instances of all inputs, except those that another input divides further.
    fn join(&self) -> Vec<Joined> {
        let mut results = BTreeMap::<Arc<Instance>, Joined>::new();
        for input in &self.inputs {
            let divided = self.divided(input);
            for (instance, entry) in input.entries().filter(|(i, _)| !divided.contains(i)) {
                let new = || Joined {
                    instance: Arc::clone(instance),
                    producer: entry.producer.clone(),
                };
                let joined = results.entry(input.join_key(instance)).or_insert_with(new);
                // A result has the job of its first operand that comes from a source.
                if instance.labels.contains_key(JOB) && !joined.instance.labels.contains_key(JOB) {
                    joined.instance = Arc::clone(instance);
                }
                if share_name(entry.producer.as_ref()).is_none() {
                    joined.producer.clone_from(&entry.producer);
                }
            }
        }
        results.into_values().collect()
    }

    /// Returns the instances of `input` that another input matches only with more labels.
    fn divided<'a>(&self, input: &'a Input) -> BTreeSet<&'a Arc<Instance>> {
        let mut divided = BTreeSet::new();
        for other in self.inputs.iter().filter(|o| o.selector != input.selector) {
            for (instance, _) in other.entries() {
                let Some((own, _)) = input.find(instance) else {
                    continue;
                };
                if !divided.contains(own) && other.find(own).is_none() {
                    divided.insert(own);
                }
            }
        }
        divided
    }
}

/// The values of one instance.
struct SeriesRow<'a> {
    evaluator: &'a Evaluator,
    instance: &'a Instance,
    environment: Environment<'a>,
    aggregates: &'a [Option<f64>],
    value: Option<f64>,
}

impl SeriesRow<'_> {
    fn result(&self) -> Option<f64> {
        match &self.evaluator.compiled {
            Compiled::Condition(condition) => condition.evaluate(self).map(f64::from),
            Compiled::Measure(measure) => measure.value(self),
        }
    }

    /// Returns the node, unless the instance is a target that the node only polls.
    fn node(&self) -> Option<&NodeRow<'_>> {
        let is_node = self.instance.target == self.environment.target;
        self.environment.node.as_ref().filter(|_| is_node)
    }

    fn table_number(&self, key: &NodeKey) -> Option<f64> {
        self.node()?.number(key).filter(|n| n.is_finite())
    }
}

impl Row<Key> for SeriesRow<'_> {
    const HAS_INFINITIES: bool = true;

    fn number(&self, key: &Key) -> Option<f64> {
        match key {
            Key::Input(index) => {
                let input = &self.evaluator.inputs[*index];
                input
                    .value(self.instance, self.environment.now)
                    .or_else(|| {
                        let (key, scale) = input.fallback.as_ref()?;
                        Some(self.table_number(key)? * scale)
                    })
            }
            Key::Aggregate(index) => self.aggregates[*index],
            Key::Node(key) => self.table_number(key),
            Key::Value => self.value,
            Key::Label(..) => None,
        }
    }

    fn text<'a>(&'a self, key: &'a Key) -> Option<&'a str> {
        match key {
            Key::Node(NodeKey::Name) => Some(&self.instance.target),
            Key::Node(key) => self.node()?.text(key),
            Key::Label(name, key) => match self.instance.labels.get(name) {
                Some(value) => Some(value),
                None => self.node()?.text(key),
            },
            _ => None,
        }
    }

    fn boolean(&self, key: &Key) -> Option<bool> {
        match key {
            Key::Node(key) => self.node()?.boolean(key),
            // `absent` is the only boolean input.
            Key::Input(index) => {
                let input = &self.evaluator.inputs[*index];
                let start = self.environment.now - input.window?.length;
                match input.last_seen(self.instance) {
                    Some(time) => Some(time < start),
                    None => (self.evaluator.started? < start).then_some(true),
                }
            }
            _ => None,
        }
    }
}

/// Finds the first number in `ast` that is not constant, and its unit.
fn subject(plan: &Plan<'_>, ast: &Ast) -> Option<(Measure<Key>, Unit)> {
    if let Ok(measure) = plan.part(ast).measure(plan) {
        let declared = match &ast.node {
            Node::Name(name) => plan.find(&name.full()),
            _ => None,
        };
        let unit = match declared {
            Some((_, Type::Number(unit))) => unit,
            _ => unit_of(measure.dimension()),
        };
        return measure.constant().is_none().then_some((measure, unit));
    }

    match &ast.node {
        Node::Not(inner) | Node::In(inner, ..) => subject(plan, inner),
        Node::Binary(op, left, right) => {
            let (measure, unit) = subject(plan, left).or_else(|| subject(plan, right))?;
            // The threshold shows how the user thinks of a number without a declared unit.
            let unit = match (unit, &right.node) {
                (Unit::None, Node::Number(_, Some(suffix))) if op.precedence() == COMPARISON => {
                    match suffix.dimension {
                        Dimension::PLAIN => Unit::Ratio,
                        dimension => unit_of(dimension),
                    }
                }
                _ => unit,
            };
            Some((measure, unit))
        }
        _ => None,
    }
}

fn unit_of(dimension: Dimension) -> Unit {
    match dimension {
        Dimension::BYTES => Unit::Bytes,
        Dimension::BYTES_PER_SECOND => Unit::BytesPerSecond,
        Dimension::SECONDS => Unit::Seconds,
        Dimension::PER_SECOND => Unit::PerSecond,
        Dimension::CELSIUS => Unit::Celsius,
        _ => Unit::None,
    }
}
