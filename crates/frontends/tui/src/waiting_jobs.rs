//! The jobs that wait for their turn.
//!
//! A frontend cannot depend on a feature, so these types declare the fields of `jobs/waiting` that it shows.

use peermon_api::{Call, Connection, ConnectionExt, Route};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
struct ListWaiting {}

impl Call for ListWaiting {
    type Response = WaitingList;
    const ROUTE: Route = Route::query("jobs/waiting");
}

/// The waiting jobs of the cluster in their order, and each user's share.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct WaitingList {
    pub(crate) jobs: Vec<WaitingJob>,
    users: Vec<JobShare>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct WaitingJob {
    pub(crate) id: String,
    pub(crate) user: String,
    /// Its place, and what it waits for.
    pub(crate) detail: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct JobShare {
    user: String,
    share: f64,
    waiting: u32,
}

/// Returns the list, which is empty if the daemon cannot give it.
pub(crate) fn fetch(service: &dyn Connection) -> WaitingList {
    service.call(&ListWaiting {}).unwrap_or_default()
}

impl WaitingList {
    /// Returns one line about the users and the first job, or `None` if no job waits.
    pub(crate) fn summary(&self) -> Option<String> {
        let first = self.jobs.first()?;
        let user = |user: &JobShare| {
            let percent = user.share * 100.0;
            format!("{} {} (holds {percent:.0}%)", user.user, user.waiting)
        };
        let users = Vec::from_iter(self.users.iter().map(user)).join(", ");
        let line = format!(
            " Waiting jobs: {users}. {} of {} is {}",
            first.id, first.user, first.detail
        );
        Some(line.replace(char::is_control, " "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_names_each_user_s_share_and_the_first_job() {
        let mut list = WaitingList::default();
        list.users.push(JobShare {
            user: "ada".into(),
            share: 0.5,
            waiting: 12,
        });
        assert_eq!(list.summary(), None);

        list.jobs.push(WaitingJob {
            id: "run-3fa9c01d".into(),
            user: "ada".into(),
            detail: "1st; needs 1 CPU on one node".into(),
        });
        let expected = " Waiting jobs: ada 12 (holds 50%). run-3fa9c01d of ada is 1st; needs 1 CPU on one node";
        assert_eq!(list.summary().as_deref(), Some(expected));
    }
}
