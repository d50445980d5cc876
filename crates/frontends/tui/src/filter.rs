//! Node filters: an expression or a substring of the name.

use crate::table::{Node, Table};
use peermon_api::FactValue;
use peermon_expr::{Condition, Error, Expression, NodeKey, NodeSchema, Row, Schema, Type};
use peermon_model::Unit;
use std::collections::BTreeSet;

/// A compiled filter and its source text.
#[derive(Clone, Debug)]
pub(crate) struct Filter {
    pub(crate) text: String,
    rule: Rule,
}

#[derive(Clone, Debug)]
enum Rule {
    /// A lower-case substring of the node name.
    Name(String),
    Condition(Condition<Key>),
}

impl Filter {
    /// Parses a filter, returning `None` for empty input. A single word that is not a metric name
    /// matches node names.
    pub(crate) fn parse(text: &str, table: Option<&Table>) -> Result<Option<Filter>, Error> {
        let text = text.trim();
        if text.is_empty() {
            return Ok(None);
        }

        let schema = FilterSchema::new(table);
        let condition = text.parse::<Expression>().and_then(|e| {
            let unitless = e.condition(&schema);
            let fallback_units = || CUSTOM_UNITS.iter().filter(|_| !schema.custom.is_empty());
            unitless.or_else(|error| {
                fallback_units()
                    .find_map(|unit| {
                        e.condition(&FilterSchema {
                            unit: *unit,
                            ..schema.clone()
                        })
                        .ok()
                    })
                    .ok_or(error)
            })
        });

        let rule = match condition {
            Ok(condition) => Rule::Condition(condition),
            Err(_) if is_name(text) && schema.find(text).is_none() => {
                Rule::Name(text.to_lowercase())
            }
            Err(e) => return Err(e),
        };
        Ok(Some(Filter {
            text: text.to_string(),
            rule,
        }))
    }

    /// Returns whether `node` matches. A condition whose result is unknown does not match.
    pub(crate) fn matches(&self, node: &Node, table_age: f64) -> bool {
        match &self.rule {
            Rule::Name(substring) => node.view.name.to_lowercase().contains(substring),
            Rule::Condition(condition) => {
                condition.evaluate(&FilterRow { node, table_age }) == Some(true)
            }
        }
    }
}

fn is_name(text: &str) -> bool {
    text.chars()
        .all(|c| c.is_alphanumeric() || "-_.".contains(c))
}

/// A resolved identifier and its name.
#[derive(Clone, Debug)]
struct Key(NodeKey, Box<str>);

/// Candidate units for custom vitals. The API does not report their unit, so the parser uses the
/// first that type-checks.
const CUSTOM_UNITS: [Unit; 7] = [
    Unit::Celsius,
    Unit::Bytes,
    Unit::Seconds,
    Unit::Watts,
    Unit::BytesPerSecond,
    Unit::PerSecond,
    Unit::Hertz,
];

/// The identifiers a filter may use: the built-in ones and the custom vitals in the table.
#[derive(Clone)]
struct FilterSchema {
    builtin: NodeSchema,
    custom: BTreeSet<String>,
    unit: Unit,
}

impl FilterSchema {
    fn new(table: Option<&Table>) -> FilterSchema {
        let builtin = NodeSchema::new();
        let vitals = table
            .iter()
            .flat_map(|t| &t.nodes)
            .flat_map(|n| n.view.vitals.keys());
        let custom = vitals
            .filter(|name| builtin.find(name).is_none())
            .cloned()
            .collect();
        FilterSchema {
            builtin,
            custom,
            unit: Unit::None,
        }
    }
}

impl Schema for FilterSchema {
    type Key = Key;

    fn find(&self, name: &str) -> Option<(Key, Type)> {
        if self.custom.contains(name) {
            let unit = self.unit;
            return Some((
                Key(NodeKey::Custom(name.into(), unit), name.into()),
                Type::Number(unit),
            ));
        }
        let (key, value_type) = self.builtin.find(name)?;
        Some((Key(key, name.into()), value_type))
    }

    fn names(&self, visit: &mut dyn FnMut(&str)) {
        self.builtin.names(visit);
        self.custom.iter().for_each(|n| visit(n));
    }
}

/// A node as input to an expression, with its ages advanced by `table_age` seconds.
struct FilterRow<'a> {
    node: &'a Node,
    table_age: f64,
}

impl Row<Key> for FilterRow<'_> {
    fn number(&self, Key(key, name): &Key) -> Option<f64> {
        let view = &self.node.view;
        match key {
            NodeKey::Vital(..) | NodeKey::Custom(..) => self.node.vital(name),
            NodeKey::Fact(..) => self.node.number(name),
            NodeKey::Age => Some(view.age_seconds? + self.table_age),
            NodeKey::StateAge => Some(view.state_seconds + self.table_age),
            NodeKey::Period => Some(view.period_seconds),
            _ => None,
        }
    }

    fn text<'a>(&'a self, Key(key, name): &'a Key) -> Option<&'a str> {
        let view = &self.node.view;
        match key {
            NodeKey::Name => Some(&view.name),
            NodeKey::Zone => Some(&view.zone),
            NodeKey::State => Some(view.state.name()),
            NodeKey::Fact(..) => match view.facts.get(&**name)? {
                FactValue::Text(t) => Some(t),
                FactValue::Number(_) => None,
            },
            NodeKey::Notice(topic) => view
                .notices
                .iter()
                .find(|n| *n.topic == **topic)
                .map(|n| n.text.as_str()),
            _ => None,
        }
    }

    fn boolean(&self, Key(key, _): &Key) -> Option<bool> {
        match key {
            NodeKey::Me => Some(self.node.view.this),
            // The daemon omits such nodes from the table.
            NodeKey::ListenOnly | NodeKey::Hidden => Some(false),
            _ => None,
        }
    }
}
