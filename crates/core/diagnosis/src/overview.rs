//! The table of measurements that every frontend shows.

use crate::flow::Flow;
use crate::stream::UdpStream;
use crate::units::{bit_rate, delay};
use crate::{Direction, Measurements, Transfer};
use peermon_model::units::percent;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// One measurement in both directions, as text.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = PathOverviewRow)]
pub struct OverviewRow {
    /// What was measured.
    pub label: String,
    /// From A to B, or `-`.
    pub forward: String,
    /// From B to A, or `-`.
    pub reverse: String,
}

/// The medians of earlier tests.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = PathBaseline)]
pub struct Baseline {
    /// The number of tests.
    pub tests: usize,
    /// Whether they reached their own rate limit.
    #[serde(default)]
    pub capped: bool,
    /// Throughput from A to B.
    pub forward_bits_per_second: Option<f64>,
    /// Throughput from B to A.
    pub reverse_bits_per_second: Option<f64>,
}

/// Returns the rows that have a value.
pub(crate) fn rows(measurements: &Measurements, baseline: Option<&Baseline>) -> Vec<OverviewRow> {
    let mut rows = Vec::new();
    let mut add = |label: &str, value: &dyn Fn(&Flow<'_>) -> Option<String>| {
        let values = Flow::both(measurements).map(|flow| value(&flow));
        if values.iter().any(Option::is_some) {
            let [forward, reverse] = values.map(|value| value.unwrap_or_else(|| "-".into()));
            rows.push(OverviewRow {
                label: label.into(),
                forward,
                reverse,
            });
        }
    };

    add("Link", &|flow| {
        let interface = &flow.sender.facts.interface;
        let destination = flow.receiver.address.filter(|_| !interface.is_empty())?;
        Some(format!("{interface} to {}", destination.ip()))
    });
    add("TCP", &|flow| flow.leg.tcp.as_ref().map(throughput));
    add("TCP, earlier", &|flow| comparison(flow, baseline?));
    add("TCP, small segments", &|flow| {
        flow.leg.small_segments.as_ref().map(throughput)
    });
    add("TCP, parallel", &|flow| {
        flow.leg.parallel.as_ref().map(throughput)
    });
    add("TCP, both ways", &|flow| {
        flow.leg.bidirectional.as_ref().map(throughput)
    });
    add("Rate cap", &|flow| {
        flow.all.cap_bits_per_second.map(bit_rate)
    });
    add("Capacity", &|flow| {
        Some(bit_rate(flow.limit()?.bits_per_second))
    });
    add("Retransmitted", &|flow| {
        Some(percent(flow.tcp_info()?.retransmitted()))
    });
    add("UDP", &|flow| {
        let udp = flow.leg.udp.as_ref()?;
        Some(format!(
            "{}, {} lost",
            bit_rate(udp.bits_per_second),
            percent(udp.outbound.as_ref()?.loss())
        ))
    });
    add("Round trip, idle", &|flow| flow.rtt().map(delay));
    add("Round trip, loaded", &|flow| {
        if let Some(overload) = flow.leg.answered_overload() {
            return Some(delay(flow.rtt()? + overload.peak_queueing()));
        }
        let transfer = flow.leg.loaded.as_ref().or(flow.leg.tcp.as_ref())?;
        Some(delay(transfer.rtt.as_ref()?.median_seconds))
    });
    add("One-way delay", &|flow| {
        Some(format!(
            "{} ± {}",
            delay(flow.one_way()?.delay.median_seconds),
            delay(flow.all.latency.as_ref()?.clock_uncertainty_seconds)
        ))
    });
    add("Jitter", &|flow| {
        Some(delay(flow.one_way()?.delay.jitter_seconds))
    });
    add("Lost", &|flow| {
        let probes = flow.all.latency.as_ref()?;
        let one_way = flow.one_way()?;
        Some(if probes.loss_direction_known {
            format!("{} of {}", one_way.lost, one_way.sent)
        } else {
            format!("{} of round trips", percent(probes.loss()))
        })
    });
    add("Lost, large packets", &|flow| {
        flow.leg.large_packets.as_ref().map(losses)
    });
    add("Lost, small packets", &|flow| {
        flow.leg.small_packets.as_ref().map(losses)
    });
    add("Reordered", &|flow| {
        Some(percent(flow.one_way()?.reordering()))
    });
    add("Path MTU", &|flow| {
        Some(flow.leg.route.as_ref()?.mtu?.to_string())
    });
    add("Sender's busiest core", &|flow| {
        flow.leg.tcp.as_ref()?;
        Some(percent(flow.usage(flow.sender)?.busiest_core()))
    });
    add("Sender's disk", &|flow| {
        flow.sender.disk_read_bits_per_second.map(bit_rate)
    });
    add("Receiver's disk", &|flow| {
        flow.receiver.disk_write_bits_per_second.map(bit_rate)
    });
    for index in 0..usize::from(u8::MAX) {
        add(&format!("Router {}", index + 1), &|flow| {
            Some(match flow.leg.route.as_ref()?.hops.get(index)? {
                Some(hop) => format!("{} ({})", hop.address, delay(hop.rtt_seconds)),
                None => "no answer".into(),
            })
        });
    }
    rows
}

/// Omits the change if a rate cap could have caused it.
fn comparison(flow: &Flow<'_>, baseline: &Baseline) -> Option<String> {
    let before = match flow.direction {
        Direction::Forward => baseline.forward_bits_per_second,
        Direction::Reverse => baseline.reverse_bits_per_second,
    }?;
    let change = (flow.leg.throughput()? / before.max(1.0) - 1.0) * 100.0;
    let note = if baseline.capped && (change > 0.0 || flow.is_capped()) {
        "capped".into()
    } else if flow.is_capped() && change < 0.0 {
        "now capped".into()
    } else {
        format!("now {:+} %", change.round() as i64)
    };
    Some(format!("{} ({note})", bit_rate(before)))
}

fn losses(stream: &UdpStream) -> String {
    format!("{} of {}", stream.lost, stream.sent)
}

fn throughput(transfer: &Transfer) -> String {
    match transfer.streams {
        0 | 1 => bit_rate(transfer.bits_per_second),
        streams => format!("{} ({streams} streams)", bit_rate(transfer.bits_per_second)),
    }
}
