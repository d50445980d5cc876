//! Describes the limits that the store has reached, for `peermon status`.

use super::space::Allowance;
use peermon_api::RetentionView;
use peermon_model::units;
use peermon_storage::Damage;

/// Describes the damaged pages that the store has found recently, if there are any.
pub(crate) fn damage(Damage { found, missing }: Damage) -> Option<String> {
    let pages = match found {
        0 => return None,
        1 => "a page of the history was".into(),
        _ => format!("{found} pages of the history were"),
    };
    let outcome = match missing {
        0 => "and repaired from another node".into(),
        _ => format!("and no other node has replaced {missing} yet"),
    };
    Some(format!("{pages} damaged, {outcome}; check the disk"))
}

/// Names the tiers that the size limit has made shorter than configured, if there are any. `size` is
/// that limit in bytes.
pub(crate) fn retention(
    tiers: &[RetentionView],
    size: u64,
    allowance: Option<Allowance>,
) -> Option<String> {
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
    let (limit, remedy) = match allowance.is_some_and(Allowance::is_limited_by_disk) {
        true => ("the file system's room", "free disk space"),
        false => ("the size limit", "raise history.size_max"),
    };
    (!limited.is_empty()).then(|| {
        format!(
            "{limit} of {} holds {}; {remedy} or lower history.retention",
            units::bytes(size as f64),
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
        assert_eq!(retention(&[tier("raw", false)], 1 << 30, None), None);

        let problem = retention(&[tier("raw", true), tier("hour", false)], 1 << 30, None);
        let problem = problem.expect("a warning");
        assert!(problem.contains("holds raw data for 12 h instead of 2 d;"));
    }
}
