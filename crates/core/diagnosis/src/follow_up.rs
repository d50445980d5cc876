//! Chooses further measurements, which separate causes that look alike or that mask each other.
//!
//! Each function takes the results so far, and says whether and how to measure one direction.

use crate::flow::{Flow, STALLED};
use crate::stream::RATE_MAX;
use crate::{Direction, Measurements, rules};

/// The size of the packets that every path carries, for when probes cannot find its MTU.
pub const MTU_MIN: u32 = 576;
/// The IP size of a small packet: the smallest probe over IPv6.
const SMALL_BYTES: u32 = 92;
/// Small packets per second. Two seconds of them show a loss of 0.05%.
const SMALL_PACKET_RATE: f64 = 7000.0;
/// Lost probes that measure a loss rate well enough.
const LOST_ENOUGH: u32 = 10;

/// A UDP stream at a constant rate.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Paced {
    /// The size of each IP packet.
    pub packet_bytes: u32,
    /// The rate, including headers.
    pub bits_per_second: f64,
}

/// Returns the most bits per second for the probes of the idle path. Faster ones would fill a slow
/// link, and look like other traffic. Each probe is answered, so the slower direction decides.
pub fn idle_rate(known: &Measurements) -> Option<f64> {
    let capacities = Flow::both(known).map(|flow| flow.burst_capacity());
    let shares = capacities.into_iter().flatten().map(|rate| 0.4 * rate);
    shares.chain(known.cap_bits_per_second).reduce(f64::min)
}

/// Returns whether a black hole stalls TCP, and so hides whatever else is wrong.
pub fn small_segments(known: &Measurements, direction: Direction) -> bool {
    let flow = Flow::new(known, direction);
    flow.black_hole().is_some() || flow.may_hide_black_hole()
}

/// Returns the rate of a transfer that fills no queue, if TCP has lost segments and no UDP stream can tell why.
pub fn paced_transfer(known: &Measurements, direction: Direction) -> Option<f64> {
    let flow = Flow::new(known, direction);
    let rate = flow.leg.throughput().filter(|rate| *rate >= STALLED)?;
    let arrivals = flow.transfer()?.arrivals.as_ref();
    let has_lost = flow.tcp_info().is_some_and(|info| info.retransmits > 0)
        || arrivals.is_some_and(|arrivals| arrivals.after_gap > 0);
    ((flow.is_udp_blocked() || flow.is_http_only()) && has_lost).then_some(0.6 * rate)
}

/// Returns the packet size of an overload, which finds the sustained capacity, the depth of the
/// queue and any policer. There is none if TCP was too fast for it, or reached the rate cap.
pub fn overload(known: &Measurements, direction: Direction) -> Option<u32> {
    let flow = Flow::new(known, direction);
    let mtu = flow.leg.route.as_ref()?.mtu?;
    (flow.rate()? < 0.7 * RATE_MAX && !flow.is_capped()).then_some(mtu.min(1500))
}

/// Returns a stream below the capacity. Its loss is not the test's own doing, and it builds a
/// queue only if other traffic takes part of the capacity.
pub fn large_packets(known: &Measurements, direction: Direction) -> Option<Paced> {
    let flow = Flow::new(known, direction);
    let overload = flow.leg.overload.as_ref()?;
    let bits_per_second = match flow.limit() {
        Some(limit) if !limit.is_policer() => 0.85 * unused(&flow, limit.bits_per_second),
        // Without a queue, nothing absorbs the sender's jitter.
        _ => 0.6 * overload.steady(|slice| slice.delivered_bits_per_second)?,
    };
    Some(Paced {
        packet_bytes: overload.packet_bytes,
        bits_per_second,
    })
}

/// Returns a stream of enough packets to show light loss, and whether it depends on their size.
pub fn small_packets(known: &Measurements, direction: Direction) -> Option<Paced> {
    let flow = Flow::new(known, direction);
    if flow.small_loss().lost >= LOST_ENOUGH || flow.is_congested() {
        return None;
    }

    let large = large_packets(known, direction)?;
    let bits = f64::from(SMALL_BYTES) * 8.0;
    let mut rate = (SMALL_PACKET_RATE * bits).min(0.5 * large.bits_per_second);
    // The replies are as large as the requests.
    rate = rate.min(0.5 * flow.back().capacity().unwrap_or(f64::MAX));
    if flow.limit().is_some_and(|limit| limit.is_policer()) {
        // A policer may count packets instead of bytes.
        rate = rate
            .min(large.bits_per_second * f64::from(SMALL_BYTES) / f64::from(large.packet_bytes));
    }
    Some(Paced {
        packet_bytes: SMALL_BYTES,
        bits_per_second: rate,
    })
}

/// Returns whether a probe was lost, or TCP retransmitted without filling the path.
pub fn suspects_loss(known: &Measurements, direction: Direction) -> bool {
    let flow = Flow::new(known, direction);
    let retransmitted = flow.tcp_info().is_some_and(|info| info.retransmits > 0);
    flow.small_loss().plus(flow.large_loss()).lost > 0 || (retransmitted && flow.has_headroom())
}

/// Returns whether nothing explains a slow transfer, which may have been too short to speed up.
pub fn longer_transfer(known: &Measurements, direction: Direction) -> bool {
    let flow = Flow::new(known, direction);
    let findings = rules::diagnose(known);
    let mut gaps = findings.iter().filter(|it| it.rule == rules::UNEXPLAINED);
    flow.limit().is_some() && gaps.any(|gap| gap.direction == Some(direction))
}

/// Returns the part of `limit` that the hosts' other traffic leaves, but at least a quarter.
fn unused(flow: &Flow<'_>, limit: f64) -> f64 {
    let other = flow.other_traffic().map(|other| other.bits_per_second);
    let free = flow.burst_capacity().unwrap_or(limit) - other.fold(0.0, f64::max);
    if free < 0.75 * limit {
        free.max(0.25 * limit)
    } else {
        limit
    }
}
