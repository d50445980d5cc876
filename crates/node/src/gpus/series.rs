//! The series about GPUs that depend on who holds them.

use super::{is_held_idle, users};
use peermon_api::gpus::{self as metrics, GpuState, GpuStatus};
use peermon_model::Sample;
use std::collections::BTreeMap;

/// The `user` label of GPUs whose holder is hidden or unknown.
const UNKNOWN_USER: &str = "(unknown)";

/// The sums over the GPUs of one user.
#[derive(Default)]
struct Totals {
    held: f64,
    idle: f64,
    watts: Option<f64>,
    /// The activity of the multiprocessors of each GPU that reports it.
    sm_active: Vec<f64>,
}

/// Appends the idle time of each GPU, and each user's GPUs. Users share a GPU equally.
pub(super) fn push(gpus: &[GpuStatus], out: &mut Vec<Sample>) {
    let mut by_user = BTreeMap::<String, Totals>::new();
    for gpu in gpus {
        let seconds = gpu.idle_seconds.unwrap_or(0.0);
        let index = [gpu.index.to_string()];
        out.push(Sample::labelled(&metrics::HELD_IDLE, index, seconds));
        if !matches!(gpu.state, GpuState::Busy | GpuState::Held) {
            continue;
        }

        let mut users = users(gpu);
        if users.is_empty() {
            users.insert(UNKNOWN_USER.into());
        }
        let share = 1.0 / users.len() as f64;
        for user in users {
            let totals = by_user.entry(user).or_default();
            totals.held += share;
            totals.idle += if is_held_idle(gpu) { share } else { 0.0 };
            totals.sm_active.extend(gpu.sm_active);
            if let Some(watts) = gpu.power {
                *totals.watts.get_or_insert_default() += watts * share;
            }
        }
    }

    for (user, totals) in by_user {
        let count = totals.sm_active.len() as f64;
        let sm_active = totals.sm_active.into_iter().reduce(|a, b| a + b);
        for (metric, value) in [
            (&metrics::USER_HELD, Some(totals.held)),
            (&metrics::USER_HELD_IDLE, Some(totals.idle)),
            (&metrics::USER_POWER, totals.watts),
            (&metrics::USER_SM_ACTIVE, sm_active.map(|sum| sum / count)),
        ] {
            out.extend(value.map(|value| Sample::labelled(metric, [&user], value)));
        }
    }
}
