//! The syntax of control files. Each accepts what it prints, and `default` resets it.

use crate::failure::{Failure, Result};
use peermon_api::channels::Watch;
use peermon_model::units::{parse_bytes, parse_duration, parse_percent};

/// A file that edits part of a subscription.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Control {
    Interval,
    Range,
    Deadband,
    Handler,
    Selector,
    Nodes,
}

impl Control {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Control::Interval => "interval",
            Control::Range => "range",
            Control::Deadband => "deadband",
            Control::Handler => "handler",
            Control::Selector => "selector",
            Control::Nodes => "nodes",
        }
    }

    pub(crate) fn format(self, watch: &Watch) -> String {
        let bound = |bound: Option<f64>| bound.map(|n| n.to_string()).unwrap_or_default();
        let text = match self {
            Control::Interval => watch.interval.map(|seconds| format!("{seconds}s")),
            Control::Range => (watch.min.is_some() || watch.max.is_some())
                .then(|| format!("{}..{}", bound(watch.min), bound(watch.max))),
            Control::Deadband => watch.deadband.clone(),
            Control::Handler => format_handler(watch),
            Control::Selector => Some(match &watch.expr {
                Some(expr) => format!("expr {expr}"),
                None => watch.selector.join("; "),
            }),
            Control::Nodes => watch.nodes.clone(),
        };
        format!("{}\n", text.as_deref().unwrap_or("default"))
    }

    /// Stores `text` in `watch`. The daemon checks the values that are passed on as text.
    pub(crate) fn apply(self, watch: &mut Watch, text: &str) -> Result<()> {
        let value = Some(text.trim()).filter(|text| !matches!(*text, "" | "default"));
        match self {
            Control::Interval => watch.interval = value.map(parse_seconds).transpose()?,
            Control::Range => (watch.min, watch.max) = parse_range(value.unwrap_or(".."))?,
            Control::Deadband => watch.deadband = value.map(Into::into),
            Control::Handler => apply_handler(watch, value.unwrap_or_default())?,
            Control::Selector => {
                let value = value.unwrap_or_default();
                (watch.expr, watch.selector) = match value.strip_prefix("expr ") {
                    Some(expr) => (Some(expr.into()), Vec::new()),
                    None => (None, clauses(value).map(Into::into).collect()),
                };
            }
            Control::Nodes => watch.nodes = value.map(Into::into),
        }
        Ok(())
    }
}

/// Splits `text` at semicolons and line ends.
pub(crate) fn clauses(text: &str) -> impl Iterator<Item = &str> {
    text.split([';', '\n'])
        .map(str::trim)
        .filter(|clause| !clause.is_empty())
}

pub(crate) fn parse_seconds(text: &str) -> Result<f64> {
    let duration = parse_duration(text.trim())
        .map_err(|error| Failure::invalid(format!("invalid duration {text:?}: {error}")))?;
    Ok(duration.as_secs_f64())
}

fn parse_range(text: &str) -> Result<(Option<f64>, Option<f64>)> {
    let invalid = || {
        Failure::invalid(format!(
            "invalid range {text:?}; write MIN..MAX, such as 80%.. or ..4GiB"
        ))
    };
    let parse_bound = |bound: &str| {
        if bound.is_empty() {
            return Ok(None);
        }
        let number = bound.parse::<f64>().or_else(|_| parse_bytes(bound));
        let number = number
            .or_else(|_| parse_percent(bound))
            .or_else(|_| parse_seconds(bound));
        number
            .ok()
            .filter(|n| n.is_finite())
            .map(Some)
            .ok_or_else(invalid)
    };

    let (min, max) = text.split_once("..").ok_or_else(invalid)?;
    match (parse_bound(min.trim())?, parse_bound(max.trim())?) {
        (Some(min), Some(max)) if min > max => Err(invalid()),
        range => Ok(range),
    }
}

fn apply_handler(watch: &mut Watch, text: &str) -> Result<()> {
    (watch.function, watch.window, watch.filter, watch.top) = (None, None, None, None);
    for clause in clauses(text) {
        let invalid = || {
            Failure::invalid(format!(
                "invalid handler {clause:?}; write a function and window such as `avg 10s`, \
                 `where CONDITION` or `top COUNT`"
            ))
        };
        match clause.split_once(' ') {
            Some(("where", condition)) => watch.filter = Some(condition.into()),
            Some(("top", count)) => watch.top = Some(count.parse().map_err(|_| invalid())?),
            Some((function, window)) => {
                watch.function = Some(function.into());
                watch.window = Some(parse_seconds(window).map_err(|_| invalid())?);
            }
            None => watch.function = Some(clause.into()),
        }
    }
    Ok(())
}

fn format_handler(watch: &Watch) -> Option<String> {
    let window = watch
        .window
        .map(|seconds| format!(" {seconds}s"))
        .unwrap_or_default();
    let clauses = [
        watch
            .function
            .as_ref()
            .map(|function| format!("{function}{window}")),
        watch
            .filter
            .as_ref()
            .map(|condition| format!("where {condition}")),
        watch.top.map(|count| format!("top {count}")),
    ];
    clauses
        .into_iter()
        .flatten()
        .reduce(|text, clause| format!("{text}; {clause}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_accept_what_they_print() {
        for (control, written, printed) in [
            (Control::Interval, "100ms\n", "0.1s\n"),
            (Control::Range, "80%..", "0.8..\n"),
            (Control::Range, "-1.5 .. 4KiB", "-1.5..4096\n"),
            (Control::Deadband, "5%", "5%\n"),
            (
                Control::Handler,
                "top 2;p95 1m;where value > 1",
                "p95 60s; where value > 1; top 2\n",
            ),
            (Control::Selector, "load.1\nnet.*", "load.1; net.*\n"),
            (Control::Selector, "expr load.1 * 2", "expr load.1 * 2\n"),
            (Control::Nodes, "n[1-4]", "n[1-4]\n"),
        ] {
            let mut watch = Watch::default();
            for text in [written, printed] {
                control.apply(&mut watch, text).unwrap();
                assert_eq!(control.format(&watch), printed);
            }
            control.apply(&mut watch, "default\n").unwrap();
            assert_eq!(watch, Watch::default());
        }
    }

    #[test]
    fn errors_quote_the_value() {
        for (control, text) in [
            (Control::Range, "5"),
            (Control::Range, "2..1"),
            (Control::Range, "NaN.."),
            (Control::Handler, "top many"),
            (Control::Handler, "value > 1"),
        ] {
            let failure = control.apply(&mut Watch::default(), text).unwrap_err();
            assert!(failure.message.contains(text), "{failure:?}");
        }
    }
}
