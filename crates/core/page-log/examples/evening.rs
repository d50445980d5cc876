//! Counts the bytes that 50 workstations copy while they shut down in the evening and start in the morning.
//!
//! It runs the daemon's choice of holders, links, merging and retention over pages that have sizes but no contents.
//! Run it with `cargo run --release -p peermon-page-log --example evening`.
#![allow(clippy::print_stdout)]

use peermon_model::NodeId;
use peermon_page_log::{
    Content, Cutoffs, Level, Link, Log, Member, Number, PageInfo, Receipt, Ring,
};
use std::collections::BTreeMap;
use std::time::Duration;

const WORKSTATIONS: usize = 50;
/// The days before the measurement, which fill the default retention of samples and of minutes.
const DAYS: i64 = 120;
/// The seconds and the size of a page, and how much smaller each tier is than the one before.
const STEP: i64 = 300;
const PAGE_BYTES: u64 = 100_000;
const ROLLUP_DIVISOR: u64 = 8;
const STEPS_PER_DAY: i64 = 86_400 / STEP;
/// Each workstation runs for nine hours. The first starts an hour before the last.
const WORK_STEPS: i64 = 108;
const SPREAD_STEPS: i64 = 12;

fn main() {
    println!("Bytes copied in an evening and a morning, as a multiple of those recorded in a day");
    println!("servers  holders among running nodes  holders keep their place");
    for servers in [2, 0] {
        let [before, after] = [false, true].map(|knows_off| measure(servers, knows_off));
        println!("{servers:7}  {before:27.2}  {after:24.2}");
    }
}

/// Without `knows_off`, all nodes are alike, and one that is off has no place.
fn measure(servers: usize, knows_off: bool) -> f64 {
    let members = (0..WORKSTATIONS + servers).map(|index| Member {
        id: NodeId([index as u8; 32]),
        name: format!("ws{index}"),
        zone: String::new(),
        stays_on: index >= WORKSTATIONS || !knows_off,
        is_running: true,
    });
    let mut lab = Lab {
        members: members.collect(),
        knows_off,
        logs: BTreeMap::new(),
        links: BTreeMap::new(),
    };
    let evening = DAYS * STEPS_PER_DAY + WORK_STEPS;
    let mut past = Log::default();
    for step in (0..evening).filter(|step| step % STEPS_PER_DAY < WORK_STEPS) {
        record(&mut past, step);
    }
    lab.logs.extend(
        lab.members
            .iter()
            .map(|one| ((one.id, one.id), past.clone())),
    );
    lab.copy(evening * STEP);

    let mut bytes = 0;
    let morning = (DAYS + 1) * STEPS_PER_DAY;
    for step in evening..=morning + SPREAD_STEPS {
        for (member, index) in lab.members.iter_mut().zip(0..) {
            let is_working =
                step < evening + index % SPREAD_STEPS || step >= morning + index * 7 % SPREAD_STEPS;
            member.is_running = is_working || index >= WORKSTATIONS as i64;
            if member.is_running {
                record(lab.logs.entry((member.id, member.id)).or_default(), step);
            }
        }
        bytes += lab.copy(step * STEP);
    }
    let steps = WORKSTATIONS as i64 * WORK_STEPS + servers as i64 * STEPS_PER_DAY;
    bytes as f64 / (steps as u64 * PAGE_BYTES) as f64
}

struct Lab {
    members: Vec<Member>,
    knows_off: bool,
    /// By store and author.
    logs: BTreeMap<(NodeId, NodeId), Log<PageInfo>>,
    /// By sender, author and receiver.
    links: BTreeMap<[NodeId; 3], Link>,
}

impl Lab {
    /// Runs all links until they are caught up, and returns the bytes that they have sent.
    fn copy(&mut self, now: i64) -> u64 {
        let ring = Ring::new(
            self.members
                .iter()
                .filter(|one| one.is_running || self.knows_off)
                .cloned(),
        );
        let member = |id: NodeId| &self.members[usize::from(id.0[0])];
        let mut previous = std::mem::take(&mut self.links);
        for &(sender, author) in self
            .logs
            .keys()
            .filter(|(sender, _)| member(*sender).is_running)
        {
            let duty = ring.duty(sender, member(author));
            for receiver in duty.targets {
                let mut link = Link::new(sender == author, u64::MAX / 2);
                if duty.stand_ins.contains(&receiver) {
                    link = link.for_stand_in(now);
                }
                let key = [sender, author, receiver];
                self.links
                    .insert(key, previous.remove(&key).unwrap_or(link));
            }
        }

        // The links take turns, so a page that several nodes offer at once is sent several times.
        let mut bytes = self.send(now);
        while self
            .links
            .values()
            .any(|link| link.has_work() || !link.is_caught_up())
        {
            bytes += self.send(now);
        }
        bytes
    }

    fn send(&mut self, now: i64) -> u64 {
        let mut bytes = 0;
        for (&[sender, author, receiver], link) in &mut self.links {
            let mut copy = self.logs.remove(&(receiver, author)).unwrap_or_default();
            let log = &self.logs[&(sender, author)];
            let plan = link.plan(log);
            for page in plan.pieces.iter().filter_map(|piece| log.get(piece.page)) {
                bytes += page.bytes;
                copy.insert(page.clone());
            }
            let cutoffs = cutoffs(self.logs.get(&(receiver, receiver)).unwrap_or(&copy), now);
            let offers = (0..).zip(plan.offers.iter().filter_map(|id| log.get(*id)));
            let wanted = offers
                .filter(|(_, page)| copy.wants(page, &cutoffs, false))
                .map(|(index, _)| index);
            link.handle_receipt(
                &plan,
                &Receipt {
                    generation: 0,
                    wanted: wanted.collect(),
                },
            );
            self.logs.insert((receiver, author), copy);
        }
        bytes
    }
}

fn record(log: &mut Log<PageInfo>, step: i64) {
    let now = step * STEP;
    let number: Number = log.last_number().map_or(0, |last| last + 1);
    log.insert(PageInfo {
        part: "host".into(),
        content: Content::Samples,
        level: Level::Recent,
        numbers: (number..number + 1).into(),
        first: now * 1000,
        last: now * 1000,
        created: now,
        rows: 1,
        bytes: PAGE_BYTES,
        follows: 0,
        list: None,
    });
    while let Some((mut page, sources)) = log.next_merge(now, u64::MAX, |_| false) {
        page.last = sources
            .iter()
            .map(|one| one.page.last)
            .max()
            .unwrap_or(page.last);
        page.bytes = sources.iter().map(|one| one.page.bytes).sum();
        if page.level > Level::Block {
            page.bytes /= ROLLUP_DIVISOR;
        }
        log.insert(page);
        log.expire(&cutoffs(log, now));
    }
}

fn cutoffs(own: &Log<PageInfo>, now: i64) -> Cutoffs {
    Cutoffs::new(
        own,
        [2, 60, 730].map(|days| Duration::from_hours(days * 24)),
        now,
    )
}
