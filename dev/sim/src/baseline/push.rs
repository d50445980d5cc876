//! Newest-first push gossip: on every tick, each node sends one datagram of its freshest rows to a
//! random peer.

use super::{Peer, Protocol, RowCounters, stamp};
use crate::Rng;
use peermon_model::Instant;
use std::collections::VecDeque;
use std::time::Duration;

/// Size of the datagram header: sender, newest timestamp and row count.
const HEADER_BYTES: usize = 12;
/// Size of a row header: origin, and age relative to the newest row in the datagram.
const ROW_HEAD_BYTES: usize = 4;
/// Periods of silence after which a peer is down. Push gossip has no failure detector, so this
/// copies PeerMon's TTL.
const DOWN_PERIODS: u32 = 10;

/// Configuration of the push baseline.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Interval between samples.
    pub period: Duration,
    /// Interval between datagrams.
    pub tick: Duration,
    /// Mean size of a row in bytes; at least 4.
    pub row_bytes: f64,
    /// Maximum payload size in bytes.
    pub payload_max: usize,
}

impl Options {
    /// Returns the number of rows that fit in a datagram.
    pub fn rows_per_datagram(&self) -> usize {
        let capacity = self.payload_max.saturating_sub(HEADER_BYTES) as f64;
        ((capacity / self.row_bytes.max(ROW_HEAD_BYTES as f64)) as usize).max(1)
    }
}

/// A node running newest-first push gossip.
#[derive(Debug)]
pub struct Push {
    options: Options,
    me: Peer,
    seeds: Vec<Peer>,
    /// Per peer, the timestamp of its row plus 1, or 0 if there is no row.
    table: Vec<u32>,
    /// Sorted list of known peers, excluding this node and its seeds.
    discovered: Vec<Peer>,
    up: Vec<bool>,
    /// Candidates for the next datagram: the rows sent last time and those received since.
    recent: Vec<u16>,
    /// Deadlines of the next sample and the next datagram.
    due: (Instant, Instant),
    out: VecDeque<(Peer, Vec<u8>)>,
    transitions: VecDeque<(Peer, bool)>,
    rows: RowCounters,
    rng: Rng,
}

impl Protocol for Push {
    type Options = Options;

    fn new(options: &Options, me: Peer, seeds: Vec<Peer>, mut rng: Rng, now: Instant) -> Self {
        let due = (
            now + options.period.mul_f64(rng.next_f64()),
            now + options.tick.mul_f64(rng.next_f64()),
        );
        let out = VecDeque::new();
        let transitions = VecDeque::new();
        let table = Vec::new();
        let discovered = Vec::new();
        let up = Vec::new();
        let mut node = Push {
            options: *options,
            me,
            seeds,
            table,
            discovered,
            up,
            recent: Vec::new(),
            due,
            out,
            transitions,
            rows: RowCounters::default(),
            rng,
        };
        node.put(me, stamp(now));
        node
    }

    fn handle_datagram(&mut self, _now: Instant, _from: Peer, payload: &[u8]) {
        let Some((head, body)) = payload.split_first_chunk::<HEADER_BYTES>() else {
            return;
        };
        let newest = u32::from_le_bytes([head[4], head[5], head[6], head[7]]);
        let count = u16::from_le_bytes([head[8], head[9]]) as usize;
        for bytes in body.chunks_exact(ROW_HEAD_BYTES).take(count) {
            let peer = Peer::from(u16::from_le_bytes([bytes[0], bytes[1]]));
            let age_ms = u32::from(u16::from_le_bytes([bytes[2], bytes[3]]));
            self.rows.received += 1;
            if peer != self.me && self.put(peer, newest.saturating_sub(age_ms)) {
                self.rows.new += 1;
                if !std::mem::replace(&mut self.up[peer as usize], true) {
                    self.transitions.push_back((peer, true));
                }
            }
        }
    }

    fn handle_timeout(&mut self, now: Instant) {
        if now >= self.due.0 {
            self.due.0 += self.options.period;
            self.put(self.me, stamp(now));
            self.expire_peers(now);
        }

        if now >= self.due.1 {
            self.due.1 += self.options.tick;
            if let Some(to) = self.random_peer() {
                let datagram = self.encode_freshest(now);
                self.out.push_back((to, datagram));
            }
        }
    }

    fn deadline(&self) -> Instant {
        self.due.0.min(self.due.1)
    }

    fn poll_transmit(&mut self) -> Option<(Peer, Vec<u8>)> {
        self.out.pop_front()
    }

    fn poll_transition(&mut self) -> Option<(Peer, bool)> {
        self.transitions.pop_front()
    }

    fn sampled_at(&self, peer: Peer) -> Option<Instant> {
        let stamp = self.table.get(peer as usize)?.checked_sub(1)?;
        Some(Instant::from_millis(stamp.into()))
    }

    fn is_up(&self, peer: Peer) -> bool {
        peer == self.me || self.up.get(peer as usize).is_some_and(|up| *up)
    }

    fn rows(&self) -> RowCounters {
        self.rows
    }
}

impl Push {
    /// Stores a row if it is newer than the current one, and returns whether it was.
    fn put(&mut self, peer: Peer, stamp: u32) -> bool {
        let i = peer as usize;
        if self.table.len() <= i {
            self.table.resize(i + 1, 0);
            self.up.resize(i + 1, false);
        }

        let newer = stamp.saturating_add(1) > self.table[i];
        if newer {
            if self.table[i] == 0 && peer != self.me && !self.seeds.contains(&peer) {
                self.discovered
                    .insert(self.discovered.partition_point(|p| *p < peer), peer);
            }
            self.recent.push(peer as u16);
            self.table[i] = stamp.saturating_add(1);
        }
        newer
    }

    fn expire_peers(&mut self, now: Instant) {
        let limit = stamp(now).saturating_sub(self.timeout_ms());
        for (i, (row, up)) in self.table.iter().zip(&mut self.up).enumerate() {
            if *up && *row <= limit {
                *up = false;
                self.transitions.push_back((i as Peer, false));
            }
        }
    }

    /// Picks a random peer from the seeds and all discovered peers, including those that are down.
    fn random_peer(&mut self) -> Option<Peer> {
        let peers = self.seeds.len() + self.discovered.len();
        let index = if peers > 0 {
            self.rng.below(peers)
        } else {
            return None;
        };
        Some(
            self.seeds
                .get(index)
                .copied()
                .unwrap_or_else(|| self.discovered[index - self.seeds.len()]),
        )
    }

    fn timeout_ms(&self) -> u32 {
        (self.options.period * DOWN_PERIODS).as_millis() as u32
    }

    /// Builds a datagram with as many of the freshest rows as fit.
    fn encode_freshest(&mut self, now: Instant) -> Vec<u8> {
        let limit = stamp(now).saturating_sub(self.timeout_ms().min(u32::from(u16::MAX)));
        let mut seen = vec![false; self.table.len()];
        self.recent
            .retain(|peer| !std::mem::replace(&mut seen[usize::from(*peer)], true));
        let mut rows: Vec<_> = self
            .recent
            .iter()
            .map(|peer| (self.table[usize::from(*peer)] - 1, *peer))
            .collect();
        rows.retain(|(stamp, _)| *stamp >= limit);

        let max_rows = self.options.rows_per_datagram();
        if rows.len() > max_rows {
            rows.select_nth_unstable_by_key(max_rows, |(stamp, peer)| {
                u64::from(!stamp) << 16 | u64::from(*peer)
            });
            rows.truncate(max_rows);
        }
        self.recent = rows.iter().map(|r| r.1).collect();

        let newest = rows.iter().map(|r| r.0).max().unwrap_or(0);
        let bytes = (rows.len() as f64 * self.options.row_bytes.max(ROW_HEAD_BYTES as f64)).round()
            as usize;
        let mut datagram = Vec::with_capacity(HEADER_BYTES + bytes);
        datagram.extend(self.me.to_le_bytes());
        datagram.extend(newest.to_le_bytes());
        datagram.extend((rows.len() as u32).to_le_bytes());
        for (stamp, peer) in &rows {
            datagram.extend(peer.to_le_bytes());
            datagram.extend(((newest - stamp) as u16).to_le_bytes());
        }
        // Padding stands in for the metric values.
        datagram.resize(HEADER_BYTES + bytes, 0);

        self.rows.sent += rows.len() as u64;
        self.rows.sent_bytes += bytes as u64;
        datagram
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPTIONS: Options = Options {
        period: Duration::from_secs(1),
        tick: Duration::from_millis(50),
        row_bytes: 6.5,
        payload_max: 1_352,
    };

    fn at(ms: u64) -> Instant {
        Instant::from_millis(ms)
    }

    fn node(options: Options, me: Peer, seeds: &[Peer]) -> Push {
        let mut node = Push::new(&options, me, seeds.to_vec(), Rng::new(1), Instant::ZERO);
        node.due = (at(1_000), at(1_000));
        node
    }

    #[test]
    fn duplicate_row_counts_as_new_once() {
        let mut a = node(OPTIONS, 0, &[1]);
        let mut b = node(OPTIONS, 1, &[]);
        a.handle_timeout(at(1_000));
        let (to, datagram) = a.poll_transmit().expect("a tick sends");
        // The header plus one row of 6.5 bytes, rounded up.
        assert_eq!((to, datagram.len()), (1, 12 + 7));
        assert_eq!(
            datagram[..16],
            [0, 0, 0, 0, 0xe8, 3, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0]
        );

        b.handle_datagram(at(1_001), 0, &datagram);
        b.handle_datagram(at(1_002), 0, &datagram);
        assert_eq!(
            (b.sampled_at(0), b.rows().received, b.rows().new),
            (Some(at(1_000)), 2, 1)
        );
        assert_eq!(
            (b.poll_transition(), b.poll_transition()),
            (Some((0, true)), None)
        );

        // The seed has now discovered a peer to send to.
        b.handle_timeout(at(1_000));
        assert_eq!(b.poll_transmit().map(|d| d.0), Some(0));
    }

    #[test]
    fn datagram_contains_only_the_freshest_rows() {
        let small = Options {
            row_bytes: 10.0,
            payload_max: 12 + 35,
            ..OPTIONS
        };
        assert_eq!(
            (small.rows_per_datagram(), OPTIONS.rows_per_datagram()),
            (3, 206)
        );
        let mut a = node(small, 0, &[]);
        for peer in 1..=9 {
            a.put(peer, 100 * peer);
        }
        a.put(0, 650);

        let mut b = node(small, 10, &[]);
        b.handle_datagram(at(1_000), 0, &a.encode_freshest(at(1_000)));
        let held: Vec<_> = (0..10)
            .filter_map(|p| Some((p, b.sampled_at(p)?)))
            .collect();
        assert_eq!(held, [(7, at(700)), (8, at(800)), (9, at(900))]);
    }

    #[test]
    fn silent_peer_goes_down_and_recovers() {
        let mut a = node(OPTIONS, 0, &[]);
        let mut b = node(OPTIONS, 1, &[]);
        a.put(0, 2_000);
        let datagram = a.encode_freshest(at(2_000));
        b.handle_datagram(at(2_001), 0, &datagram);
        b.expire_peers(at(11_999));
        assert!(b.is_up(0));
        b.expire_peers(at(12_001));
        assert!(!b.is_up(0) && b.sampled_at(0).is_some());

        // A duplicate row does not revive the peer.
        b.handle_datagram(at(12_002), 0, &datagram);
        assert!(!b.is_up(0));

        a.put(0, 12_000);
        b.handle_datagram(at(12_003), 0, &a.encode_freshest(at(12_000)));
        assert_eq!(
            std::iter::from_fn(|| b.poll_transition()).collect::<Vec<_>>(),
            [(0, true), (0, false), (0, true)]
        );
    }

    #[test]
    fn malformed_datagrams_are_ignored() {
        let mut a = node(OPTIONS, 0, &[]);
        a.handle_datagram(at(1), 1, &[0; 11]);
        a.handle_datagram(at(1), 1, &[0xff; 15]);
        assert_eq!(a.rows(), RowCounters::default());
    }
}
