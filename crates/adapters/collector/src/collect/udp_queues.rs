//! Memory queued in UDP sockets, from `/proc/net/udp` and `/proc/net/udp6`.

use super::{Collector, Round, Setup};
use crate::CollectError;
use crate::file::PolledFile;
use crate::metrics::{metrics, push};
use crate::text::split_fields;
use peermon_model::Unit::Bytes;
use peermon_model::{Metric, Sample};

metrics! {
    TX_V4 = &Metric::gauge("udp.queued.ipv4.tx", Bytes,
        "Memory queued in UDP sockets, by IP version and direction.")
        .prom("node_udp_queues", "", &[("ip", "v4"), ("queue", "tx")]);
    RX_V4 = &Metric::gauge("udp.queued.ipv4.rx", Bytes,
        "Memory queued in UDP sockets, by IP version and direction.")
        .prom("node_udp_queues", "", &[("ip", "v4"), ("queue", "rx")]);
    TX_V6 = &Metric::gauge("udp.queued.ipv6.tx", Bytes,
        "Memory queued in UDP sockets, by IP version and direction.")
        .prom("node_udp_queues", "", &[("ip", "v6"), ("queue", "tx")]);
    RX_V6 = &Metric::gauge("udp.queued.ipv6.rx", Bytes,
        "Memory queued in UDP sockets, by IP version and direction.")
        .prom("node_udp_queues", "", &[("ip", "v6"), ("queue", "rx")]);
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
        let ipv4 = push_totals(&mut self.ipv4, TX_V4, RX_V4, out);
        let ipv6 = push_totals(&mut self.ipv6, TX_V6, RX_V6, out);
        ipv4.and(ipv6)
    }
}

fn push_totals(
    file: &mut PolledFile,
    tx_metric: &'static Metric,
    rx_metric: &'static Metric,
    out: &mut Vec<Sample>,
) -> Result<(), CollectError> {
    let Some(text) = file.read_optional()? else {
        return Ok(());
    };

    let (mut tx_total, mut rx_total) = (0.0, 0.0);
    for line in text.lines().skip(1) {
        let field = split_fields(line).nth(QUEUES_COLUMN);
        let (tx, rx) = field
            .and_then(parse_queues)
            .ok_or_else(|| text.parse_error(field, "queue sizes", "two hexadecimal numbers"))?;
        tx_total += f64::from(tx);
        rx_total += f64::from(rx);
    }

    push(out, tx_metric, tx_total);
    push(out, rx_metric, rx_total);
    Ok(())
}

fn parse_queues(field: &[u8]) -> Option<(u32, u32)> {
    let (tx, rx) = str::from_utf8(field).ok()?.split_once(':')?;
    Some((
        u32::from_str_radix(tx, 16).ok()?,
        u32::from_str_radix(rx, 16).ok()?,
    ))
}
