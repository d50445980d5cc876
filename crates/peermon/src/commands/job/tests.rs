use super::{cancel, select, wait};
use crate::output::{Screen, capture};
use clap::{Args, Command, FromArgMatches};
use peermon_api::{Connection, Error, Receive, Route, codec};
use peermon_job_report::Launch;
use peermon_jobs::api::{CancelledJobs, JobList, JobState, JobTotals};
use serde_json::json;

/// A daemon that lists `count` jobs which have just finished.
struct Daemon {
    count: u32,
    truncated: bool,
}

impl Connection for Daemon {
    fn send(&self, route: &Route, _: Vec<u8>) -> Result<Vec<u8>, Error> {
        let job = |number| JobTotals {
            id: format!("run-{number:08x}"),
            state: JobState::Finished,
            launch: Some(Launch::default()),
            ..JobTotals::default()
        };
        match route.path {
            "nodes" => codec::to_json(&json!([])),
            "whoami" => codec::to_json(&json!({"identity": "ada", "role": "user"})),
            "jobs/cancel" => codec::to_json(&CancelledJobs::default()),
            "jobs" => codec::to_json(&JobList {
                jobs: (0..self.count).map(job).collect(),
                truncated: self.truncated,
                ..JobList::default()
            }),
            path => Err(Error::NotFound(path.into())),
        }
    }

    fn open(&self, route: &Route, _: Vec<u8>) -> Result<Receive, Error> {
        Err(Error::NotFound(route.path.into()))
    }
}

fn parse<T: Args + FromArgMatches>(words: &[&str]) -> T {
    let matches = T::augment_args(Command::new("job")).get_matches_from(words);
    T::from_arg_matches(&matches).expect("valid arguments")
}

#[test]
fn commands_for_all_jobs_fail_if_a_list_cannot_hold_them() {
    // Jobs that have ended can also make a list too long, and are filtered out afterwards.
    for (count, truncated, fails) in [
        (select::LIMIT_MAX, true, true),
        (select::LIMIT_MAX, false, false),
        (3, true, false),
    ] {
        let daemon = Daemon { count, truncated };
        let (printed, _, cancelled) = capture(Screen::PIPE, |output| {
            cancel::run(&parse(&["cancel", "--all"]), &daemon, output)
        });
        assert_eq!(printed.lines().count(), count as usize);
        let (.., waited) = capture(Screen::PIPE, |output| {
            wait::run(&parse(&["wait"]), &daemon, output)
        });

        let expected = "you have too many jobs for one list; repeat this command";
        for result in [cancelled, waited] {
            let error = result.err().map(|failure| failure.to_string());
            assert_eq!(error.as_deref(), fails.then_some(expected), "{count}");
        }
    }
}
