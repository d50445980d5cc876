//! What placement knows about a node's GPUs, and what a job needs of them.

use peermon_model::{Extension, Record, units};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// Offers state free memory in steps of this size, so that small changes are not gossiped.
const MEMORY_STEP: u64 = 128 << 20;
/// The size limit of a record extension.
const ENCODED_BYTES_MAX: usize = 254;

/// The GPUs that a job needs on one node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct GpuRequirement {
    /// The number of free GPUs, which must all have the same vendor.
    pub count: u32,
    /// The free memory of each, in bytes.
    pub memory: Option<f64>,
    /// Text in the vendor and model name of each. Case is ignored.
    pub model: Option<String>,
    /// Whether the job has its GPUs to itself. Claims always do.
    #[serde(skip)]
    pub sharing: GpuSharing,
}

/// Whether a job shares its GPU. If so, it needs one, and only [`GpuRequirement::memory`] of that.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum GpuSharing {
    /// It needs whole GPUs.
    #[default]
    Never,
    /// It takes a GPU that other jobs share, or a free one.
    Allowed,
    /// It takes only a GPU that other jobs share.
    Required,
}

impl GpuRequirement {
    /// Returns whether a free GPU is suitable.
    pub fn accepts(&self, offer: &GpuOffer) -> bool {
        let has_model = |wanted: &String| {
            let name = format!("{} {}", offer.vendor, offer.model);
            name.to_lowercase().contains(&wanted.to_lowercase())
        };
        self.memory.is_none_or(|bytes| offer.memory as f64 >= bytes)
            && self.model.as_ref().is_none_or(has_model)
    }
}

/// Writes a description such as `2 free GPUs of model "a100" with 40.0 GiB of free memory`.
impl fmt::Display for GpuRequirement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.sharing, self.count) {
            (GpuSharing::Never, 1) => f.write_str("1 free GPU")?,
            (GpuSharing::Never, count) => write!(f, "{count} free GPUs")?,
            _ => f.write_str("a free or shared GPU")?,
        }
        if let Some(model) = &self.model {
            write!(f, " of model {model:?}")?;
        }
        if let Some(bytes) = self.memory {
            write!(f, " with {} of free memory", units::bytes(bytes))?;
        }
        Ok(())
    }
}

/// A kind of free GPU, or the room on one that jobs share.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct GpuOffer {
    vendor: String,
    model: String,
    memory: u64,
}

impl GpuOffer {
    /// Describes a GPU that has `memory` bytes free.
    pub fn new(vendor: &str, model: &str, memory: u64) -> Self {
        GpuOffer {
            vendor: vendor.into(),
            model: model.into(),
            memory: memory - memory % MEMORY_STEP,
        }
    }
}

/// The value of [`Extension::GPUS`]. It changes when a GPU is taken or released, and not with load.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct GpuSummary {
    /// The number of free GPUs of each kind.
    pub free: BTreeMap<GpuOffer, u8>,
    /// The number of the others, by the name of their state.
    pub others: BTreeMap<String, u8>,
    /// The number of GPUs that the node has assigned to claims.
    pub assigned: u8,
    /// The number of GPUs of each kind that will be free when the jobs of `peermon run` have ended.
    pub granted: BTreeMap<GpuOffer, u8>,
    /// The room on each GPU that jobs share. It is encoded after the rest, as [`SharedRooms`].
    #[serde(skip)]
    pub shared: Vec<GpuOffer>,
    /// Whether a plan keeps further shares off the node.
    #[serde(skip)]
    pub is_reserved: bool,
}

/// The room on each shared GPU in units of [`MEMORY_STEP`], by vendor and model.
type SharedRooms<'a> = BTreeMap<(&'a str, &'a str), Vec<u32>>;

impl GpuSummary {
    /// Returns a node's summary, or `None` if it reports no GPUs.
    pub fn of(record: &Record) -> Option<Self> {
        let bytes = record.extensions.get(&Extension::GPUS)?;
        let (mut summary, rest) = postcard::take_from_bytes::<GpuSummary>(bytes).ok()?;
        let shared: SharedRooms<'_> = postcard::from_bytes(rest).unwrap_or_default();
        for ((vendor, model), rooms) in shared {
            let offer = |steps| GpuOffer::new(vendor, model, u64::from(steps) * MEMORY_STEP);
            summary.shared.extend(rooms.into_iter().map(offer));
        }
        Some(summary)
    }

    /// Encodes the summary. Offers that do not fit in a record are left out.
    pub fn encode(&self) -> Vec<u8> {
        let mut summary = self.clone();
        loop {
            let mut shared = SharedRooms::new();
            for offer in &summary.shared {
                let rooms = shared.entry((&offer.vendor, &offer.model)).or_default();
                rooms.push((offer.memory / MEMORY_STEP) as u32);
            }
            let bytes = postcard::to_vec(&(&summary, shared)).expect("maps have a known length");
            if bytes.len() <= ENCODED_BYTES_MAX
                || (summary.granted.pop_first().is_none()
                    && summary.shared.pop().is_none()
                    && summary.free.pop_first().is_none())
            {
                return bytes;
            }
        }
    }

    /// Counts a share that the node has not granted yet, on the GPU that the node will choose.
    pub(crate) fn take_share(&mut self, required: &GpuRequirement) {
        let bytes = required.memory.unwrap_or(0.0) as u64;
        let shared = self.shared.iter_mut().filter(|gpu| required.accepts(gpu));
        if let Some(fullest) = shared.min_by_key(|gpu| gpu.memory) {
            fullest.memory -= bytes;
            return;
        }
        let free = self.free.iter_mut();
        let free = free.filter(|(gpu, count)| **count > 0 && required.accepts(gpu));
        if let Some((smallest, count)) = free.min_by_key(|(gpu, _)| gpu.memory) {
            *count -= 1;
            self.shared.push(GpuOffer {
                memory: smallest.memory - bytes,
                ..smallest.clone()
            });
        }
    }

    /// Returns how many GPUs the node's jobs must release, whichever those are, until a job gets its own.
    pub(crate) fn lack(&self, required: &GpuRequirement) -> u32 {
        if required.count == 0 || self.satisfies(required, 0.0) {
            return 0;
        }
        let count = |offers: &BTreeMap<GpuOffer, u8>, is_suitable| -> u32 {
            let offers = offers.iter();
            let kept = offers.filter(|(gpu, _)| required.accepts(gpu) == is_suitable);
            kept.map(|(_, count)| u32::from(*count)).sum()
        };
        let missing = required.count.saturating_sub(count(&self.free, true));
        missing.max(1) + count(&self.granted, false)
    }

    /// Returns how many of the `claimed` GPUs the node still offers, because it has not assigned
    /// them yet.
    pub(crate) fn pending(&self, claimed: f64) -> u32 {
        (claimed.ceil() as u32).saturating_sub(self.assigned.into())
    }

    /// Returns the number of GPUs that are free after the `claimed` ones have been assigned.
    pub(crate) fn free_count(&self, claimed: f64) -> u32 {
        let free: u32 = self.free.values().copied().map(u32::from).sum();
        free.saturating_sub(self.pending(claimed))
    }

    /// Counts the GPUs of jobs as free.
    pub(crate) fn release_jobs(&mut self) {
        self.shared.clear();
        for (offer, count) in std::mem::take(&mut self.granted) {
            let free = self.free.entry(offer).or_default();
            *free = free.saturating_add(count);
        }
    }

    /// Returns whether a job would get its GPUs after the `claimed` ones have been assigned.
    pub(crate) fn satisfies(&self, required: &GpuRequirement, claimed: f64) -> bool {
        let has_room = || self.shared.iter().any(|gpu| required.accepts(gpu));
        match required.sharing {
            GpuSharing::Never => {}
            _ if self.is_reserved => return false,
            _ if has_room() => return true,
            GpuSharing::Allowed => {}
            GpuSharing::Required => return false,
        }

        let mut by_vendor = BTreeMap::<_, u32>::new();
        for (offer, count) in &self.free {
            if required.accepts(offer) {
                *by_vendor.entry(&offer.vendor).or_default() += u32::from(*count);
            }
        }
        let needed = required.count.saturating_add(self.pending(claimed));
        by_vendor.values().any(|suitable| *suitable >= needed)
    }

    /// Returns whether a job might get its GPUs if none were in use. The summary describes only the
    /// free ones and those of jobs, so any other may be suitable.
    pub fn could_satisfy(&self, required: &GpuRequirement) -> bool {
        let total = |counts: &mut dyn Iterator<Item = &u8>| counts.copied().map(u32::from).sum();
        let others: u32 = total(&mut self.others.values());
        let undescribed = others.saturating_sub(total(&mut self.granted.values()));

        let mut idle = self.clone();
        idle.release_jobs();
        let rest = GpuRequirement {
            count: required.count.saturating_sub(undescribed),
            ..required.clone()
        };
        rest.count == 0 || idle.satisfies(&rest, 0.0)
    }

    /// Returns a description such as `1 of 4 GPUs free: 1 A100 with 79.0 GiB; 2 busy, 1 lost`.
    pub fn describe(&self) -> String {
        let free: u32 = self.free.values().copied().map(u32::from).sum();
        let others: u32 = self.others.values().copied().map(u32::from).sum();
        let offers = self.free.iter().map(|(offer, count)| {
            let memory = units::bytes(offer.memory as f64);
            format!("{count} {} with {memory}", offer.model)
        });
        let states = self
            .others
            .iter()
            .map(|(state, count)| format!("{count} {state}"));

        let room = self.shared.iter().map(|gpu| gpu.memory).max();
        let room = room.map(|bytes| format!("{} left to share", units::bytes(bytes as f64)));
        let reserved = self.is_reserved.then(|| "kept for a waiting job".into());

        let mut details = vec![
            Vec::from_iter(offers).join(", "),
            Vec::from_iter(states).join(", "),
        ];
        details.extend(reserved.or(room));
        details.retain(|text| !text.is_empty());
        let details = details.join("; ").replace(char::is_control, " ");
        format!("{free} of {} GPUs free: {details}", free + others)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn each_device_must_meet_the_requirement() {
        let summary = GpuSummary {
            free: [
                (GpuOffer::new("nvidia", "A100", 80 * GIB), 2),
                (GpuOffer::new("nvidia", "T4", 16 * GIB), 1),
                (GpuOffer::new("amd", "MI210", 64 * GIB), 2),
            ]
            .into(),
            others: [("held".into(), 1)].into(),
            assigned: 1,
            ..GpuSummary::default()
        };
        let most = |gib: Option<u64>, model: Option<&str>, claimed| {
            let required = |count| GpuRequirement {
                count,
                memory: gib.map(|gib| (gib * GIB) as f64),
                model: model.map(String::from),
                sharing: GpuSharing::Never,
            };
            let counts = 1..10;
            counts
                .filter(|n| summary.satisfies(&required(*n), claimed))
                .count()
        };

        assert_eq!(most(None, None, 0.0), 3, "vendors are not mixed");
        assert_eq!(most(Some(70), None, 0.0), 2);
        assert_eq!(most(Some(81), None, 0.0), 0, "memory is not summed");
        assert_eq!(most(None, Some("t4"), 0.0), 1);
        assert_eq!(most(None, Some("AMD"), 0.0), 2);
        assert_eq!(most(None, None, 1.0), 3, "the claim has its device");
        assert_eq!(most(None, None, 3.0), 1);
    }

    #[test]
    fn summary_fits_in_a_record() {
        let offer = |gib| (GpuOffer::new("nvidia", &"x".repeat(60), gib * GIB), 1);
        let summary = GpuSummary {
            free: (1..=64).map(offer).collect(),
            ..GpuSummary::default()
        };
        let bytes = summary.encode();
        assert!((100..=ENCODED_BYTES_MAX).contains(&bytes.len()));
    }
}
