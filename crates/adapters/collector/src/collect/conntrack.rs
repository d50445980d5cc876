//! Usage of the netfilter connection tracking table. New connections are dropped when it is full.

use super::{Collector, Round, Setup};
use crate::metrics::{metrics, push};
use peermon_host::CollectError;
use peermon_host::file::PolledFile;
use peermon_host::text::split_fields;
use peermon_model::Unit::{Count, Ratio};
use peermon_model::{Metric, Sample};

metrics! {
    ENTRIES = &Metric::gauge("node_nf_conntrack_entries", Count,
        "Number of entries in the connection tracking table.");
    LIMIT = &Metric::gauge("node_nf_conntrack_entries_limit", Count,
        "Capacity of the connection tracking table.");
    USED = &Metric::gauge("peermon_conntrack_used_ratio", Ratio,
        "Fraction of the connection tracking table in use.");
}

struct Conntrack {
    count: PolledFile,
    limit: PolledFile,
}

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    let file = |name: &str| setup.polled_file(&format!("proc/sys/net/netfilter/{name}"));
    Box::new(Conntrack {
        count: file("nf_conntrack_count"),
        limit: file("nf_conntrack_max"),
    })
}

impl Collector for Conntrack {
    fn collect(&mut self, _: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let Some(text) = self.count.read_optional()? else {
            return Ok(());
        };
        let count = text.parse_u64(split_fields(text.bytes).next(), "the entry count")?;
        push(out, ENTRIES, count);

        let Some(text) = self.limit.read_optional()? else {
            return Ok(());
        };
        let limit = text.parse_u64(split_fields(text.bytes).next(), "the entry limit")?;
        push(out, LIMIT, limit);
        if limit > 0 {
            push(out, USED, (count as f64 / limit as f64).min(1.0));
        }
        Ok(())
    }
}
