//! The message about the end of a job, which the jobs feature writes and the alerts feature sends.

use crate::{Call, Route};
use peermon_model::Timestamp;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Sends the message to each receiver that takes it. A node sends this to itself, and repeats it after an error.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobMessage {
    /// The job's ID.
    pub id: String,
    /// Its owner.
    pub user: String,
    /// Its last state, such as `finished`.
    pub state: String,
    /// Its nodes, as a node set.
    pub nodes: String,
    /// When it started.
    pub start: Timestamp,
    /// One sentence that names the job, and says how it has ended.
    pub title: String,
    /// Its outcome in words.
    pub outcome: String,
    /// What it used, with one resource on each line.
    pub usage: String,
    /// What its owner should change.
    pub advice: String,
    /// What slowed or killed it, with one cause on each line. Empty if none was found in time.
    pub cause: String,
}

impl Call for JobMessage {
    type Response = ();
    const ROUTE: Route = Route::peer("alerts/peer/job").timeout(Duration::from_mins(2));
}
