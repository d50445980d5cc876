//! Options and stream handling shared by `watch`, `wait` and `channel`.

use crate::Failure;
use crate::cli::NodesArg;
use crate::duration::parse_seconds;
use peermon_api::channels::Watch;
use peermon_api::{Connection, ConnectionExt, Error, Next, Subscribe, Subscription};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::time::{Duration, Instant};

/// How often an idle stream checks for a closed pipe.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Enough for the daemon to be restarted or upgraded.
pub(crate) const RECONNECT_TIMEOUT: Duration = Duration::from_mins(1);
const RECONNECT_INTERVAL: Duration = Duration::from_millis(250);

#[derive(clap::Args, Clone, Debug)]
pub(crate) struct WatchOptions {
    /// Selectors or any PromQL, such as cpu.busy or 'cpu.busy > 90%'
    #[arg(value_name = "QUERY")]
    selector: Vec<String>,
    #[command(flatten)]
    nodes: NodesArg,
    /// Time between samples, from 10ms to 24h [default: every sample]
    #[arg(long, value_name = "DURATION", value_parser = parse_seconds)]
    interval: Option<f64>,
    /// Pass only changes larger than an amount (10MiB) or a share of the last value (5%)
    #[arg(long, value_name = "CHANGE")]
    deadband: Option<String>,
    /// Accept a name that looks like a misspelled built-in metric
    #[arg(long)]
    allow_unknown: bool,
}

impl WatchOptions {
    /// Returns `base` with the options that were given.
    pub(crate) fn apply(&self, base: Watch) -> Watch {
        let given = self.clone();
        Watch {
            selector: if given.selector.is_empty() {
                base.selector
            } else {
                given.selector
            },
            channel: base.channel,
            nodes: given.nodes.set.or(base.nodes),
            interval: given.interval.or(base.interval),
            deadband: given.deadband.or(base.deadband),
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
