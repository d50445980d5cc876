//! The quantities reported by the cluster benchmarks, defined once so that their tables are
//! comparable.

use anyhow::{Context, Result, bail};
use std::collections::BTreeMap;

/// The definition of a measured quantity.
#[derive(Debug)]
pub struct Figure {
    /// Machine-readable name.
    pub key: &'static str,
    /// Table label, including the display unit.
    pub label: &'static str,
    /// Factor from base units to the display unit.
    pub scale: f64,
    /// Number of decimal places.
    pub digits: usize,
}

const fn figure(key: &'static str, label: &'static str, scale: f64, digits: usize) -> Figure {
    Figure {
        key,
        label,
        scale,
        digits,
    }
}

/// All quantities, in display order.
pub static ALL: &[Figure] = &[
    figure("age.mean", "age mean, s", 1.0, 3),
    figure("age.p99", "age p99, s", 1.0, 3),
    figure("age.max", "age max, s", 1.0, 3),
    figure("sent.bytes", "kB/s sent", 1e-3, 2),
    figure("sent.packets", "packets/s sent", 1.0, 1),
    figure("lost", "receive buffer drops, %", 100.0, 2),
    figure("row.bytes", "bytes per row", 1.0, 2),
    figure("redundancy", "rows received / rows new", 1.0, 3),
    figure("cpu", "% of a core", 100.0, 3),
    figure("memory", "heap, MB", 1e-6, 2),
    figure("resident", "resident, MB", 1e-6, 2),
    figure("joined", "time to converge, s", 1.0, 2),
    figure("suspect.first", "first suspicion, s", 1.0, 2),
    figure("suspect.all", "suspected by all, s", 1.0, 2),
    figure("down.first", "first detection, s", 1.0, 2),
    figure("down.all", "detected by all, s", 1.0, 2),
    figure("down.worst", "detected by all, worst, s", 1.0, 2),
    figure("false_positives", "false positives per million", 1e6, 0),
];

/// Measured values in base units, by key.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Figures(BTreeMap<&'static str, f64>);

impl Figures {
    /// Records a value.
    ///
    /// # Panics
    ///
    /// Panics if `key` is not in [`ALL`].
    pub fn put(&mut self, key: &str, value: f64) {
        let known = ALL
            .iter()
            .find(|f| f.key == key)
            .expect("key should be listed in ALL");
        self.0.insert(known.key, value);
    }

    /// Copies all values from `other`, replacing existing ones.
    pub fn extend(&mut self, other: &Figures) {
        self.0.extend(&other.0);
    }

    /// Returns a value in base units.
    pub fn value(&self, key: &str) -> Option<f64> {
        self.0.get(key).copied()
    }

    /// Formats a value in its display unit, or as `-` if it is missing.
    pub fn format(&self, figure: &Figure) -> String {
        match self.value(figure.key) {
            Some(v) if v.is_finite() => format!("{:.*}", figure.digits, v * figure.scale),
            _ => "-".into(),
        }
    }

    /// Serialises the values as `key value` lines.
    pub fn to_lines(&self) -> String {
        self.0
            .iter()
            .map(|(key, value)| format!("{key} {value}\n"))
            .collect()
    }

    /// Parses the output of [`Figures::to_lines`].
    ///
    /// # Errors
    ///
    /// Fails on a malformed line or an unknown key.
    pub fn parse(text: &str) -> Result<Figures> {
        let mut figures = Figures::default();
        for line in text.lines() {
            let (key, value) = line
                .split_once(' ')
                .with_context(|| format!("expected a key and a value in {line:?}"))?;
            let Some(known) = ALL.iter().find(|f| f.key == key) else {
                bail!("unknown key in {line:?}")
            };
            figures.0.insert(
                known.key,
                value
                    .parse()
                    .with_context(|| format!("invalid number in {line:?}"))?,
            );
        }
        Ok(figures)
    }
}

/// Records the mean, 99th percentile and maximum of `ages` (in seconds), unless it is empty.
pub fn put_ages(figures: &mut Figures, mut ages: Vec<f64>) {
    ages.sort_by(f64::total_cmp);
    let Some(last) = ages.last() else { return };
    let p99_index = (ages.len() * 99 / 100).min(ages.len() - 1);
    figures.put("age.max", *last);
    figures.put("age.p99", ages[p99_index]);
    figures.put("age.mean", ages.iter().sum::<f64>() / ages.len() as f64);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_round_trip_and_format() {
        let mut f = Figures::default();
        f.put("cpu", 0.0125);
        put_ages(&mut f, vec![3.0, 1.0, 2.0]);
        assert_eq!(Figures::parse(&f.to_lines()).expect("valid lines"), f);

        let formatted: Vec<_> = ALL
            .iter()
            .filter(|a| f.value(a.key).is_some())
            .map(|a| (a.key, f.format(a)))
            .collect();
        let expected = [
            ("age.mean", "2.000"),
            ("age.p99", "3.000"),
            ("age.max", "3.000"),
            ("cpu", "1.250"),
        ];
        assert_eq!(formatted, expected.map(|(k, v)| (k, v.to_string())));
        assert_eq!(Figures::default().format(&ALL[0]), "-");

        for invalid in ["cpu", "speed 1", "cpu fast"] {
            assert!(Figures::parse(invalid).is_err(), "{invalid:?}");
        }
    }
}
