//! The rules of the site, and the past that fills their windows.

use super::targets::Site;
use crate::rig;
use anyhow::{Result, ensure};
use peermon_api::archive::LogPage;
use peermon_backends::prometheus::RemoteWrite;
use peermon_backends::{Endpoint, Writer};
use peermon_model::Escaping;
use peermon_runtime::now;
use std::net::SocketAddr;
use std::time::Duration;

pub(super) const FILE: &str = include_str!("rules.yml");
pub(super) const COUNT: usize = 20;
/// The rules that fire for each faulty target.
pub(super) const FIRING: usize = 2;

/// The longest window of each metric in a rule or a query, in minutes.
const WINDOWS: [(&str, u64); 11] = [
    ("node_boot_time_seconds", 30),
    ("node_context_switches_total", 1440),
    ("node_cpu_seconds_total", 60),
    ("node_disk_io_time_seconds_total", 5),
    ("node_filesystem_avail_bytes", 180),
    ("node_load5", 15),
    ("node_memory_Active_bytes", 60),
    ("node_memory_MemFree_bytes", 1440),
    ("node_memory_MemTotal_bytes", 60),
    ("node_network_receive_bytes_total", 60),
    ("node_network_transmit_drop_total", 10),
];
/// The samples of each series in one request. Prometheus refuses those that are an hour behind its newest.
const POLLS_PER_WRITE: u32 = 40;

/// Sends Prometheus what it would have scraped within the windows.
pub(super) fn fill_windows(prometheus: SocketAddr, site: &Site, targets: usize) -> Result<()> {
    let endpoint = Endpoint::new(format!("http://{prometheus}/api/v1/write").parse()?, None);
    let writer = RemoteWrite::new(endpoint, Escaping::default());
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;

    let mut start = now() - Site::AGE;
    while start < now() {
        let times = (0..POLLS_PER_WRITE).map(|poll| start + rig::INTERVAL * poll);
        let times = Vec::from_iter(times.filter(|time| *time <= now()));
        start = start + rig::INTERVAL * POLLS_PER_WRITE;

        let mut page = LogPage::default();
        for (metric, minutes) in WINDOWS {
            if start > now() - Duration::from_mins(minutes) {
                page.series.extend(site.past(metric, targets, &times)?);
            }
        }
        let rejection = runtime.block_on(writer.write(&page))?.rejection;
        ensure!(rejection.is_none(), "Prometheus: {rejection:?}");
    }
    Ok(())
}
