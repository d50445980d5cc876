//! Models of a path, and of the throughput that TCP can reach on it.

use crate::flow::{FULL, Flow};
use crate::stream::{QUEUE_MIN, Slice, TAIL_SLICES, UdpStream, median};
use crate::{Domain, Endpoint, Qdisc};

/// Seconds of queueing, without the test's own load, that indicate other traffic.
pub(crate) const CONGESTION_QUEUE_MIN: f64 = 0.008;
/// The share of a TCP buffer that holds data, at best. The rest is the kernel's overhead.
pub(crate) const BUFFER_EFFICIENCY: f64 = 0.8;
/// Fewer losses than this may be a single accident.
pub(crate) const LOST_MIN: u32 = 3;
/// If the probes' loss rate would have cost TCP this many segments, chance does not spare most of them.
const EXPECTED_LOSSES_MIN: f64 = 15.0;
/// The IP and TCP headers of a segment, with timestamps.
pub(crate) const TCP_HEADER_BYTES: f64 = 52.0;
/// The constant of the Mathis bound, for one acknowledgement per segment.
const MATHIS_FACTOR: f64 = 1.22;

/// What an overload ran into.
#[derive(Clone, Copy)]
pub(crate) struct Limit {
    /// The rate that still arrived.
    pub(crate) bits_per_second: f64,
    /// The rate that was sent.
    pub(crate) offered: f64,
    /// The seconds for which it was queued.
    pub(crate) queueing: f64,
}

impl Limit {
    /// Summarises the slices at the limit, if there are at least `count`.
    fn of(slices: &[&Slice], count: usize) -> Option<Limit> {
        let typical = |value: fn(&Slice) -> f64| median(slices.iter().copied().map(value));
        let limit = Limit {
            bits_per_second: typical(|slice| slice.delivered_bits_per_second)?,
            offered: typical(|slice| slice.offered_bits_per_second)?,
            queueing: typical(|slice| slice.queueing_seconds)?,
        };
        (slices.len() >= count).then_some(limit)
    }

    /// Returns whether the excess was dropped instead of queued.
    pub(crate) fn is_policer(&self) -> bool {
        self.queueing < QUEUE_MIN
    }
}

/// Packets that were lost although the path had room for them.
#[derive(Clone, Copy, Default)]
pub(crate) struct Loss {
    pub(crate) sent: u32,
    pub(crate) lost: u32,
    /// The separate moments at which they were lost, or a lower bound.
    pub(crate) events: u32,
}

impl Loss {
    pub(crate) fn share(self) -> f64 {
        f64::from(self.lost) / f64::from(self.sent.max(1))
    }

    pub(crate) fn plus(self, other: Loss) -> Loss {
        Loss {
            sent: self.sent.saturating_add(other.sent),
            lost: self.lost.saturating_add(other.lost),
            events: self.events.saturating_add(other.events),
        }
    }
}

/// Other traffic on the interface of one end.
pub(crate) struct OtherTraffic<'a> {
    pub(crate) host: &'a Endpoint,
    pub(crate) domain: Domain,
    pub(crate) bits_per_second: f64,
}

/// A queueing discipline on one end that limits the path.
pub(crate) struct Shaper<'a> {
    pub(crate) host: &'a Endpoint,
    pub(crate) domain: Domain,
    pub(crate) qdisc: &'a Qdisc,
    pub(crate) bits_per_second: f64,
}

impl<'a> Flow<'a> {
    /// Returns the limit that the overload found, if it found one.
    pub(crate) fn limit(&self) -> Option<Limit> {
        let overload = self.leg.overload.as_ref()?;
        // Random loss takes the same share at any rate, and a busy receiver is not the path.
        let random = self.leg.large_packets.as_ref().map_or(0.0, UdpStream::loss);
        let overflowed = self.overflowed("overload") / f64::from(overload.sent.max(1));
        let is_policed = |slice: &&Slice| {
            let undelivered = 1.0 - slice.delivered_bits_per_second / slice.offered_bits_per_second;
            let dropped = undelivered.min(f64::from(slice.unanswered) / f64::from(slice.sent));
            slice.queueing_seconds < QUEUE_MIN && dropped > random + overflowed + 0.12
        };

        // The link was busy throughout a slice in which every packet was queued, even if the
        // sender paused at other times. A policer acts last, once its burst is used up.
        let latest = overload.slices.iter().rev();
        let queued = latest.clone().filter(|it| it.queueing_seconds >= QUEUE_MIN);
        let queued = Limit::of(&queued.collect::<Vec<_>>(), 2);
        let policed = Limit::of(
            &latest.take_while(is_policed).collect::<Vec<_>>(),
            TAIL_SLICES,
        );
        let link = queued.map_or(f64::MAX, |limit| limit.bits_per_second);
        // TCP can exceed a policer's rate for a while, but not a link's.
        policed
            .filter(|limit| limit.bits_per_second < 0.9 * link)
            .or(queued.filter(|_| self.rate() < Some(1.5 * link)))
    }

    /// Returns the TCP throughput at [`Flow::limit`], which excludes headers.
    pub(crate) fn goodput_limit(&self) -> Option<f64> {
        let mss = self.segment_bytes();
        Some(self.limit()?.bits_per_second * mss / (mss + TCP_HEADER_BYTES))
    }

    /// Returns the throughput that a window of this many bytes allows.
    pub(crate) fn window_bound(&self, bytes: f64) -> Option<f64> {
        Some(bytes * 8.0 / self.rtt()?.max(1e-6))
    }

    /// Returns whether a window of this many bytes is too small for the measured limit. Unlike the
    /// state of a transfer, this also shows a buffer that another fault keeps from filling.
    pub(crate) fn is_window_too_small(&self, bytes: f64) -> bool {
        // Other traffic lengthens the round trip with its queue.
        let is_quiet = !self.is_congested() && !self.back().is_congested();
        let bounds = self.window_bound(bytes).zip(self.goodput_limit());
        is_quiet && bounds.is_some_and(|(bound, limit)| bound < FULL * limit)
    }

    /// Returns the throughput of Reno at a loss rate (Mathis et al., 1997). CUBIC reaches a little
    /// more on fast paths, and BBR ignores light loss.
    pub(crate) fn mathis_bound(&self, loss: f64) -> Option<f64> {
        let window = MATHIS_FACTOR * self.segment_bytes() / loss.sqrt();
        self.window_bound(window).filter(|_| loss > 0.0)
    }

    /// Returns the loss of the idle probes and of the stream of small packets.
    pub(crate) fn small_loss(&self) -> Loss {
        let idle = self.one_way().map(|probes| {
            let lost = probes
                .lost
                .saturating_sub(self.overflowed_in("idle") as u32);
            Loss {
                sent: probes.sent,
                lost,
                events: lost,
            }
        });
        let stream = self.stream_loss(self.leg.small_packets.as_ref(), "small");
        stream.plus(idle.unwrap_or_default())
    }

    /// Returns the loss of the stream of full-size packets.
    pub(crate) fn large_loss(&self) -> Loss {
        self.stream_loss(self.leg.large_packets.as_ref(), "large")
    }

    /// Returns the loss that full-size segments suffer, and whether small packets are spared.
    pub(crate) fn random_loss(&self) -> Option<(Loss, bool)> {
        self.probe_loss()
            .filter(|(loss, _)| !self.spares_tcp(*loss))
    }

    /// Returns whether TCP retransmitted far less than it would have at this loss rate.
    pub(crate) fn spares_tcp(&self, loss: Loss) -> bool {
        self.tcp_info().is_some_and(|info| {
            let expected = loss.share() * info.segments as f64;
            expected >= EXPECTED_LOSSES_MIN && (info.retransmits as f64) < 0.2 * expected
        })
    }

    /// Returns the loss of UDP probes, and whether small ones are spared.
    pub(crate) fn probe_loss(&self) -> Option<(Loss, bool)> {
        let small = self.small_loss();
        let large = self.large_loss();
        let small_share_max = f64::from(small.lost + 1) / f64::from(small.sent.max(1));
        if large.events >= LOST_MIN && large.share() > 3.0 * small_share_max {
            return Some((large, true));
        }
        let all = small.plus(large);
        (all.events >= LOST_MIN).then_some((all, false))
    }

    /// Returns the seconds for which the idle probes were queued.
    pub(crate) fn idle_queueing(&self) -> f64 {
        // Delay that also reorders packets does not come from a queue.
        let idle = self.one_way().filter(|idle| idle.reordering() < 0.01);
        idle.map_or(0.0, |idle| {
            idle.delay.median_seconds - idle.delay.min_seconds
        })
    }

    /// Returns the traffic that each end's interface carried before the test sent any load.
    pub(crate) fn other_traffic(&self) -> impl Iterator<Item = OtherTraffic<'a>> + use<'a> {
        let ends = [
            (self.sender, self.sender_domain, "tx_bytes"),
            (self.receiver, self.receiver_domain, "rx_bytes"),
        ];
        ends.into_iter().filter_map(|(host, domain, counter)| {
            Some(OtherTraffic {
                host,
                domain,
                bits_per_second: host.usage.get("idle")?.bits_per_second(counter),
            })
        })
    }

    /// Returns whether other traffic fills the path by itself.
    pub(crate) fn is_congested(&self) -> bool {
        let fills = |other: OtherTraffic<'_>| {
            let capacity = self.burst_capacity().unwrap_or(f64::MAX);
            (0.85..3.0).contains(&(other.bits_per_second / capacity))
        };
        self.idle_queueing() >= CONGESTION_QUEUE_MIN || self.other_traffic().any(fills)
    }

    /// Returns the shaper on either end whose rate is the path's limit.
    pub(crate) fn shaper(&self) -> Option<Shaper<'a>> {
        let carried = self.limit().map(|limit| limit.bits_per_second);
        let other = self.other_traffic().map(|other| other.bits_per_second);
        let other = other.fold(0.0, f64::max);
        let is_limit = |rate: f64| {
            let mut rates = [carried, self.rate()].into_iter().flatten();
            rates.any(|seen| seen < 1.15 * rate && seen + other > FULL * rate)
        };

        let ends = [
            (self.sender, self.sender_domain, false),
            (self.receiver, self.receiver_domain, true),
        ];
        ends.into_iter().find_map(|(host, domain, is_ingress)| {
            host.facts.qdiscs.iter().find_map(|qdisc| {
                let rate = qdisc.limit_bits_per_second?;
                (qdisc.ingress_device.is_some() == is_ingress && is_limit(rate)).then_some(Shaper {
                    host,
                    domain,
                    qdisc,
                    bits_per_second: rate,
                })
            })
        })
    }

    /// Returns the increase of a counter on `host` during one of this direction's sub-tests.
    pub(crate) fn counted(&self, host: &Endpoint, subtest: &str, counter: &str) -> f64 {
        let usage = host
            .usage
            .get(&format!("{subtest}_{}", self.direction.name()));
        usage.map_or(0.0, |usage| usage.count(counter))
    }

    fn segment_bytes(&self) -> f64 {
        let mss = self.tcp_info().map(|info| info.mss_bytes);
        f64::from(mss.filter(|mss| *mss > 0).unwrap_or(1448))
    }

    /// Leaves out the slices with a queue, in which loss can be due to congestion.
    fn stream_loss(&self, stream: Option<&UdpStream>, subtest: &str) -> Loss {
        let Some(stream) = stream else {
            return Loss::default();
        };
        let full_queue = self.leg.overload.as_ref().map(UdpStream::peak_queueing);
        let calm_max = QUEUE_MIN.max(0.3 * full_queue.unwrap_or(0.0));

        // The reflector's own count separates lost packets from lost replies.
        let unanswered = stream
            .slices
            .iter()
            .map(|slice| f64::from(slice.unanswered));
        let lost = (f64::from(stream.lost) - self.overflowed(subtest)).max(0.0);
        let outbound_share = (lost / unanswered.sum::<f64>().max(1.0)).min(1.0);

        let mut loss = Loss::default();
        for slice in &stream.slices {
            if slice.queueing_seconds < calm_max {
                loss = loss.plus(Loss {
                    sent: slice.sent,
                    lost: slice.unanswered,
                    events: u32::from(slice.unanswered > 0),
                });
            }
        }
        loss.lost = (f64::from(loss.lost) * outbound_share).round() as u32;
        loss.events = loss.events.min(loss.lost);
        loss
    }

    /// Returns the packets that crossed the network but overflowed a busy receiver's queues.
    fn overflowed(&self, subtest: &str) -> f64 {
        self.overflowed_in(&format!("{subtest}_{}", self.direction.name()))
    }

    fn overflowed_in(&self, key: &str) -> f64 {
        let usage = self.receiver.usage.get(key);
        usage.map_or(0.0, |usage| usage.count("udp_buffer_errors"))
    }
}
