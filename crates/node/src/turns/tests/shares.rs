//! Plans for jobs that share GPUs, on nodes whose records come from a real [`GpuPool`].

use super::*;
use crate::gpus::{GpuPool, pick, required};
use peermon_api::gpus as metrics;
use peermon_api::workloads::LocalJob;
use peermon_model::{Sample, Samples};
use peermon_placement::Ending;

const GIB: u64 = 1 << 30;
const CARD: u64 = 80 * GIB;

/// A node with cards of 80 GiB, whose jobs use nothing.
struct Lab {
    pool: GpuPool,
    jobs: Vec<LocalJob>,
}

impl Lab {
    fn new(cards: u32) -> Lab {
        let mut round = Samples::default();
        for gpu in (0..cards).map(|index| index.to_string()) {
            let identity = [&*gpu, "nvidia", "A100", "", "", &gpu, "", ""];
            round.list.extend([
                Sample::labelled(&metrics::INFO, identity, 1.0),
                Sample::labelled(&metrics::BUSY, [&gpu], 0.0),
                Sample::labelled(&metrics::MEMORY_USED, [&gpu], 0.0),
                Sample::labelled(&metrics::MEMORY_TOTAL, [&gpu], CARD as f64),
            ]);
        }
        let mut pool = GpuPool::default();
        pool.handle_samples(NOW, &mut round);
        Lab {
            pool,
            jobs: Vec::new(),
        }
    }

    fn with(mut self, jobs: &[Ticket]) -> Lab {
        jobs.iter().for_each(|ticket| self.start(ticket));
        self
    }

    fn start(&mut self, ticket: &Ticket) {
        let gpus = pick(&self.pool.list(NOW), &required(&ticket.query));
        self.jobs.push(LocalJob {
            id: ticket.id.clone(),
            user: ticket.user.clone(),
            gpus: gpus.expect("the node grants what the plan says"),
            gpu_share: ticket.query.gpu_share.unwrap_or(0.0) as u64,
            ..LocalJob::default()
        });
        self.pool.handle_jobs(NOW, &self.jobs);

        for gpu in self.pool.list(NOW) {
            let granted: u64 = gpu.shares.iter().map(|share| share.granted).sum();
            assert!(
                granted <= CARD
                    && (gpu.holders.len() <= 1 || gpu.holders.len() == gpu.shares.len())
            );
        }
    }

    fn end(&mut self, id: &str) {
        self.jobs.retain(|job| job.id != id);
        self.pool.handle_jobs(NOW, &self.jobs);
    }

    fn entry(&self, number: u8, endings: &[Ending]) -> NodeEntry {
        let mut entry = TestNode::default().entry(number);
        let record = Arc::make_mut(&mut entry.record);
        let cards = self.pool.list(NOW).len() as f64;
        for (fact, value) in [("gpu.count", cards), ("gpu.mem.total", cards * CARD as f64)] {
            record.facts.put(fact, None, Value::Number(value));
        }
        let users = self.jobs.iter().map(|job| UserGrants {
            user: job.user.clone(),
            gpus: u32::from(job.gpu_share == 0),
            gpu_share: job.gpu_share,
            ..UserGrants::default()
        });
        let grants = GrantSummary {
            users: users.collect(),
            endings: endings.into(),
            ..GrantSummary::default()
        };
        let gpus = self.pool.to_record(NOW).1.expect("it has GPUs");
        record.extensions.insert(Extension::GPUS, gpus);
        record.extensions.insert(Extension::GRANTS, grants.encode());
        entry
    }
}

fn table(labs: &[Lab], endings: &[Ending]) -> Snapshot {
    let entries = labs
        .iter()
        .zip(0..)
        .map(|(lab, number)| lab.entry(number, endings));
    Snapshot {
        nodes: entries.collect(),
        ..super::table(&[])
    }
}

fn share(id: &str, gibibytes: u64) -> Ticket {
    let mut ticket = job(id, 1, 1);
    ticket.query.gpu_share = Some((gibibytes * GIB) as f64);
    ticket
}

/// Starts the jobs whose turn it is, and returns their IDs with their nodes.
fn start(labs: &mut [Lab], tickets: &[Ticket]) -> Vec<(String, usize)> {
    let table = table(labs, &[]);
    let mut started = Vec::new();
    for (ticket, decision) in Planner::new(&table, NOW, Vec::new()).plan(tickets) {
        if let Decision::Start(found) = decision {
            let index: usize = found.best[0].name[1..].parse().expect("a number");
            labs[index].start(ticket);
            started.push((ticket.id.clone(), index));
        }
    }
    started
}

fn check(labs: &mut [Lab], tickets: &[Ticket], expected: &str) {
    let started = start(labs, tickets).into_iter().map(|(id, _)| id);
    assert_eq!(Vec::from_iter(started).join(" "), expected);
}

#[test]
fn shares_fill_one_card_before_they_take_another() {
    let mut labs = [Lab::new(2), Lab::new(2), Lab::new(2)];
    let sweep = Vec::from_iter((1..=6).map(|number| share(&format!("a{number}"), 15)));
    assert_eq!(start(&mut labs, &sweep).len(), 6);

    let gpus = labs.iter().flat_map(|lab| lab.pool.list(NOW));
    let mut counts = Vec::from_iter(gpus.map(|gpu| gpu.shares.len()));
    counts.sort_unstable();
    assert_eq!(counts, [0, 0, 0, 0, 1, 5]);
}

#[test]
fn job_that_did_not_ask_to_share_never_does() {
    check(
        &mut [Lab::new(1).with(&[job("a1", 1, 1)])],
        &[share("a2", 1)],
        "",
    );
    check(
        &mut [Lab::new(1).with(&[share("a1", 1)])],
        &[job("a2", 1, 1)],
        "",
    );
}

#[test]
fn shares_count_by_their_memory() {
    // User a holds 30 GiB in three jobs, and user b 40 GiB in one.
    let running = [
        share("a1", 10),
        share("a2", 10),
        share("a3", 10),
        share("b4", 40),
    ];
    check(
        &mut [Lab::new(1).with(&running)],
        &[share("b5", 10), share("a6", 10)],
        "a6",
    );
}

#[test]
fn sweep_of_shares_starves_neither_a_whole_card_nor_a_large_share() {
    const LONGEST: usize = 30;
    for large in [job("b1000", 1, 1), share("b1000", 75)] {
        let mut labs = [Lab::new(1), Lab::new(2)];
        let small = |number: u64| share(&format!("a{number}"), 10 + number % 3 * 5);
        let mut waiting = Vec::from_iter((0..300).map(small));
        let mut running = Vec::<(usize, usize, String)>::new();

        for step in 0..=10 + 2 * LONGEST {
            waiting.extend((step == 10).then(|| large.clone()));
            for (_, index, id) in running.extract_if(.., |(end, ..)| *end == step) {
                labs[index].end(&id);
            }
            for (id, index) in start(&mut labs, &waiting) {
                let ticket = waiting.extract_if(.., |ticket| ticket.id == id).next();
                let steps = 1 + ticket.expect("it waited").seed() as usize % LONGEST;
                running.push((step + steps, index, id));
            }
        }
        assert!(!waiting.is_empty() && waiting.iter().all(|ticket| ticket.user == "a"));
    }
}

#[test]
fn waiting_job_learns_when_time_limits_free_enough() {
    let labs = [Lab::new(3).with(&[job("a1", 1, 1), job("a2", 1, 1), job("a3", 1, 1)])];
    let endings = [(100, 1), (200, 2)].map(|(second, gpus)| Ending {
        second,
        gpus,
        ..Ending::default()
    });
    let table = table(&labs, &endings);
    let free_by = |ticket| {
        let found = obstacles(&table, &ticket, NOW).expect("a valid query");
        found.free_by.map(Timestamp::as_seconds)
    };

    let tickets = [
        share("b4", 5),
        job("b4", 1, 1),
        job("b4", 1, 2),
        job("b4", 1, 3),
        job("b4", 1, 0),
    ];
    assert_eq!(
        tickets.map(free_by),
        [Some(100.0), Some(100.0), Some(200.0), None, None]
    );
}
