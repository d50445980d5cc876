//! The cluster settings of a site whose silences, rules, drains, tokens and nodes come and go.

mod content;
mod site;
mod writer;

use super::measurements::Measurements;
use super::{DAY, EPOCH};
use crate::heap;
use content::Content;
use peermon_model::Timestamp;
use peermon_settings::{Replica, SignedEntry, Summary};
use site::Site;

/// Days whose changes are merged together, unless they are measured. A merge visits every entry,
/// so two years of single merges would take hours.
const BATCH_DAYS: u32 = 7;
/// The file, without its audit log, may be this many times as large as its live content.
const EXCESS_MAX: usize = 2;

pub(super) fn run(seed: u64, measurements: &mut Measurements) {
    let mut site = Site::new(seed);
    for day in 0..measurements.days() {
        let start = EPOCH + DAY * day;
        site.pass_day(start);
        if !measurements.is_measured(day) && (day + 1) % BATCH_DAYS != 0 {
            continue;
        }

        // Refused changes stay in the replica, so that the live population remains the same.
        let flushed = site.writer.flush();
        if let Err(refusal) = flushed.and(site.writer.compact(start + DAY)) {
            measurements.fail(day, "refused", refusal.tag(), &refusal.to_string());
        }
        if measurements.is_measured(day) {
            measure_sizes(&site, day, start + DAY, measurements);
            measure_change(&mut site, day, start + DAY, measurements);
        }
    }
}

fn measure_sizes(site: &Site, day: u32, now: Timestamp, measurements: &mut Measurements) {
    let replica = site.writer.replica();
    let file = encode_all(replica).len();
    let content = Content::of(replica, &site.fleet, now);
    for (quantity, value) in [
        ("settings-file-bytes", file),
        ("settings-entries", replica.bodies().count()),
        ("settings-live-bytes", content.live),
        ("settings-deleted-bytes", content.deleted),
        ("settings-expired-bytes", content.expired),
        ("settings-audit-bytes", content.audit),
        ("settings-former-node-bytes", content.former_nodes),
        ("settings-revocation-bytes", content.revocations),
    ] {
        measurements.record(day, quantity, value);
    }

    let is_last_day = day + 1 == measurements.days();
    let needed = content.live + content.revocations;
    if is_last_day && file - content.audit > EXCESS_MAX * needed {
        let detail = format!("the file has {file} bytes: {content:?}");
        measurements.fail(day, "larger-than-live-content", "settings", &detail);
    }
}

/// Measures one more silence, from its commit to its transfer to a peer. Every kind of change
/// takes this path.
fn measure_change(site: &mut Site, day: u32, now: Timestamp, measurements: &mut Measurements) {
    let peer = site.writer.replica().summary().clone();
    site.silence(now);
    let (result, bytes) = heap::allocated_by(|| site.writer.flush());
    if let Err(refusal) = result {
        measurements.fail(day, "refused", refusal.tag(), &refusal.to_string());
    }
    measurements.record(day, "settings-merge-allocated-bytes", bytes);

    let response = site.writer.replica().missing_from(&peer);
    measurements.record(day, "settings-pull-bytes", encode(&response).len());
}

/// Returns the content of the file `settings`, which is also what a joining node receives.
fn encode_all(replica: &Replica) -> Vec<u8> {
    encode(&replica.missing_from(&Summary::default()))
}

fn encode(entries: &[SignedEntry]) -> Vec<u8> {
    postcard::to_vec(entries).expect("all lengths are known")
}
