//! Quantised vitals recorded once a second on real machines, before deadbands are applied.
//!
//! A series is stored as text:
//!
//! ```text
//! # comment
//! peermon-rows 1
//! vitals cpu.busy mem.available load.1
//! 6 178 38
//! 100 178 -
//! ```
//!
//! The `vitals` line names the columns. Each further line holds one code (0 to 254) per column, or
//! `-` for a missing value.
//!
//! `cargo run --release -p peermon-sim --example series` generates the files from the traces in
//! `crates/adapters/collector/traces/`.

use peermon_model::Vitals;
use peermon_model::quantity::ABSENT;
use peermon_model::vitals::{self, Slot, VITALS};
use std::fmt::Write;
use std::sync::LazyLock;

const HEADER: &str = "peermon-rows 1";
const ABSENT_FIELD: &str = "-";

/// The built-in workloads.
static ALL: LazyLock<Vec<Series>> = LazyLock::new(|| {
    parse_all(&[
        ("idle", include_str!("idle.rows")),
        ("interactive", include_str!("interactive.rows")),
        ("compile", include_str!("compile.rows")),
        ("database", include_str!("database.rows")),
        ("web", include_str!("web.rows")),
        ("files", include_str!("files.rows")),
        ("memory", include_str!("memory.rows")),
        ("batch", include_str!("batch.rows")),
        ("mpi", include_str!("mpi.rows")),
        ("processes", include_str!("processes.rows")),
        ("transfer", include_str!("transfer.rows")),
    ])
});

/// The traces built into `peermon daemon --replay`.
static DEMO: LazyLock<Vec<Series>> = LazyLock::new(|| {
    parse_all(&[
        ("idle-desktop", include_str!("demo/idle-desktop.rows")),
        ("busy-compute", include_str!("demo/busy-compute.rows")),
        ("file-server", include_str!("demo/file-server.rows")),
        ("batch-node", include_str!("demo/batch-node.rows")),
    ])
});

fn parse_all(texts: &[(&str, &str)]) -> Vec<Series> {
    let series =
        |(name, text): &(&str, &str)| Series::parse(name, text).expect("built-in series are valid");
    texts.iter().map(series).collect()
}

/// A recording of one machine's vitals.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Series {
    /// The name of the workload.
    pub name: String,
    /// One row per second. Never empty.
    pub rows: Vec<Vitals>,
}

impl Series {
    /// Returns the built-in workloads.
    pub fn all() -> &'static [Series] {
        &ALL
    }

    /// Returns the series for the traces built into `peermon daemon --replay`.
    pub fn demo() -> &'static [Series] {
        &DEMO
    }

    /// Returns the built-in workload called `name`.
    pub fn find(name: &str) -> Option<&'static Series> {
        ALL.iter().find(|s| s.name == name)
    }

    /// Parses a series from its text format.
    ///
    /// # Errors
    ///
    /// Returns a message with the series name and line number if `text` is malformed.
    pub fn parse(name: &str, text: &str) -> Result<Series, String> {
        let error = |line: usize, reason: String| format!("series {name}, line {line}: {reason}");
        let lines = text.lines().enumerate().map(|(i, l)| (i + 1, l.trim()));
        let mut lines = lines.filter(|(_, l)| !l.is_empty() && !l.starts_with('#'));
        match lines.next() {
            Some((_, HEADER)) => {}
            other => {
                return Err(error(
                    other.map_or(0, |l| l.0),
                    format!("expected the header \"{HEADER}\""),
                ));
            }
        }

        let Some((n, Some(names))) = lines.next().map(|(n, l)| (n, l.strip_prefix("vitals ")))
        else {
            return Err(error(
                0,
                "expected \"vitals NAME...\" after the first line".into(),
            ));
        };
        let slot = |name| {
            vitals::find(name)
                .map(|v| v.slot)
                .ok_or_else(|| error(n, format!("{name:?} is not a vital")))
        };
        let columns: Vec<Slot> = names
            .split_whitespace()
            .map(slot)
            .collect::<Result<_, _>>()?;

        let rows: Vec<Vitals> = lines
            .map(|(n, l)| parse_row(l, &columns).map_err(|e| error(n, e)))
            .collect::<Result<_, _>>()?;
        if rows.is_empty() {
            return Err(error(0, "no data rows".into()));
        }
        Ok(Series {
            name: name.into(),
            rows,
        })
    }

    /// Formats the series with a leading `comment`, omitting vitals that are always missing.
    pub fn to_text(&self, comment: &str) -> String {
        let is_present = |slot: Slot| self.rows.iter().any(|r| r.code(slot) != ABSENT);
        let columns: Vec<_> = VITALS.iter().filter(|v| is_present(v.slot)).collect();

        let mut text = String::new();
        comment
            .lines()
            .for_each(|line| text.extend(["# ", line, "\n"]));
        text.extend([HEADER, "\nvitals"]);
        columns.iter().for_each(|v| text.extend([" ", v.name]));

        for row in &self.rows {
            let mut separator = '\n';
            for v in &columns {
                text.push(separator);
                separator = ' ';
                match row.code(v.slot) {
                    ABSENT => text.push_str(ABSENT_FIELD),
                    code => write!(text, "{code}").expect("writing to a String cannot fail"),
                }
            }
        }
        text.push('\n');
        text
    }
}

fn parse_row(line: &str, columns: &[Slot]) -> Result<Vitals, String> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    if fields.len() != columns.len() {
        return Err(format!(
            "found {} codes, expected {}",
            fields.len(),
            columns.len()
        ));
    }

    let mut row = Vitals::default();
    for (field, slot) in fields
        .into_iter()
        .zip(columns)
        .filter(|(w, _)| *w != ABSENT_FIELD)
    {
        let code = field.parse().ok().filter(|c| *c != ABSENT);
        row.put(
            *slot,
            code.ok_or_else(|| format!("{field:?} is not a code from 0 to {}", ABSENT - 1))?,
        );
    }
    Ok(row)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn built_in_series_are_valid_and_round_trip() {
        for s in Series::all().iter().chain(Series::demo()) {
            assert!(s.rows.len() >= 119, "{} has {} rows", s.name, s.rows.len());
            let changes = |name: &str| {
                let slot = vitals::find(name).expect("a vital").slot;
                assert!(
                    s.rows.iter().all(|r| r.code(slot) != ABSENT),
                    "{} lacks {name}",
                    s.name
                );
                s.rows.iter().any(|r| r.code(slot) != s.rows[0].code(slot))
            };
            assert!(changes("cpu.busy"), "{}", s.name);
            assert!(!changes("health"), "{}", s.name);

            let text = s.to_text("a comment\nof two lines");
            assert_eq!(Series::parse(&s.name, &text).as_ref(), Ok(s), "round trip");
        }
    }

    #[test]
    fn parse_errors_name_the_line() {
        for (text, error) in [
            (
                "",
                "series x, line 0: expected the header \"peermon-rows 1\"",
            ),
            (
                "# a\nhello",
                "series x, line 2: expected the header \"peermon-rows 1\"",
            ),
            (
                "peermon-rows 1",
                "series x, line 0: expected \"vitals NAME...\" after the first line",
            ),
            (
                "peermon-rows 1\n1 2",
                "series x, line 0: expected \"vitals NAME...\" after the first line",
            ),
            (
                "peermon-rows 1\nvitals speed",
                "series x, line 2: \"speed\" is not a vital",
            ),
            (
                "peermon-rows 1\nvitals load.1",
                "series x, line 0: no data rows",
            ),
            (
                "peermon-rows 1\nvitals load.1\n1 2",
                "series x, line 3: found 2 codes, expected 1",
            ),
            (
                "peermon-rows 1\nvitals load.1\n255",
                "series x, line 3: \"255\" is not a code from 0 to 254",
            ),
            (
                "peermon-rows 1\nvitals load.1\n1\n-\nx",
                "series x, line 5: \"x\" is not a code from 0 to 254",
            ),
        ] {
            assert_eq!(Series::parse("x", text).map(|_| ()), Err(error.into()));
        }
    }
}
