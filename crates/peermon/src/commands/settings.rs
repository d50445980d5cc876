//! The raw cluster settings: `peermon config list --raw`, `config export` and `config import`.

use crate::Failure;
use crate::output::{Cell, Column, Output, Table, sanitise};
use peermon_admin::api::{ImportSettings, ListSecrets, ListSettings, SecretsView};
use peermon_api::{Connection, ConnectionExt};
use peermon_import::audiences::describe_audience;
use peermon_settings::secrets::{Audience, Envelope};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

pub(super) fn read(path: &Path) -> Result<BTreeMap<String, serde_json::Value>, Failure> {
    std::fs::read(path)
        .and_then(|bytes| Ok(serde_json::from_str(&peermon_model::text::decode(&bytes)?)?))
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
        output.hint(
            "An import never restores API tokens; create them with `peermon access token add`.",
        )?;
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
    let settings = daemon.call(&ListSettings::default())?.into_iter();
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

pub(super) fn export(daemon: &dyn Connection, output: &mut Output<'_>) -> Result<(), Failure> {
    let settings = daemon.call(&ListSettings { export: true })?.into_iter();
    let settings = serde_json::Map::from_iter(settings.map(|setting| (setting.key, setting.value)));
    crate::secret::protect_stdout();
    output.json(&settings)?;

    match settings.values().filter_map(Envelope::of).count() {
        0 => Ok(()),
        count => output.hint(&format!(
            "warning: this node cannot read the secrets of {count} setting(s), so only a cluster \
             with the same root secret can import them; see `peermon config list --secrets`"
        )),
    }
}

pub(super) fn list_secrets(
    json: bool,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let views = daemon.call(&ListSecrets {})?;
    if json {
        return output.json(&views);
    }
    if views.is_empty() {
        return output.line("No cluster setting has a secret.");
    }
    views
        .iter()
        .try_for_each(|view| output.paragraph(&describe_readers(view)))
}

/// Tells an administrator which secrets of the servers remain on `nodes`, which have become workstations.
pub(crate) fn warn_of_kept_secrets(
    nodes: &BTreeSet<String>,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    for view in daemon.call(&ListSecrets {})? {
        let readers = view.readers.intersection(nodes).map(String::as_str);
        let readers = peermon_expr::nodeset::fold(readers).text;
        if view.audience == Audience::StayOn && !readers.is_empty() {
            let settings = Vec::from_iter(view.settings).join(", ");
            output.hint(&sanitise(&format!(
                "{readers} can still read the secrets of these settings. Change them at their \
                 services, and then here: {settings}."
            )))?;
        }
    }
    Ok(())
}

/// Says who can read the secrets of some settings.
fn describe_readers(view: &SecretsView) -> String {
    let readers = match peermon_expr::nodeset::fold(view.readers.iter().map(String::as_str)).text {
        names if names.is_empty() => "No node".into(),
        names => names,
    };
    let audience = describe_audience(view.audience, &view.settings);
    sanitise(&format!("{audience} {readers} can read them."))
}
