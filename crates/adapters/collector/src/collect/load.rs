//! Load averages, from `/proc/loadavg`.

use super::{Collector, Round, Setup};
use crate::CollectError;
use crate::file::PolledFile;
use crate::metrics::{metrics, push, vital};
use crate::text::split_fields;
use peermon_model::{Metric, Sample, Unit::Count};

metrics! {
    LOAD_1 = vital("load.1");
    LOAD_5 = &Metric::gauge("load.5", Count, "5-minute load average.").prom("node_load5", "", &[]);
    LOAD_15 = &Metric::gauge("load.15", Count, "15-minute load average.").prom("node_load15", "", &[]);
}

struct Load(PolledFile);

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Load(setup.polled_file("proc/loadavg")))
}

impl Collector for Load {
    fn collect(&mut self, _: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let text = self.0.read()?;
        let mut fields = split_fields(text.bytes);
        for (metric, field) in [
            (LOAD_1, "the 1-minute average"),
            (LOAD_5, "the 5-minute average"),
            (LOAD_15, "the 15-minute average"),
        ] {
            push(out, metric, text.parse_f64(fields.next(), field)?);
        }
        Ok(())
    }
}
