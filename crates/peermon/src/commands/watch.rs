use super::channel;
use crate::Failure;
use crate::cli::StopArgs;
use crate::clock::LOCAL_ZONE;
use crate::output::{Output, brief_series_name, sanitise};
use crate::subscription::{Interruption, WatchOptions, next_item, reconnect};
use peermon_api::channels::{Watch, WatchEvent, WatchNotice, WatchSample};
use peermon_api::{Connection, ConnectionExt, Error};
use peermon_model::Timestamp;
use peermon_model::units;
use std::time::{Duration, Instant};

/// Stream any metric or query from any nodes
///
/// Prints the latest sample of each series, then new samples as they are produced. The nodes evaluate
/// a query themselves, so what it filters out uses no bandwidth. Nodes that join or start to match
/// are included. `peermon metrics` lists what can be watched.
#[derive(clap::Args, Debug)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "\
Examples:
  peermon watch cpu.busy --nodes node-1 --interval 100ms
  peermon watch 'cpu.busy > 90%'
  peermon watch 'rate(node_network_receive_bytes_total[10s])'
  peermon watch mem.available --deadband 5% --json
  peermon watch 'sum by (queue) (app.queue)'
  peermon watch channel add hot 'cpu.busy > 90%'
  peermon watch --channel hot"
)]
pub(crate) struct Args {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    options: WatchOptions,
    /// Follow a named channel
    #[arg(long, value_name = "NAME")]
    channel: Option<String>,
    #[command(flatten)]
    stop: StopArgs,
    /// Print JSON Lines. Lines with an `event` field mark gaps, drops and throttling
    #[arg(long)]
    json: bool,
}

#[derive(clap::Subcommand, Debug)]
enum Action {
    Channel(channel::Args),
}

pub(crate) fn run(
    args: Args,
    client: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    if let Some(Action::Channel(args)) = args.action {
        return channel::run(args, client, output);
    }

    let request = args.options.apply(Watch {
        channel: args.channel.clone(),
        ..Watch::default()
    });
    let mut stream = client.subscribe(&request)?;
    let deadline = args.stop.deadline();
    let count = args.stop.count.unwrap_or(usize::MAX);
    let mut seen = 0;
    let mut layout = Layout::default();

    while seen < count {
        let update = match next_item(&mut stream, deadline) {
            Err(Interruption::Daemon(Error::Unavailable(_))) => {
                output.hint("lost the connection to the daemon; reconnecting")?;
                let lost = Instant::now();
                stream = reconnect(client, &request, deadline)?;
                print_notice(&gap(lost.elapsed()), args.json, output)?;
                output.out.flush()?;
                continue;
            }
            update => update?,
        };
        let Some(mut update) = update else {
            return args.stop.timed_out(seen, "samples");
        };
        for notice in &update.notices {
            print_notice(notice, args.json, output)?;
        }

        update.samples.truncate(count - seen);
        seen += update.samples.len();
        if args.json {
            print_json_lines(&update.samples, output)?;
        } else {
            layout.print(&update.samples, output)?;
        }
        output.out.flush()?;
    }
    Ok(())
}

/// Returns the notice for a gap in the samples of all nodes.
fn gap(length: Duration) -> WatchNotice {
    let seconds = length.as_secs_f64();
    WatchNotice {
        event: WatchEvent::Gap,
        node: "*".into(),
        time: peermon_runtime::now(),
        message: format!(
            "the daemon resumed after a gap of {}",
            units::seconds(seconds)
        ),
        amount: Some(seconds),
    }
}

fn print_notice(notice: &WatchNotice, json: bool, output: &mut Output<'_>) -> Result<(), Failure> {
    match notice.event {
        WatchEvent::Gap | WatchEvent::Dropped | WatchEvent::Throttled if json => {
            print_json_lines(&[notice], output)
        }
        _ => output.hint(&sanitise(&notice.message)),
    }
}

fn print_json_lines(
    items: &[impl serde::Serialize],
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    for item in items {
        output.line(&serde_json::to_string(item).map_err(std::io::Error::from)?)?;
    }
    Ok(())
}

/// The widths of the columns, which grow to fit what has been printed.
#[derive(Default)]
struct Layout {
    node: usize,
    series: usize,
}

impl Layout {
    fn print(&mut self, samples: &[WatchSample], output: &mut Output<'_>) -> Result<(), Failure> {
        let names: Vec<_> = samples.iter().map(series_text).collect();
        self.series = names.iter().map(String::len).fold(self.series, usize::max);
        self.node = samples
            .iter()
            .map(|sample| sample.node.len())
            .fold(self.node, usize::max);

        // Formatting panics on very large widths.
        let node_width = self.node.min(64);
        let series_width = self.series.min(80);
        for (sample, name) in samples.iter().zip(names) {
            let time = time_of_day(sample.time);
            let node = &sample.node;
            let value = units::format(sample.unit, sample.value);
            output.line(&sanitise(&format!(
                "{time}  {node:node_width$}  {name:series_width$}  {value:>10}"
            )))?;
        }
        Ok(())
    }
}

/// Formats a series. The query that stands for a dropped name is not quoted as a name would be.
fn series_text(sample: &WatchSample) -> String {
    if !sample.metric.contains(|c| "( +-*/".contains(c)) {
        return brief_series_name(&sample.metric, &sample.labels);
    }
    let labels = brief_series_name("", &sample.labels);
    format!("{} {labels}", sample.metric).trim_end().into()
}

/// Formats local time with milliseconds.
fn time_of_day(time: Timestamp) -> String {
    match time.to_local(&LOCAL_ZONE) {
        Some(local) => format!("{:.3}", local.time()),
        None => "?".into(),
    }
}
