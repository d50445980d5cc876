//! Describes the limits that the store has reached, for `peermon status`.

use peermon_api::RetentionView;
use peermon_model::{Timestamp, units};
use peermon_storage::{Loss, Recovery};
use std::collections::BTreeSet;
use std::path::PathBuf;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// Describes what became of a corrupt store. `set_aside` is one that is still there.
pub(crate) fn corruption(
    recovery: Option<&Recovery>,
    set_aside: Option<&PathBuf>,
) -> Option<String> {
    let Some(file) = set_aside else {
        let Some(Recovery::Replaced(losses)) = recovery else {
            return None;
        };
        return Some(format!(
            "the store was corrupt and was replaced with a copy{}; check the disk",
            lacking(losses)
        ));
    };
    let outcome = match recovery {
        Some(Recovery::Failed(error)) => format!(", and nothing could be recovered ({error})"),
        Some(Recovery::Copied(losses) | Recovery::Replaced(losses)) => {
            format!(" and replaced with a copy{}", lacking(losses))
        }
        None => String::new(),
    };
    Some(format!(
        "a corrupt store was set aside as {}{outcome}; check the disk, and move or delete the \
         file, because it counts towards history.size_max",
        file.display()
    ))
}

/// Says what the copy of a corrupt store lacks.
fn lacking(losses: &[Loss]) -> String {
    if losses.is_empty() {
        return " of all its rows".into();
    }
    let describe = |loss: &Loss| match *loss {
        Loss::Samples { first, last } => match last {
            Some(last) => format!("some samples from {} to {}", utc(first), utc(last)),
            None => format!("some samples since {}", utc(first)),
        },
        Loss::Series => "some series".into(),
        Loss::Periods => "the samples of some or all periods".into(),
        Loss::Events => "some events".into(),
        Loss::ProcessLists => "some process lists".into(),
        Loss::Replicas => "some history of other nodes".into(),
    };
    let losses = Vec::from_iter(losses.iter().map(describe));
    format!(" that lacks {}", losses.join(" and "))
}

fn utc(time: Timestamp) -> String {
    let seconds = crate::seconds(time);
    let date = OffsetDateTime::from_unix_timestamp(seconds).ok();
    let text = date.and_then(|date| date.format(&Rfc3339).ok());
    text.unwrap_or_else(|| seconds.to_string())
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
