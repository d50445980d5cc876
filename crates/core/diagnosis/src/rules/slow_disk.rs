//! A disk is slower than the network.

use crate::Finding;
use crate::flow::Flow;
use crate::units::bit_rate;

pub(super) fn check(flow: &Flow<'_>) -> Option<Finding> {
    let rate = flow.leg.throughput()?;
    let disks = [
        (
            flow.sender.disk_read_bits_per_second?,
            flow.sender,
            flow.sender_domain,
        ),
        (
            flow.receiver.disk_write_bits_per_second?,
            flow.receiver,
            flow.receiver_domain,
        ),
    ];
    let (speed, host, domain) = disks
        .into_iter()
        .filter(|disk| disk.0 < 0.8 * rate)
        .min_by(|left, right| left.0.total_cmp(&right.0))?;

    let summary = format!(
        "File transfers from {flow} are limited by {}'s disk.",
        host.name
    );
    Some(
        flow.finding(domain, summary)
            .evidence(format!(
                "The disk reached {} and the network {}.",
                bit_rate(speed),
                bit_rate(rate)
            ))
            .advice("Use faster storage, or spread the files over several disks."),
    )
}
