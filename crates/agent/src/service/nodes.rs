use peermon_api::{Error, LiveQuery, LiveReader, LiveUpdate, NodeView, NodesQuery, select_nodes};
use peermon_expr::{NodeRow, NodeSchema};
use peermon_model::{Instant, NodeEntry, Snapshot};
use peermon_node::parameters::compile_all;
use std::cmp::Ordering;

/// Returns the nodes that match `query`, in the requested order.
pub(super) fn list(
    snapshot: &Snapshot,
    query: &NodesQuery,
    now: Instant,
) -> Result<Vec<NodeView>, Error> {
    let schema = NodeSchema::from_snapshot(snapshot);
    let conditions = compile_all("where", &query.conditions, |e| e.condition(&schema))?;
    let order = compile_all("order", &query.order, |e| e.measure(&schema))?;

    let mut nodes = select_nodes(snapshot, query);
    nodes.retain(|n| {
        conditions.iter().all(|c| {
            c.evaluate(&NodeRow {
                snapshot,
                node: n,
                now,
            }) == Some(true)
        })
    });
    if !order.is_empty() {
        let keys = |n: &NodeEntry| {
            order
                .iter()
                .map(|m| {
                    m.value(&NodeRow {
                        snapshot,
                        node: n,
                        now,
                    })
                })
                .collect::<Vec<_>>()
        };
        let mut keyed: Vec<_> = nodes.into_iter().map(|n| (keys(n), n)).collect();
        // The sort is stable, so ties remain in name order.
        keyed.sort_by(|a, b| highest_first(&a.0, &b.0));
        nodes = keyed.into_iter().map(|(_, n)| n).collect();
    }

    Ok(nodes
        .into_iter()
        .map(|n| NodeView::from_entry(n, snapshot, now))
        .collect())
}

/// Returns the changes since the previous call with `reader`.
pub(super) fn live(
    snapshot: &Snapshot,
    reader: &mut LiveReader,
    query: &LiveQuery,
    now: Instant,
) -> Result<LiveUpdate, Error> {
    let schema = NodeSchema::from_snapshot(snapshot);
    let conditions = compile_all("where", &query.conditions, |e| e.condition(&schema))?;
    let matches = |node: &NodeEntry| {
        conditions.iter().all(|c| {
            c.evaluate(&NodeRow {
                snapshot,
                node,
                now,
            }) == Some(true)
        })
    };
    Ok(reader.next(
        snapshot,
        now,
        if conditions.is_empty() {
            None
        } else {
            Some(&matches)
        },
    ))
}

fn highest_first(a: &[Option<f64>], b: &[Option<f64>]) -> Ordering {
    let mut pairs = a.iter().zip(b).map(|(a, b)| match (a, b) {
        (Some(a), Some(b)) => b.total_cmp(a),
        (a, b) => b.is_some().cmp(&a.is_some()),
    });
    pairs.find(|o| o.is_ne()).unwrap_or(Ordering::Equal)
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::NodeId;
    use peermon_node::parameters::EXPRESSIONS_MAX;

    #[test]
    fn errors_identify_parameter() {
        let empty = Snapshot::empty(NodeId([0; 32]));
        let check = |conditions: &[&str], order: &[&str], expected: &str| {
            let texts = |list: &[&str]| list.iter().map(|t| (*t).to_string()).collect();
            let q = NodesQuery {
                conditions: texts(conditions),
                order: texts(order),
                ..NodesQuery::default()
            };
            let e = list(&empty, &q, Instant::ZERO).expect_err(expected);
            assert!(
                matches!(&e, Error::BadRequest(m) if m.contains(expected)),
                "{e}"
            );
        };

        check(
            &["me", "mem.avialable > 1GB"],
            &[],
            "where: column 1: unknown metric mem.avialable",
        );
        check(&["cpu.busy"], &[], "where: column 1");
        check(
            &[],
            &["load.1", "name"],
            "order: column 1: expected a number",
        );
        check(
            &["me"; EXPRESSIONS_MAX + 1],
            &[],
            "where is given 17 times; the maximum is 16",
        );
        assert_eq!(
            list(&empty, &NodesQuery::default(), Instant::ZERO),
            Ok(Vec::new())
        );

        let q = LiveQuery {
            conditions: vec!["cpu.busy < 80".into()],
            ..LiveQuery::default()
        };
        let e =
            live(&empty, &mut LiveReader::default(), &q, Instant::ZERO).expect_err("missing unit");
        assert!(e.to_string().starts_with("where: column 12: "), "{e}");
    }

    #[test]
    fn sorts_descending_with_missing_values_last() {
        let check = |a: &[Option<f64>], b: &[Option<f64>], expected| {
            assert_eq!(highest_first(a, b), expected, "{a:?} {b:?}");
        };
        check(&[Some(2.0)], &[Some(1.0)], Ordering::Less);
        check(
            &[Some(1.0), None],
            &[Some(1.0), Some(0.0)],
            Ordering::Greater,
        );
        check(&[None, Some(1.0)], &[None, Some(1.0)], Ordering::Equal);
    }
}
