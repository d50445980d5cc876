//! Finds the targets that a stored series can come from.

use peermon_model::names::{JOB, VIA_LABEL};
use peermon_model::{LabelSet, SeriesKey};

/// Returns the targets whose polls may have produced the series `key`. `targets` are those with the series' instance,
/// each with its other labels.
///
/// The candidates are the targets with the series' job. Other labels need not match, because relabelling can remove
/// them from a series. If the series does have all labels of some candidates, the one with the most labels comes
/// first. Of the others, only gateways are then kept: targets that report about other instances, and are marked by
/// [`VIA_LABEL`].
pub(crate) fn possible_sources<'a, T>(
    key: &SeriesKey,
    targets: impl IntoIterator<Item = &'a (LabelSet, T)>,
) -> Vec<&'a T> {
    let of_job = targets
        .into_iter()
        .filter(|(labels, _)| labels.get(JOB) == key.labels.get(JOB));
    let mut of_job = Vec::from_iter(of_job);

    let has_all = |labels: &LabelSet| labels.iter().all(|(name, value)| key.label(name) == value);
    let closest = of_job.iter().filter(|(labels, _)| has_all(labels));
    if let Some(&closest) = closest.max_by_key(|(labels, _)| labels.len()) {
        of_job.retain(|(labels, _)| labels.contains_key(VIA_LABEL));
        of_job.insert(0, closest);
    }
    of_job.into_iter().map(|(_, target)| target).collect()
}
