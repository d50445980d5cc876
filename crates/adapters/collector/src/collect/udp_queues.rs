//! Memory queued in UDP sockets, from `/proc/net/udp` and `/proc/net/udp6`.

use super::{Collector, Round, Setup};
use crate::metrics::{metrics, push_labelled};
use peermon_host::CollectError;
use peermon_host::file::PolledFile;
use peermon_host::text::split_fields;
use peermon_model::Unit::Bytes;
use peermon_model::{Metric, Sample};

metrics! {
    QUEUED = &Metric::gauge("node_udp_queues", Bytes,
        "Memory queued in UDP sockets, by IP version and direction.")
        .with_labels(&["ip", "queue"]);
}

/// Index of the `tx_queue:rx_queue` column.
const QUEUES_COLUMN: usize = 4;

struct UdpQueues {
    ipv4: PolledFile,
    ipv6: PolledFile,
}

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(UdpQueues {
        ipv4: setup.polled_file("proc/net/udp"),
        ipv6: setup.polled_file("proc/net/udp6"),
    })
}

impl Collector for UdpQueues {
    fn collect(&mut self, _: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let ipv4 = push_totals(&mut self.ipv4, "v4", out);
        let ipv6 = push_totals(&mut self.ipv6, "v6", out);
        ipv4.and(ipv6)
    }
}

fn push_totals(
    file: &mut PolledFile,
    ip_version: &str,
    out: &mut Vec<Sample>,
) -> Result<(), CollectError> {
    let Some(text) = file.read_optional()? else {
        return Ok(());
    };

    let mut tx_total = 0.0;
    let mut rx_total = 0.0;
    for line in text.lines().skip(1) {
        let field = split_fields(line).nth(QUEUES_COLUMN);
        let (tx, rx) = field
            .and_then(parse_queues)
            .ok_or_else(|| text.parse_error(field, "queue sizes", "two hexadecimal numbers"))?;
        tx_total += f64::from(tx);
        rx_total += f64::from(rx);
    }

    push_labelled(out, QUEUED, &[ip_version, "tx"].into(), tx_total);
    push_labelled(out, QUEUED, &[ip_version, "rx"].into(), rx_total);
    Ok(())
}

fn parse_queues(field: &[u8]) -> Option<(u32, u32)> {
    let (tx, rx) = str::from_utf8(field).ok()?.split_once(':')?;
    Some((
        u32::from_str_radix(tx, 16).ok()?,
        u32::from_str_radix(rx, 16).ok()?,
    ))
}
