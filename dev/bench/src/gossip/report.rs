//! Formats the results as terminal tables and as a Markdown report.

use super::cases::{LOSSES, PROTOCOLS, WAVE};
use super::figures::Figures;
use peermon_bench::table::Table;

/// Returns the result tables for `sizes`.
pub(crate) fn tables(figures: &Figures, sizes: &[usize]) -> Vec<Table> {
    let mut all: Vec<Table> = sizes
        .iter()
        .flat_map(|n| [steady(figures, *n), events(figures, *n)])
        .collect();
    all.retain(|t| !t.rows.is_empty());
    all
}

/// Returns the steady-state results by protocol and loss rate.
fn steady(figures: &Figures, nodes: usize) -> Table {
    let headers = [
        "protocol",
        "loss",
        "age mean / p99 / max, s",
        "sent, kB/s",
        "received",
        "sent / lower bound",
        "rows per new",
        "datagrams/s",
        "busiest / mean",
        "bytes per row",
        "false suspect / down",
    ];
    let mut table = Table::new(
        &format!("{} nodes, steady state", thousands(nodes)),
        &headers,
    );

    let conditions = LOSSES.map(|(c, loss)| (c, format!("{} %", 100.0 * loss)));
    let extra = [("full-rows", "0 %, full rows".to_string())];
    for p in PROTOCOLS {
        for (condition, name) in conditions.iter().chain(&extra) {
            let get = |quantity| figures.get(nodes, p.key, condition, quantity);
            let Some(mean) = get("age_mean") else {
                continue;
            };
            let missing = get("rows_missing")
                .filter(|m| *m > 0.0)
                .map_or(String::new(), |m| format!(", {:.2} % missing", 100.0 * m));
            table.rows.push(vec![
                p.name.into(),
                name.clone(),
                format!(
                    "{} / {} / {}{missing}",
                    seconds(mean),
                    number(get("age_p99"), seconds),
                    number(get("age_max"), seconds)
                ),
                number(get("sent"), |v| format!("{:.2}", v / 1e3)),
                number(get("received"), |v| format!("{:.2}", v / 1e3)),
                number(get("redundancy"), |v| format!("{v:.2}")),
                number(get("rows_per_new"), |v| format!("{v:.3}")),
                number(get("datagrams"), |v| format!("{v:.0}")),
                number(get("busiest"), |v| format!("{v:.2}")),
                number(get("row_bytes"), |v| format!("{v:.1}")),
                format!(
                    "{} / {}",
                    number(get("false_suspect"), count),
                    number(get("false_down"), count)
                ),
            ]);
        }
    }
    table
}

/// Returns the results for crashes, partitions, joins and stalls by protocol.
fn events(figures: &Figures, nodes: usize) -> Table {
    let mut headers = vec!["event", "quantity"];
    let has_results = |key| {
        EVENTS.iter().any(|(c, quantities)| {
            quantities
                .iter()
                .any(|q| figures.get(nodes, key, c, q).is_some())
        })
    };
    let measured: Vec<_> = PROTOCOLS.iter().filter(|p| has_results(p.key)).collect();
    headers.extend(measured.iter().map(|p| p.name));
    let mut table = Table::new(&format!("{} nodes, events", thousands(nodes)), &headers);
    if measured.is_empty() {
        return table;
    }

    for (condition, quantities) in EVENTS {
        for quantity in quantities {
            let cells: Vec<_> = measured
                .iter()
                .map(|p| figures.get(nodes, p.key, condition, quantity))
                .collect();
            if cells.iter().all(Option::is_none) {
                continue;
            }
            let mut row = vec![
                condition_label(condition).to_string(),
                quantity_label(quantity).to_string(),
            ];
            row.extend(
                cells
                    .into_iter()
                    .map(|v| number(v, |v| format_event(quantity, v))),
            );
            table.rows.push(row);
        }
    }
    table
}

/// Formats a result of [`EVENTS`] in the unit of its quantity.
fn format_event(quantity: &str, v: f64) -> String {
    match quantity {
        _ if v.is_infinite() => "never".into(),
        "sent_first_second" | "sent_peak" | "sent_per_heal_second" | "sent_per_second" => {
            format!("{:.2} kB", v / 1e3)
        }
        "own_down" | "own_down_at_end" => format!("{:.1} %", 100.0 * v),
        "false_suspect" | "false_down" | "later_suspect" | "later_down" | "stalls"
        | "suspected" | "dead" => count(v),
        _ => format!("{} s", seconds(v)),
    }
}

const CRASH: &[&str] = &[
    "suspect_mean",
    "suspect_worst",
    "dead_mean",
    "dead_worst",
    "age_p99",
    "age_max",
    "sent_first_second",
    "false_suspect",
    "false_down",
];

const PARTITION: &[&str] = &[
    "down_mean",
    "down_worst",
    "sent_peak",
    "sent_per_heal_second",
    "fresh",
    "false_suspect",
    "false_down",
    "own_down",
    "own_down_at_end",
    "later_suspect",
    "later_down",
];

const JOIN: &[&str] = &["complete", "sent_per_second", "false_suspect", "false_down"];

const EVENTS: [(&str, &[&str]); 8] = [
    ("crash", CRASH),
    ("crash-20", CRASH),
    ("partition", PARTITION),
    ("partition-20", PARTITION),
    ("join", JOIN),
    ("join-20", JOIN),
    ("watch-20", &["watched", "false_suspect", "false_down"]),
    ("stalls", &["stalls", "suspected", "dead"]),
];

fn condition_label(key: &str) -> &str {
    match key {
        "crash" => "10 % crash at once",
        "crash-20" => "10 % crash at once, 20 % loss",
        "partition-20" | "join-20" => "as above, 20 % loss",
        "partition" => "30 s partition into halves",
        "join" => "10 % join within 0.2 s",
        "watch-20" => "sustained 20 % loss",
        "stalls" => "2 % stall for 0.1 to 0.9 s each second, 30 s",
        other => other,
    }
}

fn quantity_label(key: &str) -> &str {
    match key {
        "age_p99" => "age, p99",
        "age_max" => "age, max",
        "suspect_mean" => "suspected by all, mean",
        "suspect_worst" => "suspected by all, worst",
        "dead_mean" => "detected by all, mean",
        "dead_worst" => "detected by all, worst",
        "sent_first_second" => "sent per node in the first second",
        "false_suspect" => "nodes wrongly suspected",
        "false_down" => "nodes wrongly marked down",
        "own_down" => "same-side pairs marked down",
        "own_down_at_end" => "same-side pairs still down at the end",
        "later_suspect" => "nodes suspected after healing",
        "later_down" => "nodes marked down after healing",
        "down_mean" => "other side marked down, mean",
        "down_worst" => "other side marked down, worst",
        "sent_peak" => "sent per node in the peak second",
        "sent_per_heal_second" => "sent per node per second while healing",
        "fresh" => "time until all rows are fresh",
        "complete" => "time to converge",
        "sent_per_second" => "sent per node per second",
        "watched" => "duration",
        "stalls" => "stalls",
        "suspected" => "stalled nodes suspected",
        "dead" => "stalled nodes marked down",
        other => other,
    }
}

/// Returns the Markdown report.
pub(crate) fn markdown(figures: &Figures) -> String {
    let mut page = String::from(INTRO);
    let seeds: Vec<String> = figures
        .sizes()
        .into_iter()
        .filter_map(|n| {
            let seed = figures.get(n, WAVE.key, "run", "seed")?;
            Some(format!("{} nodes: seed {seed:.0}", thousands(n)))
        })
        .collect();
    page += &format!(
        "Measured with `make bench NAME=gossip`; {}.\n\n",
        seeds.join("; ")
    );
    page += "![age against bytes sent](gossip-age-bytes.svg)\n\n![age against \
             loss](gossip-age-loss.svg)\n";

    for n in figures.sizes() {
        page += &format!("\n## {} nodes\n", thousands(n));
        for table in [steady(figures, n), events(figures, n)] {
            if !table.rows.is_empty() {
                page += &format!("\n{}", table.markdown());
            }
        }
    }
    page
}

const INTRO: &str = include_str!("intro.md");

/// Formats a number below one million with a thousands separator.
pub(crate) fn thousands(n: usize) -> String {
    if n < 1000 {
        n.to_string()
    } else {
        format!("{},{:03}", n / 1000, n % 1000)
    }
}

fn number(v: Option<f64>, format: impl Fn(f64) -> String) -> String {
    v.map_or_else(|| "-".into(), format)
}

fn seconds(v: f64) -> String {
    if v >= 10.0 {
        format!("{v:.1}")
    } else {
        format!("{v:.3}")
    }
}

fn count(v: f64) -> String {
    format!("{v:.0}")
}
