//! Mains adapters and batteries, from `/sys/class/power_supply`.

use super::{Collector, Round, Setup};
use crate::metrics::{metrics, push_labelled_opt};
use peermon_host::CollectError;
use peermon_host::sysfs::{entries, file_name, read_u64};
use peermon_model::Unit::None as NoUnit;
use peermon_model::{Metric, Sample};
use std::path::PathBuf;

metrics! {
    ONLINE = &Metric::gauge("node_power_supply_online", NoUnit,
        "Non-zero if the supply is providing power.")
        .with_labels(&["power_supply"]);
    CAPACITY = &Metric::gauge("node_power_supply_capacity", NoUnit,
        "Battery charge from 0 to 100.")
        .with_labels(&["power_supply"]);
}

struct PowerSupplies(PathBuf);

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(PowerSupplies(setup.root.path("sys/class/power_supply")))
}

impl Collector for PowerSupplies {
    fn collect(&mut self, _: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let mut result = Ok(());
        for supply in entries(&self.0) {
            let labels = [file_name(&supply)].into();
            for (metric, file) in [(ONLINE, "online"), (CAPACITY, "capacity")] {
                match read_u64(&supply.join(file)) {
                    Ok(value) => push_labelled_opt(out, metric, &labels, value),
                    Err(error) => result = Err(error),
                }
            }
        }
        result
    }
}
