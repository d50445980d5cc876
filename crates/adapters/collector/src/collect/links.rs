//! Finds physical network links that keep going down, and InfiniBand ports that stay down.

use super::{Collector, Round, Setup};
use peermon_faults::kinds::{LINK_DOWN, LINK_FLAPPING};
use peermon_faults::{Fault, Faults};
use peermon_host::CollectError;
use peermon_host::Root;
use peermon_host::file::read_trimmed;
use peermon_host::sysfs::{entries, file_name};
use peermon_model::{Instant, Metric, Sample};
use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::time::Duration;

pub(crate) static METRICS: &[&Metric] = &[];

/// A link flaps if it goes down this often within [`FLAP_WINDOW`].
const FLAPS_MIN: usize = 3;
const FLAP_WINDOW: Duration = Duration::from_mins(10);
/// Allows for the reboot of a switch.
const DOWN_TIME_MAX: Duration = Duration::from_mins(4);
/// Container hosts have thousands of these, so they are skipped without reading a file.
const VIRTUAL_PREFIXES: [&str; 5] = ["veth", "cali", "lxc", "tap", "vnet"];

struct Links {
    root: Root,
    faults: Faults,
    links: BTreeMap<String, Link>,
}

#[derive(Default)]
struct Link {
    /// The number of times that it has gone down, as of the last run.
    downs: Option<u64>,
    /// The times of the last few.
    recent: VecDeque<Instant>,
    last_active: Option<Instant>,
}

/// The current state of a link.
struct Reading {
    name: String,
    downs: Option<u64>,
    /// Only for InfiniBand. Unplugging an Ethernet cable is routine, and peers probe the paths.
    is_active: Option<bool>,
}

pub(crate) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Links {
        root: setup.root.clone(),
        faults: setup.faults.clone(),
        links: BTreeMap::new(),
    })
}

impl Collector for Links {
    fn collect(&mut self, round: &Round, _: &mut Vec<Sample>) -> Result<(), CollectError> {
        let now = round.now;
        let mut known = std::mem::take(&mut self.links);
        let mut down = Vec::new();
        let mut inactive = Vec::new();
        for Reading {
            name,
            downs,
            is_active,
        } in read_links(&self.root)
        {
            let mut link = known.remove(&name).unwrap_or_default();
            if link.is_flapping(now, downs) {
                let reason = format!("link {name} went down {FLAPS_MIN} times within 10 minutes");
                let total = downs.unwrap_or_default();
                let evidence = format!("the kernel has counted {total} losses of the link");
                let fault = Fault::new(&LINK_FLAPPING, &name, &reason, &evidence);
                self.faults.raise(now, Duration::ZERO, fault);
            }

            if is_active == Some(true) {
                link.last_active = Some(now);
            } else if link
                .last_active
                .is_some_and(|at| now.since(at) >= DOWN_TIME_MAX)
            {
                down.push(Fault::new(
                    &LINK_DOWN,
                    &name,
                    &format!("port {name} is down"),
                    "its state was ACTIVE, and has not been for 4 minutes",
                ));
            } else {
                inactive.push(name.clone());
            }
            self.links.insert(name, link);
        }
        self.faults.observe(&[&LINK_DOWN], down, |name| {
            inactive.iter().any(|n| n == name)
        });
        Ok(())
    }
}

impl Link {
    /// Returns whether the link has gone down again, and too often.
    fn is_flapping(&mut self, now: Instant, downs: Option<u64>) -> bool {
        let before = std::mem::replace(&mut self.downs, downs);
        let new = downs
            .zip(before)
            .map_or(0, |(downs, before)| downs.saturating_sub(before));
        self.recent.extend((0..new).take(FLAPS_MIN).map(|_| now));
        while self.recent.len() > FLAPS_MIN {
            self.recent.pop_front();
        }
        new > 0 && self.recent.len() == FLAPS_MIN && now.since(self.recent[0]) <= FLAP_WINDOW
    }
}

fn read_links(root: &Root) -> Vec<Reading> {
    let number = |path: &Path| read_trimmed(path)?.parse::<u64>().ok();
    let mut readings = Vec::new();
    for dir in entries(&root.path("sys/class/net")) {
        let name = file_name(&dir);
        let is_wired = !VIRTUAL_PREFIXES.iter().any(|start| name.starts_with(start))
            && dir.join("device").exists()
            && !dir.join("wireless").exists();
        if is_wired {
            readings.push(Reading {
                name,
                downs: number(&dir.join("carrier_changes")).map(|changes| changes / 2),
                is_active: None,
            });
        }
    }
    for adapter in entries(&root.path("sys/class/infiniband")) {
        for port in entries(&adapter.join("ports")) {
            readings.push(Reading {
                name: format!("{}/{}", file_name(&adapter), file_name(&port)),
                downs: number(&port.join("counters/link_downed")),
                is_active: read_trimmed(&port.join("state")).map(|s| s.ends_with("ACTIVE")),
            });
        }
    }
    readings
}
