use super::*;
use peermon_api::gpus as metrics;
use peermon_model::Sample;

const PEER: NodeId = NodeId([1; 32]);
const GIB: f64 = (1 << 30) as f64;

fn at(seconds: u64) -> Instant {
    Instant::from_millis(seconds * 1000)
}

/// Returns a round in which each GPU of 80 GiB has this utilisation and these GiB in use.
fn round(gpus: &[(Option<f64>, f64)]) -> Samples {
    let mut round = Samples::default();
    for (index, (busy, used)) in gpus.iter().enumerate() {
        let gpu = index.to_string();
        let uuid = format!("GPU-{index}");
        let identity = [&*gpu, "nvidia", "A100", &uuid, "", &uuid, "", ""];
        round.list.extend([
            Sample::labelled(&metrics::INFO, identity, 1.0),
            Sample::labelled(&metrics::MEMORY_USED, [&gpu], used * GIB),
            Sample::labelled(&metrics::MEMORY_TOTAL, [&gpu], 80.0 * GIB),
        ]);
        let busy = busy.map(|busy| Sample::labelled(&metrics::BUSY, [&gpu], busy));
        round.list.extend(busy);
    }
    round
}

const IDLE: (Option<f64>, f64) = (Some(0.0), 0.5);

fn idle_pool(count: usize) -> GpuPool {
    let mut pool = GpuPool::default();
    pool.handle_samples(at(0), &mut round(&vec![IDLE; count]));
    pool
}

fn request(key: u64, count: u32) -> AssignGpus {
    AssignGpus {
        key,
        required: GpuRequirement {
            count,
            ..GpuRequirement::default()
        },
        owner: "ada".into(),
        duration: Duration::from_mins(1),
    }
}

fn assign(pool: &mut GpuPool, request: &AssignGpus) -> Option<Vec<u32>> {
    let devices = pool.assign(at(0), PEER, request);
    Some(devices.ok()?.iter().map(|gpu| gpu.index).collect())
}

fn states(pool: &GpuPool, seconds: u64) -> String {
    let gpus = pool.list(at(seconds));
    Vec::from_iter(gpus.iter().map(|gpu| gpu.state.name())).join(" ")
}

#[test]
fn only_healthy_idle_and_unheld_gpus_are_free() {
    let mut gpus = [IDLE; 8];
    gpus[..3].copy_from_slice(&[(Some(1.0), 0.5), (Some(0.0), 30.0), (None, 0.0)]);
    let mut round = round(&gpus);
    round.list.extend([
        Sample::labelled(&metrics::UNUSABLE, ["3", "lost", "gone"], 1.0),
        Sample::labelled(&metrics::UNUSABLE, ["4", "faulty", "Xid 48"], 1.0),
        Sample::labelled(&metrics::HOLDER, ["5", "", "", "", ""], 1.0),
    ]);
    let allocation = GpuAllocation {
        index: 6,
        ..GpuAllocation::default()
    };
    let mut pool = GpuPool::default();
    pool.handle_allocations(PEER, &[allocation], at(60));
    pool.handle_samples(at(0), &mut round);

    let others = "busy held unknown lost faulty held";
    assert_eq!(states(&pool, 0), format!("{others} held free"));
    assert_eq!(pool.to_record(at(0)).0.number("gpu.free"), Some(1.0));
    assert_eq!(pool.to_record(at(11)).0.number("gpu.free"), Some(0.0));
    assert_eq!(assign(&mut pool, &request(1, 2)), None);
    assert_eq!(assign(&mut pool, &request(1, 1)), Some(vec![7]));

    pool.handle_tick(at(1), &[PEER].into(), Some("drained".into()));
    let expected = format!("{others} unavailable unavailable");
    assert_eq!(states(&pool, 1), expected);
}

#[test]
fn host_s_memory_does_not_hold_a_gpu_and_a_partition_in_use_is_not_idle() {
    let mut pool = idle_pool(3);
    let mut round = round(&[(Some(0.0), 30.0), (None, 5.0)]);
    round.list.extend([
        Sample::labelled(&metrics::SHARES_HOST_MEMORY, ["0"], 1.0),
        Sample::labelled(&metrics::HOLDER, ["1", "", "", "", ""], 1.0),
    ]);
    pool.handle_samples(at(1), &mut round);
    assert_eq!(states(&pool, 1), "free held");
    assert_eq!(pool.list(at(1))[1].idle_seconds, None);
}

#[test]
fn claims_get_different_gpus_and_keep_them() {
    let mut pool = idle_pool(4);
    assert_eq!(assign(&mut pool, &request(1, 1)), Some(vec![0]));
    assert_eq!(assign(&mut pool, &request(2, 2)), Some(vec![1, 2]));
    assert_eq!(assign(&mut pool, &request(3, 2)), None);
    assert_eq!(assign(&mut pool, &request(1, 0)), Some(vec![]));
    assert_eq!(assign(&mut pool, &request(2, 2)), Some(vec![1, 2]));
    assert_eq!(assign(&mut pool, &request(3, 2)), Some(vec![0, 3]));
}

#[test]
fn claim_gets_a_job_s_gpu_only_after_that_job() {
    let mut pool = idle_pool(2);
    let job = LocalJob {
        gpus: vec![pool.list(at(0))[0].to_assigned()],
        ..LocalJob::default()
    };
    pool.handle_jobs(at(0), &[job]);
    assert_eq!(states(&pool, 0), "held free");
    assert_eq!(assign(&mut pool, &request(1, 2)), None);

    pool.handle_jobs(at(0), &[]);
    assert_eq!(assign(&mut pool, &request(1, 2)), Some(vec![0, 1]));
}

#[test]
fn idle_time_counts_until_the_gpu_works_or_the_claim_expires() {
    let mut pool = idle_pool(1);
    assign(&mut pool, &request(1, 1));
    let mut step = |second: u64, busy: f64| {
        let mut round = round(&[(Some(busy), 0.5)]);
        pool.handle_tick(at(second), &BTreeSet::new(), None);
        pool.handle_samples(at(second), &mut round);
        let names = ["held_idle_seconds", "user_held", "user_held_idle"];
        names.map(|name| round.value(&format!("peermon_gpu_{name}")))
    };

    assert_eq!(step(1, 0.0), [0.0, 1.0, 0.0].map(Some));
    assert_eq!(step(41, 0.0), [40.0, 1.0, 1.0].map(Some));
    assert_eq!(step(42, 0.9), [0.0, 1.0, 0.0].map(Some));
    assert_eq!(step(43, 0.0), [0.0, 1.0, 0.0].map(Some));
    assert_eq!(step(60, 0.0), [Some(0.0), None, None]);
}

#[test]
fn idle_time_outlasts_a_restart_unless_the_gpu_was_used_or_freed() {
    const FILLED: (Option<f64>, f64) = (Some(0.0), 40.0);
    let idle_after = |readings: &[(Option<f64>, f64)]| {
        let mut before = GpuPool::default();
        before.handle_samples(at(0), &mut round(&[FILLED]));
        let mut pool = GpuPool::default();
        pool.restore_idle(at(1200), before.idle(at(1190), IDLE_AFTER));
        for reading in readings {
            pool.handle_samples(at(1201), &mut round(&[*reading]));
        }
        pool.list(at(1201))[0].idle_seconds
    };

    assert_eq!(idle_after(&[FILLED]), Some(1201.0));
    assert_eq!(idle_after(&[(None, 40.0), FILLED]), Some(1201.0));
    assert_eq!(idle_after(&[(Some(0.9), 40.0), FILLED]), Some(0.0));
    assert_eq!(idle_after(&[IDLE, FILLED]), Some(0.0));
}

#[test]
fn idle_time_continues_when_the_same_user_soon_renews_a_claim() {
    for (owner, second, expected) in [("ada", 50, 50.0), ("bob", 50, 0.0), ("ada", 200, 0.0)] {
        let mut before = idle_pool(1);
        assign(&mut before, &request(1, 1));
        before.handle_samples(at(0), &mut round(&[IDLE]));

        let mut pool = GpuPool::default();
        pool.restore_idle(at(40), before.idle(at(35), IDLE_AFTER));
        let now = at(second);
        pool.handle_tick(now, &BTreeSet::new(), None);
        pool.handle_samples(now, &mut round(&[IDLE]));
        let claim = AssignGpus {
            owner: owner.into(),
            ..request(1, 1)
        };
        pool.assign(now, PEER, &claim).expect("it is free");
        pool.handle_samples(now, &mut round(&[IDLE]));
        assert_eq!(pool.list(now)[0].idle_seconds, Some(expected), "{owner}");
    }
}

#[test]
fn share_counts_for_its_memory_or_its_usage_and_an_excess_is_named() {
    // Job 1 has a share of 15 GiB. `own` is what it is seen to use.
    let check = |used: f64, own: Option<f64>, is_exclusive: bool| {
        let mut pool = idle_pool(1);
        let job = LocalJob {
            id: "1".into(),
            user: "ada".into(),
            gpus: vec![pool.list(at(0))[0].to_assigned()],
            gpu_share: 15 << 30,
            ..LocalJob::default()
        };
        pool.handle_jobs(at(0), &[job]);
        let mut round = round(&[(Some(0.5), used)]);
        let holder = ["0", "job", "1", "", "ada"];
        if let Some(own) = own {
            round.list.extend([
                Sample::labelled(&metrics::HOLDER_MEMORY, holder, own * GIB),
                Sample::labelled(&metrics::HOLDER, holder, 1.0),
            ]);
        }
        let exclusive = Sample::labelled(&metrics::EXCLUSIVE, ["0"], 1.0);
        round.list.extend(is_exclusive.then_some(exclusive));
        pool.handle_samples(at(1), &mut round);
        let gpu = pool.list(at(1)).remove(0);
        (shares::room(&gpu).map(|bytes| bytes >> 30), gpu.reason)
    };

    assert_eq!(check(10.0, Some(10.0), false), (Some(65), None));
    assert_eq!(check(30.0, Some(10.0), false), (Some(45), None));
    assert_eq!(check(10.0, None, false), (Some(65), None));
    assert_eq!(check(30.0, None, false), (Some(50), None));
    assert_eq!(check(10.0, Some(10.0), true), (None, None));
    let excess = "job 1 of ada uses 30.0 GiB, and asked for 15.0 GiB";
    assert_eq!(
        check(30.0, Some(30.0), false),
        (Some(50), Some(excess.into()))
    );
}
