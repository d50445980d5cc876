//! `peermon source`.

mod targets;

use crate::cli::{ConnectArgs, parse_pair};
use crate::connect::{connect, local_node};
use crate::output::{Cell, Column, Output, Table, sanitise, series_name};
use crate::{Failure, signals};
use owo_colors::Style;
use peermon_api::ConnectionExt;
use peermon_model::input::{self, InputError};
use peermon_model::names::NODE_JOB;
use peermon_model::units;
use peermon_sources::api::{
    AddSource, ListSources, RemoveSource, SourceDefinition, SourceState, SourceTest, SourceView,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// How often a test checks for Ctrl-C.
const SIGNAL_INTERVAL: Duration = Duration::from_millis(50);

/// Take in metrics from switches, scripts, applications and other monitors
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon source test prometheus http://db1:9187/metrics
  peermon source add prometheus http://db1:9187/metrics
  peermon source list
  peermon source targets")]
pub(crate) struct Args {
    #[command(subcommand)]
    action: Option<Action>,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
}

#[derive(clap::Subcommand, Debug)]
enum Action {
    /// Add a source to the cluster settings; one node polls each target, and another takes over
    #[command(after_help = "\
Examples:
  peermon source add http https://www.example.org/ --set contains=Welcome
  peermon source add prometheus http://localhost:9400/metrics --each
  peermon source add prometheus http://db1:9187/metrics --set 'drop=[\"go_*\"]'
  peermon source add prometheus 'http://web[1-3]:9113/metrics' --name web
  peermon source add statsd")]
    Add {
        #[command(flatten)]
        definition: Definition,
        /// Node name, node set or group that may run the source [default: all, but ephemeral nodes get no
        /// secrets]
        #[arg(long, short = 'w', value_name = "SET")]
        nodes: Option<String>,
        /// Run on each of those nodes instead of one
        #[arg(long)]
        each: bool,
        /// Replace a source with the same name
        #[arg(long)]
        replace: bool,
    },
    /// Another name for `peermon import`
    #[command(hide = true)]
    Apply(Box<peermon_import::Args>),
    /// List the sources of all nodes with their state and last error
    #[command(after_help = "Examples:\n  peermon source list --json")]
    List,
    /// Remove a source from the cluster settings
    #[command(after_help = "Examples:\n  peermon source remove db1")]
    Remove {
        /// Source name
        name: String,
    },
    /// Run a source once in this process, and print its samples or its error
    ///
    /// A listener receives until the timeout. No daemon is needed.
    #[command(after_help = "\
Examples:
  peermon source test nagios '/usr/lib/nagios/plugins/check_load -w 8 -c 16'
  peermon source test statsd --timeout 30s")]
    Test(Definition),
    Targets(targets::Args),
}

#[derive(clap::Args, Debug)]
struct Definition {
    #[arg(help = format!("Kind of source: {}", kind_names()), value_parser = parse_kind)]
    kind: String,
    /// Address, URL, directory or command; prometheus, http, tcp and snmp take several
    #[arg(value_name = "TARGET")]
    targets: Vec<String>,
    /// Name of the source [default: --job, or the polled host]
    #[arg(long)]
    name: Option<String>,
    /// The job label of its series [default: the name]
    #[arg(long)]
    job: Option<String>,
    /// Time between polls [default: 30s]
    #[arg(long, value_name = "DURATION", value_parser = check_duration)]
    interval: Option<String>,
    /// Time limit of one poll [default: 10s, or the interval if shorter]
    #[arg(long, value_name = "DURATION", value_parser = check_duration)]
    timeout: Option<String>,
    /// Set any other key of a source; the value is TOML or plain text
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_pair)]
    set: Vec<(String, String)>,
}

pub(crate) fn run(
    args: Args,
    connection: &ConnectArgs,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    match args.action.unwrap_or(Action::List) {
        Action::Add {
            definition,
            nodes,
            each,
            replace,
        } => {
            let mut source = definition.parse()?;
            if nodes.is_some() && source.nodes.is_some() {
                let error = InputError::RepeatedKey("nodes".into());
                return Err(Failure::new(format!("--set: {error}")));
            }
            (source.nodes, source.each) = (nodes.or(source.nodes), each || source.each);
            let is_placed = source.each || source.nodes.is_some();
            let client = connect(connection)?;
            if source.home.is_none() && source.options.contains_key("file_sd_configs") {
                source.home = Some(local_node(&client)?);
            }
            let view = client.call(&AddSource { source, replace })?;
            if !is_placed && view.interval.is_some() && is_loopback(&view.target) {
                output.hint(
                    "warning: one node of the cluster will poll its own loopback address; add the \
                     source again with --replace and --each or --nodes",
                )?;
            }
            if !is_placed && view.kind == "snmp" && !is_loopback(&view.target) {
                output.hint(
                    "Any node may poll it. If the device answers only some, add the source again \
                     with --replace and --nodes.",
                )?;
            }
            if view.name == NODE_JOB {
                output.hint(
                    "warning: the nodes' own metrics also have job=\"node\", so a query counts a \
                     machine twice if this source scrapes its node_exporter; remove the source, or \
                     add it with another --name",
                )?;
            }
            if let Some(warning) = &view.error {
                output.hint(&sanitise(&format!("warning: {warning}")))?;
            }
            let key = format!("{}{}", peermon_api::statement::SOURCE_PREFIX, view.name);
            for audience in
                peermon_import::audiences::describe_audiences(&client, |other| other == key)?
            {
                output.hint(&audience)?;
            }
            if args.json {
                return output.json(&view);
            }
            output.line(&format!("Added source {}.", view.name))?;
            output.hint("`peermon source list` shows where it runs and whether it works.")
        }
        Action::Apply(file) => peermon_import::run(&file, &connect(connection)?, output),
        Action::Remove { name } => {
            connect(connection)?.call(&RemoveSource { name: name.clone() })?;
            let text = format!("Removed source {name}.");
            output.result(args.json, &serde_json::json!({ "removed": name }), &text)
        }
        Action::List => {
            let list = connect(connection)?.call(&ListSources {})?;
            print_list(&list.sources, args.json, output)?;
            list.unanswered.iter().try_for_each(|(node, error)| {
                output.hint(&sanitise(&format!("{node} did not answer: {error}")))
            })
        }
        Action::Targets(target) => targets::run(&target, args.json, &connect(connection)?, output),
        Action::Test(definition) => {
            let test = test(definition.parse()?, output)?;
            if args.json {
                output.json(&test)?;
            } else {
                print_test(&test, output)?;
            }
            test.error.map_or(Ok(()), |error| Err(Failure::new(error)))
        }
    }
}

impl Definition {
    fn parse(self) -> Result<SourceDefinition, Failure> {
        let mut targets = self.targets.into_iter();
        let flags = [
            ("kind", Some(self.kind)),
            ("target", targets.next()),
            ("name", self.name),
            ("job", self.job),
            ("interval", self.interval),
            ("timeout", self.timeout),
        ];
        let flags = flags.into_iter();
        let mut fields = Vec::from_iter(flags.filter_map(|(key, text)| Some((key, text?.into()))));
        if targets.len() > 0 {
            fields.push(("targets", serde_json::Value::from_iter(targets)));
        }
        fields.extend(
            self.set
                .iter()
                .map(|(key, text)| (key.as_str(), parse_value(text))),
        );

        let fields = input::unique(fields).map_err(|e| Failure::new(format!("--set: {e}")))?;
        let table = serde_json::Value::from_iter(fields);
        serde_json::from_value(table).map_err(|e| Failure::new(format!("invalid --set: {e}")))
    }
}

fn kind_names() -> String {
    Vec::from_iter(peermon_sources::kinds()).join(", ")
}

/// Replaces clap's check, which would suggest a kind that only looks similar: nagios for nginx.
fn parse_kind(text: &str) -> Result<String, String> {
    if peermon_sources::kinds().any(|kind| kind == text) {
        return Ok(text.into());
    }
    Err(format!(
        "the kinds are {}. For an application such as nginx or PostgreSQL, run its Prometheus \
         exporter and add that with the kind prometheus",
        kind_names()
    ))
}

/// Keeps the text of a valid duration, as it would be written in a configuration file.
fn check_duration(text: &str) -> Result<String, units::ParseError> {
    units::parse_duration(text).map(|_| text.into())
}

/// Returns whether a URL or `HOST:PORT` means a different machine on each node.
fn is_loopback(target: &str) -> bool {
    peermon_outbound::host_in(target).is_some_and(|host| peermon_outbound::is_loopback(&host))
}

/// Parses the value of `--set`. Text that TOML would alter, such as the password `0x1F`, is kept.
fn parse_value(text: &str) -> serde_json::Value {
    let parsed = toml::from_str::<BTreeMap<String, serde_json::Value>>(&format!("v={text}"));
    let value = parsed.ok().and_then(|mut table| table.remove("v"));
    let is_delimited = text.trim_start().starts_with(['"', '\'', '[', '{']);
    match value {
        Some(value) if is_delimited || value.to_string().as_str() == text => value,
        _ => text.into(),
    }
}

/// Runs a source once. A signal ends the test and kills its command.
fn test(definition: SourceDefinition, output: &mut Output<'_>) -> Result<SourceTest, Failure> {
    let failure = |error| Failure::new(format!("cannot start the test: {error}"));
    let stop = Arc::new(AtomicBool::new(false));
    for signal in signals::termination_signals() {
        signal_hook::flag::register(signal, Arc::clone(&stop)).map_err(failure)?;
    }
    let interrupted = async {
        while !stop.load(Ordering::Relaxed) {
            tokio::time::sleep(SIGNAL_INTERVAL).await;
        }
    };

    let trial = peermon_sources::Trial::new(definition, "localhost")
        .map_err(|error| Failure::new(error.to_string()))?;
    if let Some((address, time)) = trial.listens() {
        output.hint(&format!("Listening on {address} for {time:?} ..."))?;
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let runtime = runtime.map_err(failure)?;
    let test = runtime.block_on(trial.run(interrupted));
    runtime.shutdown_background();
    Ok(test)
}

fn print_test(test: &SourceTest, output: &mut Output<'_>) -> Result<(), Failure> {
    let mut table = Table::new(&[
        Column::text("TARGET", 200),
        Column::text("SERIES", 255).folds_to(48),
        Column::number("VALUE", 255),
        Column::text("KIND", 30),
    ]);
    for sample in &test.samples {
        table.row(vec![
            Cell::new(&sample.target),
            Cell::new(series_name(&sample.metric, &sample.labels)),
            Cell::new(units::format(sample.unit, sample.value)),
            Cell::new(sample.kind.name()),
        ]);
    }
    if !test.samples.is_empty() {
        table.print(output.out, output.screen)?;
    } else if test.error.is_none() {
        output.hint("No samples.")?;
    }

    for (target, facts) in &test.facts {
        for (name, value) in facts {
            output.line(&sanitise(&format!("{target} {name}: {value}")))?;
        }
    }
    for event in &test.events {
        output.line(&sanitise(&format!(
            "{} {}: {}",
            event.node, event.kind, event.message
        )))?;
    }
    test.warnings
        .iter()
        .try_for_each(|text| output.hint(&sanitise(&format!("warning: {text}"))))
}

fn print_list(views: &[SourceView], json: bool, output: &mut Output<'_>) -> Result<(), Failure> {
    let mut table = Table::new(&[
        Column::text("NAME", 255),
        Column::text("KIND", 100),
        Column::text("READS", 60).shrinks_to(16),
        Column::text("NODE", 200),
        Column::number("INTERVAL", 30),
        Column::number("TARGETS", 70),
        Column::number("SERIES", 80),
        Column::text("STATE", 255),
        Column::text("ERROR", 255).wraps_to(24),
    ]);
    for view in views {
        let style = match view.state {
            SourceState::Pending => Style::new().dimmed(),
            SourceState::Ok => Style::new().green(),
            SourceState::Warning => Style::new().yellow(),
            SourceState::Failed => Style::new().red(),
        };
        table.row(vec![
            Cell::new(&view.name),
            Cell::new(&view.kind),
            Cell::new(&view.target),
            Cell::optional(view.node.clone(), String::from),
            Cell::optional(view.interval, units::seconds),
            Cell::new(view.targets.to_string()),
            Cell::new(view.series.to_string()),
            Cell::new(view.state.name()).styled(style),
            Cell::new(view.error.as_deref().unwrap_or_default()),
        ]);
    }
    output.list(
        json,
        views,
        table,
        "No sources. See `peermon source add --help`.",
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn loopback_targets_are_recognised() {
        for target in ["http://localhost/a", "127.0.0.1:161", "https://[::1]:8443/"] {
            assert!(is_loopback(target), "{target}");
        }
        for target in ["http://db1/localhost", "localhost2:22", "raid", ""] {
            assert!(!is_loopback(target), "{target}");
        }
    }

    #[test]
    fn values_are_toml_unless_that_alters_them() {
        assert_eq!(parse_value("200"), json!(200));
        assert_eq!(parse_value("true"), json!(true));
        assert_eq!(parse_value("['a']"), json!(["a"]));
        assert_eq!(parse_value(r#""a\n""#), json!("a\n"));
        for text in [
            "0x1F",
            "1e5",
            "1.10",
            "+7",
            "2026-01-01",
            "7#a",
            "nan",
            "[a",
        ] {
            assert_eq!(parse_value(text), json!(text));
        }
    }
}
