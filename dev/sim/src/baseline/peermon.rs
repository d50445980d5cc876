//! The original PeerMon protocol: in every period, each node sends its whole table to a few peers.
//!
//! Implemented from its datagram layout and from Newhall et al., "PeerMon: A Peer-to-Peer Network
//! Monitoring System".

use super::{Peer, Protocol, RowCounters, stamp};
use crate::Rng;
use peermon_model::Instant;
use std::collections::VecDeque;
use std::time::Duration;

/// Number of periods after which an entry expires unless it is updated.
const TTL_MAX: u8 = 10;
/// Seven `u32` fields: address, port, TTL, in-degree, cores, free memory and load.
const ENTRY_BYTES: usize = 28;
/// A datagram is at most 512 bytes.
const ENTRIES_PER_DATAGRAM: usize = 512 / ENTRY_BYTES;
/// Placeholder for the port field, which the simulation ignores.
const PORT: u32 = 1981;

/// Configuration of the PeerMon baseline.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Interval at which a node samples, decrements TTLs and sends its table. The published figure
    /// of 0.16 Mbit/s at 2,200 nodes corresponds to 10 s.
    pub period: Duration,
    /// Number of peers that receive the table in each period. It must be at least 1.
    pub fanout: usize,
}

impl Options {
    /// The number of peers that PeerMon's authors chose.
    pub const PUBLISHED_FANOUT: usize = 3;

    /// Returns the published protocol with the given period.
    pub fn new(period: Duration) -> Options {
        Options {
            period,
            fanout: Options::PUBLISHED_FANOUT,
        }
    }
}

/// A rule for selecting peers. Nodes cycle through the rules and break ties randomly.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Heuristic {
    /// Prefer peers that few nodes send to, which integrates new nodes.
    LowestInDegree,
    /// Prefer peers whose entries are about to expire.
    LowestTtl,
    /// Prefer peers that this node has not contacted for the longest time.
    LeastRecentlyContacted,
}

const HEURISTICS: [Heuristic; 3] = [
    Heuristic::LowestInDegree,
    Heuristic::LowestTtl,
    Heuristic::LeastRecentlyContacted,
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Entry {
    ttl: u8,
    in_degree: u16,
    /// The sample time, which stands in for the metrics.
    row: u32,
}

/// A node running the original PeerMon protocol.
#[derive(Debug)]
pub struct PeerMon {
    period: Duration,
    fanout: usize,
    me: Peer,
    seeds: Vec<Peer>,
    table: Vec<Option<Entry>>,
    /// Per peer, the one-based period in which it was last contacted, or 0 if never.
    last_sent: Vec<u32>,
    periods: u32,
    /// Peers that have sent to this node in the current period.
    senders: Vec<Peer>,
    due: Instant,
    out: VecDeque<(Peer, Vec<u8>)>,
    transitions: VecDeque<(Peer, bool)>,
    rows: RowCounters,
    rng: Rng,
}

impl Protocol for PeerMon {
    type Options = Options;

    fn new(options: &Options, me: Peer, seeds: Vec<Peer>, mut rng: Rng, now: Instant) -> Self {
        let due = now + options.period.mul_f64(rng.next_f64());
        let out = VecDeque::new();
        let transitions = VecDeque::new();
        let table = Vec::new();
        let last_sent = Vec::new();
        let senders = Vec::new();
        let period = options.period;
        PeerMon {
            period,
            fanout: options.fanout,
            me,
            seeds,
            table,
            last_sent,
            periods: 0,
            senders,
            due,
            out,
            transitions,
            rows: RowCounters::default(),
            rng,
        }
    }

    fn handle_datagram(&mut self, _now: Instant, from: Peer, payload: &[u8]) {
        if !self.senders.contains(&from) {
            self.senders.push(from);
        }

        for bytes in payload.as_chunks::<ENTRY_BYTES>().0 {
            let word = |i: usize| {
                u32::from_le_bytes(
                    bytes[4 * i..4 * i + 4]
                        .try_into()
                        .expect("four bytes of an entry"),
                )
            };
            let peer = word(0);
            let ttl = word(2).min(u32::from(TTL_MAX)) as u8;
            self.rows.received += 1;
            if peer == self.me || ttl == 0 || peer > Peer::from(u16::MAX) {
                continue;
            }

            let entry = Entry {
                ttl,
                in_degree: word(3).min(u32::from(u16::MAX)) as u16,
                row: word(5),
            };
            let slot = self.slot(peer);
            // The TTL is the only indication of age. Letting the later arrival win ties makes rows
            // 7 % fresher.
            if slot.is_some_and(|old| old.ttl > entry.ttl) {
                continue;
            }

            let is_new_peer = slot.is_none();
            let is_newer = slot.is_none_or(|old| old.row < entry.row);
            *slot = Some(entry);
            self.rows.new += u64::from(is_newer);
            if is_new_peer {
                self.transitions.push_back((peer, true));
            }
        }
    }

    fn handle_timeout(&mut self, now: Instant) {
        if now < self.due {
            return;
        }

        self.due += self.period;
        self.periods += 1;
        self.expire_entries();
        let in_degree = std::mem::take(&mut self.senders).len() as u16;
        *self.slot(self.me) = Some(Entry {
            ttl: TTL_MAX,
            in_degree,
            row: stamp(now),
        });

        let targets = self.choose(HEURISTICS[self.periods as usize % HEURISTICS.len()]);
        for peer in &targets {
            self.slot(*peer);
            self.last_sent[*peer as usize] = self.periods;
        }

        let datagrams: Vec<Vec<u8>> = self.datagrams();
        let entries = datagrams.iter().map(Vec::len).sum::<usize>() / ENTRY_BYTES;
        for peer in targets {
            self.out.extend(datagrams.iter().map(|d| (peer, d.clone())));
            self.rows.sent += entries as u64;
            self.rows.sent_bytes += (entries * ENTRY_BYTES) as u64;
        }
    }

    fn deadline(&self) -> Instant {
        self.due
    }

    fn poll_transmit(&mut self) -> Option<(Peer, Vec<u8>)> {
        self.out.pop_front()
    }

    fn poll_transition(&mut self) -> Option<(Peer, bool)> {
        self.transitions.pop_front()
    }

    fn sampled_at(&self, peer: Peer) -> Option<Instant> {
        let entry = self.table.get(peer as usize)?.as_ref()?;
        Some(Instant::from_millis(entry.row.into()))
    }

    fn is_up(&self, peer: Peer) -> bool {
        self.sampled_at(peer).is_some()
    }

    fn rows(&self) -> RowCounters {
        self.rows
    }
}

impl PeerMon {
    fn slot(&mut self, peer: Peer) -> &mut Option<Entry> {
        let i = peer as usize;
        if self.table.len() <= i {
            self.table.resize(i + 1, None);
            self.last_sent.resize(i + 1, 0);
        }
        &mut self.table[i]
    }

    /// Decrements every TTL and removes the entries that reach 0.
    fn expire_entries(&mut self) {
        for (peer, slot) in self.table.iter_mut().enumerate() {
            let Some(entry) = slot else { continue };
            entry.ttl -= 1;
            if entry.ttl == 0 {
                *slot = None;
                if peer as Peer != self.me {
                    self.transitions.push_back((peer as Peer, false));
                }
            }
        }
    }

    /// Selects up to `fanout` peers. Uses the seeds in the first period and when no peers are known.
    fn choose(&mut self, heuristic: Heuristic) -> Vec<Peer> {
        let mut peers = Vec::with_capacity(self.table.len());
        for (i, slot) in self.table.iter().enumerate() {
            let Some(entry) = slot.filter(|_| i as Peer != self.me) else {
                continue;
            };
            let key = match heuristic {
                Heuristic::LowestInDegree => u32::from(entry.in_degree),
                Heuristic::LowestTtl => u32::from(entry.ttl),
                Heuristic::LeastRecentlyContacted => self.last_sent[i],
            };
            peers.push((key, self.rng.next_u64(), i as Peer));
        }

        if peers.is_empty() || self.periods == 1 && !self.seeds.is_empty() {
            return self.seeds.iter().copied().take(self.fanout).collect();
        }
        if peers.len() > self.fanout {
            peers.select_nth_unstable(self.fanout - 1);
        }
        peers.iter().take(self.fanout).map(|p| p.2).collect()
    }

    /// Encodes the whole table as datagrams.
    fn datagrams(&self) -> Vec<Vec<u8>> {
        let mut bytes = Vec::with_capacity(self.table.len() * ENTRY_BYTES);
        for (i, entry) in self.table.iter().enumerate() {
            let Some(e) = entry else { continue };
            let words = [
                i as u32,
                PORT,
                e.ttl.into(),
                e.in_degree.into(),
                16,
                e.row,
                0,
            ];
            bytes.extend_from_slice(words.map(u32::to_le_bytes).as_flattened());
        }
        bytes
            .chunks(ENTRIES_PER_DATAGRAM * ENTRY_BYTES)
            .map(<[u8]>::to_vec)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PERIOD: Duration = Duration::from_secs(10);

    fn node(me: Peer, seeds: &[Peer]) -> PeerMon {
        let mut node = PeerMon::new(
            &Options::new(PERIOD),
            me,
            seeds.to_vec(),
            Rng::new(1),
            Instant::ZERO,
        );
        node.due = Instant::ZERO;
        node
    }

    fn sent(node: &mut PeerMon) -> Vec<(Peer, Vec<u8>)> {
        std::iter::from_fn(|| node.poll_transmit()).collect()
    }

    /// Encodes one entry, independently of the code under test.
    fn entry(peer: u32, ttl: u32, in_degree: u32, row: u32) -> Vec<u8> {
        [peer, PORT, ttl, in_degree, 16, row, 0]
            .into_iter()
            .flat_map(u32::to_le_bytes)
            .collect()
    }

    #[test]
    fn new_node_contacts_three_seeds() {
        let mut a = node(0, &[1, 2, 3, 4]);
        a.handle_timeout(Instant::ZERO);
        assert_eq!(sent(&mut a), [1, 2, 3].map(|p| (p, entry(0, 10, 0, 0))));
        assert_eq!(a.deadline(), Instant::ZERO + PERIOD);
        assert_eq!(
            a.rows(),
            RowCounters {
                sent: 3,
                sent_bytes: 84,
                ..RowCounters::default()
            }
        );
    }

    #[test]
    fn higher_ttl_wins_and_entries_expire() {
        let mut a = node(0, &[]);
        a.handle_datagram(Instant::ZERO, 7, &entry(7, 9, 0, 500));
        // The second entry is newer, but loses because of its lower TTL.
        a.handle_datagram(
            Instant::ZERO,
            8,
            &[entry(7, 9, 0, 900), entry(7, 8, 0, 950)].concat(),
        );
        assert_eq!(a.sampled_at(7), Some(Instant::from_millis(900)));
        a.handle_datagram(Instant::ZERO, 8, &entry(7, 10, 0, 940));
        assert_eq!(
            (a.sampled_at(7), a.rows().received, a.rows().new),
            (Some(Instant::from_millis(940)), 4, 3)
        );

        for period in 0..10 {
            assert!(a.is_up(7), "period {period}");
            a.handle_timeout(a.deadline());
        }
        assert!(!a.is_up(7) && a.is_up(0));
        assert_eq!(
            std::iter::from_fn(|| a.poll_transition()).collect::<Vec<_>>(),
            [(7, true), (7, false)]
        );
    }

    #[test]
    fn heuristics_select_expected_peers() {
        let mut a = node(0, &[]);
        for peer in 1..=6 {
            a.handle_datagram(Instant::ZERO, peer, &entry(peer, 10 - peer, peer % 4, 0));
        }
        a.last_sent.copy_from_slice(&[0, 5, 1, 4, 2, 3, 6]);
        let mut chosen = |heuristic| {
            let mut peers = a.choose(heuristic);
            peers.sort_unstable();
            peers
        };
        // The in-degrees are 1, 2, 3, 0, 1, 2 and the TTLs are 9 down to 4.
        assert_eq!(chosen(Heuristic::LowestInDegree), [1, 4, 5]);
        assert_eq!(chosen(Heuristic::LowestTtl), [4, 5, 6]);
        assert_eq!(chosen(Heuristic::LeastRecentlyContacted), [2, 4, 5]);
    }

    #[test]
    fn fanout_sets_the_number_of_peers() {
        let mut a = node(0, &[]);
        for peer in 1..=6 {
            a.handle_datagram(Instant::ZERO, peer, &entry(peer, 10, 0, 0));
        }
        for (fanout, expected) in [(1, 1), (5, 5), (10, 6)] {
            a.fanout = fanout;
            assert_eq!(a.choose(Heuristic::LowestTtl).len(), expected);
        }
    }

    #[test]
    fn eighteen_entries_fill_a_datagram() {
        let mut a = node(0, &[]);
        for peer in 1..=36 {
            a.handle_datagram(Instant::ZERO, 1, &entry(peer, 10, 0, 0));
        }
        a.handle_timeout(Instant::ZERO);
        let lengths: Vec<usize> = sent(&mut a).iter().map(|d| d.1.len()).collect();
        assert_eq!(lengths, [504, 504, 28].repeat(3));
    }

    #[test]
    fn invalid_entries_are_ignored() {
        let mut a = node(0, &[]);
        a.handle_datagram(
            Instant::ZERO,
            1,
            &[
                entry(3, 0, 0, 0),
                entry(u32::MAX, 10, 0, 0),
                entry(0, 10, 0, 9),
            ]
            .concat(),
        );
        a.handle_datagram(Instant::ZERO, 1, &entry(4, 10, 0, 0)[..27]);
        assert!([0, 3, 4].iter().all(|p| !a.is_up(*p)));
    }
}
