//! The raw cluster settings: `peermon config list --raw`, `config export` and `config import`.

use crate::Failure;
use crate::output::{Cell, Column, Output, Table};
use peermon_admin::api::{ImportSettings, ListSettings};
use peermon_api::{Connection, ConnectionExt};
use std::path::Path;

pub(super) fn import(
    path: &Path,
    json: bool,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let settings = std::fs::read(path)
        .and_then(|bytes| Ok(serde_json::from_slice(&bytes)?))
        .map_err(|error| Failure::new(format!("cannot read {}: {error}", path.display())))?;
    let keys = daemon.call(&ImportSettings { settings })?;
    output.result(json, &keys, &format!("Imported {} setting(s).", keys.len()))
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
