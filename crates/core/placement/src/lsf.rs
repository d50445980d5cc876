//! Parses resource requirements in LSF syntax, such as `select[mem>4G && gpus_free>=1 && tag(big)]
//! order[-r1m:mem] span[n=4]`.
//!
//! - `select` contains a [`peermon_expr`] condition, which may use LSF's load indices. Unitless
//!   numbers compared with `mem`, `swp`, `maxmem` or `maxswp` are in MiB.
//! - `order` lists sort keys. A load index sorts best first, and any other expression sorts highest
//!   first. A leading `-` reverses the direction.
//! - `span` sets the number of nodes or the number of processes per node.
//!
//! Input without sections is treated as the body of `select`.

use crate::{Order, Requirements};
use peermon_expr::{Alias, Dialect, Error, Expression};
use peermon_model::Snapshot;
use std::ops::Range;

const fn alias(name: &'static str, expansion: &'static str, unit: &'static str) -> Alias {
    Alias {
        name,
        expansion,
        unit,
    }
}

/// LSF's load indices and functions, with their peermon equivalents.
pub static DIALECT: Dialect = Dialect {
    aliases: &[
        alias("r15s", "procs.running / cpu.threads", ""),
        alias("r1m", "load.1 / cpu.threads", ""),
        alias("ut", "cpu.busy", ""),
        alias("ls", "users.logged_in", ""),
        alias("mem", "mem.available", "MiB"),
        alias("swp", "swap.total - swap.used", "MiB"),
        alias("maxmem", "mem.total", "MiB"),
        alias("maxswp", "swap.total", "MiB"),
        alias("ncpus", "cpu.threads", ""),
        alias("ncores", "cpu.cores", ""),
        alias("nprocs", "cpu.sockets", ""),
        alias("free_cpu", "max(cpu.threads - load.1, 0)", ""),
        alias("gpus", "gpu.count", ""),
        alias("gpus_free", "gpu.free", ""),
        alias("hname", "name", ""),
        alias("type", "os.arch", ""),
        alias("model", "cpu.model", ""),
        alias("status", "state", ""),
    ],
    functions: &[("defined", "known")],
    unsupported: &[
        (
            "r15m",
            "only the one-minute load average is available; use r1m",
        ),
        (
            "pg",
            "use pressure.memory, the ratio of time that tasks were stalled on memory",
        ),
        ("io", "use disk.busy, the utilisation of the busiest disk"),
        (
            "it",
            "terminal idle time is not measured; use ls, the number of logged-in users",
        ),
        (
            "tmp",
            "free disk space is not shared with other nodes; use a label",
        ),
    ],
};

/// Load indices that sort in ascending order.
const LOWER_IS_BETTER: &[&str] = &["r15s", "r1m", "ut", "ls"];
/// Maximum number of sort keys. Keys beyond the third rarely affect the result.
pub const ORDER_KEYS_MAX: usize = 8;
/// Maximum number of nodes, or of processes per node, in `span`.
pub const SPAN_MAX: usize = 100_000;

/// A parsed LSF resource requirement.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Lsf {
    /// The condition from `select[...]`.
    pub select: Option<Expression>,
    /// The sort keys from `order[...]`, normalised so that higher is better.
    pub order: Vec<Expression>,
    /// The number of nodes, from `span[n=...]` or `span[hosts=...]`.
    pub nodes: Option<usize>,
    /// The number of processes per node, from `span[ptile=...]`.
    pub per_node: Option<usize>,
}

impl Lsf {
    /// Parses a resource requirement string.
    ///
    /// # Errors
    ///
    /// Returns an error with the position in `text` if the syntax is invalid.
    pub fn parse(text: &str) -> Result<Lsf, Error> {
        let mut lsf = Lsf::default();
        let mut seen: Vec<&str> = Vec::new();
        let mut offset = 0;

        while let Some(start) = text[offset..]
            .find(|c: char| !c.is_whitespace())
            .map(|i| offset + i)
        {
            let section = &text[start
                ..start
                    + text[start..]
                        .find(|c: char| !c.is_ascii_alphabetic())
                        .unwrap_or(text.len() - start)];
            let open = start + section.len();
            if !text[open..].starts_with('[') {
                if !seen.is_empty() {
                    return Err(Error::new(text, start..text.len(), "expected a section")
                        .with_hint("use select[...] order[...] span[...]"));
                }
                lsf.select = Some(Expression::parse_range(text, 0..text.len(), &DIALECT)?);
                return Ok(lsf);
            }

            let close = find_closing_bracket(text, open)?;
            if seen.contains(&section) {
                return Err(Error::new(
                    text,
                    start..close + 1,
                    format!("duplicate {section} section"),
                )
                .with_hint("use one section, and combine conditions with &&"));
            }
            seen.push(section);

            let body = open + 1..close;
            match section {
                "select" => lsf.select = Some(Expression::parse_range(text, body, &DIALECT)?),
                "order" => lsf.order = parse_order(text, body)?,
                "span" => lsf.parse_span(text, body)?,
                _ => {
                    return Err(Error::new(
                        text,
                        start..open,
                        format!("unknown section {section:?}"),
                    )
                    .with_hint("valid sections are select[...], order[...] and span[...]"));
                }
            }
            offset = close + 1;
        }

        if seen.is_empty() {
            return Err(
                Error::new(text, 0..text.len(), "empty resource requirement")
                    .with_hint("for example: select[mem>4G] order[r1m]"),
            );
        }
        Ok(lsf)
    }

    /// Appends the `select` condition to `requirements`.
    pub fn add_to(&self, requirements: &mut Requirements) {
        requirements.conditions.extend(self.select.clone());
    }

    /// Compiles the `order` section, if any, for the nodes in `snapshot`.
    ///
    /// # Errors
    ///
    /// See [`Order::new`].
    pub fn order(&self, delta: f64, snapshot: &Snapshot) -> Result<Option<Order>, Error> {
        if self.order.is_empty() {
            Ok(None)
        } else {
            Order::new(&self.order, delta, snapshot).map(Some)
        }
    }

    fn parse_span(&mut self, text: &str, range: Range<usize>) -> Result<(), Error> {
        let body = text[range.clone()].trim();
        let error = |message: &str| {
            Error::new(text, range.clone(), message)
                .with_hint("for example: span[n=4], span[hosts=1] or span[ptile=2]")
        };

        let (key, number) = body
            .split_once('=')
            .ok_or_else(|| error("expected KEY=NUMBER"))?;
        let number: usize = number
            .trim()
            .parse()
            .map_err(|_| error("expected an integer after ="))?;
        if number == 0 || number > SPAN_MAX {
            return Err(error("the number must be between 1 and 100000"));
        }

        match key.trim() {
            "n" | "hosts" => self.nodes = Some(number),
            "ptile" => self.per_node = Some(number),
            _ => return Err(error("the span key must be n, hosts or ptile")),
        }
        Ok(())
    }
}

/// Returns the offset of the first unquoted `]` after `open`.
fn find_closing_bracket(text: &str, open: usize) -> Result<usize, Error> {
    let end = unquoted_chars(text, open + 1..text.len())
        .find(|(_, c)| *c == ']')
        .map(|(i, _)| i);
    end.ok_or_else(|| {
        Error::new(text, open..open + 1, "unclosed bracket").with_hint("end the section with ]")
    })
}

/// Returns the characters in `range` that are outside quotes, with their byte offsets.
fn unquoted_chars(text: &str, range: Range<usize>) -> impl Iterator<Item = (usize, char)> + '_ {
    let start = range.start;
    let mut quote = None;
    let mut escaped = false;
    text[range]
        .char_indices()
        .filter_map(move |(i, c)| match quote {
            Some(_) if std::mem::take(&mut escaped) => None,
            Some(q) => {
                escaped = c == '\\';
                if c == q {
                    quote = None;
                }
                None
            }
            None if matches!(c, '"' | '\'') => {
                quote = Some(c);
                None
            }
            None => Some((start + i, c)),
        })
}

/// Parses the body of `order[...]` into keys for which higher is better.
fn parse_order(text: &str, range: Range<usize>) -> Result<Vec<Expression>, Error> {
    let mut keys = Vec::new();
    let mut start = range.start;
    let ends = unquoted_chars(text, range.clone())
        .filter(|(_, c)| *c == ':')
        .map(|(i, _)| i);
    for end in ends.chain([range.end]) {
        if keys.len() == ORDER_KEYS_MAX {
            return Err(Error::new(
                text,
                start..range.end,
                format!("more than {ORDER_KEYS_MAX} sort keys"),
            ));
        }

        let name = text[start..end].trim();
        let name = name.strip_prefix('-').map_or(name, str::trim_start);
        let expression = Expression::parse_range(text, start..end, &DIALECT)?;
        // If the user reversed the index with `-`, the two negations cancel.
        keys.push(if LOWER_IS_BETTER.contains(&name) {
            expression.negated()
        } else {
            expression
        });
        start = end + 1;
    }
    Ok(keys)
}
