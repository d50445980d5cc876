//! ECC memory error counts from the kernel's EDAC subsystem.

use super::{Collector, Round, Setup};
use crate::error::FirstError;
use crate::metrics::{metrics, push, push_labelled};
use peermon_faults::kinds::MEMORY_ECC;
use peermon_faults::{Fault, Faults};
use peermon_host::CollectError;
use peermon_host::Root;
use peermon_host::sysfs::{numbered_entries, read_u64};
use peermon_model::{Metric, Sample, Unit::Count};

metrics! {
    CORRECTED_ALL = &Metric::counter("peermon_mem_errors_corrected_total", Count,
        "Correctable memory errors across all controllers.");
    UNCORRECTED_ALL = &Metric::counter("peermon_mem_errors_uncorrected_total", Count,
        "Uncorrectable memory errors across all controllers.");
    CORRECTED = &Metric::counter("node_edac_correctable_errors_total", Count,
        "Correctable memory errors on the controller.")
        .with_labels(&["controller"]);
    UNCORRECTED = &Metric::counter("node_edac_uncorrectable_errors_total", Count,
        "Uncorrectable memory errors on the controller.")
        .with_labels(&["controller"]);
}

struct Edac {
    root: Root,
    faults: Faults,
}

pub(crate) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Edac {
        root: setup.root.clone(),
        faults: setup.faults.clone(),
    })
}

impl Collector for Edac {
    fn collect(&mut self, _: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let result = read(&self.root, out);
        let found = out.iter().filter_map(fault).collect();
        self.faults
            .observe(&[&MEMORY_ECC], found, |_| result.is_err());
        result
    }
}

fn fault(sample: &Sample) -> Option<Fault> {
    if !sample.metric.is(UNCORRECTED) || sample.value == 0.0 {
        return None;
    }
    let device = format!("mc{}", sample.label("controller")?);
    let reason = format!("memory controller {device} has had uncorrectable errors");
    let evidence = format!("EDAC has counted {} since boot", sample.value);
    Some(Fault::new(&MEMORY_ECC, &device, &reason, &evidence).with_count(sample.value as u64))
}

fn read(root: &Root, out: &mut Vec<Sample>) -> Result<(), CollectError> {
    let mut errors = FirstError::default();
    let controllers = numbered_entries(&root.path("sys/devices/system/edac/mc"), "mc");
    for (file, controller_metric, total_metric) in [
        ("ce_count", CORRECTED, CORRECTED_ALL),
        ("ue_count", UNCORRECTED, UNCORRECTED_ALL),
    ] {
        let mut sum: Option<u64> = None;
        for (number, dir) in &controllers {
            let Some(n) = errors.check(read_u64(&dir.join(file))).flatten() else {
                continue;
            };
            push_labelled(out, controller_metric, &[number.to_string()].into(), n);
            sum = Some(sum.unwrap_or(0).saturating_add(n));
        }
        sum.into_iter().for_each(|n| push(out, total_metric, n));
    }
    errors.finish()
}
