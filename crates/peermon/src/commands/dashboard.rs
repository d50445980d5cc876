use crate::Failure;
use crate::cli::ConnectArgs;
use crate::connect::connect;
use crate::output::{self, Cell, Column, Output, Table};
use peermon_api::ConnectionExt;
use peermon_dashboards::api::{
    DashboardSummary, GetDashboard, ListDashboards, RemoveDashboard, SaveDashboard,
};
use peermon_dashboards::{Imported, Panel, name_from};
use std::io::Read;
use std::path::{Path, PathBuf};

/// Several times the largest public Grafana dashboards.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// List, import, export or remove dashboards
///
/// Every node has the saved dashboards, and its web UI shows each at /#/dashboards/NAME.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon dashboard import node-exporter-full.json
  peermon dashboard list
  peermon dashboard export web > web.json")]
pub(crate) struct Args {
    #[command(subcommand)]
    action: Option<Action>,
    /// Print JSON: name, title, panels, author, updated, revision and bytes, or what was imported
    #[arg(long, global = true)]
    json: bool,
}

#[derive(clap::Subcommand, Debug)]
enum Action {
    /// List the saved dashboards
    #[command(after_help = "Examples:\n  peermon dashboard list --json")]
    List,
    /// Save a dashboard from Grafana or from `export`, or update the one with its name and title
    #[command(
        visible_alias = "add",
        after_help = "\
Examples:
  peermon dashboard import 1860_rev41.json --name hosts
  peermon dashboard import web.json --dry-run"
    )]
    Import(ImportArgs),
    /// Print a dashboard as JSON
    #[command(after_help = "Examples:\n  peermon dashboard export web > web.json")]
    Export {
        /// Name of the dashboard
        name: String,
    },
    /// Remove a dashboard from every node
    #[command(after_help = "Examples:\n  peermon dashboard remove web")]
    Remove {
        /// Name of the dashboard
        name: String,
    },
}

#[derive(clap::Args, Debug)]
struct ImportArgs {
    /// JSON file, or - for standard input
    file: PathBuf,
    /// Name in the dashboard's URL [default: from the file's name]
    #[arg(long)]
    name: Option<String>,
    /// Also replace a dashboard that has this name and another title
    #[arg(long)]
    replace: bool,
    /// Check the file and print what cannot be shown, without a daemon
    #[arg(long)]
    dry_run: bool,
}

pub(crate) fn run(
    args: Args,
    connection: &ConnectArgs,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    match args.action.unwrap_or(Action::List) {
        Action::List => {
            let dashboards = connect(connection)?.call(&ListDashboards {})?;
            print_list(&dashboards, args.json, output)
        }
        Action::Import(import_args) => import(import_args, args.json, connection, output),
        Action::Export { name } => {
            output.json(&connect(connection)?.call(&GetDashboard { name })?.dashboard)
        }
        Action::Remove { name } => {
            let removed = connect(connection)?.call(&RemoveDashboard { name })?;
            let text = format!("Removed the dashboard {}.", removed.name);
            output.result(args.json, &removed, &text)
        }
    }
}

fn import(
    args: ImportArgs,
    json: bool,
    connection: &ConnectArgs,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let Imported {
        dashboard,
        unsupported,
    } = peermon_dashboards::import(&read(&args.file)?)
        .map_err(|e| Failure::new(format!("cannot import {}: {e}", args.file.display())))?;
    let name = args.name.unwrap_or_else(|| {
        let stem = args.file.file_stem().unwrap_or_default().to_string_lossy();
        let from_file = Some(name_from(&stem)).filter(|name| !name.is_empty());
        from_file.unwrap_or_else(|| name_from(&dashboard.title))
    });
    let title = dashboard.title.clone();
    let panels = dashboard.panels().count();
    let can_show = |panel: &Panel| panel.unsupported.is_empty();
    if !dashboard.panels().any(can_show) && !unsupported.is_empty() {
        let problems: Vec<_> = unsupported.into_iter().map(|item| item.problem).collect();
        return Err(Failure::new(format!(
            "no panel of {title:?} can be shown ({}); use Grafana for it",
            problems.join("; ")
        )));
    }

    let outcome = if args.dry_run {
        "Checked"
    } else {
        let daemon = connect(connection)?;
        let existing = daemon.call(&ListDashboards {})?;
        let existing = existing.into_iter().find(|other| other.name == name);
        if let Some(other) = existing
            .as_ref()
            .filter(|other| other.title != title && !args.replace)
        {
            return Err(Failure::new(format!(
                "the dashboard {name} is {:?}, not {title:?}; choose another --name, or add --replace",
                other.title
            )));
        }
        daemon.call(&SaveDashboard {
            name: name.clone(),
            dashboard,
            replaces: None,
        })?;
        if existing.is_some() {
            "Replaced"
        } else {
            "Saved"
        }
    };

    if json {
        return output.json(&serde_json::json!({
            "name": name,
            "title": title,
            "panels": panels,
            "outcome": outcome.to_lowercase(),
            "unsupported": unsupported,
        }));
    }
    output.line(&format!(
        "{outcome} the dashboard {name}: {title} (panels: {panels})."
    ))?;
    for group in unsupported.chunk_by(|a, b| a.hides_numbers == b.hides_numbers) {
        output.line(if group[0].hides_numbers {
            "Panels that show a reason in place of numbers:"
        } else {
            "Not shown as in the file:"
        })?;
        for item in group {
            output.line(&format!("  {} ({})", item.problem, item.places.join(", ")))?;
        }
    }
    if args.dry_run {
        return Ok(());
    }
    output.hint(&format!(
        "Open /#/dashboards/{name} in the web UI of any node."
    ))
}

fn read(path: &Path) -> Result<String, Failure> {
    let failure = |cause: &dyn std::fmt::Display| {
        Failure::new(format!(
            "cannot read {}: {cause}; give the path of a dashboard's JSON file",
            path.display()
        ))
    };
    let input: Box<dyn Read> = if path == Path::new("-") {
        Box::new(std::io::stdin())
    } else {
        Box::new(std::fs::File::open(path).map_err(|e| failure(&e))?)
    };
    peermon_model::text::read(input, FILE_BYTES_MAX).map_err(|e| failure(&e))
}

fn print_list(
    dashboards: &[DashboardSummary],
    json: bool,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let now = peermon_runtime::now().as_seconds();
    let mut table = Table::new(&[
        Column::text("NAME", 255),
        Column::text("TITLE", 250),
        Column::number("PANELS", 200),
        Column::number("SIZE", 180),
        Column::text("AUTHOR", 220),
        Column::text("SAVED", 190),
    ]);
    for dashboard in dashboards {
        let age = (now - dashboard.updated).max(0.0);
        table.row(vec![
            Cell::new(&dashboard.name),
            Cell::new(&dashboard.title),
            Cell::new(dashboard.panels.to_string()),
            Cell::new(format!("{} KiB", dashboard.bytes.div_ceil(1024))),
            Cell::new(&dashboard.author),
            Cell::new(format!("{} ago", output::seconds(age))),
        ]);
    }
    output.list(
        json,
        dashboards,
        table,
        "No saved dashboards. Add a chart in the web UI's Explorer, or run `peermon dashboard \
         import FILE`.",
    )
}
