//! State of the kernel's entropy pool. Since Linux 5.18 it is always full once initialised.

use super::{Collector, Round, Setup};
use crate::metrics::{metrics, push_opt};
use peermon_host::CollectError;
use peermon_host::sysfs::read_u64;
use peermon_model::Unit::Count;
use peermon_model::{Metric, Sample};
use std::path::PathBuf;

metrics! {
    AVAILABLE = &Metric::gauge("node_entropy_available_bits", Count, "Available entropy in bits.");
    POOL_SIZE = &Metric::gauge("node_entropy_pool_size_bits", Count,
        "Size of the entropy pool in bits.");
}

struct Entropy(PathBuf);

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Entropy(setup.root.path("proc/sys/kernel/random")))
}

impl Collector for Entropy {
    fn collect(&mut self, _: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        push_opt(out, AVAILABLE, read_u64(&self.0.join("entropy_avail"))?);
        push_opt(out, POOL_SIZE, read_u64(&self.0.join("poolsize"))?);
        Ok(())
    }
}
