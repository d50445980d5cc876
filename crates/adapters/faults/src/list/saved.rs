//! The part of [`Faults`] that outlasts the daemon.

use super::{Entry, FAULTS_MAX, Faults, SERIES_MAX, Series};
use crate::fault::Fault;
use crate::growth::Growth;
use crate::kinds::{self, Clears};
use peermon_host::Root;
use peermon_host::file::read_trimmed;
use peermon_model::{Instant, NodeId, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The hardware that the machine is expected to have.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
pub struct Inventory {
    /// The machine's model. Another one, such as a smaller cloud instance, starts a new inventory.
    pub product: String,
    /// The most memory that the machine has had, in bytes.
    pub memory: u64,
    /// The devices, by PCI address or serial number.
    pub devices: BTreeMap<String, Item>,
}

/// A device in the [`Inventory`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Item {
    /// `GPU`, `disk`, `network adapter` and so on. A new device of a class replaces a missing one.
    pub class: String,
    /// The kernel's name when the device was last seen.
    pub name: String,
    /// The model and serial number, or the PCI IDs.
    pub description: String,
}

#[derive(Serialize, Deserialize)]
struct Saved {
    node: NodeId,
    boot_id: String,
    log_position: u64,
    last_id: u64,
    inventory: Inventory,
    #[serde(default)]
    drive_growth: BTreeMap<String, Growth>,
    faults: Vec<SavedFault>,
    /// Lets the next run publish a 0 for the faults that have ended, so that their alerts resolve.
    #[serde(default)]
    series: Vec<SavedSeries>,
}

#[derive(Serialize, Deserialize)]
struct SavedSeries {
    component: String,
    kind: String,
    device: String,
    reason: String,
}

#[derive(Serialize, Deserialize)]
struct SavedFault {
    component: String,
    kind: String,
    device: String,
    reason: String,
    #[serde(default)]
    evidence: String,
    count: u64,
    id: u64,
    since: Timestamp,
    /// In microseconds since boot.
    expires: Option<u64>,
    acknowledged_by: Option<String>,
}

impl Faults {
    /// Notes the current boot of the host at `root`, and restores what [`Faults::take_unsaved`]
    /// returned in an earlier run. Faults that end with a reboot are dropped after one, and so is
    /// everything if the state was copied from another node.
    ///
    /// # Errors
    ///
    /// Fails if `saved` is damaged.
    pub fn restore(
        &self,
        root: &Root,
        node: NodeId,
        saved: Option<&[u8]>,
    ) -> Result<(), serde_json::Error> {
        let boot_id = read_trimmed(&root.path("proc/sys/kernel/random/boot_id"));
        let mut state = self.lock();
        state.boot_id = boot_id.unwrap_or_default();
        let saved = saved.map(serde_json::from_slice::<Saved>).transpose()?;
        let Some(saved) = saved.filter(|saved| saved.node == node) else {
            return Ok(());
        };

        state.last_id = saved.last_id;
        state.inventory = saved.inventory;
        state.drive_growth = saved.drive_growth;
        let entries = saved.faults.into_iter().filter_map(SavedFault::into_entry);
        state.entries = entries.take(FAULTS_MAX).collect();
        let series = saved.series.iter().filter_map(SavedSeries::to_series);
        state.series = series.take(SERIES_MAX).collect();
        if saved.boot_id == state.boot_id {
            state.log_position = saved.log_position;
        } else {
            // A GPU that has not come back is missing, and no driver reports it as lost.
            state.clear(|Entry { fault, .. }| {
                matches!(fault.kind.clears, Clears::After(_) | Clears::AtReboot)
                    || *fault.kind == kinds::GPU_LOST
            });
        }
        Ok(())
    }

    /// Returns the state to save, if it has changed since the last call.
    pub fn take_unsaved(&self, node: NodeId) -> Option<Vec<u8>> {
        let mut state = self.lock();
        if !std::mem::take(&mut state.is_unsaved) {
            return None;
        }
        let saved = Saved {
            node,
            boot_id: state.boot_id.clone(),
            log_position: state.log_position,
            last_id: state.last_id,
            inventory: state.inventory.clone(),
            drive_growth: state.drive_growth.clone(),
            faults: state.entries.iter().map(SavedFault::new).collect(),
            series: state.series.iter().map(SavedSeries::new).collect(),
        };
        drop(state);
        Some(serde_json::to_vec(&saved).expect("all map keys are strings"))
    }

    /// Returns the growth of each drive's defects, by serial number.
    pub fn drive_growth(&self) -> BTreeMap<String, Growth> {
        self.lock().drive_growth.clone()
    }

    /// Replaces what [`Faults::drive_growth`] returns.
    pub fn set_drive_growth(&self, growth: BTreeMap<String, Growth>) {
        let mut state = self.lock();
        state.is_unsaved |= state.drive_growth != growth;
        state.drive_growth = growth;
    }

    /// Returns the hardware that the machine is expected to have.
    pub fn inventory(&self) -> Inventory {
        self.lock().inventory.clone()
    }

    /// Replaces what [`Faults::inventory`] returns.
    pub fn set_inventory(&self, inventory: Inventory) {
        let mut state = self.lock();
        state.is_unsaved |= state.inventory != inventory;
        state.inventory = inventory;
    }
}

impl SavedSeries {
    fn new(series: &Series) -> SavedSeries {
        SavedSeries {
            component: series.fault.kind.component.into(),
            kind: series.fault.kind.name.into(),
            device: series.fault.device.clone(),
            reason: series.fault.reason.clone(),
        }
    }

    /// Returns `None` for a kind that only another version knows.
    fn to_series(&self) -> Option<Series> {
        let kind = kinds::find(&self.component, &self.kind)?;
        Some(Series::new(Fault::new(
            kind,
            &self.device,
            &self.reason,
            "",
        )))
    }
}

impl SavedFault {
    fn new(entry: &Entry) -> SavedFault {
        SavedFault {
            component: entry.fault.kind.component.into(),
            kind: entry.fault.kind.name.into(),
            device: entry.fault.device.clone(),
            reason: entry.fault.reason.clone(),
            evidence: entry.fault.evidence.clone(),
            count: entry.fault.count,
            id: entry.id,
            since: entry.since,
            expires: entry.expires.map(Instant::as_micros),
            acknowledged_by: entry.acknowledged_by.clone(),
        }
    }

    /// Returns `None` for a kind that only another version knows.
    fn into_entry(self) -> Option<Entry> {
        let kind = kinds::find(&self.component, &self.kind)?;
        Some(Entry {
            fault: Fault::new(kind, &self.device, &self.reason, &self.evidence)
                .with_count(self.count),
            id: self.id,
            since: self.since,
            expires: self.expires.map(Instant::from_micros),
            acknowledged_by: self.acknowledged_by,
        })
    }
}
