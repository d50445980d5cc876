//! Describes the limits that the store has reached, for `peermon status`.

use peermon_api::RetentionView;
use peermon_model::units;
use peermon_storage::Recovery;
use std::collections::BTreeSet;
use std::path::PathBuf;

/// Describes what became of a corrupt store. `set_aside` is one that is still there.
pub(crate) fn corruption(
    recovery: Option<&Recovery>,
    set_aside: Option<&PathBuf>,
) -> Option<String> {
    let Some(file) = set_aside else {
        let problem = "the store was corrupt, and was replaced with what could still be read; \
                       check the disk";
        return matches!(recovery, Some(Recovery::Replaced)).then(|| problem.into());
    };
    let outcome = match recovery {
        Some(Recovery::Failed(error)) => format!(", and nothing could be recovered ({error})"),
        Some(_) => ", and what could still be read was recovered".into(),
        None => String::new(),
    };
    Some(format!(
        "a corrupt store was set aside as {}{outcome}; check the disk, and move or delete the \
         file, because it counts towards history.size_max",
        file.display()
    ))
}

/// The number of producers that one message names.
const PRODUCERS_MAX: usize = 5;

/// Names the producers whose new series are not stored, if there are any.
pub(crate) fn refused(producers: &BTreeSet<String>) -> Option<String> {
    if producers.is_empty() {
        return None;
    }

    let named = producers.iter().take(PRODUCERS_MAX).map(String::as_str);
    let mut names = Vec::from_iter(named).join(", ");
    if producers.len() > PRODUCERS_MAX {
        names += &format!(" and {} more", producers.len() - PRODUCERS_MAX);
    }
    Some(format!(
        "new series of {names} are not recorded, because a producer's live series may fill only \
         its own share of the store; reduce these series or raise history.size_max"
    ))
}

/// Names the tiers that the size limit has made shorter than configured, if there are any.
pub(crate) fn retention(tiers: &[RetentionView], size_max: u64) -> Option<String> {
    let describe = |view: &RetentionView| {
        format!(
            "{} data for {} instead of {}",
            view.tier,
            units::seconds(view.achieved_seconds),
            units::seconds(view.configured_seconds)
        )
    };
    let limited = tiers.iter().filter(|view| view.limited_by_size);
    let limited: Vec<_> = limited.map(describe).collect();
    (!limited.is_empty()).then(|| {
        format!(
            "the size limit of {} holds {}; raise history.size_max or lower history.retention",
            units::bytes(size_max as f64),
            limited.join(", and ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tiers_that_the_size_limit_has_shortened_are_a_problem() {
        let tier = |name: &str, limited_by_size| RetentionView {
            tier: name.into(),
            configured_seconds: 172_800.0,
            achieved_seconds: 43_200.0,
            limited_by_size,
        };
        assert_eq!(retention(&[tier("raw", false)], 1 << 30), None);

        let problem = retention(&[tier("raw", true), tier("hour", false)], 1 << 30);
        let problem = problem.expect("a warning");
        assert!(problem.contains("holds raw data for 12 h instead of 2 d;"));
    }
}
