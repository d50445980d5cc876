//! Acknowledgements, loss detection and the send window of one link.
//!
//! The timeout follows RFC 6298. As in QUIC (RFC 9002), counters are never reused and a lost packet
//! is not resent: its contents are queued again.

use super::black_hole::BlackHoleDetector;
use crate::config::consts;
use crate::ids::{ClaimKey, Handle, SuspicionMask};
use crate::time::Version;
use peermon_model::Instant;
use std::collections::VecDeque;
use std::time::Duration;

/// The contents of a packet, kept until it is acknowledged or declared lost.
#[derive(Debug, Default)]
pub(crate) struct SentPacket {
    pub(crate) counter: u64,
    pub(crate) sent_at: Instant,
    /// Additional time by which the peer may defer its acknowledgement.
    pub(crate) max_ack_delay: Duration,
    pub(crate) bytes: usize,
    pub(crate) rows: Vec<(Handle, Version)>,
    pub(crate) dict: Vec<Handle>,
    pub(crate) prunes: Vec<Handle>,
    pub(crate) grafts: Vec<(Handle, Version)>,
    pub(crate) suspicions: Vec<(Handle, SuspicionMask)>,
    pub(crate) claims: Vec<ClaimKey>,
    pub(crate) records: Vec<Handle>,
}

/// The timers come first, because they are scanned after every packet.
#[derive(Debug, Default)]
#[repr(C)]
pub(crate) struct Recovery {
    ack_at: Instant,
    /// Retransmission deadline of the earliest packet in flight.
    lost_at: Instant,
    /// Consecutive retransmission timeouts during which the peer was silent.
    timeouts: u8,
    /// Consecutive timeouts during which the peer sent packets but acknowledged none, a sign of
    /// overload.
    busy_timeouts: u8,
    large_packets_lost: u8,
    data_since_ack: u32,
    unacked: VecDeque<SentPacket>,
    /// Acknowledgements may not be deferred before this time, because of recent loss.
    lossy_until: Instant,
    srtt: Option<Duration>,
    rttvar: Duration,
    max_payload: usize,
    black_hole: BlackHoleDetector,
    /// Packets sent and lost since the statistics were last taken.
    stats: (u32, u32),
}

impl Recovery {
    pub(super) fn new(now: Instant) -> Self {
        Recovery {
            ack_at: Instant::NEVER,
            lost_at: Instant::NEVER,
            lossy_until: now,
            max_payload: consts::PAYLOAD_MAX,
            ..Recovery::default()
        }
    }

    pub(super) fn deadline(&self) -> Instant {
        self.ack_at.min(self.lost_at)
    }

    pub(crate) fn owes_ack(&self, now: Instant) -> bool {
        self.ack_at <= now
    }

    pub(super) fn is_lossy(&self, now: Instant) -> bool {
        self.lossy_until > now
    }

    pub(crate) fn srtt(&self) -> Option<Duration> {
        self.srtt
    }

    pub(crate) fn max_payload(&self) -> usize {
        self.max_payload
    }

    pub(crate) fn blocked_size(&self) -> Option<usize> {
        self.black_hole.blocked_size()
    }

    pub(crate) fn take_stats(&mut self) -> (u32, u32) {
        std::mem::take(&mut self.stats)
    }

    /// Returns whether the window allows another packet.
    pub(crate) fn can_send(&self) -> bool {
        match self.busy_timeouts {
            0 | 1 => self.unacked.len() < consts::WINDOW,
            _ => self.unacked.len() < consts::WINDOW_BUSY,
        }
    }

    pub(super) fn in_flight(&mut self) -> impl Iterator<Item = &mut SentPacket> {
        self.unacked.iter_mut()
    }

    pub(crate) fn on_packet_sent(&mut self, now: Instant, packet: SentPacket) {
        self.unacked.push_back(packet);
        self.stats.0 += 1;
        self.set_loss_timer(now);
    }

    pub(super) fn end_stall(&mut self) {
        self.timeouts = 0;
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.timeouts >= consts::STALL_TIMEOUTS
    }

    /// Returns the retransmission timeout: RFC 6298 plus the peer's acknowledgement delay.
    fn rto(&self) -> Duration {
        let base = self.rtt_bound().map_or(consts::RTO_INITIAL, |rtt| {
            (rtt + consts::ACK_DELAY).max(consts::RTO_MIN)
        });
        (base * (1 << self.busy_timeouts.saturating_sub(1).min(6))).min(consts::RTO_MAX)
    }

    /// Returns the smoothed RTT plus four deviations, or `None` before the first sample.
    pub(crate) fn rtt_bound(&self) -> Option<Duration> {
        self.srtt.map(|srtt| srtt + 4 * self.rttvar)
    }

    pub(super) fn update_rtt(&mut self, rtt: Duration) {
        match self.srtt {
            None => {
                self.srtt = Some(rtt);
                self.rttvar = rtt / 2;
            }
            Some(srtt) => {
                self.rttvar = (3 * self.rttvar + rtt.abs_diff(srtt)) / 4;
                self.srtt = Some((7 * srtt + rtt) / 8);
            }
        }
    }

    /// Rearms the retransmission timer.
    ///
    /// The deadline is never set in the past, which the engine would mistake for a local pause.
    fn set_loss_timer(&mut self, now: Instant) {
        let first = self
            .unacked
            .iter()
            .map(|s| s.sent_at + s.max_ack_delay)
            .min();
        self.lost_at = first.map_or(Instant::NEVER, |at| (at + self.rto()).max(now));
    }

    /// Schedules the acknowledgement of a data packet. A deferrable one may wait for the next wave.
    pub(crate) fn schedule_ack(&mut self, now: Instant, deferrable: bool) {
        self.data_since_ack += 1;
        if self.data_since_ack >= consts::ACK_EVERY {
            self.ack_at = now;
        } else if !deferrable {
            self.ack_at = self.ack_at.min(now + consts::ACK_DELAY);
        }
    }

    /// Makes an acknowledgement that has a timer due at `now`.
    pub(crate) fn hasten_ack(&mut self, now: Instant) {
        if self.ack_at != Instant::NEVER {
            self.ack_at = self.ack_at.min(now);
        }
    }

    pub(crate) fn on_ack_sent(&mut self) {
        self.data_since_ack = 0;
        self.ack_at = Instant::NEVER;
    }

    /// Removes and returns the acknowledged packets.
    pub(super) fn on_ack_received(
        &mut self,
        now: Instant,
        ack: u16,
        ack_bitmap: u32,
    ) -> Vec<SentPacket> {
        let mut acked = Vec::new();
        if self.unacked.is_empty() {
            return acked;
        }

        let is_acked = |counter: u64| match ack.wrapping_sub(counter as u16) {
            0 => true,
            d @ 1..=32 => ack_bitmap >> (d - 1) & 1 == 1,
            _ => false,
        };

        let mut i = 0;
        while i < self.unacked.len() {
            if is_acked(self.unacked[i].counter) {
                acked.extend(self.unacked.remove(i));
            } else {
                // A later packet was acknowledged, so this acknowledgement is not merely deferred.
                if (ack.wrapping_sub(self.unacked[i].counter as u16) as i16) > 0 {
                    self.unacked[i].max_ack_delay = Duration::ZERO;
                }
                i += 1;
            }
        }

        if !acked.is_empty() {
            self.busy_timeouts = 0;
        }
        self.set_loss_timer(now);
        acked.iter().for_each(|s| self.black_hole.on_acked(s.bytes));
        if acked.iter().any(|s| s.bytes > consts::PAYLOAD_SAFE) {
            self.large_packets_lost = 0;
        }
        acked
    }

    /// If the retransmission timeout has expired, returns the lost packets and the time to wait
    /// before sending again.
    pub(super) fn on_timeout(
        &mut self,
        now: Instant,
        last_heard: Instant,
    ) -> Option<(Vec<SentPacket>, Duration)> {
        if self.lost_at > now {
            return None;
        }
        // The RTT estimate may have grown since the timer was set.
        self.set_loss_timer(now);
        if self.lost_at > now {
            return None;
        }

        let rto = self.rto();
        let heard = last_heard + rto >= now;
        let lost = self.take_lost(now, heard, |s| s.sent_at + s.max_ack_delay + rto <= now);
        if !heard {
            self.timeouts = (self.timeouts + 1).min(10);
        } else if !lost.is_empty() {
            self.busy_timeouts = self.busy_timeouts.saturating_add(1);
        }
        self.set_loss_timer(now);
        Some((lost, rto * (1 << self.timeouts.min(4)) - rto))
    }

    /// Returns the packets that the peer's latest packet should have acknowledged.
    pub(super) fn take_overdue(&mut self, now: Instant) -> Vec<SentPacket> {
        let Some(rtt) = self.rtt_bound() else {
            return Vec::new();
        };
        let timeout = rtt + consts::FAST_RETRANSMIT_MARGIN;
        let lost = self.take_lost(now, true, |s| s.sent_at + timeout <= now);
        if !lost.is_empty() {
            self.set_loss_timer(now);
        }
        lost
    }

    fn take_lost(
        &mut self,
        now: Instant,
        peer_alive: bool,
        is_lost: impl Fn(&SentPacket) -> bool,
    ) -> Vec<SentPacket> {
        let mut lost = Vec::new();
        while let Some(i) = self.unacked.iter().position(&is_lost)
            && let Some(packet) = self.unacked.remove(i)
        {
            self.lossy_until = (self.lossy_until.max(now) + consts::LOSS_PENALTY)
                .min(now + consts::LOSS_PENALTY_MAX);
            self.stats.1 += 1;
            self.detect_mtu_black_hole(packet.bytes, peer_alive);
            lost.push(packet);
        }
        lost
    }

    /// Lowers the payload limit if large packets to a live peer are repeatedly lost.
    fn detect_mtu_black_hole(&mut self, bytes: usize, peer_alive: bool) {
        if peer_alive && bytes <= consts::PAYLOAD_SAFE {
            self.black_hole.on_lost(bytes);
        }
        if peer_alive && bytes > consts::PAYLOAD_SAFE {
            self.large_packets_lost += 1;
            if self.large_packets_lost >= 6 {
                self.reduce_payload();
            }
        }
    }

    /// Falls back to the payload size that fits every path.
    pub(crate) fn reduce_payload(&mut self) {
        self.max_payload = consts::PAYLOAD_SAFE;
        self.large_packets_lost = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_unacknowledged_packet_is_lost() {
        let start = Instant::ZERO;
        let mut recovery = Recovery::new(Instant::ZERO);
        for counter in 1..=3 {
            let packet = SentPacket {
                counter,
                sent_at: start,
                ..SentPacket::default()
            };
            recovery.on_packet_sent(start, packet);
        }
        assert_eq!(recovery.on_ack_received(start, 3, 0b10).len(), 2);
        assert!(recovery.on_timeout(start, start).is_none());

        let timeout = recovery.on_timeout(recovery.deadline(), start);
        assert!(timeout.is_some_and(|(lost, _)| lost.len() == 1 && lost[0].counter == 2));
        assert_eq!(recovery.take_stats(), (3, 1));
    }
}
