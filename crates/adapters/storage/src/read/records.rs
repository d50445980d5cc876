//! Reads events and process lists.

use crate::error::Result;
use crate::page::{Page, Record};
use peermon_api::{JournalEvent, ProcessesResponse, kernel_log};
use peermon_model::Timestamp;
use peermon_page_log::Choice;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;

/// The size of a page of events, which must fit in a message to a peer.
const PAGE_BYTES_MAX: usize = 1 << 20;
/// The approximate size of an event besides its JSON.
const EVENT_BYTES: usize = 40;

/// An event and its source.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct StoredEvent {
    /// The name of the node that emitted the event, or [`LOCAL`](crate::LOCAL).
    pub origin: String,
    /// The event.
    pub event: JournalEvent,
}

/// Chooses stored events.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
pub struct EventFilter {
    /// The times to include.
    pub range: Range<Timestamp>,
    /// A prefix of the kind.
    pub kind: String,
    /// Prefixes of kinds to omit.
    pub except_kinds: Vec<String>,
    /// The nodes that the events concern, or `None` for all.
    pub nodes: Option<Vec<String>>,
    /// Text that the message or the data must contain.
    pub contains: String,
    /// Whether to omit the data, except for its `summary` field.
    pub brief: bool,
    /// Whether to hide the text of restricted kernel logs, also from the search for `contains`.
    #[serde(default)]
    pub hide_kernel_log: bool,
    /// The maximum number of events.
    pub limit: usize,
}

/// About a megabyte of events at most.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
pub struct EventPage {
    /// The events.
    pub events: Vec<StoredEvent>,
    /// Whether more events match.
    pub truncated: bool,
}

/// The top processes and users of a node at one time.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ProcessList {
    /// Unix seconds.
    pub time: i64,
    pub(crate) json: Vec<u8>,
}

impl ProcessList {
    /// Encodes a list.
    pub fn new(time: i64, usage: &ProcessesResponse) -> ProcessList {
        let json = serde_json::to_vec(usage).expect("API types serialise to JSON");
        ProcessList { time, json }
    }

    /// Returns the memory of the encoded list, in bytes.
    pub fn memory_bytes(&self) -> usize {
        size_of::<ProcessList>() + self.json.len()
    }

    /// Decodes the list, or returns `None` if it is malformed.
    pub fn decode(&self) -> Option<ProcessesResponse> {
        peermon_api::codec::from_stored_json(&self.json).ok()
    }
}

/// Visits the records of a page, one section at a time.
pub(crate) fn records_of(choice: &Choice<Page>, mut visit: impl FnMut(Record)) -> Result<()> {
    for block in choice.page.record_blocks()? {
        let records = choice.page.records(block)?.into_iter();
        records
            .filter(|record| !choice.repeated.contains(record.number))
            .for_each(&mut visit);
    }
    Ok(())
}

/// Returns the list that is closest to the Unix second `time`, among those before `end`.
pub(crate) fn nearest_list(
    mut pages: Vec<Choice<Page>>,
    unsaved: &[Record],
    time: i64,
    end: i64,
) -> Result<Option<ProcessList>> {
    let millis = time.saturating_mul(1000);
    let mut best: Option<(u64, Record)> = None;
    let offer = |best: &mut Option<(u64, Record)>, record: Record| {
        let distance = record.time.as_millis().abs_diff(millis);
        let is_closer = best.as_ref().is_none_or(|(best, _)| distance < *best);
        if is_closer && record.time.as_millis() / 1000 < end {
            *best = Some((distance, record));
        }
    };
    unsaved
        .iter()
        .for_each(|record| offer(&mut best, record.clone()));

    let distance = |choice: &Choice<Page>| {
        let info = choice.page.info();
        millis.abs_diff(millis.max(info.first).min(info.last))
    };
    pages.sort_by_key(distance);
    for choice in &pages {
        if best
            .as_ref()
            .is_some_and(|(best, _)| *best <= distance(choice))
        {
            break;
        }
        records_of(choice, |record| offer(&mut best, record))?;
    }
    Ok(best.map(|(_, record)| ProcessList {
        time: record.time.as_millis() / 1000,
        json: record.json,
    }))
}

/// Collects the newest events that match a filter.
pub(crate) struct EventSearch<'a> {
    filter: &'a EventFilter,
    /// With their sizes, by time and the order of arrival.
    found: BTreeMap<(Timestamp, usize), (StoredEvent, usize)>,
    arrivals: usize,
    bytes: usize,
    /// The time of the newest event that had to be left out.
    omitted: Option<Timestamp>,
}

/// The fields of an event that can be compared without decoding its data.
#[derive(Deserialize)]
struct Subject {
    kind: String,
    node: String,
}

impl<'a> EventSearch<'a> {
    pub(crate) fn new(filter: &'a EventFilter) -> EventSearch<'a> {
        EventSearch {
            filter,
            found: BTreeMap::new(),
            arrivals: 0,
            bytes: 0,
            omitted: None,
        }
    }

    /// Reads pages, each with its origin, until older ones cannot change the result.
    pub(crate) fn read(&mut self, mut pages: Vec<(&str, Choice<Page>)>) -> Result<()> {
        pages.sort_by_key(|(_, choice)| Reverse(choice.page.info().last));
        for (origin, choice) in pages {
            if self
                .omitted
                .is_some_and(|time| choice.page.info().last < time.as_millis())
            {
                break;
            }
            match records_of(&choice, |record| self.add(origin, &record)) {
                Err(crate::Error::Malformed) if !origin.is_empty() => {}
                result => result?,
            }
        }
        Ok(())
    }

    pub(crate) fn add(&mut self, origin: &str, record: &Record) {
        let is_too_old = self.omitted.is_some_and(|time| record.time < time);
        if is_too_old || !self.filter.range.contains(&record.time) {
            return;
        }
        let Some(event) = self.matching(record) else {
            return;
        };
        let bytes = match self.filter.brief {
            true => EVENT_BYTES + event.message.len() + event.data.to_string().len(),
            false => EVENT_BYTES + record.json.len(),
        };
        let origin = origin.into();
        self.arrivals += 1;
        self.bytes += bytes;
        self.found.insert(
            (record.time, self.arrivals),
            (StoredEvent { origin, event }, bytes),
        );

        while (self.found.len() > self.filter.limit
            || (self.bytes > PAGE_BYTES_MAX && self.found.len() > 1))
            && let Some(((time, _), (_, bytes))) = self.found.pop_first()
        {
            self.bytes -= bytes;
            self.omitted = self.omitted.max(Some(time));
        }
    }

    /// Returns the events, newest first.
    pub(crate) fn finish(self) -> EventPage {
        EventPage {
            events: self
                .found
                .into_values()
                .rev()
                .map(|(event, _)| event)
                .collect(),
            truncated: self.omitted.is_some(),
        }
    }

    fn matching(&self, record: &Record) -> Option<JournalEvent> {
        let filter = self.filter;
        let Subject { kind, node } = serde_json::from_slice(&record.json).ok()?;
        let is_excepted = filter
            .except_kinds
            .iter()
            .any(|prefix| kind.starts_with(prefix));
        let has_node = filter.nodes.as_ref().is_none_or(|all| all.contains(&node));
        if !kind.starts_with(&filter.kind) || is_excepted || !has_node {
            return None;
        }

        let mut event = record.event()?;
        if filter.hide_kernel_log {
            kernel_log::hide_in_event(&mut event);
        }
        if !event.contains(&filter.contains) {
            return None;
        }
        if filter.brief {
            event.make_brief();
        }
        Some(event)
    }
}

impl Record {
    /// Decodes an event, or returns `None` if it is malformed.
    pub(crate) fn event(&self) -> Option<JournalEvent> {
        let mut event: JournalEvent = serde_json::from_slice(&self.json).ok()?;
        event.time = self.time;
        Some(event)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_api::ProcessView;
    use peermon_model::WorkloadKind;
    use serde_json::json;

    #[test]
    fn process_in_a_workload_of_a_later_version_is_kept() {
        let mut stored = json!(ProcessesResponse::default());
        stored["processes"] = json!([ProcessView::default()]);
        stored["processes"][0]["workload"] = json!({"kind": "sandbox", "id": "7"});
        let list = ProcessList {
            time: 0,
            json: stored.to_string().into_bytes(),
        };

        let processes = list.decode().expect("a valid list").processes;
        let workload = processes[0].workload.as_ref().expect("a workload");
        assert_eq!(workload.kind, WorkloadKind::Service);
        assert_eq!(workload.id, "7");
    }
}
