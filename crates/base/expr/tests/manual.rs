//! Runs the examples in `docs/reference/expressions.md`.

use peermon_expr::{Compiled, Expression, NodeRow, NodeSchema};
use peermon_model::{Facts, Instant, NodeEntry, NodeId, Record, Snapshot, Value, Vitals, vitals};
use std::sync::Arc;
use std::time::Duration;

const GUIDE: &str = include_str!("../../../../docs/reference/expressions.md");
const GIB: f64 = 1024.0 * 1024.0 * 1024.0;

/// Returns a snapshot of the example node described in the guide.
fn example_snapshot() -> Snapshot {
    let mut facts = Facts::default();
    let numbers = [
        ("cpu.threads", 16.0),
        ("mem.total", 64.0 * GIB),
        ("swap.total", 0.0),
    ];
    numbers
        .iter()
        .for_each(|(k, v)| facts.put(k, None, Value::Number(*v)));
    facts.put("os.kernel", None, Value::text("6.1.0-18-amd64"));
    facts.put("label.{}", Some("role"), Value::text("train"));
    facts.put("label.{}", Some("gpu-type"), Value::text("a100"));
    facts.put("nic.{}.speed", Some("eth0"), Value::Number(25e9));
    let record = Record {
        zone: "rack-7".parse().expect("a zone"),
        facts,
        ..Record::new(NodeId([7; 32]), "gpu-07".parse().expect("a name"))
    };

    let mut row = Vitals::default();
    // These values quantise exactly, except for the rate, which becomes 131 MB/s.
    let values = [
        ("cpu.busy", 0.25),
        ("load.1", 4.0),
        ("temperature.max", 62.0),
        ("mem.available", 32.0 * GIB),
        ("net.rx.rate", 128e6),
    ];
    for (name, value) in values {
        let v = vitals::find(name).expect("a vital");
        row.put(
            v.slot,
            v.quantiser.encode(value, record.scale(&v.quantiser)),
        );
    }

    let node = NodeEntry {
        age: Some(Duration::from_millis(300)),
        in_state: Duration::from_secs(7200),
        ..NodeEntry::new(Arc::new(record), row)
    };
    Snapshot {
        taken: Instant::from_millis(60_000),
        generation: 0,
        me: NodeId([0; 32]),
        nodes: vec![node],
        zones: Vec::new(),
        claims: Vec::new(),
        clock: Duration::ZERO,
    }
}

/// Returns the guide's fenced code blocks with this language tag.
fn code_blocks(language: &str) -> Vec<&'static str> {
    let open = format!("```{language}\n");
    GUIDE
        .split(&*open)
        .skip(1)
        .map(|rest| {
            rest.split("\n```")
                .next()
                .expect("split yields at least one item")
        })
        .collect()
}

#[test]
fn examples_give_documented_results() {
    let snapshot = example_snapshot();
    let row = NodeRow {
        snapshot: &snapshot,
        node: &snapshot.nodes[0],
        now: snapshot.taken + Duration::from_millis(100),
    };
    let mut count = 0;
    for line in code_blocks("expr").iter().flat_map(|b| b.lines()) {
        let (text, expected) = line
            .rsplit_once(" # ")
            .unwrap_or_else(|| panic!("{line}: missing expected result"));
        let e: Expression = text.trim().parse().unwrap_or_else(|e| panic!("{e}"));
        let actual = match e
            .compile(&NodeSchema::from_snapshot(&snapshot))
            .unwrap_or_else(|e| panic!("{e}"))
        {
            Compiled::Condition(c) => c.evaluate(&row).map(|t| t.to_string()),
            Compiled::Measure(m) => m.value(&row).map(|n| n.to_string()),
        };
        assert_eq!(
            actual.as_deref().unwrap_or("unknown"),
            expected.trim(),
            "{line}"
        );

        // The canonical form must round-trip.
        assert_eq!(
            e.to_string().parse::<Expression>().map(|e| e.to_string()),
            Ok(e.to_string())
        );
        count += 1;
    }
    assert!(count > 30, "only {count} examples were found");
}

#[test]
fn errors_match_the_guide() {
    let mut count = 0;
    for block in code_blocks("error") {
        let (text, expected) = block.split_once('\n').expect("an expression and its error");
        let error = text
            .parse::<Expression>()
            .and_then(|e| e.compile(&NodeSchema::new()).map(drop))
            .expect_err(text);
        assert_eq!(error.to_string(), expected);
        count += 1;
    }
    assert!(count >= 5, "only {count} error examples were found");
}

#[test]
fn every_metric_and_property_resolves() {
    let schema = NodeSchema::new();
    let long = peermon_model::names::aliases().map(|(_, metric)| metric.name.clone());
    let vitals = vitals::VITALS.iter().map(|vital| vital.name.into());
    let facts = peermon_model::facts::FACTS.iter();
    for name in long
        .chain(vitals)
        .chain(facts.map(|fact| fact.full_name(Some("x"))))
    {
        let text = format!("known({name})");
        text.parse::<Expression>()
            .and_then(|e| e.condition(&schema))
            .unwrap_or_else(|e| panic!("{e}"));
    }

    for (name, ..) in peermon_expr::NODE_NAMES {
        let c = format!("known({name})")
            .parse::<Expression>()
            .and_then(|e| e.condition(&schema))
            .unwrap_or_else(|e| panic!("{e}"));
        let snapshot = example_snapshot();
        let row = NodeRow {
            snapshot: &snapshot,
            node: &snapshot.nodes[0],
            now: snapshot.taken,
        };
        assert_eq!(c.evaluate(&row), Some(true), "{name}");
        assert!(
            GUIDE.contains(&format!("`{name}`")),
            "{name} is missing from the guide"
        );
    }
}
