//! The flags that choose a past period.

// A flattened struct has a plain comment, because clap would use a doc comment as the description
// of the command.
#![expect(missing_docs, reason = "clap would show the text in a command's help")]

use crate::clock::{End, parse_end, parse_time};
use crate::duration::parse_seconds;
use peermon_model::Timestamp;

// The start of a past period.
#[derive(clap::Args, Clone, Copy, Debug, Default)]
#[group(id = "start", multiple = false)]
pub struct StartArgs {
    /// Length of the period, such as 10m or 2d
    #[arg(long, value_name = "DURATION", value_parser = parse_seconds)]
    pub last: Option<f64>,
    /// Start of the period: 03:00, 'yesterday 22:00', '2026-01-31 03:00' or 2h (ago)
    #[arg(long, visible_alias = "from", value_name = "TIME", value_parser = parse_time)]
    pub since: Option<Timestamp>,
}

// A past period.
#[derive(clap::Args, Clone, Copy, Debug, Default)]
pub struct PeriodArgs {
    #[command(flatten)]
    pub start: StartArgs,
    /// End of the period [default: now]
    #[arg(long, visible_alias = "to", value_name = "TIME", value_parser = parse_end)]
    until: Option<End>,
}

impl PeriodArgs {
    /// Returns the end of the period, or `None` if it lasts until now.
    pub fn end(self) -> Option<Timestamp> {
        self.until?.resolve(self.start.since)
    }
}

impl StartArgs {
    /// Returns `--last`, or `default` seconds if the start was not given in either way.
    pub fn last_or(self, default: f64) -> Option<f64> {
        self.last.or(self.since.is_none().then_some(default))
    }
}
