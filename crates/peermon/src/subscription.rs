//! Options and stream handling shared by `watch`, `wait` and `channel`.

use crate::Failure;
use crate::cli::NodesArg;
use crate::duration::parse_seconds;
use peermon_api::channels::Watch;
use peermon_api::{Connection, ConnectionExt, Error, Next, Subscribe, Subscription};
use peermon_channel::parse_quantity;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::time::{Duration, Instant};

/// How often an idle stream checks for a closed pipe.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Enough for the daemon to be restarted or upgraded.
const RECONNECT_TIMEOUT: Duration = Duration::from_mins(1);
const RECONNECT_INTERVAL: Duration = Duration::from_millis(250);
const HANDLERS: &str = "Handlers, which run on the source nodes";

#[derive(clap::Args, Clone, Debug)]
pub(crate) struct WatchOptions {
    /// Series to select, such as cpu.busy or 'node_network_up{device!="lo"}'
    selector: Vec<String>,
    #[command(flatten)]
    nodes: NodesArg,
    /// Time between samples, from 10ms to 24h [default: every sample]
    #[arg(long, value_name = "DURATION", value_parser = parse_seconds)]
    interval: Option<f64>,
    /// Combine series across nodes
    #[arg(long, value_name = "FUNCTION", value_parser = ["sum", "avg", "min", "max", "count"])]
    aggregate: Option<String>,
    /// Group the aggregate by series labels, node labels, `node` or `metric`
    #[arg(long, value_name = "LABEL", value_delimiter = ',')]
    by: Vec<String>,
    /// Accept a name that looks like a misspelled built-in metric
    #[arg(long)]
    allow_unknown: bool,
    /// Compute an expression instead of selecting series
    #[arg(long, conflicts_with = "selector", help_heading = HANDLERS)]
    expr: Option<String>,
    /// Send one value per window: avg, min, max, rate, ewma, or a quantile such as p95
    #[arg(long, help_heading = HANDLERS)]
    function: Option<String>,
    /// Window of --function [default: 1s, or the interval if longer]
    #[arg(long, value_name = "DURATION", value_parser = parse_seconds, help_heading = HANDLERS)]
    window: Option<f64>,
    /// Pass only values of at least this, such as 90% or 2GiB
    #[arg(long, value_name = "VALUE", value_parser = parse_quantity, help_heading = HANDLERS)]
    #[arg(allow_negative_numbers = true)]
    min: Option<f64>,
    /// Pass only values of at most this
    #[arg(long, value_name = "VALUE", value_parser = parse_quantity, help_heading = HANDLERS)]
    #[arg(allow_negative_numbers = true)]
    max: Option<f64>,
    /// Pass samples only while this holds; `value` is the sample's value
    #[arg(long = "where", value_name = "EXPR", help_heading = HANDLERS)]
    filter: Option<String>,
    /// Pass only the N largest series of each node
    #[arg(long, value_name = "N", help_heading = HANDLERS)]
    top: Option<u32>,
    /// Pass only changes larger than an amount (10MiB) or a share of the last value (5%)
    #[arg(long, value_name = "CHANGE", help_heading = HANDLERS)]
    deadband: Option<String>,
}

impl WatchOptions {
    /// Returns `base` with the options that were given.
    pub(crate) fn apply(&self, base: Watch) -> Watch {
        let given = self.clone();
        let (selector, expr) = if given.selector.is_empty() && given.expr.is_none() {
            (base.selector, base.expr)
        } else {
            (given.selector, given.expr)
        };
        Watch {
            selector,
            expr,
            channel: base.channel,
            nodes: given.nodes.set.or(base.nodes),
            interval: given.interval.or(base.interval),
            min: given.min.or(base.min),
            max: given.max.or(base.max),
            deadband: given.deadband.or(base.deadband),
            filter: given.filter.or(base.filter),
            function: given.function.or(base.function),
            window: given.window.or(base.window),
            top: given.top.or(base.top),
            aggregate: given.aggregate.or(base.aggregate),
            by: if given.by.is_empty() {
                base.by
            } else {
                given.by
            },
            allow_unknown: given.allow_unknown || base.allow_unknown,
        }
    }
}

/// Waits for the next item. Returns `None` at the deadline.
pub(crate) fn next_item<R: Subscribe>(
    stream: &mut Subscription<R>,
    deadline: Option<Instant>,
) -> Result<Option<R::Item>, Interruption> {
    loop {
        let remaining = deadline.map_or(POLL_INTERVAL, |end| {
            end.saturating_duration_since(Instant::now())
        });
        if remaining.is_zero() {
            return Ok(None);
        }
        match stream
            .next_timeout(remaining.min(POLL_INTERVAL))
            .map_err(Interruption::Daemon)?
        {
            Next::Item(item) => return Ok(Some(item)),
            Next::Timeout if is_stdout_closed() => return Err(Interruption::OutputClosed),
            Next::Timeout => {}
            Next::Closed => {
                return Err(Interruption::Daemon(Error::Unavailable(
                    "the daemon closed the stream; check `peermon status`".into(),
                )));
            }
        }
    }
}

/// Subscribes again once the daemon is back. Fails with the last error if it does not return.
pub(crate) fn reconnect<R: Subscribe>(
    client: &dyn Connection,
    request: &R,
    deadline: Option<Instant>,
) -> Result<Subscription<R>, Error> {
    let limit = Instant::now() + RECONNECT_TIMEOUT;
    let deadline = deadline.map_or(limit, |deadline| deadline.min(limit));
    loop {
        std::thread::sleep(RECONNECT_INTERVAL);
        match client.subscribe(request) {
            // A daemon that has just started may not know the selected nodes yet.
            Err(Error::Unavailable(_) | Error::NotFound(_)) if Instant::now() < deadline => {}
            result => return result,
        }
    }
}

/// Why a stream has no next item.
pub(crate) enum Interruption {
    OutputClosed,
    Daemon(Error),
}

impl From<Interruption> for Failure {
    fn from(interruption: Interruption) -> Failure {
        match interruption {
            Interruption::OutputClosed => Failure::OutputClosed,
            Interruption::Daemon(error) => error.into(),
        }
    }
}

/// Returns whether standard output is a pipe without a reader. An idle stream writes nothing, so
/// it would never see EPIPE.
pub(crate) fn is_stdout_closed() -> bool {
    let stdout = std::io::stdout();
    let mut polled = [PollFd::new(&stdout, PollFlags::empty())];
    poll(&mut polled, Some(&Timespec::default())).is_ok()
        && polled[0].revents().contains(PollFlags::ERR)
}
