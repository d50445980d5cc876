//! Sort keys for `peermon nodes --sort`.

use crate::Failure;
use peermon_api::{FactValue, NodeView};
use peermon_model::facts::FACTS;
use peermon_model::vitals::VITALS;
use std::cmp::Ordering;

/// A sortable value. Numbers are negated so that ascending order puts the highest first.
#[derive(PartialEq, PartialOrd)]
enum Key<'a> {
    Number(f64),
    Text(&'a str),
}

type KeyFn = fn(&NodeView) -> Option<Key<'_>>;

const COLUMNS: &[(&str, KeyFn)] = &[
    ("name", |n| Some(Key::Text(&n.name))),
    ("state", |n| number(f64::from(n.state as u8))),
    ("age", |n| number(n.age_seconds?)),
    ("load", |n| metric(n, "load.1")),
    ("cpus", |n| metric(n, "cpu.threads")),
    ("cpu", |n| metric(n, "cpu.busy")),
    ("available", |n| metric(n, "mem.available")),
    ("memory", |n| metric(n, "mem.total")),
    ("fs", |n| metric(n, "fs.used.max")),
    ("io", |n| metric(n, "disk.busy")),
    ("rx", |n| metric(n, "net.rx.rate")),
    ("tx", |n| metric(n, "net.tx.rate")),
    ("address", |n| Some(Key::Text(n.addresses.first()?))),
    ("id", |n| Some(Key::Text(&n.id))),
    ("zone", |n| Some(Key::Text(&n.zone))),
    ("source", |n| metric(n, "source")),
    // These two have the same meaning as in `peermon top`.
    ("avail", |n| metric(n, "mem.available")),
    ("mem", memory_used),
];

/// Sorts by a column or metric: numbers highest first, text alphabetically. A leading `-` reverses
/// the order. Nodes without a value always come last, and ties keep their order.
pub(crate) fn sort_nodes(nodes: &mut [NodeView], spec: &str) -> Result<(), Failure> {
    let name = spec.strip_prefix('-').unwrap_or(spec);
    let reversed = spec.starts_with('-');
    let column = COLUMNS.iter().find(|(c, _)| c.eq_ignore_ascii_case(name));

    let is_metric =
        builtin_metrics().any(|m| m == name) || nodes.iter().any(|n| metric(n, name).is_some());
    if column.is_none() && !is_metric && !nodes.is_empty() {
        let columns = column_names().collect::<Vec<_>>().join(", ");
        return Err(Failure::new(format!(
            "cannot sort by {name:?}; use a metric listed by \
             `peermon status --info`, or one of {columns}"
        )));
    }

    nodes.sort_by(|a, b| {
        let keys = [a, b].map(|node| match column {
            Some((_, key)) => key(node),
            None => metric(node, name),
        });
        match keys {
            [Some(a), Some(b)] => {
                let order = a.partial_cmp(&b).unwrap_or(Ordering::Equal);
                if reversed { order.reverse() } else { order }
            }
            [a, b] => a.is_none().cmp(&b.is_none()),
        }
    });
    Ok(())
}

/// Returns the column names that `--sort` accepts.
pub(crate) fn column_names() -> impl Iterator<Item = &'static str> {
    COLUMNS.iter().map(|(name, _)| *name)
}

/// Returns the names of the built-in vitals and facts.
pub(crate) fn builtin_metrics() -> impl Iterator<Item = &'static str> {
    let vitals = VITALS.iter().map(|vital| vital.name);
    vitals.chain(FACTS.iter().map(|fact| fact.name))
}

fn number(value: f64) -> Option<Key<'static>> {
    value.is_finite().then_some(Key::Number(-value))
}

fn metric<'a>(node: &'a NodeView, name: &str) -> Option<Key<'a>> {
    match (node.vitals.get(name), node.facts.get(name)) {
        (Some(value), _) | (None, Some(FactValue::Number(value))) => number(*value),
        (None, Some(FactValue::Text(text))) => Some(Key::Text(text)),
        (None, None) => None,
    }
}

fn memory_used(node: &NodeView) -> Option<Key<'_>> {
    let FactValue::Number(total) = node.facts.get("mem.total")? else {
        return None;
    };
    number(1.0 - node.vitals.get("mem.available")? / total)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::FakeService;
    use peermon_api::{ConnectionExt, NodesQuery};

    /// Sorts the five fake nodes and returns their numbers. Node 5 has no vitals.
    fn order(spec: &str) -> Result<String, Failure> {
        let mut nodes = FakeService::five_nodes().call(&NodesQuery::default())?;
        sort_nodes(&mut nodes, spec)?;
        Ok(nodes.iter().map(|node| &node.id[1..2]).collect())
    }

    #[test]
    fn sorts_by_columns_and_metrics_with_missing_values_last() {
        for (spec, expected) in [
            ("cpu", "32145"),
            ("CPU", "32145"),
            ("-cpu", "41235"),
            ("mem", "31245"),
            ("mem.available", "41235"),
            ("state", "43125"),
            ("-name", "54321"),
            ("source", "34125"),
            ("label.room", "12345"),
            ("gpu.busy", "12345"),
        ] {
            assert_eq!(order(spec).expect(spec), expected, "{spec}");
        }
    }

    #[test]
    fn unknown_key_lists_the_columns() {
        let error = order("speed").expect_err("unknown key").to_string();
        assert!(
            error.contains("\"speed\"") && error.contains("fs, io"),
            "{error}"
        );
    }
}
