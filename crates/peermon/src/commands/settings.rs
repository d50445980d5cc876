//! The raw cluster settings: `peermon config list --raw`, `config export` and `config import`.

use crate::Failure;
use crate::output::{Cell, Column, Output, Table, sanitise};
use peermon_admin::api::{ImportSettings, ListSettings};
use peermon_api::{Connection, ConnectionExt};
use std::collections::BTreeMap;
use std::path::Path;

pub(super) fn read(path: &Path) -> Result<BTreeMap<String, serde_json::Value>, Failure> {
    std::fs::read(path)
        .and_then(|bytes| Ok(serde_json::from_slice(&bytes)?))
        .map_err(|error| Failure::new(format!("cannot read {}: {error}", path.display())))
}

pub(super) fn import(
    request: &ImportSettings,
    json: bool,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let changes = daemon.call(request)?;
    if json {
        return output.json(&changes);
    }
    for change in &changes {
        output.line(&format!(
            "{:<8} {}",
            sanitise(&change.effect),
            sanitise(&change.key)
        ))?;
    }
    let count = changes
        .iter()
        .filter(|change| change.effect != "skipped")
        .count();
    if count < changes.len() {
        output
            .hint("An import never restores API tokens; create them with `peermon token add`.")?;
    }
    output.line(&match request.dry_run {
        true => format!("{count} setting(s) would change. Omit --dry-run to import them."),
        false => format!("Changed {count} setting(s)."),
    })
}

pub(super) fn list(
    json: bool,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let settings = daemon.call(&ListSettings {})?.into_iter();
    if json {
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
