//! Converts the records of jobs to and from events.

use peermon_api::JournalEvent;
use peermon_api::codec::from_stored_value;
use peermon_job_report::{JobState, Launch, Summary};
use peermon_model::{Timestamp, units};
use serde::{Deserialize, Serialize};

/// The summary of a job that has ended on a node.
const FINISHED: &str = "job.finished";
/// The summary of a job that is still running on a node.
const CHECKPOINT: &str = "job.checkpoint";
/// The record of a job of `peermon run`, whenever its state changes.
const LAUNCHED: &str = "job.launched";

/// What a node knows about a job.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Record {
    Summary(Summary),
    Launch(Launch),
}

/// Returns the event that stores a summary of `node` at `time`.
pub fn summary_event(node: &str, time: Timestamp, summary: &Summary) -> JournalEvent {
    let (kind, verb) = match summary.state {
        JobState::Finished | JobState::Failed | JobState::Cancelled => (FINISHED, "ended after"),
        JobState::Waiting | JobState::Running | JobState::Unknown | JobState::Lost => {
            (CHECKPOINT, "has run for")
        }
    };
    let duration = units::seconds(summary.seconds());
    JournalEvent {
        time,
        kind: kind.into(),
        node: node.into(),
        message: format!("{}{verb} {duration} on {node}", subject(&summary.id)),
        data: serde_json::to_value(summary).expect("summaries serialise to JSON"),
    }
}

/// Returns the start of the message of every event about a job, by which queries find them.
pub(crate) fn subject(id: &str) -> String {
    format!("job {id} ")
}

impl Record {
    /// Returns the record in an event, unless it is of another kind or invalid.
    pub(crate) fn from_event(event: &JournalEvent) -> Option<Record> {
        let summary = |state| {
            let summary = from_stored_value::<Summary>(&event.data).ok()?;
            Some(Record::Summary(Summary { state, ..summary }))
        };
        let record = match event.kind.as_str() {
            FINISHED => summary(JobState::Finished)?,
            // If the job is still running, its node has a newer summary.
            CHECKPOINT => summary(JobState::Lost)?,
            LAUNCHED => Record::Launch(from_stored_value::<Launch>(&event.data).ok()?),
            _ => return None,
        };
        record.is_valid().then(|| record.into_stored())
    }

    /// Returns a past record as it counts now; see [`Launch::mark_stored`].
    fn into_stored(mut self) -> Record {
        if let Record::Launch(launch) = &mut self {
            launch.mark_stored(peermon_runtime::now());
        }
        self
    }

    pub(crate) fn to_event(&self, node: &str, time: Timestamp) -> JournalEvent {
        match self {
            Record::Summary(summary) => summary_event(node, time, summary),
            Record::Launch(launch) => JournalEvent {
                time,
                kind: LAUNCHED.into(),
                node: node.into(),
                message: format!(
                    "{}of {}: {}",
                    subject(&launch.id),
                    launch.user,
                    launch.state.name()
                ),
                data: serde_json::to_value(launch).expect("launches serialise to JSON"),
            },
        }
    }

    pub(crate) fn is_valid(&self) -> bool {
        match self {
            Record::Summary(summary) => summary.is_valid(),
            Record::Launch(launch) => launch.is_valid(),
        }
    }

    pub(crate) fn id(&self) -> &str {
        match self {
            Record::Summary(summary) => &summary.id,
            Record::Launch(launch) => &launch.id,
        }
    }

    pub(crate) fn name(&self) -> &str {
        match self {
            Record::Summary(summary) => &summary.name,
            Record::Launch(launch) => &launch.name,
        }
    }

    pub(crate) fn user(&self) -> &str {
        match self {
            Record::Summary(summary) => &summary.user,
            Record::Launch(launch) => &launch.user,
        }
    }

    pub(crate) fn period(&self) -> std::ops::Range<Timestamp> {
        match self {
            Record::Summary(summary) => summary.start..summary.end,
            Record::Launch(launch) => launch.start..launch.end,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_with_the_state_of_a_later_version_is_kept() {
        let time = Timestamp::from_seconds(1_800_000_000.0);
        let summary = Summary {
            id: "7".into(),
            state: JobState::Finished,
            start: time,
            end: time,
            ..Summary::default()
        };
        let mut event = summary_event("a", time, &summary);
        event.data["state"] = "preempted".into();
        assert!(
            matches!(Record::from_event(&event), Some(Record::Summary(read)) if read == summary)
        );
    }
}
