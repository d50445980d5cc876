//! Who used the busy disks.
//!
//! Linux shows a process's I/O only to its owner, but that of a cgroup to everybody.

use crate::Times;
use crate::api::ProgramUsage;
use crate::history::{Series, named};
use crate::scene::Scene;
use crate::shares::{self, Shares};
use peermon_api::workloads::{READ, WRITTEN};
use peermon_api::{Error, UserView};
use std::collections::BTreeSet;

const DEVICE_BUSY: &str = "node_disk_io_time_seconds_total";
const DEVICE_BYTES: [&str; 2] = [
    "node_disk_read_bytes_total",
    "node_disk_written_bytes_total",
];
/// A device counts as one of the busy ones with this part of the busiest one's time.
const BUSY_SHARE_MIN: f64 = 0.7;
const SHARE_MIN: f64 = 0.25;

pub(super) fn listed(scene: &Scene<'_>) -> Shares {
    Shares::from_lists(
        &scene.lists,
        scene.list_before.as_ref().map(|(_, list)| list),
        |process| process.read.unwrap_or(0.0) + process.written.unwrap_or(0.0),
        UserView::disk_rate,
    )
}

pub(super) async fn shares(scene: &Scene<'_>) -> Result<Shares, Error> {
    let of_workloads = [&*READ.name, &*WRITTEN.name];
    let metrics = [&[DEVICE_BUSY][..], &DEVICE_BYTES, &of_workloads].concat();
    let details = scene.details(&metrics).await?;
    let devices = busy_devices(&details.during, &scene.times);
    let highest_mean = |all: &[Series], times: &Times| {
        let means = devices
            .iter()
            .filter_map(|device| bytes(all, device, |one| one.mean(times)));
        means.reduce(f64::max)
    };
    let peak = |device: &&str| bytes(&details.during, device, |one| one.max(&scene.times));

    let mut shares = listed(scene);
    let workloads = shares::over_series(scene, &details, &of_workloads);
    if !workloads.is_empty() {
        shares.workloads = workloads;
        shares
            .workloads
            .iter_mut()
            .for_each(|one| add_user(scene, one));
    }
    let before = scene.before.as_ref();
    Ok(Shares {
        total: highest_mean(&details.during, &scene.times),
        total_before: before.and_then(|times| highest_mean(&details.before, times)),
        share_min: SHARE_MIN,
        device_max: Some(devices.iter().filter_map(peak).sum()),
        ..shares
    })
}

/// A service has no user of its own, but its listed processes may all have one.
///
/// One list is not enough, because a service is root's for a moment while it starts.
fn add_user(scene: &Scene<'_>, usage: &mut ProgramUsage) {
    let mut users = BTreeSet::new();
    let mut sightings = 0;
    for (_, list) in &scene.lists {
        let own = Vec::from_iter(
            list.processes
                .iter()
                .filter(|one| one.workload == usage.workload),
        );
        sightings += usize::from(!own.is_empty());
        users.extend(own.into_iter().map(|one| one.user.clone()));
    }
    if usage.user.is_none() && sightings > 1 && users.len() == 1 {
        usage.user = users.pop_first().flatten();
    }
}

fn busy_devices<'a>(all: &'a [Series], times: &Times) -> Vec<&'a str> {
    let busy =
        named(all, DEVICE_BUSY).filter_map(|one| Some((one.label("device"), one.mean(times)?)));
    let busy = Vec::from_iter(busy);
    let highest = busy.iter().map(|(_, ratio)| *ratio).fold(0.0, f64::max);
    let is_busy = |(_, ratio): &(&str, f64)| *ratio > BUSY_SHARE_MIN * highest;
    busy.into_iter()
        .filter(is_busy)
        .map(|(device, _)| device)
        .collect()
}

/// Adds up what a device has read and written.
fn bytes(all: &[Series], device: &str, value: impl Fn(&Series) -> Option<f64>) -> Option<f64> {
    let series = DEVICE_BYTES.iter().flat_map(|metric| named(all, metric));
    let own = series.filter(|one| one.label("device") == device);
    own.filter_map(value).reduce(|a, b| a + b)
}
