//! Keeps the import of one `prometheus.yml` or `alertmanager.yml` from undoing that of another.

use peermon_alerts::api::{AlertDifference, AlertEffect};
use std::path::{Component, Path, PathBuf};

/// The fields of a job or receiver that only say where its file is.
const PLACE_FIELDS: [&str; 3] = ["home", "local_hosts", "node_ids"];

/// Returns what tells a file from others, as `NODE:PATH`. Links are not followed, because a deployment often changes
/// their targets.
pub(super) fn identify(node: &str, file: &Path) -> String {
    let mut path = PathBuf::new();
    for part in std::path::absolute(file)
        .unwrap_or(file.into())
        .components()
    {
        match part {
            Component::ParentDir => drop(path.pop()),
            part => path.push(part),
        }
    }
    format!("{node}:{}", path.display())
}

/// Returns the error if one of the `differences` replaces something of the `previous` file. `merge` says how to keep both.
pub(super) fn conflict<'a>(
    previous: Option<&str>,
    differences: impl IntoIterator<Item = &'a AlertDifference>,
    merge: &str,
) -> Option<String> {
    let previous = previous?;
    let is_move = |one: &AlertDifference| {
        !one.fields.is_empty()
            && one
                .fields
                .iter()
                .all(|field| PLACE_FIELDS.contains(&field.as_str()))
    };
    differences.into_iter().find_map(|one| {
        let verb = match one.effect {
            AlertEffect::Removed => "remove",
            AlertEffect::Changed if !is_move(one) => "change",
            _ => return None,
        };
        Some(format!(
            "the cluster follows {previous}, and this other file would {verb} its {} {}; {merge}, or add --replace",
            one.kind, one.name
        ))
    })
}
