//! Formats the main results as one table.

use super::cases::PROTOCOLS;
use super::figures::Figures;
use peermon_bench::table::Table;

const INTRO: &str = include_str!("intro.md");

/// The heading, condition, quantity and decimal places of each column of results.
const COLUMNS: [(&str, &str, &str, usize); 7] = [
    ("mean age, s", "loss-0", "age_mean", 2),
    ("p99 age, s", "loss-0", "age_p99", 2),
    ("p99 age at 20 % loss, s", "loss-20", "age_p99", 2),
    ("sent per node, bytes/s", "loss-0", "sent", 0),
    ("bytes per row", "loss-0", "row_bytes", 1),
    ("detection time, s", "crash", "dead_mean", 2),
    ("seed", "run", "seed", 0),
];

/// Returns a row for each of `sizes` and each protocol that has results.
pub(crate) fn table(figures: &Figures, sizes: &[usize]) -> Table {
    let mut headers = vec!["nodes", "protocol"];
    headers.extend(COLUMNS.map(|(heading, ..)| heading));
    let mut table = Table::new("Data age and traffic", &headers);

    for &nodes in sizes {
        for protocol in PROTOCOLS {
            let cells = COLUMNS.map(|(_, condition, quantity, digits)| {
                let value = figures.get(nodes, protocol.key, condition, quantity)?;
                Some(format!("{value:.digits$}"))
            });
            if cells.iter().any(Option::is_some) {
                let mut row = vec![thousands(nodes), protocol.name.into()];
                row.extend(cells.map(|cell| cell.unwrap_or_else(|| "-".into())));
                table.rows.push(row);
            }
        }
    }
    table
}

/// Returns the Markdown report.
pub(crate) fn markdown(figures: &Figures) -> String {
    let results = table(figures, &figures.sizes()).markdown();
    format!("{INTRO}\n{results}\n![age against bytes sent](gossip-age-bytes.svg)\n")
}

/// Formats a number below one million with a thousands separator.
pub(crate) fn thousands(n: usize) -> String {
    if n < 1000 {
        n.to_string()
    } else {
        format!("{},{:03}", n / 1000, n % 1000)
    }
}
