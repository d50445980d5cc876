//! Nodes that record, merge and copy their logs while they crash, lose disks and are cut off.
//!
//! A sample is a unique integer. After every step, no sample may have vanished except through a
//! fault, and no log may give one twice. Once the faults end, every node that must have a log has
//! all its surviving samples.

use peermon_model::NodeId;
use peermon_page_log::{
    Choice, Content, Cutoffs, Encoding, Epoch, Level, Link, ListInfo, Log, Member, Number, PageId,
    PageInfo, Receipt, Ring, Room,
};
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

const MACHINES: usize = 5;
const FAULTY_STEPS: usize = 120;
const CALM_STEPS: usize = 40;
/// Small enough that merged pages need several requests.
const REQUEST_BYTES: u64 = 24;
const FOR_EVER: Duration = Duration::from_hours(1 << 22);
const PARTS: [&str; 2] = ["main", "host"];

type Sample = u64;

#[derive(Clone, Debug)]
struct Page(Rc<(PageInfo, Vec<(Number, Sample)>)>);

impl AsRef<PageInfo> for Page {
    fn as_ref(&self) -> &PageInfo {
        &self.0.0
    }
}

type Logs = BTreeMap<NodeId, Log<Page>>;

struct Node {
    member: Member,
    logs: Logs,
    /// The next number, and where each part's next saved page starts.
    open: Number,
    saved: Number,
    unsaved: Vec<(&'static str, Number, Sample)>,
    generation: u64,
    links: BTreeMap<(NodeId, NodeId), (Link, bool)>,
    /// The offset that each sender's next piece must have, by author and sender.
    uploads: BTreeMap<(NodeId, NodeId), u64>,
    clock_error: i64,
    is_up: bool,
    is_cut_off: bool,
    is_disk_full: bool,
    backup: Option<(NodeId, Logs)>,
}

struct Simulation {
    random: SplitMix64,
    nodes: Vec<Node>,
    /// The name and zone of every ID that there has been.
    authors: BTreeMap<NodeId, Member>,
    now: i64,
    next_sample: Sample,
    /// Has a holder delete a copy without waiting for its successors, to show that checks can fail.
    is_careless: bool,
}

impl Simulation {
    fn new(seed: u64) -> Simulation {
        let mut simulation = Simulation {
            random: SplitMix64::seed_from_u64(seed),
            nodes: Vec::new(),
            authors: BTreeMap::new(),
            now: 1_800_000_000,
            next_sample: 0,
            is_careless: false,
        };
        for index in 0..MACHINES {
            let member = simulation.new_identity(index);
            simulation.nodes.push(Node::new(member));
            simulation.start(index);
        }
        simulation
    }

    fn run(mut self) -> Result<(), String> {
        for step in 0..FAULTY_STEPS + CALM_STEPS {
            if step < FAULTY_STEPS && self.chance(4) {
                self.inject_fault();
            } else if step == FAULTY_STEPS {
                self.end_faults();
            }

            let before = self.surviving()?;
            self.now += [2, 14, 200, 3000, 50_000][self.below(5)];
            for index in 0..MACHINES {
                if self.nodes[index].is_up {
                    if step < FAULTY_STEPS {
                        self.record(index);
                    }
                    self.replicate(index, step < FAULTY_STEPS);
                }
            }
            if let Some(lost) = before.difference(&self.surviving()?).next() {
                return Err(format!("step {step} lost {lost:?}"));
            }
        }
        self.check_copies()
    }

    fn below(&mut self, limit: usize) -> usize {
        (self.random.next_u64() % limit as u64) as usize
    }

    fn chance(&mut self, one_in: usize) -> bool {
        self.below(one_in) == 0
    }

    fn new_identity(&mut self, index: usize) -> Member {
        let member = Member {
            id: NodeId([self.authors.len() as u8; 32]),
            name: format!("n{index}"),
            zone: (index % 2).to_string(),
            stays_on: index > 1,
            is_running: true,
            is_full: false,
        };
        self.authors.insert(member.id, member.clone());
        member
    }

    /// Starts a daemon on what its disk has. Small pages may not have been written.
    fn start(&mut self, index: usize) {
        let (random, generation) = (self.random.next_u32(), self.random.next_u64());
        let lost = [Level::Live, Level::Saved][self.below(2)];
        let node = &mut self.nodes[index];
        for log in node.logs.values_mut() {
            log.remove_if(|page| page.as_ref().level <= lost);
        }
        let own = node.logs.entry(node.member.id).or_default();
        let epoch = Epoch::after(own.last_number(), self.now + node.clock_error, random);
        (node.open, node.saved) = (epoch.numbers().start, epoch.numbers().start);
        node.generation = generation;
        node.unsaved.clear();
        node.links.clear();
        node.uploads.clear();
        node.is_up = true;
    }

    fn inject_fault(&mut self) {
        let (index, other) = (self.below(MACHINES), self.below(MACHINES));
        match self.below(11) {
            0 => self.nodes[index].is_up = false,
            1 | 2 => self.start(index),
            3 => self.nodes[index].is_cut_off ^= true,
            4 => self.nodes[index].is_disk_full ^= true,
            5 => self.nodes[index].clock_error = [-400_000, 0, 400_000][self.below(3)],
            6 => {
                self.nodes[index].backup =
                    Some((self.nodes[index].member.id, self.nodes[index].logs.clone()));
            }
            7 => {
                // A backup is restored, or else the store is lost.
                let node = &mut self.nodes[index];
                let backup = node.backup.clone().filter(|(id, _)| *id == node.member.id);
                node.logs = backup.map(|(_, logs)| logs).unwrap_or_default();
                self.start(index);
            }
            8 => {
                let member = self.new_identity(index);
                self.nodes[index] = Node::new(member);
                self.start(index);
            }
            9 if index != other => self.clone_node(other, index),
            _ => self.damage_page(index),
        }
    }

    /// Copies a state directory. The clone merges the original's pages before it gets its own ID.
    fn clone_node(&mut self, original: usize, index: usize) {
        self.nodes[index] = Node {
            logs: self.nodes[original].logs.clone(),
            ..Node::new(self.nodes[original].member.clone())
        };
        self.start(index);
        self.nodes[index].merge(self.now + 1_000_000);
        self.nodes[index].member = self.new_identity(index);
        self.start(index);
    }

    fn damage_page(&mut self, index: usize) {
        let pick = self.random.next_u64() as usize;
        let node = &mut self.nodes[index];
        let all = node
            .logs
            .iter()
            .flat_map(|(author, log)| log.after(PageId::default()).map(|(id, _)| (*author, id)));
        let all = Vec::from_iter(all);
        if let Some((author, id)) = all.get(pick % all.len().max(1)) {
            node.logs.entry(*author).or_default().remove(&[*id]);
            node.generation += 1;
        }
    }

    fn end_faults(&mut self) {
        for index in 0..MACHINES {
            if !self.nodes[index].is_up {
                self.start(index);
            }
            self.nodes[index].is_cut_off = false;
            self.nodes[index].is_disk_full = false;
        }
    }

    fn record(&mut self, index: usize) {
        let is_save = self.chance(2);
        let node = &mut self.nodes[index];
        let now = self.now + node.clock_error;
        for part in PARTS {
            node.unsaved.push((part, node.open, self.next_sample));
            self.next_sample += 1;
        }
        node.open += 1;

        if is_save {
            PARTS
                .iter()
                .for_each(|part| node.cut(part, Level::Saved, node.saved, now));
            node.saved = node.open;
            node.unsaved.clear();
            if !node.is_disk_full {
                node.merge(now);
            }
        } else {
            node.cut(PARTS[0], Level::Live, node.open - 1, now);
        }
    }

    /// Returns the ring as one node sees it.
    fn ring(&self, index: usize) -> Ring {
        let side = self.nodes[index].is_cut_off;
        let reached = self
            .nodes
            .iter()
            .filter(|node| node.is_up && node.is_cut_off == side);
        Ring::new(reached.map(|node| node.member.clone()))
    }

    fn replicate(&mut self, index: usize, is_lossy: bool) {
        let (me, ring) = (self.nodes[index].member.id, self.ring(index));
        let mut previous = std::mem::take(&mut self.nodes[index].links);
        for author in Vec::from_iter(self.nodes[index].logs.keys().copied()) {
            let duty = ring.duty(me, &self.authors[&author]);
            let mut is_taken_over = !duty.keeps;
            for target in duty.targets {
                let new = || (Link::new(author == me, REQUEST_BYTES), false);
                let (mut link, mut keeps) = previous.remove(&(author, target)).unwrap_or_else(new);
                for _ in 0..if is_lossy { 1 + self.below(4) } else { 40 } {
                    keeps = self.send(index, author, target, &mut link, is_lossy);
                    if !link.has_work() {
                        break;
                    }
                }
                let has_all = link.offered() == self.nodes[index].logs[&author].newest()
                    && !link.has_wanted();
                is_taken_over &= self.is_careless || (link.is_caught_up() && has_all && keeps);
                self.nodes[index]
                    .links
                    .insert((author, target), (link, keeps));
            }

            if is_taken_over && self.chance(3) {
                let node = &mut self.nodes[index];
                node.logs.remove(&author);
                node.links.retain(|(log, _), _| *log != author);
                node.generation += 1;
            }
        }
    }

    /// Makes one request, which can be lost on either way. Returns whether the target keeps the log.
    fn send(
        &mut self,
        index: usize,
        author: NodeId,
        target: NodeId,
        link: &mut Link,
        is_lossy: bool,
    ) -> bool {
        let log = &self.nodes[index].logs[&author];
        let plan = link.plan(log);
        let page = |id: PageId| log.get(id).expect("a planned page").clone();
        let offers = Vec::from_iter(plan.offers.iter().map(|id| page(*id)));
        let pieces = Vec::from_iter(
            plan.pieces
                .iter()
                .map(|piece| (page(piece.page), piece.bytes.clone())),
        );

        let sender = self.nodes[index].member.id;
        let receiver = self
            .nodes
            .iter()
            .position(|node| node.member.id == target)
            .expect("a member");
        let (is_sent, is_answered) = (!is_lossy || !self.chance(12), !is_lossy || !self.chance(12));
        let now = self.now;
        let receipt =
            is_sent.then(|| self.nodes[receiver].receive((author, sender), pieces, &offers, now));
        let Some(receipt) = receipt.flatten().filter(|_| is_answered) else {
            link.handle_failure();
            return false;
        };
        link.handle_receipt(&plan, &receipt);

        let duty = self.ring(receiver).duty(target, &self.authors[&author]);
        let is_copied = |holder: &NodeId| {
            let link = self.nodes[receiver].links.get(&(author, *holder));
            link.is_some_and(|(link, _)| link.is_caught_up())
        };
        match target == author {
            true => duty.holders.iter().all(is_copied),
            false => duty.holders.contains(&target),
        }
    }

    /// Returns the samples on all machines, running or not, each with its author.
    fn surviving(&self) -> Result<BTreeSet<(NodeId, Sample)>, String> {
        let mut all = BTreeSet::new();
        for (author, log) in self.nodes.iter().flat_map(|node| &node.logs) {
            all.extend(read(log)?.into_iter().map(|sample| (*author, sample)));
        }
        Ok(all)
    }

    fn check_copies(&self) -> Result<(), String> {
        let surviving = self.surviving()?;
        for (id, author) in &self.authors {
            let samples = surviving.range((*id, 0)..=(*id, Sample::MAX));
            let expected = BTreeSet::from_iter(samples.map(|(_, sample)| *sample));
            let holders = self.ring(0).duty(*id, author).holders;
            let keepers = self
                .nodes
                .iter()
                .filter(|node| node.member.id == *id || holders.contains(&node.member.id));
            for node in keepers {
                let found = node.logs.get(id).map(read).transpose()?.unwrap_or_default();
                if found != expected {
                    let (name, count) = (&node.member.name, expected.len() - found.len());
                    return Err(format!("{name} lacks {count} samples of {}", author.name));
                }
            }
        }
        Ok(())
    }
}

impl Node {
    fn new(member: Member) -> Node {
        Node {
            member,
            logs: Logs::new(),
            open: 0,
            saved: 0,
            unsaved: Vec::new(),
            generation: 0,
            links: BTreeMap::new(),
            uploads: BTreeMap::new(),
            clock_error: 0,
            is_up: false,
            is_cut_off: false,
            is_disk_full: false,
            backup: None,
        }
    }

    fn cut(&mut self, part: &str, level: Level, from: Number, now: i64) {
        let rows = self
            .unsaved
            .iter()
            .filter(|(of, number, _)| *of == part && *number >= from);
        let info = PageInfo {
            part: part.into(),
            content: Content::Samples,
            level,
            numbers: (from..self.open).into(),
            first: now * 1000,
            last: now * 1000,
            created: now,
            rows: 0,
            bytes: 0,
            follows: 0,
            list: Some(ListInfo {
                bytes: 10,
                digest: [(self.open / 8) as u8; 32],
            }),
            encoding: Some(Encoding::Frames),
        };
        let page = page(
            info,
            rows.map(|(_, number, sample)| (*number, *sample)).collect(),
        );
        self.logs.entry(self.member.id).or_default().insert(page);
    }

    /// Makes all pages that are due. A rollup keeps the samples, so that they can be counted.
    fn merge(&mut self, now: i64) {
        let log = self.logs.entry(self.member.id).or_default();
        let is_open =
            |info: &PageInfo, _| info.level <= Level::Saved && info.created / 300 == now / 300;
        let cutoffs = Cutoffs::new(log, [FOR_EVER; 3], now);
        let room = Room {
            page_bytes: 1000,
            is_full: now % 7 == 0,
        };
        while let Some((mut info, sources)) = log.next_merge(&cutoffs, room, is_open) {
            // Rollups of minutes are made at once, later or never.
            info.encoding = Some(Encoding::Chunks {
                longest: 1,
                rollup_percent: [10, 50, 100][now as usize % 3],
            });
            let merged = page(info, sources.iter().flat_map(rows).collect());
            log.insert(merged);
        }
    }

    fn receive(
        &mut self,
        transfer: (NodeId, NodeId),
        pieces: Vec<(Page, std::ops::Range<u64>)>,
        offers: &[Page],
        now: i64,
    ) -> Option<Receipt> {
        let log = self.logs.entry(transfer.0).or_default();
        for (page, bytes) in pieces {
            let info = page.as_ref();
            let has_list = log.pages().any(|other| other.as_ref().list == info.list);
            let is_resumed = bytes.start > 0 && !(has_list && bytes.start == info.list_bytes());
            if self.is_disk_full
                || (is_resumed && self.uploads.remove(&transfer) != Some(bytes.start))
            {
                return None;
            }
            if bytes.end < page.as_ref().bytes {
                self.uploads.insert(transfer, bytes.end);
            } else {
                log.insert(page);
            }
        }
        let cutoffs = Cutoffs::new(log, [FOR_EVER; 3], now + self.clock_error);
        let wanted = (0..)
            .zip(offers)
            .filter(|(_, page)| log.wants(page.as_ref(), &cutoffs));
        Some(Receipt {
            generation: self.generation,
            wanted: wanted.map(|(index, _)| index).collect(),
            reads_frames: true,
        })
    }
}

fn page(info: PageInfo, rows: Vec<(Number, Sample)>) -> Page {
    let bytes = 1 + info.list_bytes() + rows.len() as u64;
    Page(Rc::new((PageInfo { bytes, ..info }, rows)))
}

fn rows(choice: &Choice<Page>) -> impl Iterator<Item = (Number, Sample)> {
    let all = choice.page.0.1.iter().copied();
    all.filter(|(number, _)| !choice.repeated.contains(*number))
}

/// Returns the samples of a log. Its finest pages and its coarsest must each have all of them once.
fn read(log: &Log<Page>) -> Result<BTreeSet<Sample>, String> {
    let [finest, coarsest] = [false, true].map(|is_enough| {
        let cover = log.cover(Content::Samples, |_| true, |_| is_enough);
        let mut samples = Vec::from_iter(cover.iter().flat_map(rows).map(|(_, sample)| sample));
        samples.sort_unstable();
        samples
    });
    match finest == coarsest && finest.is_sorted_by(|a, b| a < b) {
        true => Ok(finest.into_iter().collect()),
        false => Err("a sample is counted twice, or is only in one tier".into()),
    }
}

fn check(seeds: std::ops::Range<u64>) {
    for seed in seeds {
        assert_eq!(Simulation::new(seed).run(), Ok(()), "seed {seed}");
    }
}

#[test]
fn no_sample_is_lost_or_counted_twice() {
    check(0..10);
}

#[test]
#[ignore = "release/simulation: slow"]
fn no_sample_is_lost_or_counted_twice_in_500_runs() {
    check(0..500);
}

#[test]
fn holder_that_does_not_wait_for_its_successors_is_caught() {
    let fails = |seed| {
        let careless = Simulation {
            is_careless: true,
            ..Simulation::new(seed)
        };
        careless.run().is_err_and(|error| error.contains("lost"))
    };
    assert!((0..50).any(fails));
}
