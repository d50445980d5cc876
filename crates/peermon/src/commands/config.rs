use super::settings;
use crate::Failure;
use crate::cli::AllowEmptyArg;
use crate::output::{Cell, Column, Output, Progress, Table};
use peermon_admin::api::{GetConfig, NodeConfig, SetConfig};
use peermon_api::{Connection, ConnectionExt};
use peermon_expr::nodeset;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Change options across the cluster at run time, or back up its settings
#[derive(clap::Args, Debug)]
#[command(long_about = long_about(), after_help = "\
Examples:
  peermon config list
  peermon config set labels.rack r1 --nodes 'node-[1-8]'
  peermon config set collector_periods.workloads 1m
  peermon config remove labels.rack
  peermon config export > settings.json")]
pub(crate) struct Args {
    /// Node name, node set or group [default: all, including nodes that join later]
    #[arg(short = 'w', long, value_name = "SET", global = true)]
    nodes: Option<String>,
    /// Print a JSON array: node, applied, error, values
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(clap::Subcommand, Debug)]
enum Action {
    /// Show the values in use and where they come from
    #[command(after_help = "Example:\n  peermon config list labels --nodes node-7")]
    List {
        /// Option or table [default: all]
        key: Option<String>,
        /// List all cluster settings as they are stored, including drains, rules and sources
        #[arg(long, conflicts_with = "key")]
        raw: bool,
        /// List the settings that have secrets, and the nodes that can read them
        #[arg(long, conflicts_with_all = ["key", "raw"])]
        secrets: bool,
    },
    /// Validate and set a value, then wait for the nodes to apply it
    #[command(after_help = "Example:\n  peermon config set without_collectors fans,workloads")]
    Set {
        /// Option
        key: String,
        /// Value; separate list items with commas
        value: String,
    },
    /// Return to the local configuration
    #[command(after_help = "Example:\n  peermon config remove log.level")]
    Remove {
        /// Option
        key: String,
    },
    /// Print all cluster settings as a JSON object of values by key
    ///
    /// They include drains, alert rules and sources, but not membership. Use it for backups, and to
    /// carry settings over to a new root secret. The secrets that this node can read are in clear text.
    #[command(after_help = "Example:\n  peermon config export > settings.json")]
    Export,
    /// Write the cluster settings in a file from `export`
    #[command(
        after_help = "Examples:\n  peermon config import settings.json\n  peermon config import backup.json --prune --dry-run"
    )]
    Import {
        /// JSON object of values by key; a null value deletes a setting
        file: PathBuf,
        /// Also delete all other settings, which restores the state that was exported
        #[arg(long)]
        prune: bool,
        #[command(flatten)]
        allow_empty: AllowEmptyArg,
        /// Only list what would change
        #[arg(long)]
        dry_run: bool,
    },
}

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Time to wait for confirmations. Replication continues afterwards.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) fn run(
    args: &Args,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let (key, value) = match &args.action {
        None => return get(args, None, daemon, output),
        Some(Action::List {
            key,
            raw: false,
            secrets: false,
        }) => return get(args, key.clone(), daemon, output),
        Some(Action::List { .. } | Action::Export | Action::Import { .. })
            if args.nodes.is_some() =>
        {
            return Err(Failure::new(
                "the stored settings are the same on all nodes; omit --nodes",
            ));
        }
        Some(Action::List { secrets: true, .. }) => {
            return settings::list_secrets(args.json, daemon, output);
        }
        Some(Action::List { .. }) => return settings::list(args.json, daemon, output),
        Some(Action::Export) => return settings::export(daemon, output),
        Some(Action::Import {
            file,
            prune,
            allow_empty,
            dry_run,
        }) => {
            let request = peermon_admin::api::ImportSettings {
                settings: settings::read(file)?,
                prune: *prune,
                dry_run: *dry_run,
            };
            if *prune && request.settings.values().all(serde_json::Value::is_null) {
                allow_empty.permit(file.display(), "settings")?;
            }
            return settings::import(&request, args.json, daemon, output);
        }
        Some(Action::Set { key, value }) => (key.clone(), Some(value.clone())),
        Some(Action::Remove { key }) => (key.clone(), None),
    };

    let adds_workstations = key == "labels.ephemeral" && value.as_deref() == Some("true");
    daemon.call(&SetConfig {
        key: key.clone(),
        value,
        nodes: args.nodes.clone(),
    })?;
    let request = GetConfig {
        key: Some(key),
        nodes: args.nodes.clone(),
    };
    let configs = wait_until_applied(&request, daemon, output)?;
    if args.json {
        output.json(&configs)?;
    } else {
        output.line(&format!(
            "Applied on {} of {} nodes.",
            applied(&configs),
            configs.len()
        ))?;
        report_pending(&configs, output)?;
    }
    if adds_workstations {
        let nodes = configs.iter().map(|config| config.node.clone()).collect();
        settings::warn_of_kept_secrets(&nodes, daemon, output)?;
    }

    if configs
        .iter()
        .flat_map(|config| &config.values)
        .any(|value| value.error.is_some())
    {
        return Err(Failure::new(
            "some nodes refused the value; change it or run `peermon config remove`",
        ));
    }
    Ok(())
}

fn long_about() -> String {
    format!(
        "Change options across the cluster at run time, or back up its settings\n\n\
         The options are {}. A value that is set here takes precedence over the local \
         configuration. Nodes that are offline apply it when they return.",
        peermon_agent::config::cluster_keys().join(", ")
    )
}

fn get(
    args: &Args,
    key: Option<String>,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let configs = daemon.call(&GetConfig {
        key,
        nodes: args.nodes.clone(),
    })?;
    if args.json {
        return output.json(&configs);
    }

    let mut groups = BTreeMap::<_, Vec<&str>>::new();
    for config in &configs {
        for value in &config.values {
            groups
                .entry((&value.key, &value.value, &value.source))
                .or_default()
                .push(&config.node);
        }
    }
    if groups.is_empty() {
        report_pending(&configs, output)?;
        return Err(Failure::new(
            "no node has a value for that option; see `peermon config --help`",
        ));
    }

    let mut table = Table::new(&[
        Column::text("OPTION", 255),
        Column::text("VALUE", 255).shrinks_to(20),
        Column::text("SOURCE", 255),
        Column::text("NODES", 255).wraps_to(20),
    ]);
    for ((key, value, source), nodes) in groups {
        table.row(vec![
            Cell::new(key),
            Cell::new(if value.is_empty() { "(none)" } else { value }),
            Cell::new(source),
            Cell::new(nodeset::fold(nodes).text),
        ]);
    }
    table.print(output.out, output.screen)?;
    report_pending(&configs, output)
}

/// Polls until every node has applied the change or reported an error, or the time is up.
fn wait_until_applied(
    request: &GetConfig,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<Vec<NodeConfig>, Failure> {
    let started = Instant::now();
    let mut progress = Progress::new(true);
    loop {
        std::thread::sleep(POLL_INTERVAL);
        let configs = match daemon.call(request) {
            // Changing a label can empty the group that selected the nodes.
            Err(peermon_api::Error::NotFound(_)) => daemon.call(&GetConfig {
                nodes: None,
                ..request.clone()
            })?,
            result => result?,
        };
        if configs
            .iter()
            .all(|config| config.applied || config.error.is_some())
            || started.elapsed() > APPLY_TIMEOUT
        {
            progress.hide(output)?;
            return Ok(configs);
        }
        progress.show(applied(&configs), configs.len(), "nodes", output)?;
    }
}

fn applied(configs: &[NodeConfig]) -> usize {
    configs.iter().filter(|config| config.applied).count()
}

fn report_pending(configs: &[NodeConfig], output: &mut Output<'_>) -> Result<(), Failure> {
    let mut groups = BTreeMap::<_, Vec<&str>>::new();
    for config in configs.iter().filter(|config| !config.applied) {
        let reason = config
            .error
            .as_deref()
            .unwrap_or("the latest settings have not arrived");
        groups.entry(reason).or_default().push(&config.node);
    }

    output.out.flush()?;
    for (reason, nodes) in groups {
        output.hint(&format!(
            "Not confirmed on {}: {}",
            nodeset::fold(nodes).text,
            crate::output::sanitise(reason)
        ))?;
    }
    Ok(())
}
