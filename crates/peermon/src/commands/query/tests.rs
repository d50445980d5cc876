use super::*;
use crate::output::capture;
use crate::testing::terminal;
use clap::Parser;
use peermon_api::query::{ExplainedPart, Explanation, ResultSeries};
use peermon_model::Unit;
use peermon_promql::notation;

const NOW: Timestamp = Timestamp(1_700_000_000_000_000);

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    args: Args,
}

fn parse(words: &[&str]) -> Result<Args, clap::Error> {
    Ok(Line::try_parse_from(["query"].iter().chain(words))?.args)
}

fn vector(unit: Unit, series: &[(&str, f64)]) -> Evaluation {
    let series = series.iter().map(|(labels, value)| ResultSeries {
        labels: notation::labels(labels).expect("valid labels").into(),
        unit,
        points: vec![(NOW, *value)],
        kind: None,
        bands: Vec::new(),
    });
    Evaluation {
        gap: None,
        incomplete: Vec::new(),
        result_type: ResultType::Vector,
        time: NOW,
        series: series.collect(),
        text: None,
        warnings: Vec::new(),
        infos: Vec::new(),
        unanswered: Vec::new(),
        from: None,
        step: None,
    }
}

/// Returns standard output and standard error. The node `n1` is in the zone `a`.
fn render(query: &str, mut evaluation: Evaluation) -> (String, String) {
    let args = parse(&[query]).expect("a valid query");
    let node_labels = [("n1".into(), [("zone", "a")].into())].into();
    assert!(args.request(NOW).brief);
    for series in &mut evaluation.series {
        series.omit_node_labels(query, &node_labels);
    }
    let (out, hints, result) = capture(terminal(80), |output| {
        print(&args.query, evaluation, output)
    });
    result.expect("printing succeeds");
    (out, hints)
}

#[test]
fn table_has_units_and_only_labels_that_add_something() {
    let busy = r#"peermon_cpu_busy_ratio{instance="n1",job="node",zone="a"}"#;
    for (query, unit, series, expected) in [
        (
            "cpu.busy > 10%",
            Unit::Ratio,
            (busy, 0.5),
            "NODE  VALUE\nn1     50 %\n",
        ),
        (
            "*_ratio",
            Unit::Ratio,
            (busy, 0.5),
            "NODE  SERIES    VALUE\nn1    cpu.busy   50 %\n",
        ),
        (
            "sum by (instance, zone) (x)",
            Unit::Bytes,
            (r#"{instance="n1",zone="a"}"#, 2048.0),
            "NODE  SERIES        VALUE\nn1    {zone=\"a\"}  2.0 KiB\n",
        ),
        (
            "-x",
            Unit::None,
            (r#"{instance="n1",zone="0"}"#, -1.0),
            "NODE  SERIES      VALUE\nn1    {zone=\"0\"}     -1\n",
        ),
        (
            "sum(a) / sum(b)",
            Unit::None,
            ("{}", 0.000_123_4),
            "   VALUE\n0.000123\n",
        ),
    ] {
        let (out, _) = render(query, vector(unit, &[series]));
        assert_eq!(out, expected, "{query}");
    }
}

#[test]
fn empty_result_and_notes_go_to_standard_error() {
    let mut evaluation = vector(Unit::None, &[]);
    evaluation.warnings.push("n2 did not answer".into());
    evaluation.infos.push("did you mean `up`?".into());
    let (out, hints) = render("upp", evaluation);
    assert_eq!(out, "");
    assert_eq!(
        hints,
        "The result is empty.\nwarning: n2 did not answer\nnote: did you mean `up`?\n"
    );
}

#[test]
fn options_choose_the_times() -> Result<(), clap::Error> {
    let ago = |seconds| Some(NOW - Duration::from_secs(seconds));
    for (options, expected) in [
        ("--nodes n1", (None, None, None)),
        ("--time 1699999000", (None, ago(1000), None)),
        ("--step 7s", (ago(3600), ago(0), Some(7.0))),
        ("--last 10m", (ago(600), ago(0), Some(2.0))),
        ("--last 601s", (ago(600), ago(0), Some(5.0))),
        ("--to 1699999000", (ago(4600), ago(1000), Some(15.0))),
    ] {
        let words: Vec<_> = options.split(' ').chain(["-up"]).collect();
        let request = parse(&words)?.request(NOW);
        let times = (request.from, request.to, request.step);
        assert_eq!(times, expected, "{options}");
        assert_eq!(request.query, "-up");
    }
    Ok(())
}

#[test]
fn mistakes_are_found_without_a_daemon() {
    for (words, expected) in [
        (&["sum(raet(a[5m]))"][..], "\n      ^^^^\n"),
        (&["--explian"], "no such option"),
        (&["up", "--at=1h", "--last=1h"], "cannot be used with"),
    ] {
        let error = parse(words).expect_err(expected).to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn explanation_names_the_nodes_of_each_part() {
    let explanation = Explanation {
        expansion: "sum(a) > 1024".into(),
        parts: vec![ExplainedPart {
            query: "sum(a)".into(),
            combine: "sum".into(),
            nodes: (1..=10).map(|number| format!("n{number}")).collect(),
            replaced: vec!["n11".into()],
            zones: Vec::new(),
        }],
        rest: "$1 > 1024".into(),
        node: "n1".into(),
    };
    let (out, _, _) = capture(terminal(80), |output| explain::print(&explanation, output));
    let expected = "\
In plain PromQL:
  sum(a) > 1024

$1, on each node:
  sum(a)
  Nodes        n1, n2, n3, n4, n5, n6, n7, n8 and 2 more
  Replicas of  n11
  Combined by  sum

Finally, on n1:
  $1 > 1024
";
    assert_eq!(out, expected);
}
