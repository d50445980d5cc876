//! Unauthenticated STAMP packets (RFC 8762) and their statistics.

use crate::{Delay, OneWay, Probes};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The size of a request without padding, and of every reply.
pub const PACKET_SIZE: usize = 44;
/// Units of an NTP timestamp per second.
const TICKS: f64 = (1u64 << 32) as f64;

/// A 64-bit NTP timestamp.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NtpTime(u64);

impl NtpTime {
    /// Converts from the time since the Unix epoch.
    pub fn from_unix(time: Duration) -> NtpTime {
        let fraction = (u64::from(time.subsec_nanos()) << 32) / 1_000_000_000;
        NtpTime(((time.as_secs() + 2_208_988_800) << 32) | fraction)
    }

    /// Returns the seconds since `earlier`, which may be negative.
    pub fn since(self, earlier: NtpTime) -> f64 {
        self.0.wrapping_sub(earlier.0) as i64 as f64 / TICKS
    }
}

/// Encodes a request. `clock_error` is in seconds, or `None` if the clock is not synchronised.
pub fn request(sequence: u32, now: NtpTime, clock_error: Option<f64>) -> [u8; PACKET_SIZE] {
    let estimate = clock_error.map_or(0x3fff, |error| {
        let ticks = (error * TICKS) as u64;
        let scale = (ticks | 1).ilog2().saturating_sub(6);
        0x8000 | ((scale as u16) << 8) | ((ticks >> scale) as u16 + 1)
    });

    let mut packet = [0; PACKET_SIZE];
    packet[..4].copy_from_slice(&sequence.to_be_bytes());
    packet[4..12].copy_from_slice(&now.0.to_be_bytes());
    packet[12..14].copy_from_slice(&estimate.to_be_bytes());
    packet
}

/// Completes a reply whose first fields were encoded by [`request`].
///
/// Returns `None` for short packets, so that a reflector never amplifies, and for replies, so
/// that two reflectors cannot be made to answer each other.
pub fn reflect(
    packet: &[u8],
    arrival: NtpTime,
    ttl: u8,
    mut reply: [u8; PACKET_SIZE],
) -> Option<[u8; PACKET_SIZE]> {
    if packet.len() < PACKET_SIZE || packet[16..24] != [0; 8] {
        return None;
    }
    reply[14..16].copy_from_slice(&packet[14..16]);
    reply[16..24].copy_from_slice(&arrival.0.to_be_bytes());
    reply[24..38].copy_from_slice(&packet[..14]);
    reply[40] = ttl;
    Some(reply)
}

/// A decoded reply.
#[derive(Clone, Copy, Debug)]
pub struct Reply {
    /// The request's sequence number.
    pub sequence: u32,
    /// When the request was sent.
    pub sent: NtpTime,
    /// When the request arrived, on the reflector's clock.
    pub reflected: NtpTime,
    /// The request's TTL on arrival.
    pub ttl: Option<u8>,
    pub(crate) reflector_sequence: u32,
    pub(crate) outbound: f64,
    inbound: f64,
    clock_error: Option<f32>,
}

impl Reply {
    /// Decodes a STAMP or TWAMP-light reply. Returns `None` if it is too short.
    pub fn parse(packet: &[u8], arrival: NtpTime) -> Option<Reply> {
        let number = |at: usize| Some(u32::from_be_bytes(*packet.get(at..)?.first_chunk()?));
        let time = |at: usize| {
            Some(NtpTime(u64::from_be_bytes(
                *packet.get(at..)?.first_chunk()?,
            )))
        };
        let error = |at: usize| {
            let [flags, multiplier] = *packet.get(at..)?.first_chunk()?;
            (flags & 0x80 != 0)
                .then(|| f32::from(multiplier) * 2f32.powi(i32::from(flags & 0x3f) - 32))
        };
        Some(Reply {
            sequence: number(24)?,
            sent: time(28)?,
            reflected: time(16)?,
            ttl: packet.get(40).copied().filter(|ttl| *ttl > 0),
            reflector_sequence: number(0)?,
            outbound: time(16)?.since(time(28)?),
            inbound: arrival.since(time(4)?),
            clock_error: error(12).zip(error(36)).map(|(theirs, ours)| theirs + ours),
        })
    }

    /// Returns the round-trip time in seconds, without the time spent in the reflector.
    pub fn rtt(&self) -> f64 {
        (self.outbound + self.inbound).max(0.0)
    }
}

/// Summarises the replies, in order of arrival, to requests `0..sent`. `stateful` says that the
/// reflector is known to number its replies from zero.
pub fn summarise(sent: u32, mut replies: Vec<Reply>, stateful: bool) -> Probes {
    replies.retain(|reply| reply.sequence < sent);
    let total = replies.len() as u32;
    let mut seen = BTreeSet::new();
    replies.retain(|reply| seen.insert(reply.sequence));
    let received = replies.len() as u32;
    let Some(fastest) = replies
        .iter()
        .copied()
        .min_by(|a, b| a.rtt().total_cmp(&b.rtt()))
    else {
        return Probes {
            sent,
            ..Probes::default()
        };
    };

    let (offset, uncertainty) = match fastest.clock_error.map(f64::from) {
        Some(error) if error < fastest.rtt() / 2.0 => (0.0, error),
        _ => (
            (fastest.outbound - fastest.inbound) / 2.0,
            fastest.rtt() / 2.0,
        ),
    };

    // Nothing shows in which direction the probes after the last answered one were lost. A few
    // are left out; many mean an outage, which counts as loss in an unknown direction.
    let accounted = seen.last().map_or(0, |last| last + 1);
    let outage = sent - accounted > 10 + sent / 4;
    let accounted = if outage { sent } else { accounted };
    let counted = replies
        .iter()
        .map(|reply| reply.reflector_sequence.saturating_add(1))
        .max()
        .unwrap_or(0)
        .saturating_sub(total - received);
    let known = !outage && (stateful || counted < accounted || received == accounted);
    let reflected = if known {
        counted.clamp(received, accounted)
    } else {
        received
    };

    let rtt = Delay::from_samples(replies.iter().map(Reply::rtt).collect());
    let order = |reply: &Reply| {
        if stateful {
            f64::from(reply.reflector_sequence)
        } else {
            reply.reflected.since(fastest.reflected)
        }
    };
    let inbound = one_way(
        reflected,
        received,
        replies
            .iter()
            .map(|reply| (order(reply), reply.inbound + offset)),
    );
    replies.sort_by(|a, b| order(a).total_cmp(&order(b)));
    let outbound = one_way(
        accounted,
        reflected,
        replies
            .iter()
            .map(|reply| (f64::from(reply.sequence), reply.outbound - offset)),
    );

    Probes {
        sent,
        received,
        duplicates: total - received,
        bits_per_second: 0.0,
        rtt,
        outbound,
        inbound,
        loss_direction_known: known,
        clock_uncertainty_seconds: uncertainty,
    }
}

/// Takes the sending position and the delay of each packet, in order of arrival.
fn one_way(sent: u32, arrived: u32, packets: impl Iterator<Item = (f64, f64)>) -> Option<OneWay> {
    let mut latest = f64::MIN;
    let mut reordered = 0;
    let mut delays = Vec::new();
    let mut histogram = BTreeMap::new();
    for (position, delay) in packets {
        reordered += u32::from(position < latest);
        latest = latest.max(position);
        delays.push(delay);

        let decimals = usize::from(delay < 0.01) + usize::from(delay < 0.001);
        *histogram
            .entry(format!("{:.decimals$}", delay.max(0.0) * 1e3))
            .or_default() += 1;
    }
    Some(OneWay {
        sent,
        lost: sent - arrived,
        reordered,
        delay: Delay::from_samples(delays)?,
        histogram,
    })
}
