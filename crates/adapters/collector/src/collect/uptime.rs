//! Uptime and boot time.

use super::{Collector, Round, Setup};
use crate::metrics::{metrics, push};
use peermon_host::CollectError;
use peermon_host::file::PolledFile;
use peermon_host::text::split_fields;
use peermon_model::{Metric, Sample, Unit::Seconds};

metrics! {
    UPTIME = &Metric::gauge("peermon_uptime_seconds", Seconds, "Time since the host booted.");
    BOOTED = &Metric::gauge("node_boot_time_seconds", Seconds,
        "Boot time as a Unix timestamp, according to the host's clock.");
}

struct Uptime(PolledFile);

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Uptime(setup.polled_file("proc/uptime")))
}

impl Collector for Uptime {
    fn collect(&mut self, round: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let text = self.0.read()?;
        push(
            out,
            UPTIME,
            text.parse_f64(split_fields(text.bytes).next(), "uptime")?,
        );

        let stat = round.stat()?;
        let text = stat.text();
        if let Some(booted) = text.lines().find_map(|l| l.strip_prefix(b"btime ")) {
            push(
                out,
                BOOTED,
                text.parse_u64(split_fields(booted).next(), "btime")?,
            );
        }
        Ok(())
    }
}
