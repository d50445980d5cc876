use super::nodes::state_style;
use crate::Failure;
use crate::clock::{format_time, parse_time};
use crate::output::{Cell, Column, Output, Table, sanitise};
use crate::stored::{ScopeArgs, warn_unanswered};
use crate::subscription::is_stdout_closed;
use peermon_api::history::StoredEventsQuery;
use peermon_api::{ConnectionExt, Event, NextEvent, Service};
use peermon_client::Client;
use peermon_model::Timestamp;
use peermon_model::units::parse_duration;
use std::time::{Duration, Instant};
use time::OffsetDateTime;

/// Stream nodes joining, leaving and failing, or list past events
///
/// Prints one line per event, starting with its time in UTC, until interrupted. With --since, lists
/// the stored events of all kinds in local time, and exits.
#[derive(clap::Args, Debug, Default)]
#[command(mut_group("ScopeArgs", |group| group.requires("since")))]
#[command(after_help = "\
Examples:
  peermon events
  peermon events --since 2d --kind member.down
  peermon events --count 1 --for 1m   # wait up to a minute for an event
  peermon events --json | jq -c 'select(.state == \"down\")'")]
pub(crate) struct Args {
    /// List stored events since this time: 2d (ago), 03:00 or '2026-01-31 03:00'
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<Timestamp>,
    /// List stored events before this time [default: now]
    #[arg(long, value_name = "TIME", value_parser = parse_time, requires = "since")]
    until: Option<Timestamp>,
    /// List stored events whose kind starts with this, such as member or alert.firing
    #[arg(long, requires = "since")]
    kind: Option<String>,
    #[command(flatten)]
    scope: ScopeArgs,
    /// Exit after this many events; with --since, list the newest ones (1000 by default)
    #[arg(long, value_name = "N")]
    count: Option<u64>,
    /// Exit after this time; fails if --count has not been reached
    #[arg(long = "for", value_name = "DURATION", value_parser = parse_duration)]
    #[arg(conflicts_with_all = ["since", "until", "kind", "nodes", "source"])]
    timeout: Option<Duration>,
    /// Print JSON Lines
    #[arg(long)]
    json: bool,
}

/// How often an idle stream checks for a closed pipe.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) fn run(args: &Args, client: &Client, output: &mut Output<'_>) -> Result<(), Failure> {
    match args.since {
        Some(_) => list_stored(args, client, output),
        None => stream(args, client, output),
    }
}

fn list_stored(args: &Args, client: &Client, output: &mut Output<'_>) -> Result<(), Failure> {
    let stored = client.call(&StoredEventsQuery {
        kind: args.kind.clone().unwrap_or_default(),
        nodes: args.scope.nodes.clone(),
        source: args.scope.source,
        from: args.since,
        to: args.until,
        limit: args.count.map(|count| count.try_into().unwrap_or(u32::MAX)),
        brief: !args.json,
        ..StoredEventsQuery::default()
    })?;

    if stored.events.is_empty() {
        output.hint("No events match in this period.")?;
    } else if args.json {
        stored
            .events
            .iter()
            .try_for_each(|event| output.json_line(event))?;
    } else {
        let mut table = Table::new(&[
            Column::text("TIME", 255),
            Column::text("NODE", 100),
            Column::text("KIND", 150),
            Column::text("MESSAGE", 250).wraps_to(20),
        ]);
        for event in stored.events {
            let time = format_time(event.time).replace(' ', "T");
            table.row(
                [time, event.node, event.kind, event.message]
                    .map(Cell::new)
                    .into(),
            );
        }
        table.print(output.out, output.screen)?;
    }

    if stored.truncated {
        output.hint("Older events were omitted; use --count, --until or --kind to see them.")?;
    }
    warn_unanswered(&stored.unanswered, output)
}

fn stream(args: &Args, service: &dyn Service, output: &mut Output<'_>) -> Result<(), Failure> {
    let stream = service.events()?;
    let deadline = args.timeout.map(|t| Instant::now() + t);
    let mut seen = 0;

    loop {
        if args.count.is_some_and(|c| seen >= c) {
            return Ok(());
        }
        let remaining = deadline.map(|e| e.saturating_duration_since(Instant::now()));
        if remaining.is_some_and(|l| l.is_zero()) {
            return match args.count {
                None => Ok(()),
                Some(count) => Err(Failure::new(format!(
                    "timed out after {seen} of {count} events"
                ))),
            };
        }

        match stream.next(remaining.unwrap_or(POLL_INTERVAL).min(POLL_INTERVAL)) {
            // An idle stream writes nothing, so it would never see EPIPE.
            NextEvent::Timeout if is_stdout_closed() => return Err(Failure::OutputClosed),
            NextEvent::Timeout => {}
            NextEvent::Closed => {
                return Err(Failure::new(
                    "the daemon closed the stream; check `peermon status`",
                ));
            }
            NextEvent::Event(event) => {
                print(&event, args.json, output)?;
                output.out.flush()?;
                seen += 1;
            }
        }
    }
}

fn print(event: &Event, json: bool, output: &mut Output<'_>) -> Result<(), Failure> {
    if json {
        let line = serde_json::to_string(event).map_err(std::io::Error::from)?;
        return output.line(&line);
    }

    let node_label = |name: &str, id: &str| {
        format!(
            "{} ({})",
            sanitise(name),
            sanitise(id.get(..8).unwrap_or(id))
        )
    };
    let line = match event {
        Event::Member {
            name,
            id,
            state,
            incarnation,
            ..
        } => {
            let state = output.screen.paint(state.name(), state_style(*state));
            format!(
                "{} is {state}, incarnation {incarnation}",
                node_label(name, id)
            )
        }
        Event::Record {
            name,
            id,
            incarnation,
            sequence,
            ..
        } => {
            format!(
                "{} published new facts, version {incarnation}.{sequence}",
                node_label(name, id)
            )
        }
        Event::Lost { count } => format!("dropped {count} events: the reader is too slow"),
    };
    output.line(&format!("{} {line}", timestamp(event)))
}

/// Formats the time of an event as RFC 3339 in UTC. Dropped events use the current time.
fn timestamp(event: &Event) -> String {
    let time = match event {
        Event::Member { time_ms, .. } | Event::Record { time_ms, .. } => {
            OffsetDateTime::from_unix_timestamp_nanos(i128::from(*time_ms) * 1_000_000)
                .unwrap_or(OffsetDateTime::UNIX_EPOCH)
        }
        Event::Lost { .. } => OffsetDateTime::now_utc(),
    };
    let (hour, minute, second, milli) = time.to_hms_milli();
    format!(
        "{}T{hour:02}:{minute:02}:{second:02}.{milli:03}Z",
        time.date()
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::{Screen, capture};
    use crate::testing::FakeService;

    fn follow(args: &Args) -> (String, Result<(), Failure>) {
        let (out, _, result) = capture(Screen::PIPE, |o| {
            stream(args, &FakeService::five_nodes(), o)
        });
        (out, result)
    }

    #[test]
    fn prints_one_line_per_event() {
        let (out, result) = follow(&Args {
            count: Some(3),
            timeout: None,
            ..Args::default()
        });
        result.expect("three events");
        // The position of the `Lost` event is unspecified.
        for line in [
            "2023-11-14T22:13:20.123Z replay-idle (04040404) is down, incarnation 3\n",
            "2023-11-14T22:13:20.123Z replay-idle (04040404) published new facts, version 4.1\n",
        ] {
            assert!(out.contains(line), "{out}");
        }

        let (out, _) = follow(&Args {
            count: Some(1),
            timeout: None,
            json: true,
            ..Args::default()
        });
        assert!(serde_json::from_str::<Event>(&out).is_ok(), "{out}");
    }

    #[test]
    fn closed_stream_and_timeout_are_errors() {
        let (_, result) = follow(&Args {
            count: None,
            timeout: None,
            ..Args::default()
        });
        assert!(
            result
                .expect_err("the stream ended")
                .to_string()
                .starts_with("the daemon closed the stream")
        );

        let zero = Some(Duration::ZERO);
        assert!(
            follow(&Args {
                count: None,
                timeout: zero,
                ..Args::default()
            })
            .1
            .is_ok()
        );
        let (_, result) = follow(&Args {
            count: Some(9),
            timeout: zero,
            ..Args::default()
        });
        assert_eq!(
            result.expect_err("too few").to_string(),
            "timed out after 0 of 9 events"
        );
    }
}
