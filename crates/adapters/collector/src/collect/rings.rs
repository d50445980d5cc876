//! Queue counts and ring sizes of network devices, which matter when tuning fast links.

use super::{Collector, Round, Setup};
use crate::ethtool::rings;
use crate::limits::RINGS_INTERFACES_MAX;
use crate::metrics::{metrics, push_labelled};
use peermon_host::CollectError;
use peermon_host::Root;
use peermon_host::sysfs::{entries, file_name, is_link_up, numbered_entries};
use peermon_model::{Metric, Sample, Unit::Count};

metrics! {
    RX_QUEUES = &Metric::gauge("peermon_network_receive_queues", Count,
        "Number of receive queues.")
        .with_labels(&["device"]);
    TX_QUEUES = &Metric::gauge("peermon_network_transmit_queues", Count,
        "Number of transmit queues.")
        .with_labels(&["device"]);
    RX_RING = &Metric::gauge("peermon_network_receive_ring", Count,
        "Number of entries in each receive ring.")
        .with_labels(&["device"]);
    RX_RING_MAX = &Metric::gauge("peermon_network_receive_ring_max", Count,
        "Maximum supported size of a receive ring.")
        .with_labels(&["device"]);
    TX_RING = &Metric::gauge("peermon_network_transmit_ring", Count,
        "Number of entries in each transmit ring.")
        .with_labels(&["device"]);
    TX_RING_MAX = &Metric::gauge("peermon_network_transmit_ring_max", Count,
        "Maximum supported size of a transmit ring.")
        .with_labels(&["device"]);
}

struct Rings {
    root: Root,
    omitted: usize,
}

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Rings {
        root: setup.root.clone(),
        omitted: 0,
    })
}

impl Collector for Rings {
    fn collect(&mut self, _: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        self.omitted = read(&self.root, out).saturating_sub(RINGS_INTERFACES_MAX);
        Ok(())
    }

    fn omitted(&self) -> usize {
        self.omitted
    }
}

/// Appends samples for hardware devices, and returns their number. Virtual interfaces have no rings.
fn read(root: &Root, out: &mut Vec<Sample>) -> usize {
    let mut interfaces = entries(&root.path("sys/class/net"));
    interfaces.retain(|dir| dir.join("device").exists());
    interfaces.sort_by_cached_key(|dir| !is_link_up(dir));
    for dir in interfaces.iter().take(RINGS_INTERFACES_MAX) {
        let name = file_name(dir);
        let device = [&name].into();
        let mut push_nonzero = |metric, n: u64| {
            if n > 0 {
                push_labelled(out, metric, &device, n);
            }
        };

        for (prefix, metric) in [("rx-", RX_QUEUES), ("tx-", TX_QUEUES)] {
            push_nonzero(
                metric,
                numbered_entries(&dir.join("queues"), prefix).len() as u64,
            );
        }
        if let Some(r) = root.is_host().then(|| rings(&name)).flatten() {
            for (metric, n) in [
                (RX_RING, r.rx),
                (RX_RING_MAX, r.rx_max),
                (TX_RING, r.tx),
                (TX_RING_MAX, r.tx_max),
            ] {
                push_nonzero(metric, u64::from(n));
            }
        }
    }
    interfaces.len()
}
