//! The series that describe the jobs waiting at this daemon.

use peermon_api::workloads::{JOBS_WAIT, JOBS_WAITING};
use peermon_model::{Point, Principal};
use peermon_node::turns::Ticket;
use peermon_runtime::{Context, SeriesSpec, now};
use std::collections::BTreeMap;
use std::time::Duration;

/// The time between samples.
pub(super) const INTERVAL: Duration = Duration::from_secs(5);

/// Publishes the number of each user's waiting jobs, and the longest wait. A user's series end soon
/// after their last job has left.
pub(super) fn publish<'a>(cx: &Context, tickets: impl Iterator<Item = &'a Ticket>) {
    let time = now();
    let mut users = BTreeMap::<&str, (f64, f64)>::new();
    for ticket in tickets.filter(|ticket| ticket.waits) {
        let (count, longest) = users.entry(&ticket.user).or_default();
        *count += 1.0;
        *longest = longest.max(time.since(ticket.submitted).as_secs_f64());
    }

    let node = cx.host.name();
    let mut points = Vec::new();
    for (user, (count, longest)) in users {
        for (metric, value) in [(&JOBS_WAITING, count), (&JOBS_WAIT, longest)] {
            let spec = SeriesSpec::of(metric, &node, &[user], INTERVAL * 3);
            // The bus counts and reports the series that it refuses.
            let series = cx.bus.register(&Principal::Daemon, spec).ok();
            points.extend(series.map(|series| Point {
                series,
                time,
                value,
            }));
        }
    }
    if !points.is_empty() {
        cx.bus.publish(points);
    }
}
