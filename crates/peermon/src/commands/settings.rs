use crate::Failure;
use crate::output::{Cell, Column, Output, Table};
use peermon_admin::api::{ImportSettings, ListSettings};
use peermon_api::{Connection, ConnectionExt};
use std::path::PathBuf;

/// List, export or import the raw cluster settings
///
/// Commands such as `config`, `drain` and `alert` validate and write these settings. Use this one
/// for backups, and to carry settings over to a new root secret. Membership is not included.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon settings --json > settings.json
  peermon settings --import settings.json")]
pub(crate) struct Args {
    /// Write the settings in a JSON object; a null value deletes one
    #[arg(long, value_name = "FILE", conflicts_with = "json")]
    import: Option<PathBuf>,
    /// Print a JSON object of values by key
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(
    args: &Args,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    if let Some(path) = &args.import {
        let settings = std::fs::read(path)
            .and_then(|bytes| Ok(serde_json::from_slice(&bytes)?))
            .map_err(|error| Failure::new(format!("cannot read {}: {error}", path.display())))?;
        let keys = daemon.call(&ImportSettings { settings })?;
        return output.line(&format!("Imported {} setting(s).", keys.len()));
    }

    let settings = daemon.call(&ListSettings {})?.into_iter();
    if args.json {
        return output.json(&serde_json::Map::from_iter(
            settings.map(|setting| (setting.key, setting.value)),
        ));
    }

    let mut table = Table::new(&[
        Column::text("KEY", 255),
        Column::text("AUTHOR", 100),
        Column::text("VALUE", 200).shrinks_to(20),
    ]);
    for setting in settings {
        table.row(vec![
            Cell::new(setting.key),
            Cell::new(setting.author),
            Cell::new(setting.value.to_string()),
        ]);
    }
    table.print(output.out, output.screen)
}
