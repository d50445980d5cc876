use crate::Failure;
use crate::duration::parse_seconds;
use crate::output::{self, Cell, Column, Output, Screen, Table, find_metric, seconds};
use owo_colors::Style;
use peermon_api::{Aggregation, Series, SeriesQuery, SeriesResponse, Service};
use peermon_model::Unit;

/// Show metric history
///
/// The local daemon keeps an hour of vitals for every node (option history.retention). Each line
/// shows one series with its minimum, mean, maximum and last value, and a chart with the newest
/// sample on the right. Charts start at 0 and end at 100% for ratios, otherwise at the maximum.
/// Dots are missing samples.
#[derive(clap::Args, Debug, Default)]
#[command(after_help = "\
Examples:
  peermon series node-1                     # main vitals, last 5 minutes
  peermon series node-1 --last 1h --metric load.1,pressure.io
  peermon series --last 10m                 # CPU usage of all nodes
  peermon series node-1 --json | jq '.series[0].values[-1]'")]
pub(crate) struct Args {
    /// Node names or IDs [default: all nodes]
    node: Vec<String>,
    /// Comma-separated metric names
    #[arg(long, value_name = "METRICS", value_delimiter = ',')]
    metric: Vec<String>,
    /// Time range, such as 90s, 10m or 1h
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = parse_duration)]
    last: f64,
    /// How to aggregate each interval: mean, min, max or last
    #[arg(long, value_name = "FUNCTION", default_value = "mean", value_parser = parse_aggregation)]
    aggregate: Aggregation,
    /// Print a JSON object: step_seconds and series, in base units with null for gaps
    #[arg(long)]
    json: bool,
    /// Points per series in JSON [default: one per period, at most 300]
    #[arg(long, value_name = "N", requires = "json")]
    points: Option<usize>,
}

/// Metrics shown when nodes are named.
const DEFAULT_METRICS: &[&str] = &[
    "cpu.busy",
    "mem.available",
    "load.1",
    "net.rx.rate",
    "net.tx.rate",
];
/// Metrics shown for the whole cluster: one line per node.
const DEFAULT_CLUSTER_METRICS: &[&str] = &["cpu.busy"];
/// Chart width in piped output.
const CHART_WIDTH: usize = 60;
const CHART_WIDTH_MAX: usize = 120;
/// Narrower terminals drop numeric columns instead of shrinking the chart further.
const CHART_WIDTH_MIN: usize = 10;
/// Width reserved for the columns other than the chart.
const OTHER_COLUMNS_WIDTH: usize = 64;
/// The daemon's finest resolution, in seconds.
const STEP_MIN: f64 = 0.1;

fn parse_duration(text: &str) -> Result<f64, String> {
    match parse_seconds(text)? {
        0.0 => Err("the time range cannot be zero".into()),
        seconds => Ok(seconds),
    }
}

fn parse_aggregation(text: &str) -> Result<Aggregation, String> {
    let names = Aggregation::ALL.map(Aggregation::name).join(", ");
    Aggregation::ALL
        .into_iter()
        .find(|f| f.name() == text)
        .ok_or_else(|| format!("expected one of {names}"))
}

pub(crate) fn run(
    args: &Args,
    service: &dyn Service,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let defaults = if args.node.is_empty() {
        DEFAULT_CLUSTER_METRICS
    } else {
        DEFAULT_METRICS
    };
    let width = chart_width(output.screen)
        .min((args.last / STEP_MIN) as usize)
        .max(1);
    let query = SeriesQuery {
        node: args.node.clone(),
        metric: if args.metric.is_empty() {
            defaults.iter().map(ToString::to_string).collect()
        } else {
            args.metric.clone()
        },
        seconds: args.last,
        points: if args.json { args.points } else { Some(width) },
        aggregate: args.aggregate,
    };

    let response = service.series(&query)?;
    if args.json {
        return output.json(&response);
    }
    if response.series.is_empty() {
        return output.hint("No history: the daemon knows no nodes.");
    }
    print_table(&response, args, output)
}

fn chart_width(screen: Screen) -> usize {
    screen.width.map_or(CHART_WIDTH, |w| {
        w.saturating_sub(OTHER_COLUMNS_WIDTH)
            .clamp(CHART_WIDTH_MIN, CHART_WIDTH_MAX)
    })
}

fn print_table(
    response: &SeriesResponse,
    args: &Args,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let (last, step, aggregate) = (
        seconds(args.last),
        seconds(response.step_seconds),
        args.aggregate.name(),
    );
    let mut table = Table::new(&[
        Column::text("NODE", 250).shrinks_to(8),
        Column::text("METRIC", 255),
        Column::number("MIN", 210),
        Column::number("MEAN", 220),
        Column::number("MAX", 215),
        Column::number("LAST", 240),
        Column::text("CHART", 230),
    ]);
    for series in &response.series {
        let summary = series.summary;
        let value = |v: Option<f64>| Cell::optional(v, |v| output::value(&series.metric, v));
        // A series that has stopped has no current value.
        let is_current = series.values.last().is_some_and(Option::is_some);
        table.row(vec![
            Cell::new(&series.node),
            Cell::new(&series.metric),
            value(summary.map(|s| s.min)),
            value(summary.map(|s| s.mean)),
            value(summary.map(|s| s.max)),
            value(summary.filter(|_| is_current).map(|s| s.last)),
            Cell::new(sparkline(series)).styled(Style::new().cyan()),
        ]);
    }
    table.print(output.out, output.screen)?;

    let is_empty = response
        .series
        .iter()
        .all(|s| s.values.iter().all(Option::is_none));
    match is_empty {
        true => output.hint(&format!(
            "No samples in the last {last}. The daemon may have just started."
        )),
        false => output.hint(&format!(
            "Last {last}; each point is the {aggregate} over {step}."
        )),
    }
}

/// Draws one block character per point.
fn sparkline(series: &Series) -> String {
    const EIGHTHS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
    let max = match find_metric(&series.metric).map(|a| a.unit) {
        Some(Unit::Ratio) => 1.0,
        _ => series.values.iter().copied().flatten().fold(0.0, f64::max),
    };
    let cell = |v: &Option<f64>| match v {
        None => '·',
        Some(v) if max > 0.0 => EIGHTHS[((v / max * 8.0).ceil() as usize).clamp(1, 8) - 1],
        Some(_) => EIGHTHS[0],
    };
    series.values.iter().map(cell).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::capture;
    use crate::testing::{FakeService, check_text, terminal};

    fn args(nodes: &[&str]) -> Args {
        Args {
            node: nodes.iter().map(ToString::to_string).collect(),
            last: 300.0,
            ..Args::default()
        }
    }

    fn render(args: &Args, screen: Screen) -> String {
        let (out, hints, result) = capture(screen, |o| run(args, &FakeService::five_nodes(), o));
        result.expect("command succeeds");
        format!("{out}--- hints\n{hints}")
    }

    #[test]
    fn output_matches_snapshots() {
        check_text("series_pipe", &render(&args(&["here-1"]), Screen::PIPE));
        check_text(
            "series_80",
            &render(&args(&["here-1", "機械"]), terminal(80)),
        );
        check_text(
            "series_40",
            &render(
                &Args {
                    aggregate: Aggregation::Max,
                    ..args(&[])
                },
                terminal(40),
            ),
        );
        check_text("series_nothing", &render(&args(&["機械"]), terminal(100)));
    }

    #[test]
    fn statistics_come_from_raw_samples() {
        let response = SeriesResponse {
            step_seconds: 2.0,
            end_seconds_ago: 0.0,
            retention_seconds: 3600.0,
            series: vec![Series {
                node: "node".into(),
                id: String::new(),
                metric: "cpu.busy".into(),
                values: vec![Some(0.66), Some(0.2)],
                summary: peermon_api::SeriesSummary::new(&[0.42, 0.9, 0.1, 0.3]),
            }],
        };

        let (out, _, _) = capture(Screen::PIPE, |o| print_table(&response, &args(&[]), o));
        assert!(
            out.replace([' ', '\t'], "").contains("10%43%90%30%"),
            "{out}"
        );
    }

    #[test]
    fn json_has_the_requested_points() {
        let args = Args {
            json: true,
            points: Some(4),
            metric: vec!["load.1".into()],
            ..args(&["here-1"])
        };
        let (out, _, _) = capture(Screen::PIPE, |o| run(&args, &FakeService::five_nodes(), o));
        let v: serde_json::Value = serde_json::from_str(&out).expect("JSON");
        assert_eq!(
            (
                &v["step_seconds"],
                v["series"][0]["values"].as_array().map(Vec::len)
            ),
            (&75.0.into(), Some(4))
        );
        assert_eq!(v["series"][0]["metric"], "load.1");
    }

    #[test]
    fn parses_durations_and_aggregations() {
        for (text, seconds) in [
            ("90", Some(90.0)),
            ("90s", Some(90.0)),
            ("1.5 h", Some(5400.0)),
            ("10m", Some(600.0)),
            ("2min", Some(120.0)),
        ]
        .into_iter()
        .chain(["", "0", "-5m", "m", "10 parsecs", "NaN", "infs", "1e999h"].map(|bad| (bad, None)))
        {
            assert_eq!(parse_duration(text).ok(), seconds, "{text:?}");
        }
        assert!(parse_aggregation("sum").is_err_and(|e| e.contains("mean, min, max, last")));
    }

    #[test]
    fn sparklines_scale_from_zero_to_the_maximum() {
        for (metric, values, expected) in [
            (
                "cpu.busy",
                &[Some(0.0), Some(0.5), Some(1.0), None, Some(2.0)][..],
                "▁▄█·█",
            ),
            ("load.1", &[Some(0.0), Some(2.0), Some(16.0)], "▁▁█"),
            ("load.1", &[Some(0.0), None], "▁·"),
            ("my.own", &[], ""),
        ] {
            let s = Series {
                node: String::new(),
                id: String::new(),
                metric: metric.into(),
                values: values.to_vec(),
                summary: None,
            };
            assert_eq!(sparkline(&s), expected, "{metric} {values:?}");
        }
    }
}
