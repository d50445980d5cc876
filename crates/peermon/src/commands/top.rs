use crate::Failure;
use crate::cli::ConnectArgs;
use crate::connect::connect;
use crate::duration::parse_seconds;
use crate::output::{Output, seconds};
use crate::process;
use clap::ValueEnum;
use peermon_admin::api::Drain;
use peermon_alerts::api::CreateSilence;
use peermon_api::{Connection, ConnectionExt, Error};
use peermon_client::Target;
use peermon_jobs::api::CancelJobs;
use peermon_tui::{
    Action, ActionHandler, ColourDepth, Options, REFRESH_INTERVALS, ReportError, Theme,
};
use std::io::IsTerminal;
use std::path::Path;
use std::sync::Arc;

/// Monitor the cluster interactively
///
/// Press ? for key bindings. With --once, or if the output is not a terminal, prints the node list
/// and exits.
#[derive(clap::Args, Debug, Default)]
#[command(after_help = "\
Examples:
  peermon top
  peermon top --sort cpu
  peermon top --where 'cpu.busy > 90%' --by zone
  peermon top --map mem             # heat map of memory usage
  peermon top --once | head -20
  peermon top --json | jq .totals")]
pub(crate) struct Args {
    /// Sort by this column; prefix with - to reverse
    #[arg(long, value_name = "COLUMN", allow_hyphen_values = true)]
    sort: Option<String>,
    /// Filter by a condition, such as 'cpu.busy > 90%', or by part of the node name
    #[arg(long = "where", value_name = "EXPR")]
    condition: Option<String>,
    /// Group by zone, or by this label
    #[arg(long = "by", value_name = "LABEL")]
    group: Option<String>,
    /// Start in the map view, coloured by this column
    #[arg(long, value_name = "COLUMN", num_args = 0..=1, default_missing_value = "cpu")]
    map: Option<String>,
    /// Columns to show, such as cpu,mem,zone
    #[arg(long, value_name = "COLUMNS", value_delimiter = ',')]
    columns: Vec<String>,
    /// Colour theme
    #[arg(long, value_enum, default_value = "dark", value_name = "THEME")]
    theme: ThemeArg,
    /// Time between refreshes
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = parse_refresh)]
    interval: f64,
    /// Do not capture the mouse, so that text can be selected
    #[arg(long)]
    no_mouse: bool,
    /// Print the list once, as plain text
    #[arg(long)]
    once: bool,
    /// Print a JSON object once: totals, best, nodes, zones, in base units
    #[arg(long, conflicts_with = "once")]
    json: bool,
}

/// Line width of piped output.
const PIPE_COLUMNS: u16 = 120;

#[derive(ValueEnum, Clone, Copy, Debug, Default)]
enum ThemeArg {
    #[default]
    Dark,
    Light,
    Plain,
}

fn parse_refresh(text: &str) -> Result<f64, String> {
    let min = REFRESH_INTERVALS[0];
    let max = REFRESH_INTERVALS[REFRESH_INTERVALS.len() - 1];
    let seconds = Some(parse_seconds(text)?).filter(|s| (min..=max).contains(s));
    seconds.ok_or_else(|| format!("expected {min} to {max} seconds"))
}

pub(crate) fn run(
    args: &Args,
    connection: &ConnectArgs,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let client = connect(connection)?;
    let options = Options {
        endpoint: format!("the daemon at {}", client.target()),
        depth: ColourDepth::detect(|name| std::env::var(name).ok()),
        ..options(args)
    };

    if args.once || args.json || !output.screen.terminal {
        return print(args, &options, &client, output);
    }
    if !std::io::stdin().is_terminal() {
        return Err(Failure::new(
            "standard input is not a terminal; use `peermon top --once`",
        ));
    }

    output.out.flush()?;
    // A Unix socket implies a local daemon unless it is forwarded, which `read_details` detects.
    let read_details =
        matches!(client.target(), Target::Unix(_)).then(|| -> peermon_tui::ProcessInspector {
            Arc::new(|pid, seconds| process::read_details(Path::new("/proc"), pid, seconds))
        });
    let client: Arc<dyn Connection> = Arc::new(client);
    let daemon = Arc::clone(&client);
    let actions: ActionHandler = Arc::new(move |action| perform(&*daemon, action));
    peermon_tui::run(client, &options, !args.no_mouse, read_details, &actions).map_err(Failure::new)
}

/// Makes a change that the user has confirmed, and describes it.
fn perform(daemon: &dyn Connection, action: Action) -> Result<String, Error> {
    match action {
        Action::Silence {
            rule,
            node,
            duration,
            reason,
        } => {
            let view = daemon.call(&CreateSilence {
                matchers: rule
                    .map(|rule| peermon_model::Matchers::equal("alertname", &rule))
                    .unwrap_or_default(),
                nodes: node,
                duration: duration.into(),
                comment: reason,
                ..CreateSilence::default()
            })?;
            Ok(format!(
                "Silenced for {}. To undo, run: peermon alert silence remove {}.",
                seconds(duration.as_secs_f64()),
                view.silence.id
            ))
        }
        Action::Drain {
            node,
            duration,
            reason,
        } => {
            let names = daemon.call(&Drain {
                nodes: node,
                reason,
                seconds: duration.map(|duration| duration.as_secs_f64()),
                silence_seconds: None,
            })?;
            Ok(format!("Drained {}. Alerts continue.", names.join(", ")))
        }
        Action::Undrain(nodes) => Ok(super::drain::remove(&nodes, daemon)?.1),
        Action::CancelJob(id) => {
            let ids = vec![id.clone()];
            match daemon
                .call(&CancelJobs {
                    ids,
                    running: false,
                })?
                .cancelled
                .is_empty()
            {
                false => Ok(format!("Cancelled waiting job {id}.")),
                true => Err(Error::BadRequest(format!(
                    "job {id} is another user's, or no longer waits; see `peermon job {id}`"
                ))),
            }
        }
    }
}

fn options(args: &Args) -> Options {
    Options {
        theme: match args.theme {
            ThemeArg::Dark => Theme::Dark,
            ThemeArg::Light => Theme::Light,
            ThemeArg::Plain => Theme::Plain,
        },
        refresh: args.interval,
        sort: args.sort.clone(),
        filter: args.condition.clone(),
        group: args.group.clone(),
        map: args.map.clone(),
        columns: args.columns.clone(),
        ..Options::default()
    }
}

fn print(
    args: &Args,
    options: &Options,
    service: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let to_failure = |p: ReportError| match p {
        ReportError::Daemon(e) => e.into(),
        ReportError::Option(message) => Failure::new(message),
        ReportError::Filter(e) => Failure::new(format!("--where: {e}")),
    };
    if args.json {
        return output.json(&peermon_tui::report(service, options).map_err(to_failure)?);
    }

    let columns = output
        .screen
        .width
        .map_or(PIPE_COLUMNS, |w| w.min(500) as u16);
    let text = peermon_tui::render_text(service, options, columns).map_err(to_failure)?;
    Ok(output.out.write_all(text.as_bytes())?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::{Screen, capture};
    use crate::testing::{FakeService, check_text, terminal};

    fn once(args: &Args, screen: Screen) -> (String, Result<(), Failure>) {
        let (out, hints, result) = capture(screen, |o| {
            print(args, &options(args), &FakeService::five_nodes(), o)
        });
        assert_eq!(hints, "");
        (out, result)
    }

    #[test]
    fn once_is_plain_text() {
        check_text("top_pipe", &once(&Args::default(), Screen::PIPE).0);
        check_text("top_60", &once(&Args::default(), terminal(60)).0);
        let zones = Args {
            group: Some("room".into()),
            sort: Some("-mem".into()),
            ..Args::default()
        };
        check_text("top_group_80", &once(&zones, terminal(80)).0);
    }

    #[test]
    fn json_is_one_object() {
        let busy = Args {
            condition: Some("cpu.busy > 0.5%".into()),
            sort: Some("cpu".into()),
            json: true,
            ..Args::default()
        };
        let (out, result) = once(&busy, Screen::PIPE);
        result.expect("command succeeds");
        let v: serde_json::Value = serde_json::from_str(&out).expect("JSON");
        let names: Vec<_> = v["nodes"]
            .as_array()
            .expect("nodes")
            .iter()
            .filter_map(|n| n["name"].as_str())
            .collect();
        assert_eq!(names, ["replay-busy-with-a-long-name", "here-2", "here-1"]);
        assert_eq!(
            (&v["totals"]["up"], &v["totals"]["down"]),
            (&3.into(), &1.into())
        );
        assert_eq!(v["best"][0], "02".repeat(32));
    }

    #[test]
    fn invalid_options_are_reported() {
        for (args, expected) in [
            (
                Args {
                    sort: Some("speed".into()),
                    ..Args::default()
                },
                &["\"speed\"", "cpu, mem"][..],
            ),
            (
                Args {
                    map: Some("name".into()),
                    ..Args::default()
                },
                &["\"name\"", "heat map"],
            ),
            (
                Args {
                    columns: vec!["cpu".into(), "x".into()],
                    ..Args::default()
                },
                &["\"x\""],
            ),
            (
                Args {
                    condition: Some("cpu.bsuy > 1".into()),
                    ..Args::default()
                },
                &["--where: column 1", "^^^^^^^^", "cpu.busy"],
            ),
        ] {
            let message = once(&args, Screen::PIPE)
                .1
                .map_or_else(|e| e.to_string(), |()| String::new());
            assert!(
                expected.iter().all(|p| message.contains(p)),
                "{args:?}: {message}"
            );
        }
    }
}
