//! Load averages, from `/proc/loadavg`.

use super::{Collector, Round, Setup};
use crate::container::CachedLimits;
use crate::metrics::{metrics, push, vital};
use peermon_host::CollectError;
use peermon_host::file::PolledFile;
use peermon_host::text::split_fields;
use peermon_model::{Metric, Sample, Unit::Count};

metrics! {
    LOAD_1 = vital("load.1");
    HOST_LOAD_1 = &Metric::gauge("node_load1", Count, "1-minute load average of the whole host.");
    LOAD_5 = &Metric::gauge("node_load5", Count, "5-minute load average.");
    LOAD_15 = &Metric::gauge("node_load15", Count, "15-minute load average.");
}

struct Load {
    file: PolledFile,
    limits: CachedLimits,
}

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Load {
        file: setup.polled_file("proc/loadavg"),
        limits: CachedLimits::new(&setup.root),
    })
}

impl Collector for Load {
    fn collect(&mut self, round: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let text = self.file.read()?;
        let mut fields = split_fields(text.bytes);
        let load = text.parse_f64(fields.next(), "the 1-minute average")?;
        push(out, HOST_LOAD_1, load);
        push(out, LOAD_1, load * round.cpu_fraction(&mut self.limits));

        for (metric, field) in [
            (LOAD_5, "the 5-minute average"),
            (LOAD_15, "the 15-minute average"),
        ] {
            push(out, metric, text.parse_f64(fields.next(), field)?);
        }
        Ok(())
    }
}
