use super::*;
use futures_util::FutureExt;
use peermon_runtime::BatchReceiver;
use peermon_runtime::testing::Cluster;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

/// A series of a request. The first three fields index the lists in [`Written::encode`].
#[derive(Clone, Debug)]
struct Written {
    metric: usize,
    instance: usize,
    /// How far its labels are rotated.
    order: usize,
    has_histogram: bool,
    /// The milliseconds after the start of its step, and whether the sample ends the series.
    samples: Vec<(u64, bool)>,
}

#[derive(Clone, Debug)]
enum Step {
    /// The index of the caller, and its series.
    Write(usize, Vec<Written>),
    Wait(Duration),
    /// Gives the token this quota, or makes it an ordinary user.
    List(Option<usize>),
    AddMember,
}

/// A node, and what it has published.
struct Rig {
    cluster: Cluster,
    cx: Context,
    batches: BatchReceiver,
}

impl Rig {
    fn new() -> Rig {
        let cluster = Cluster::new(1, &[]);
        let cx = cluster.node(0);
        Rig {
            batches: cx.bus.subscribe(),
            cluster,
            cx,
        }
    }

    fn write(&self, caller: usize, plain: &[u8]) -> Result<Vec<u8>, Error> {
        let (principal, role) = [
            ("root", Role::Admin),
            ("ann", Role::User),
            ("token:lab", Role::User),
        ][caller];
        let caller = Caller {
            principal: principal.into(),
            role,
        };
        // Snappy's block format, with one literal whose length takes four bytes.
        let literal = (plain.len() as u32 - 1).to_le_bytes();
        let request = RawRequest {
            body: [&varint(plain.len() as u64)[..], &[0xfc], &literal, plain].concat(),
            ..RawRequest::default()
        };
        let answer = receive(self.cx.clone(), caller, RemoteWrite(request));
        let answer = tokio::task::unconstrained(answer).now_or_never();
        answer.expect("there is no store to wait for")
    }

    /// Returns the answer, the published samples, and the lifetimes of the live series.
    fn apply(&mut self, step: &Step, number: u64, empty_label: &str) -> Vec<String> {
        let mut seen = Vec::new();
        match step {
            Step::Write(caller, all) => {
                let encode = |one: &Written| one.encode(number * 10, empty_label);
                let plain = Vec::from_iter(all.iter().flat_map(encode));
                seen.push(format!("{:?}", self.write(*caller, &plain)));
            }
            Step::Wait(_) => self.cx.bus.expire(),
            Step::List(quota) => {
                let config = quota.map(|quota| format!("remote_write.senders.lab = {quota}"));
                self.cluster.configure(0, &config.unwrap_or_default());
            }
            Step::AddMember => drop(self.cluster.add("")),
        }

        while let Ok(batch) = self.batches.try_recv() {
            // An expired series ends at the time of the wall clock.
            let describe = |point: &Point| match point.is_end() {
                true => format!("{:?} ends", point.series),
                false => format!("{point:?}"),
            };
            seen.extend(batch.iter().map(describe));
        }
        let live = self.cx.bus.latest(|_| true).into_iter();
        seen.extend(live.map(|point| format!("{:?}", self.cx.bus.time_left(point.series.id))));
        seen
    }
}

impl Written {
    fn encode(&self, start: u64, empty_label: &str) -> Vec<u8> {
        let mut labels = [
            ("__name__", ["a", "b_total", "cpu.busy", ""][self.metric]),
            ("instance", ["db", "n1", "n2"][self.instance]),
            ("job", "node"),
            (empty_label, ""),
        ];
        labels.rotate_left(self.order);
        let samples = self.samples.iter().map(|&(delay, is_end)| {
            let value = if is_end { float::STALE } else { delay as f64 };
            (start + delay, value)
        });
        let mut message = message(&labels, samples);
        if self.has_histogram {
            message.extend(field(4, &[]));
        }
        field(1, &message)
    }
}

fn message(labels: &[(&str, &str)], samples: impl IntoIterator<Item = (u64, f64)>) -> Vec<u8> {
    let labels = labels.iter().map(|(name, value)| {
        let label = [field(1, name.as_bytes()), field(2, value.as_bytes())];
        field(1, &label.concat())
    });
    let samples = samples.into_iter().map(|(time, value)| {
        let sample = [&[0x09][..], &value.to_le_bytes(), &[0x10], &varint(time)];
        field(2, &sample.concat())
    });
    labels.chain(samples).flatten().collect()
}

fn field(number: u8, bytes: &[u8]) -> Vec<u8> {
    [&[number << 3 | 2][..], &varint(bytes.len() as u64), bytes].concat()
}

fn varint(number: u64) -> Vec<u8> {
    match number {
        ..0x80 => vec![number as u8],
        _ => [vec![number as u8 | 0x80], varint(number >> 7)].concat(),
    }
}

fn any_step() -> impl Strategy<Value = Step> {
    let samples = prop::collection::vec((0..15_u64, prop::bool::weighted(0.1)), 0..3);
    let order = prop::bool::weighted(0.1).prop_map(usize::from);
    let has_histogram = prop::bool::weighted(0.05);
    let written = (0..4_usize, 0..3_usize, order, has_histogram, samples).prop_map(
        |(metric, instance, order, has_histogram, samples)| Written {
            metric,
            instance,
            order,
            has_histogram,
            samples,
        },
    );
    let request = (0..3_usize, prop::collection::vec(written, 1..8));
    prop_oneof![
        12 => request.prop_map(|(caller, all)| Step::Write(caller, all)),
        2 => (1..250_u64).prop_map(|seconds| Step::Wait(Duration::from_secs(seconds))),
        2 => prop::option::of(1..6_usize).prop_map(Step::List),
        1 => Just(Step::AddMember),
    ]
}

/// A label without a value changes the bytes of a series, and not its key. One node gets another in each request.
#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn check_against_empty_cache(steps: &[Step]) {
    let [mut cached, mut fresh] = [Rig::new(), Rig::new()];
    for (step, number) in steps.iter().zip(1..) {
        if let Step::Wait(duration) = step {
            tokio::time::advance(*duration).await;
        }
        let expected = fresh.apply(step, number, &format!("x{number}"));
        assert_eq!(cached.apply(step, number, "x"), expected, "step {number}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 24,
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn known_series_are_treated_like_unknown_ones(steps in prop::collection::vec(any_step(), 40)) {
        check_against_empty_cache(&steps);
    }
}

#[tokio::test]
async fn known_series_need_no_allocation_in_any_order() {
    let rig = Rig::new();
    let [first, second] = [1, 7].map(|stride| {
        let plain = Vec::from_iter((0..1000).flat_map(|index| {
            let labels = [
                ("__name__", "a"),
                ("n", &(index * stride % 1000).to_string()),
            ];
            field(1, &message(&labels, [(stride, 1.0)]))
        }));
        let count = allocation_counter::measure(|| assert!(rig.write(0, &plain).is_ok()));
        count.count_total
    });
    assert!(first > 1000 && second < 50, "{first} {second}");
    let latest = rig.cx.bus.latest(|_| true);
    assert!(latest.len() == 1000 && latest.iter().all(|point| point.time.as_millis() == 7));
}
