//! Size of the IPv4 neighbour table, from `/proc/net/arp`.

use super::{Collector, Round, Setup};
use crate::metrics::{metrics, push_labelled};
use peermon_host::CollectError;
use peermon_host::file::PolledFile;
use peermon_host::text::{lossy_str, split_fields};
use peermon_model::Unit::Count;
use peermon_model::{Metric, Sample};
use std::collections::BTreeMap;

metrics! {
    ENTRIES = &Metric::gauge("node_arp_entries", Count, "Number of ARP entries on the interface.")
        .with_labels(&["device"]);
}

struct Arp(PolledFile);

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Arp(setup.polled_file("proc/net/arp")))
}

impl Collector for Arp {
    fn collect(&mut self, _: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let Some(text) = self.0.read_optional()? else {
            return Ok(());
        };

        let mut counts = BTreeMap::<_, u64>::new();
        for device in text
            .lines()
            .skip(1)
            .filter_map(|line| split_fields(line).last())
        {
            *counts.entry(lossy_str(device)).or_default() += 1;
        }
        for (device, count) in counts {
            push_labelled(out, ENTRIES, &[device].into(), count);
        }
        Ok(())
    }
}
