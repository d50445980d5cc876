mod shares;

use super::*;
use peermon_model::{Extension, NodeEntry, Record, Value, Vitals, vitals};
use peermon_placement::{GpuOffer, GpuSummary, GrantTotals, UserGrants};
use std::sync::Arc;
use std::time::Duration;

const NOW: Instant = Instant::from_millis(1_000_000);
const CPUS: f64 = 8.0;
const GPUS: u8 = 2;
const MEMORY: f64 = 32e9;

/// A node with 8 CPUs and 2 GPUs, whose jobs use nothing.
#[derive(Default)]
struct TestNode {
    jobs: Vec<Ticket>,
    /// The users who have had a job.
    users: Vec<String>,
    /// The CPUs that other programs use.
    busy: f64,
}

impl TestNode {
    fn start(&mut self, ticket: &Ticket) {
        self.jobs.push(ticket.clone());
        self.users.push(ticket.user.clone());
        let held = self.held(None);
        assert!(f64::from(held.cpus) + self.busy <= CPUS && held.gpus <= GPUS.into());
    }

    fn end(&mut self, id: &str) {
        self.jobs.retain(|job| job.id != id);
    }

    /// Returns the sums over the jobs of `user`, or over all.
    fn held(&self, user: Option<&str>) -> UserGrants {
        let mut sum = UserGrants {
            user: user.unwrap_or_default().into(),
            ..UserGrants::default()
        };
        for job in self
            .jobs
            .iter()
            .filter(|job| user.is_none_or(|user| job.user == user))
        {
            sum.cpus += job.weight().cpus as u32;
            sum.gpus += job.weight().gpus as u32;
        }
        sum
    }

    fn entry(&self, number: u8) -> NodeEntry {
        let name = format!("n{number}").parse().expect("a valid name");
        let mut record = Record::new(NodeId([number; 32]), name);
        for (fact, value) in [
            ("cpu.threads", CPUS),
            ("mem.total", MEMORY),
            ("gpu.count", GPUS.into()),
        ] {
            record.facts.put(fact, None, Value::Number(value));
        }
        let held = self.held(None);
        let granted = held.gpus as u8;
        let offer = GpuOffer::new("nvidia", "A100", 40 << 30);
        let gpus = GpuSummary {
            free: [(offer.clone(), GPUS - granted)].into(),
            granted: [(offer, granted)].into(),
            ..GpuSummary::default()
        };
        record.extensions.insert(Extension::GPUS, gpus.encode());
        let users = std::collections::BTreeSet::from_iter(&self.users).into_iter();
        let grants = GrantSummary {
            totals: GrantTotals {
                cpus: held.cpus,
                load: held.cpus + self.busy as u32,
                other_load: self.busy as u32,
                ..GrantTotals::default()
            },
            users: users.map(|user| self.held(Some(user))).collect(),
            endings: Vec::new(),
        };
        if !self.users.is_empty() {
            record.extensions.insert(Extension::GRANTS, grants.encode());
        }

        let mut row = Vitals::default();
        for (name, value) in [("load.1", self.busy), ("mem.available", MEMORY)] {
            let vital = vitals::find(name).expect("a vital");
            let code = vital
                .quantiser
                .encode(value, record.scale(&vital.quantiser));
            row.put(vital.slot, code);
        }
        NodeEntry {
            age: Some(Duration::ZERO),
            ..NodeEntry::new(Arc::new(record), row)
        }
    }
}

fn table(nodes: &[TestNode]) -> Snapshot {
    Snapshot {
        taken: NOW,
        nodes: nodes.iter().zip(0..).map(|(n, i)| n.entry(i)).collect(),
        ..Snapshot::empty(NodeId([0; 32]))
    }
}

/// Returns a waiting job. The letter of its ID is its user, and the number its time of submission.
fn job(id: &str, cpus: u32, gpus: u32) -> Ticket {
    Ticket {
        id: id.into(),
        user: id[..1].into(),
        submitted: Timestamp::from_seconds(id[1..].parse().expect("a number")),
        query: BestQuery {
            cpus: Some(cpus),
            gpus: Some(gpus),
            ..BestQuery::default()
        },
        waits: true,
        ..Ticket::default()
    }
}

/// Returns a node on which these jobs run.
fn node(jobs: &[Ticket]) -> TestNode {
    let mut node = TestNode::default();
    for ticket in jobs {
        node.start(ticket);
    }
    node
}

/// Returns the jobs that start, with the indices of their nodes.
fn plan(nodes: &[TestNode], tickets: &[Ticket]) -> Vec<(Ticket, Vec<usize>)> {
    let table = table(nodes);
    let decisions = Planner::new(&table, NOW, Vec::new()).plan(tickets);
    let index = |name: &str| name[1..].parse().expect("a number");
    let started = decisions
        .into_iter()
        .filter_map(|(ticket, decision)| match decision {
            Decision::Start(found) => Some((
                ticket.clone(),
                found.best.iter().map(|n| index(&n.name)).collect(),
            )),
            _ => None,
        });
    started.collect()
}

fn check(nodes: &[TestNode], tickets: &[Ticket], expected: &str) {
    let started = plan(nodes, tickets).into_iter();
    let described = started.map(|(ticket, nodes)| format!("{} on {nodes:?}", ticket.id));
    assert_eq!(Vec::from_iter(described).join(", "), expected);
}

#[test]
fn smallest_dominant_share_comes_first_and_then_the_oldest_job() {
    // User a holds half of the GPUs, and user b a quarter of the CPUs.
    let nodes = [node(&[job("a1", 1, 1), job("b2", 2, 0)])];
    let tickets = [job("a3", 5, 0), job("b5", 5, 0), job("b4", 5, 0)];
    check(&nodes, &tickets, "b4 on [0]");

    let all = [&tickets[..], &[job("c6", 5, 0)]].concat();
    let order = order(Shares::new(&table(&nodes)), &all);
    assert!(order.iter().map(|t| &t.id).eq(["c6", "b4", "a3", "b5"]));
}

#[test]
fn sweep_that_takes_everything_gives_way_between_its_jobs() {
    let mut only = node(&[job("a1", 8, 0)]);
    only.end("a1");
    check(&[only], &[job("a2", 8, 0), job("b3", 8, 0)], "b3 on [0]");
}

#[test]
fn large_job_keeps_only_its_request_on_only_one_node() {
    let nodes = [node(&[job("a1", 1, 1)]), node(&[job("a2", 1, 1)])];
    let large = job("b3", 1, 2);
    let small = [job("a4", 1, 1), job("a5", 1, 1)];
    check(
        &nodes,
        &[&small[..], std::slice::from_ref(&large)].concat(),
        "a4 on [1]",
    );
    check(&nodes[..1], &[large.clone(), job("a4", 6, 0)], "a4 on [0]");
    check(&nodes[..1], &[large, job("a4", 7, 0)], "");
}

#[test]
fn job_keeps_no_node_on_which_it_will_not_fit() {
    let mut used = TestNode {
        busy: 3.0,
        ..TestNode::default()
    };
    used.start(&job("a1", 1, 0));
    check(&[used], &[job("b2", 8, 0), job("a3", 2, 0)], "a3 on [0]");
}

#[test]
fn obstacle_is_what_remains_when_the_jobs_have_ended() {
    let mut used = TestNode {
        busy: 3.0,
        ..TestNode::default()
    };
    used.start(&job("a1", 1, 2));
    let found = obstacles(&table(&[used]), &job("b2", 8, 1), NOW).expect("a valid query");
    let reason = &found.nodes[0].reason;
    assert!(
        found.is_blocked && reason.contains("CPU") && !reason.contains("GPU"),
        "{reason}"
    );
}

#[test]
fn job_for_one_node_does_not_hold_up_its_user_s_others() {
    let nodes = [node(&[job("a1", 8, 0)]), node(&[])];
    let mut pinned = job("b2", 1, 0);
    pinned.query.conditions = vec!["name == \"n0\"".into()];
    check(&nodes, &[pinned, job("b3", 8, 0)], "b3 on [1]");
}

#[test]
fn job_that_does_not_wait_takes_nothing_that_is_reserved() {
    let nodes = [node(&[job("a1", 4, 0)])];
    let mut impatient = job("b3", 1, 0);
    impatient.waits = false;
    check(&nodes, std::slice::from_ref(&impatient), "b3 on [0]");
    check(&nodes, &[job("a2", 8, 0), impatient], "");
}

/// One user always has small jobs waiting. Each node would refuse what it does not have.
#[test]
fn job_for_whole_nodes_is_not_starved() {
    const LONGEST: usize = 30;
    let mut nodes = Vec::from_iter((0..4).map(|_| TestNode::default()));
    let small = |number: u32| job(&format!("a{number}"), 1 + number % 3, number % 2);
    let mut waiting = Vec::from_iter((0..400).map(small));
    let mut running = Vec::<(usize, usize, String)>::new();

    // A reservation moves if another node gets closer to having room, but never back.
    for step in 0..=10 + 3 * LONGEST {
        if step == 10 {
            let mut large = job("b1000", 8, 2);
            large.query.n = 2;
            waiting.push(large);
        }
        for (_, index, id) in running.extract_if(.., |(end, ..)| *end == step) {
            nodes[index].end(&id);
        }
        for (ticket, chosen) in plan(&nodes, &waiting) {
            for index in chosen {
                nodes[index].start(&ticket);
                let end = step + 1 + ticket.seed() as usize % LONGEST;
                running.push((end, index, ticket.id.clone()));
            }
            waiting.retain(|other| other.id != ticket.id);
        }
    }
    assert!(!waiting.is_empty() && waiting.iter().all(|ticket| ticket.user == "a"));
}

/// Each day, every user submits a sweep of one kind of job. Together they ask for about all GPUs.
#[test]
#[ignore = "release/simulation: plans a week"]
fn week_of_ten_users_on_fifty_machines() {
    const DAY: u64 = 24 * 60;
    /// The CPUs, GPUs and nodes of a job, and the jobs of a sweep.
    const KINDS: [(u32, u32, usize, u64); 5] = [
        (1, 1, 1, 200),
        (2, 1, 1, 60),
        (4, 2, 1, 40),
        (8, 0, 1, 30),
        (8, 2, 3, 3),
    ];
    let mix = |number: u64| number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40;

    // By minute.
    let mut arrivals = BTreeMap::<u64, Vec<Ticket>>::new();
    for (day, user) in (0..7).flat_map(|day| (0..10).map(move |user| (day, user))) {
        let minute = day * DAY + 8 * 60 + mix(day * 10 + user) % (10 * 60);
        let (cpus, gpus, nodes, count) = KINDS[(day + user) as usize % KINDS.len()];
        for number in 0..count {
            let letter = char::from(b'a' + user as u8);
            let mut ticket = job(&format!("{letter}{}", minute * 1000 + number), cpus, gpus);
            ticket.query.n = nodes;
            arrivals.entry(minute).or_default().push(ticket);
        }
    }

    let mut nodes = Vec::from_iter((0..50).map(|_| TestNode::default()));
    let mut waiting = Vec::<Ticket>::new();
    let mut ends = BTreeMap::<u64, Vec<(usize, String)>>::new();
    let mut longest_first_wait = 0;
    while let Some(minute) = arrivals.keys().chain(ends.keys()).min().copied() {
        waiting.extend(arrivals.remove(&minute).unwrap_or_default());
        for (index, id) in ends.remove(&minute).unwrap_or_default() {
            nodes[index].end(&id);
        }
        for (ticket, chosen) in plan(&nodes, &waiting) {
            let is_alike =
                |other: &&Ticket| other.user == ticket.user && other.query == ticket.query;
            assert_eq!(waiting.iter().find(is_alike), Some(&ticket), "out of order");
            let submitted = ticket.submitted.as_seconds() as u64;
            if submitted.is_multiple_of(1000) {
                longest_first_wait = longest_first_wait.max(minute - submitted / 1000);
            }
            for index in chosen {
                nodes[index].start(&ticket);
                let end = minute + 30 + mix(ticket.seed()) % 150;
                ends.entry(end)
                    .or_default()
                    .push((index, ticket.id.clone()));
            }
            waiting.retain(|other| other.id != ticket.id);
        }
    }
    assert_eq!(waiting, []);
    assert!(
        longest_first_wait < 180,
        "no job runs as long as {longest_first_wait} min"
    );
}
