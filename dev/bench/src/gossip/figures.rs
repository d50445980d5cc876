//! Results by cluster size, protocol, condition and quantity.
//!
//! They are stored in a TSV file so that separate runs can contribute to one report.

use anyhow::{Context, Result, bail};
use std::collections::BTreeMap;
use std::path::Path;

/// The file's first line.
const HEADER: &str = "nodes\tprotocol\tcondition\tquantity\tvalue";

/// One result in base units. A time is infinite if the measurement timed out.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Figure {
    pub(crate) condition: &'static str,
    pub(crate) quantity: &'static str,
    pub(crate) value: f64,
}

/// A set of results.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Figures {
    values: BTreeMap<(usize, String, String, String), f64>,
}

impl Figures {
    pub(crate) fn put(&mut self, nodes: usize, protocol: &str, figures: Vec<Figure>) {
        for f in figures {
            self.values.insert(
                (
                    nodes,
                    protocol.into(),
                    f.condition.into(),
                    f.quantity.into(),
                ),
                rounded(f.value),
            );
        }
    }

    pub(crate) fn get(
        &self,
        nodes: usize,
        protocol: &str,
        condition: &str,
        quantity: &str,
    ) -> Option<f64> {
        self.values
            .get(&(nodes, protocol.into(), condition.into(), quantity.into()))
            .copied()
    }

    /// Returns the cluster sizes that have results, in ascending order.
    pub(crate) fn sizes(&self) -> Vec<usize> {
        let mut sizes: Vec<usize> = self.values.keys().map(|k| k.0).collect();
        sizes.dedup();
        sizes
    }

    /// Reads a file written by [`Figures::write`]. A missing file gives an empty set.
    pub(crate) fn read(path: &Path) -> Result<Figures> {
        let text = match std::fs::read_to_string(path) {
            Ok(text) => text,
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(Figures::default()),
            Err(e) => return Err(e).with_context(|| format!("reading {}", path.display())),
        };
        Figures::parse(&text)
            .with_context(|| format!("cannot parse {}; delete it to start again", path.display()))
    }

    fn parse(text: &str) -> Result<Figures> {
        let mut figures = Figures::default();
        for (i, line) in text.lines().enumerate() {
            if i == 0 && line == HEADER {
                continue;
            }
            let [nodes, protocol, condition, quantity, value] =
                line.split('\t').collect::<Vec<_>>()[..]
            else {
                bail!("line {}: expected five columns", i + 1);
            };
            let key = (
                nodes
                    .parse()
                    .with_context(|| format!("line {}: invalid node count {nodes:?}", i + 1))?,
                protocol.into(),
            );
            let value = value
                .parse()
                .with_context(|| format!("line {}: {value:?} is not a number", i + 1))?;
            figures
                .values
                .insert((key.0, key.1, condition.into(), quantity.into()), value);
        }
        Ok(figures)
    }

    pub(crate) fn write(&self, path: &Path) -> Result<()> {
        std::fs::write(path, self.to_tsv()).with_context(|| format!("writing {}", path.display()))
    }

    fn to_tsv(&self) -> String {
        let line = |((n, p, c, q), v): (&(usize, String, String, String), &f64)| {
            format!("{n}\t{p}\t{c}\t{q}\t{v}\n")
        };
        format!(
            "{HEADER}\n{}",
            self.values.iter().map(line).collect::<String>()
        )
    }
}

/// Rounds to six significant digits. Integers, such as seeds, are kept exactly.
fn rounded(v: f64) -> f64 {
    if v.fract() == 0.0 {
        v
    } else {
        format!("{v:.5e}").parse().unwrap_or(v)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tsv_round_trips() {
        let mut figures = Figures::default();
        let figure = |quantity, value| Figure {
            condition: "crash",
            quantity,
            value,
        };
        figures.put(
            500,
            "wave",
            vec![
                figure("dead", 1.839_521_7),
                figure("suspect", f64::INFINITY),
            ],
        );
        figures.put(50, "wave", vec![figure("seed", 2_077_900_457.0)]);
        let text = figures.to_tsv();
        assert_eq!(
            text,
            format!(
                "{HEADER}\n50\twave\tcrash\tseed\t2077900457\n500\twave\tcrash\tdead\t1.83952\n\
                 500\twave\tcrash\tsuspect\tinf\n"
            )
        );

        let parsed = Figures::parse(&text).unwrap();
        assert_eq!((parsed.to_tsv(), parsed.sizes()), (text, vec![50, 500]));
        assert_eq!(
            parsed.get(500, "wave", "crash", "suspect"),
            Some(f64::INFINITY)
        );

        for invalid in ["50\twave", "x\ta\tb\tc\t1", "50\ta\tb\tc\tfast"] {
            assert!(Figures::parse(invalid).is_err(), "{invalid}");
        }
    }
}
