//! Saved dashboards, and the import of Grafana's.
//!
//! A dashboard is the cluster setting `dashboard/NAME`, so every member has it, and it has a signed
//! author. It is compressed, and all dashboards together get a fixed part of the space for settings.
//! The web UI draws them; the daemon only stores them.

pub mod api;
mod grafana;
mod import;
mod model;
mod name;
mod report;
mod stored;
#[cfg(test)]
mod tests;

pub use import::{Imported, Unsupported, import};
pub use model::{
    Dashboard, GrafanaView, Invalid, Override, Panel, PanelKind, PanelQuery, QueryFormat, Reducer,
    Row, Threshold, Variable, VariableOrder,
};
pub use name::name_from;

use api::{
    ConvertDashboard, DashboardName, DashboardSummary, GetDashboard, ListDashboards, NameDashboard,
    RemoveDashboard, SaveDashboard, SavedDashboard,
};
use name::{check_name, unused_name};
use peermon_api::{Caller, Error};
use peermon_runtime::{Context, Feature, SettingsMap, blocking};
use peermon_runtime::{Draft, Edit};
use std::sync::Arc;
use stored::{KEY_PREFIX, Stored};

/// Serves the endpoints in [`api`].
pub const FEATURE: Feature = Feature {
    name: "dashboards",
    options: &[],
    start: |cx| {
        cx.router.call(cx, list);
        cx.router.call(cx, get);
        cx.router.call(cx, suggest_name);
        cx.router.call(&(cx.clone(), Arc::default()), save);
        cx.router.call(cx, remove);
        cx.router.call(cx, convert);
    },
};

/// Size of all dashboards: a quarter of the space for the settings that administrators sign.
const TOTAL_BYTES_MAX: usize = 768 << 10;
/// Memory for parsed JSON, per byte of a typical file.
const PARSED_BYTES_PER_BYTE: usize = 8;
/// Memory for reading the largest stored dashboard.
const UNPACK_BYTES: usize = 4 << 20;

async fn list(cx: Context, _: Caller, _: ListDashboards) -> Result<Vec<DashboardSummary>, Error> {
    Ok(summaries(&cx))
}

async fn get(cx: Context, caller: Caller, request: GetDashboard) -> Result<SavedDashboard, Error> {
    let name = request.name;
    let (summary, stored) = find(&cx, &name)?;
    let mut memory = cx.memory.for_request(&caller.principal);
    memory.grow(UNPACK_BYTES)?;
    let dashboard = blocking(move || stored.unpack()).await?.ok_or_else(|| {
        Error::Unavailable(format!(
            "this version cannot read the dashboard {name}; upgrade this node, or import it again"
        ))
    })?;
    Ok(SavedDashboard { summary, dashboard })
}

async fn suggest_name(
    cx: Context,
    _: Caller,
    request: NameDashboard,
) -> Result<DashboardName, Error> {
    let saved = summaries(&cx);
    let name = unused_name(&request.title, |name| {
        saved.iter().any(|one| one.name == name)
    });
    Ok(DashboardName { name })
}

async fn save(
    (cx, saving): (Context, Arc<tokio::sync::Mutex<()>>),
    caller: Caller,
    request: SaveDashboard,
) -> Result<DashboardSummary, Error> {
    let SaveDashboard {
        name,
        dashboard,
        replaces,
    } = request.clone();
    check_name(&name)?;
    dashboard.validate()?;
    let stored = blocking(move || Stored::pack(&dashboard)).await??;

    // Otherwise two requests could both pass the checks.
    let _exclusive = saving.lock().await;
    let (current, others): (Vec<_>, Vec<_>) = summaries(&cx)
        .into_iter()
        .partition(|summary| summary.name == name);
    if let Some(expected) = replaces {
        check_revision(&name, current.first(), &expected)?;
    }
    check_space(&stored, current.first(), &others)?;

    cx.edit(&caller, &request, &stored).await?;
    Ok(find(&cx, &name)?.0)
}

async fn remove(
    cx: Context,
    caller: Caller,
    request: RemoveDashboard,
) -> Result<DashboardSummary, Error> {
    let (summary, _) = find(&cx, &request.name)?;
    cx.edit(&caller, &request, &()).await?;
    Ok(summary)
}

impl Edit for SaveDashboard {
    type Facts = Stored;
    type Outcome = ();

    fn edit(&self, packed: &Stored, draft: &mut Draft<'_>) -> Result<(), Error> {
        let stored = draft.derived(packed, || Stored::pack(&self.dashboard))?;
        draft.set(key(&self.name), &stored)
    }
}

impl Edit for RemoveDashboard {
    type Facts = ();
    type Outcome = ();

    fn edit(&self, (): &(), draft: &mut Draft<'_>) -> Result<(), Error> {
        draft.delete(key(&self.name))
    }
}

async fn convert(
    cx: Context,
    caller: Caller,
    request: ConvertDashboard,
) -> Result<Imported, Error> {
    let mut memory = cx.memory.for_request(&caller.principal);
    memory.grow(request.text.len() * PARSED_BYTES_PER_BYTE)?;
    Ok(blocking(move || import(&request.text)).await??)
}

fn check_revision(
    name: &str,
    current: Option<&DashboardSummary>,
    expected: &str,
) -> Result<(), Error> {
    let problem = match current {
        None if expected.is_empty() => return Ok(()),
        Some(current) if current.revision == expected => return Ok(()),
        None => "was removed meanwhile; save it as a new one".into(),
        Some(_) if expected.is_empty() => "already exists; choose another name".into(),
        Some(current) => format!("was changed by {} meanwhile; reload it", current.author),
    };
    Err(Error::Conflict(format!("the dashboard {name} {problem}")))
}

fn check_space(
    new: &Stored,
    current: Option<&DashboardSummary>,
    others: &[DashboardSummary],
) -> Result<(), Error> {
    let used: usize = others.iter().map(|other| other.bytes).sum();
    let shrinks = current.is_some_and(|current| new.bytes() <= current.bytes);
    if shrinks || used + new.bytes() <= TOTAL_BYTES_MAX {
        return Ok(());
    }
    Err(Error::TooMany(format!(
        "other dashboards take {} of the {} KiB for dashboards, and this one needs {} KiB; remove \
         one with `peermon dashboard remove`",
        used.div_ceil(1024),
        TOTAL_BYTES_MAX / 1024,
        new.bytes().div_ceil(1024)
    )))
}

fn summaries(cx: &Context) -> Vec<DashboardSummary> {
    let settings = cx.settings.watch();
    let settings = settings.borrow();
    let stored = settings.list(KEY_PREFIX);
    stored
        .iter()
        .filter_map(|(name, stored)| summary(&settings, name, stored))
        .collect()
}

fn find(cx: &Context, name: &str) -> Result<(DashboardSummary, Stored), Error> {
    let settings = cx.settings.watch();
    let settings = settings.borrow();
    let stored = settings.get(KEY_PREFIX, name);
    let found = stored.and_then(|stored| Some((summary(&settings, name, &stored)?, stored)));
    found.ok_or_else(|| {
        Error::NotFound(format!(
            "no dashboard is named {name:?}; see `peermon dashboard list`"
        ))
    })
}

fn summary(settings: &SettingsMap, name: &str, stored: &Stored) -> Option<DashboardSummary> {
    let setting = settings.0.get(&key(name))?;
    Some(DashboardSummary {
        name: name.into(),
        title: stored.title.clone(),
        panels: stored.panels,
        author: setting.author.clone(),
        updated: setting.time.as_seconds(),
        revision: stored.revision(),
        bytes: stored.bytes(),
    })
}

fn key(name: &str) -> String {
    format!("{KEY_PREFIX}{name}")
}
