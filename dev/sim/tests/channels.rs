//! Leases and resumption under random crashes and partitions. `SEED=N` replays one run.
//!
//! Every node subscribes to a counter of every other node, through the daemon's `Source` and
//! `Link`. Streams deliver in order and stall during a partition, like TCP. Renewals can be lost.
//! A crash or a closed stream is never announced, so only the lease can end its work.

use peermon_api::channels::Watch;
use peermon_channel::{Action, Frame, LEASE, Link, LinkEvent, Node, Origin, Plan, Source};
use peermon_model::{Instant, Kind, Point, Series, SeriesId, SeriesKey, Timestamp, Unit};
use peermon_sim::Rng;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

const NODES: usize = 4;
const STEP: Duration = Duration::from_millis(250);
const FAULTY_STEPS: u32 = 2400;
/// A minute: time for a lease to expire, the longest backoff, and old leases to expire.
const RECOVERY_STEPS: u32 = 240;
/// Frames that a stalled stream accepts.
const STREAM_CAPACITY: usize = 4;

#[test]
fn leases_expire_and_subscriptions_resume_with_marked_gaps() {
    let seeds = match std::env::var("SEED")
        .ok()
        .and_then(|seed| seed.parse().ok())
    {
        Some(seed) => seed..seed + 1,
        None => 0..30,
    };
    for seed in seeds {
        let totals = simulate(seed, true);
        assert!(
            totals.gaps > 0 && totals.expired > 0,
            "seed {seed}: {totals:?}"
        );
    }
}

#[test]
fn renewed_leases_are_never_interrupted() {
    assert_eq!(simulate(1, false), Totals::default());
}

#[test]
fn a_seed_replays_exactly() {
    assert_eq!(simulate(7, true), simulate(7, true));
}

#[derive(Default, PartialEq, Debug)]
struct Totals {
    gaps: u32,
    gap_time: Duration,
    expired: u32,
}

struct World {
    seed: u64,
    rng: Rng,
    now: Instant,
    is_up: [bool; NODES],
    side: [bool; NODES],
    renewal_loss: f64,
    totals: Totals,
}

/// The subscription of one node to another.
struct Pair {
    nodes: [usize; 2],
    subscriber: Option<Subscriber>,
    /// The source's leases, each with the time at which it was last renewed.
    leases: BTreeMap<u64, (Source, Instant)>,
}

struct Subscriber {
    link: Link,
    stream: Option<(u64, VecDeque<Frame>)>,
    last_value: Option<f64>,
    gap_is_marked: bool,
}

fn simulate(seed: u64, has_faults: bool) -> Totals {
    let mut world = World {
        seed,
        rng: Rng::new(seed),
        now: Instant::ZERO,
        is_up: [true; NODES],
        side: [false; NODES],
        renewal_loss: 0.0,
        totals: Totals::default(),
    };
    let mut pairs: Vec<_> = (0..NODES * NODES)
        .map(|index| [index / NODES, index % NODES])
        .filter(|[subscriber, source]| subscriber != source)
        .map(|nodes| Pair {
            nodes,
            subscriber: None,
            leases: BTreeMap::new(),
        })
        .collect();
    let key = SeriesKey {
        target: "node".into(),
        metric: "step".into(),
        labels: [].into(),
    };
    let series = Arc::new(Series {
        id: SeriesId(1),
        key,
        unit: Unit::Count,
        kind: Kind::Counter,
        has_own_time: false,
        producer: None,
    });

    let steps = FAULTY_STEPS + RECOVERY_STEPS;
    for step in 1..=steps {
        world.now += STEP;
        if has_faults && step < FAULTY_STEPS {
            world.inject_faults();
        } else {
            world.is_up = [true; NODES];
            world.side = [false; NODES];
            world.renewal_loss = 0.0;
        }
        let point = Point {
            series: Arc::clone(&series),
            time: Timestamp(0) + STEP * step,
            value: step.into(),
        };
        for pair in &mut pairs {
            pair.run_source(&mut world, &point);
            pair.run_subscriber(&mut world);
        }
    }

    for pair in pairs {
        let last_value = pair.subscriber.and_then(|subscriber| subscriber.last_value);
        assert!(
            last_value > Some(f64::from(steps - 20)),
            "seed {seed}: did not resume"
        );
        assert_eq!(pair.leases.len(), 1, "seed {seed}: leaked a lease");
    }
    world.totals
}

impl World {
    fn inject_faults(&mut self) {
        self.renewal_loss = 0.1;
        for node in 0..NODES {
            self.is_up[node] ^= self
                .rng
                .random_bool(if self.is_up[node] { 0.002 } else { 0.03 });
            self.side[node] ^= self
                .rng
                .random_bool(if self.side[node] { 0.015 } else { 0.003 });
        }
    }

    fn connects(&self, [a, b]: [usize; 2]) -> bool {
        self.is_up[a] && self.is_up[b] && self.side[a] == self.side[b]
    }
}

impl Pair {
    fn run_source(&mut self, world: &mut World, point: &Point) {
        if !world.is_up[self.nodes[1]] {
            self.leases.clear();
        }
        let now = world.now;
        let seed = world.seed;
        self.leases.retain(|_, (source, renewed)| {
            source.handle_points(now, point.time, std::slice::from_ref(point), Origin::Bus);
            let is_expired = now >= source.deadline() && source.is_expired(now);
            assert_eq!(
                is_expired,
                now - *renewed >= LEASE,
                "seed {seed}: wrong lease length"
            );
            world.totals.expired += u32::from(is_expired);
            !is_expired
        });
    }

    fn run_subscriber(&mut self, world: &mut World) {
        if !world.is_up[self.nodes[0]] {
            self.subscriber = None;
            return;
        }
        let now = world.now;
        let is_connected = world.connects(self.nodes);
        let subscriber = self.subscriber.get_or_insert_with(|| Subscriber {
            link: Link::new(now),
            stream: None,
            last_value: None,
            gap_is_marked: false,
        });
        let Subscriber { link, stream, .. } = subscriber;

        // Membership notices late, and with odd seeds never, as when only TCP is blocked.
        if world.seed.is_multiple_of(2) && world.rng.random_bool(0.1) {
            link.handle_liveness(now, is_connected);
        }

        while let Some(action) = link.poll_action(now) {
            match action {
                Action::Open if is_connected => {
                    let watch = Watch {
                        selector: vec!["step".into()],
                        ..Watch::default()
                    };
                    let plan = Plan::new(&watch.into()).expect("a valid definition");
                    let lease = world.rng.next_u64();
                    let source = Source::new(plan, Node::default(), 1, now);
                    self.leases.insert(lease, (source, now));
                    *stream = Some((lease, VecDeque::new()));
                }
                Action::Open if world.rng.random_bool(0.5) => link.handle_failure("refused"),
                Action::Renew if is_connected && !world.rng.random_bool(world.renewal_loss) => {
                    let lease = stream.as_ref().and_then(|(id, _)| self.leases.get_mut(id));
                    if !world.rng.random_bool(world.renewal_loss) {
                        link.handle_renewal(now, lease.is_some());
                    }
                    if let Some((source, renewed)) = lease {
                        source.handle_renewal(now);
                        *renewed = now;
                    }
                }
                Action::Open | Action::Renew => {}
                Action::Close => *stream = None,
            }
        }

        if let Some((lease, frames)) = stream {
            if frames.len() < STREAM_CAPACITY
                && let Some((source, _)) = self.leases.get_mut(lease)
            {
                frames.extend(source.poll_frame());
            }
            while is_connected
                && world.rng.random_bool(0.8)
                && let Some(frame) = frames.pop_front()
            {
                link.handle_frame(now, frame);
            }
        }
        subscriber.check_events(world);
    }
}

impl Subscriber {
    /// Checks that values arrive once and in order, and that none is missing without a marker.
    fn check_events(&mut self, world: &mut World) {
        let seed = world.seed;
        while let Some(event) = self.link.poll_event() {
            match event {
                LinkEvent::Resumed(gap) => {
                    self.gap_is_marked = true;
                    world.totals.gaps += 1;
                    world.totals.gap_time += gap;
                }
                LinkEvent::Points(points) => {
                    for Point { value, .. } in points {
                        let step = self
                            .last_value
                            .replace(value)
                            .map_or(1.0, |last| value - last);
                        let is_marked = std::mem::take(&mut self.gap_is_marked);
                        assert!(
                            step == 1.0 || (step > 1.0 && is_marked),
                            "seed {seed}: unmarked step of {step}"
                        );
                    }
                }
                LinkEvent::Partials(_)
                | LinkEvent::Sent(_)
                | LinkEvent::Status(_)
                | LinkEvent::Interrupted(_) => {}
            }
        }
    }
}
