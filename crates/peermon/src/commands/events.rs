use super::audit;
use super::nodes::state_style;
use crate::Failure;
use crate::cli::{PeriodArgs, StopArgs};
use crate::clock::format_time;
use crate::output::{Cell, Column, Output, Table, sanitise};
use crate::stored::{ScopeArgs, warn_unanswered};
use crate::subscription::is_stdout_closed;
use clap::ArgGroup;
use peermon_api::history::StoredEventsQuery;
use peermon_api::{Connection, ConnectionExt, Event, Next, WatchEvents};
use peermon_client::Client;
use peermon_history::api::{COPY_FROM, REPORTED_BY};
use peermon_model::Timestamp;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// List past events and administrative actions, or stream changes of membership
///
/// Times are local, and the default period is the last day.
#[derive(clap::Args, Debug, Default)]
#[command(group = ArgGroup::new("stored").multiple(true))]
#[command(mut_group("stored", |g| g.args(["until", "nodes", "source", "kind", "limit", "audit"])))]
#[command(mut_group("StopArgs", |g| g.requires("follow").conflicts_with_all(["start", "stored"])))]
#[command(after_help = "\
Examples:
  peermon events
  peermon events --since 2d --kind member.down
  peermon events --since 'yesterday 22:00' --nodes node-7
  peermon events --audit              # who changed what
  peermon events -f -n 1 --timeout 1m # wait up to a minute for a change
  peermon events --follow --json | jq -c 'select(.state == \"down\")'")]
pub(crate) struct Args {
    #[command(flatten)]
    period: PeriodArgs,
    #[command(flatten)]
    scope: ScopeArgs,
    /// List stored events whose kind starts with this, such as member or alert.firing
    #[arg(long)]
    kind: Option<String>,
    /// List at most this many of the newest stored events [default: 1000, or 50 with --audit]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    limit: Option<u32>,
    /// List the signed log of administrative actions, of which every member keeps the last 1,000
    #[arg(long, conflicts_with_all = ["nodes", "source", "kind"])]
    audit: bool,
    /// Print a line, with the time in UTC, whenever a node joins, stops or fails
    #[arg(long, short, conflicts_with_all = ["start", "stored"])]
    follow: bool,
    #[command(flatten)]
    stop: StopArgs,
    /// Print JSON Lines; with --audit, an array: time, author, action, detail
    #[arg(long)]
    json: bool,
}

const PERIOD_DEFAULT_SECONDS: f64 = 86_400.0;
/// How often an idle stream checks for a closed pipe.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) fn run(args: &Args, client: &Client, output: &mut Output<'_>) -> Result<(), Failure> {
    if args.audit {
        audit::run(args.period, args.limit, args.json, client, output)
    } else if args.follow {
        stream(args, client, output)
    } else {
        list_stored(args, client, output)
    }
}

fn list_stored(args: &Args, client: &Client, output: &mut Output<'_>) -> Result<(), Failure> {
    let query = StoredEventsQuery {
        kind: args.kind.clone().unwrap_or_default(),
        nodes: args.scope.nodes.set.clone(),
        source: args.scope.source,
        from: args.period.start.since,
        to: args.period.end(),
        last: args.period.start.last_or(PERIOD_DEFAULT_SECONDS),
        limit: args.limit,
        brief: !args.json,
        ..StoredEventsQuery::default()
    };
    let stored = client.call(&query)?;

    if stored.events.is_empty() {
        output.hint("No events match in this period.")?;
        suggest_kinds(query, client, output)?;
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
            Column::text("FROM", 120),
            Column::text("MESSAGE", 250).wraps_to(20),
        ]);
        for event in stored.events {
            let time = format_time(event.time).replace(' ', "T");
            let reporter = event.data[REPORTED_BY].as_str().unwrap_or(&event.node);
            let from = match event.data[COPY_FROM].as_str() {
                Some(holder) => format!("{reporter} via {holder}"),
                None => reporter.into(),
            };
            table.row(
                [time, event.node, event.kind, from, event.message]
                    .map(Cell::new)
                    .into(),
            );
        }
        table.print(output.out, output.screen)?;
    }

    if stored.truncated {
        output.hint("Older events were omitted; use --limit, --until or --kind to see them.")?;
    }
    warn_unanswered(&stored.unanswered, output)
}

/// Names the kinds that the period has, after a search for another kind found nothing.
fn suggest_kinds(
    query: StoredEventsQuery,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    if query.kind.is_empty() {
        return Ok(());
    }
    let all = client.call(&StoredEventsQuery {
        kind: String::new(),
        limit: None,
        brief: true,
        ..query
    });
    // The answer itself has been given, so a failure here is not an error.
    let events = all.unwrap_or_default().events;
    let kinds = BTreeSet::from_iter(events.into_iter().map(|event| event.kind));
    let mut hint = "--kind is the start of a kind, such as member or member.down.".to_string();
    if !kinds.is_empty() {
        hint += &format!(" The period has {}.", Vec::from_iter(kinds).join(", "));
    }
    output.hint(&sanitise(&hint))
}

fn stream(args: &Args, service: &dyn Connection, output: &mut Output<'_>) -> Result<(), Failure> {
    let mut stream = service.subscribe(&WatchEvents {})?;
    let deadline = args.stop.deadline();
    let mut seen = 0;

    loop {
        if args.stop.count.is_some_and(|c| seen >= c) {
            return Ok(());
        }
        let remaining = deadline.map(|e| e.saturating_duration_since(Instant::now()));
        if remaining.is_some_and(|l| l.is_zero()) {
            return args.stop.timed_out(seen, "events");
        }

        match stream.next_timeout(remaining.unwrap_or(POLL_INTERVAL).min(POLL_INTERVAL)) {
            // An idle stream writes nothing, so it would never see EPIPE.
            Ok(Next::Timeout) if is_stdout_closed() => return Err(Failure::OutputClosed),
            Ok(Next::Timeout) => {}
            Ok(Next::Closed) | Err(_) => {
                return Err(Failure::new(
                    "the daemon closed the stream; check `peermon status`",
                ));
            }
            Ok(Next::Item(event)) => {
                print(&event, args.json, output)?;
                output.out.flush()?;
                seen += 1;
            }
        }
    }
}

fn print(event: &Event, json: bool, output: &mut Output<'_>) -> Result<(), Failure> {
    if json {
        return output.json_line(event);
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
            Timestamp::from_millis(*time_ms as i64)
        }
        Event::Lost { .. } => peermon_runtime::now(),
    };
    let time = jiff::Timestamp::from_microsecond(time.0).unwrap_or_default();
    format!("{time:.3}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::{Screen, capture};
    use crate::testing::FakeService;

    fn follow(
        count: Option<usize>,
        timeout: Option<Duration>,
        json: bool,
    ) -> (String, Result<(), Failure>) {
        let args = &Args {
            stop: StopArgs { count, timeout },
            json,
            ..Args::default()
        };
        let (out, _, result) = capture(Screen::PIPE, |o| {
            stream(args, &FakeService::five_nodes(), o)
        });
        (out, result)
    }

    #[test]
    fn prints_one_line_per_event() {
        let (out, result) = follow(Some(3), None, false);
        result.expect("three events");
        // The position of the `Lost` event is unspecified.
        for line in [
            "2023-11-14T22:13:20.123Z replay-idle (04040404) is down, incarnation 3\n",
            "2023-11-14T22:13:20.123Z replay-idle (04040404) published new facts, version 4.1\n",
        ] {
            assert!(out.contains(line), "{out}");
        }

        let (out, _) = follow(Some(1), None, true);
        assert!(serde_json::from_str::<Event>(&out).is_ok(), "{out}");
    }

    #[test]
    fn closed_stream_and_timeout_are_errors() {
        let (_, result) = follow(None, None, false);
        assert!(
            result
                .expect_err("the stream ended")
                .to_string()
                .starts_with("the daemon closed the stream")
        );

        let zero = Some(Duration::ZERO);
        assert!(follow(None, zero, false).1.is_ok());
        let (_, result) = follow(Some(9), zero, false);
        assert_eq!(
            result.expect_err("too few").to_string(),
            "timed out after 0 of 9 events"
        );
    }
}
