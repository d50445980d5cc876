use super::{Peer, Protocol, RowCounters};
use crate::queue::Queue;
use crate::{Network, Rng};
use peermon_model::Instant;
use std::time::Duration;

/// Size of the IPv4 and UDP headers.
const HEADER_BYTES: u64 = 28;
/// Number of seeds configured on each node.
const SEEDS: usize = 3;

/// A host in a [`BaselineCluster`].
#[derive(Debug)]
pub struct BaselineHost<P> {
    /// The node, if it is running.
    pub node: Option<P>,
    /// Bytes sent, with IP and UDP headers.
    pub tx_bytes: u64,
    /// Datagrams sent.
    pub tx_datagrams: u64,
    /// Bytes received by a running node, with IP and UDP headers.
    pub rx_bytes: u64,
    /// Datagrams received by a running node.
    pub rx_datagrams: u64,
    /// Membership changes reported by this host as `(time, member, is_up)`, oldest first.
    pub transitions: Vec<(Instant, usize, bool)>,
    /// Row counters accumulated before the last restart.
    rows_before: RowCounters,
    wake_at: Instant,
}

impl<P: Protocol> BaselineHost<P> {
    /// Returns the row counters, summed across restarts.
    pub fn rows(&self) -> RowCounters {
        let current = self.node.as_ref().map(P::rows).unwrap_or_default();
        let before = self.rows_before;
        RowCounters {
            sent: before.sent + current.sent,
            sent_bytes: before.sent_bytes + current.sent_bytes,
            received: before.received + current.received,
            new: before.new + current.new,
        }
    }
}

#[derive(Debug)]
enum Step {
    /// A datagram reaches the receiver's rate limiter.
    Ingress {
        to: usize,
        from: Peer,
        payload: Vec<u8>,
    },
    Deliver {
        to: usize,
        from: Peer,
        payload: Vec<u8>,
    },
    Wake {
        host: usize,
    },
}

/// A simulated cluster in which every node runs the baseline protocol `P`.
#[derive(Debug)]
pub struct BaselineCluster<P: Protocol> {
    /// The current simulated time.
    pub now: Instant,
    /// All hosts, including crashed ones.
    pub hosts: Vec<BaselineHost<P>>,
    /// The network that connects the hosts.
    pub network: Network,
    /// The source of all randomness in the run.
    pub rng: Rng,
    options: P::Options,
    queue: Queue<Step>,
}

impl<P: Protocol> BaselineCluster<P> {
    /// Creates an empty cluster.
    pub fn new(seed: u64, options: P::Options) -> Self {
        let network = Network::default();
        let queue = Queue::new();
        BaselineCluster {
            now: Instant::ZERO,
            hosts: Vec::new(),
            network,
            rng: Rng::new(seed),
            options,
            queue,
        }
    }

    /// Starts `n` hosts, each with up to three seeds.
    pub fn start_cluster(&mut self, n: usize) {
        let first = self.hosts.len();
        for i in first..first + n {
            // The first hosts know each other and the rest know earlier hosts, so the graph is
            // connected.
            let mut seeds: Vec<usize> = (first..first + n.min(SEEDS + 1))
                .filter(|s| *s != i)
                .collect();
            if i - first > SEEDS {
                seeds = (0..SEEDS)
                    .map(|_| first + self.rng.below(i - first))
                    .collect();
            }
            seeds.dedup();
            self.add_host(seeds);
        }
    }

    /// Adds a host, starts its node and returns its index.
    pub fn add_host(&mut self, seeds: Vec<usize>) -> usize {
        let transitions = Vec::new();
        let rows_before = RowCounters::default();
        let wake_at = Instant::NEVER;
        let tx_bytes = 0;
        let tx_datagrams = 0;
        let rx_bytes = 0;
        let rx_datagrams = 0;
        self.hosts.push(BaselineHost {
            node: None,
            tx_bytes,
            tx_datagrams,
            rx_bytes,
            rx_datagrams,
            transitions,
            rows_before,
            wake_at,
        });
        let i = self.hosts.len() - 1;
        self.start(i, seeds);
        i
    }

    /// Starts or restarts the node on host `i`.
    pub fn start(&mut self, i: usize, seeds: Vec<usize>) {
        self.crash(i);
        let seeds = seeds.into_iter().map(|s| s as Peer).collect();
        let rng = Rng::new(self.rng.next_u64());
        self.hosts[i].node = Some(P::new(&self.options, i as Peer, seeds, rng, self.now));
        self.drain(i);
    }

    /// Kills the node on host `i` without notifying its peers.
    pub fn crash(&mut self, i: usize) {
        let host = &mut self.hosts[i];
        host.rows_before = host.rows();
        host.node = None;
        host.wake_at = Instant::NEVER;
    }

    /// Advances the simulation by `duration`.
    pub fn run_for(&mut self, duration: Duration) {
        let end = self.now + duration;
        while let Some((at, step)) = self.queue.pop_until(end) {
            self.now = at;
            match step {
                Step::Ingress { to, from, payload } if self.network.is_rate_limited(to) => {
                    if let Some(at) = self.network.receive(self.now, to, payload.len()) {
                        self.queue.push(at, Step::Deliver { to, from, payload });
                    }
                }
                Step::Ingress { to, from, payload } | Step::Deliver { to, from, payload } => {
                    self.deliver(to, from, &payload);
                }
                Step::Wake { host } => self.wake(host),
            }
        }
        self.now = end;
    }

    /// Returns the indices of the hosts with a running node.
    pub fn running(&self) -> impl Iterator<Item = usize> + '_ {
        self.hosts
            .iter()
            .enumerate()
            .filter(|(_, h)| h.node.is_some())
            .map(|(i, _)| i)
    }

    /// Returns `true` if every running node considers every other one up and has a row for it.
    pub fn is_converged(&self) -> bool {
        self.running().all(|i| {
            let node = self.hosts[i].node.as_ref().expect("the node is running");
            self.running()
                .all(|j| i == j || node.is_up(j as Peer) && node.sampled_at(j as Peer).is_some())
        })
    }

    /// Returns the age of the row that host `i` holds for `member`, if any.
    pub fn age(&self, i: usize, member: usize) -> Option<Duration> {
        Some(self.now - self.hosts[i].node.as_ref()?.sampled_at(member as Peer)?)
    }

    fn deliver(&mut self, to: usize, from: Peer, payload: &[u8]) {
        let host = &mut self.hosts[to];
        if let Some(node) = &mut host.node {
            host.rx_bytes += payload.len() as u64 + HEADER_BYTES;
            host.rx_datagrams += 1;
            node.handle_datagram(self.now, from, payload);
            self.drain(to);
        }
    }

    fn wake(&mut self, i: usize) {
        let host = &mut self.hosts[i];
        // Ignore timers that were rescheduled or that predate a restart.
        if host.wake_at != self.now {
            return;
        }

        host.wake_at = Instant::NEVER;
        if let Some(node) = &mut host.node {
            node.handle_timeout(self.now);
            assert!(
                node.deadline() > self.now,
                "host {i} did not advance its deadline and would spin"
            );
            self.drain(i);
        }
    }

    /// Processes a node's output and schedules its next wake-up.
    fn drain(&mut self, i: usize) {
        let host = &mut self.hosts[i];
        let Some(node) = &mut host.node else { return };
        while let Some((peer, up)) = node.poll_transition() {
            host.transitions.push((self.now, peer as usize, up));
        }

        let due = node.deadline().max(self.now);
        let sent: Vec<(Peer, Vec<u8>)> = std::iter::from_fn(|| node.poll_transmit()).collect();
        let needs_wake = due < host.wake_at;
        for (to, payload) in sent {
            self.send(i, to as usize, payload);
        }
        if needs_wake {
            self.hosts[i].wake_at = due;
            self.queue.push(due, Step::Wake { host: i });
        }
    }

    fn send(&mut self, from: usize, to: usize, payload: Vec<u8>) {
        self.hosts[from].tx_bytes += payload.len() as u64 + HEADER_BYTES;
        self.hosts[from].tx_datagrams += 1;
        if to >= self.hosts.len() {
            return;
        }

        let [first, second] = self
            .network
            .send(&mut self.rng, self.now, from, to, payload.len());
        if let Some(delay) = second {
            self.queue.push(
                self.now + delay,
                Step::Ingress {
                    to,
                    from: from as Peer,
                    payload: payload.clone(),
                },
            );
        }
        if let Some(delay) = first {
            self.queue.push(
                self.now + delay,
                Step::Ingress {
                    to,
                    from: from as Peer,
                    payload,
                },
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::baseline::{PeerMon, PeerMonOptions};

    fn peermon(n: usize, period: Duration) -> BaselineCluster<PeerMon> {
        let mut cluster = BaselineCluster::new(3, PeerMonOptions::new(period));
        cluster.start_cluster(n);
        cluster
    }

    #[test]
    fn peermon_sends_three_tables_per_period() {
        let mut cluster = peermon(4, Duration::from_secs(1));
        cluster.run_for(Duration::from_secs(5));
        assert!(cluster.is_converged());

        let before: Vec<u64> = cluster.hosts.iter().map(|h| h.tx_bytes).collect();
        cluster.run_for(Duration::from_secs(10));
        // Ten periods, three peers, and four 28-byte entries plus headers per datagram.
        for (host, before) in cluster.hosts.iter().zip(before) {
            assert_eq!(host.tx_bytes - before, 10 * 3 * (4 * 28 + 28));
        }

        // In a full mesh, a row's age is at most one period, plus the latency, plus one more period
        // because TTLs cannot order rows more precisely.
        let pairs = (0..4)
            .flat_map(|i| (0..4).map(move |j| (i, j)))
            .filter(|(i, j)| i != j);
        assert!(
            pairs.map(|(i, j)| cluster.age(i, j).expect("a row")).max()
                < Some(Duration::from_millis(2_050))
        );
    }

    #[test]
    fn peermon_drops_crashed_node_after_ten_periods() {
        let mut cluster = peermon(10, Duration::from_secs(1));
        cluster.run_for(Duration::from_secs(10));

        cluster.crash(4);
        let killed = cluster.now;
        cluster.run_for(Duration::from_secs(25));

        // The last table was sent up to a period before the crash, and the receiver's first TTL
        // decrement may follow immediately.
        let span = Duration::from_secs(8)..Duration::from_secs(11);
        for i in cluster.running() {
            let transitions: Vec<_> = cluster.hosts[i]
                .transitions
                .iter()
                .filter(|t| t.0 > killed)
                .collect();
            assert!(transitions.iter().all(|t| t.1 == 4), "{transitions:?}");
            assert!(
                transitions
                    .last()
                    .is_some_and(|t| !t.2 && span.contains(&(t.0 - killed))),
                "{killed:?}: {transitions:?}"
            );
        }
    }

    #[test]
    fn runs_are_deterministic() {
        let run = |seed| {
            let mut cluster =
                BaselineCluster::<PeerMon>::new(seed, PeerMonOptions::new(Duration::from_secs(1)));
            cluster.network.loss = 0.2;
            cluster.start_cluster(12);
            cluster.run_for(Duration::from_secs(20));
            let ages: Vec<_> = (0..12).map(|i| cluster.age(i, 11 - i)).collect();
            (
                ages,
                cluster.hosts.iter().map(|h| h.rx_bytes).collect::<Vec<_>>(),
            )
        };
        assert!(run(5) == run(5) && run(5) != run(6));
    }
}
