//! Runs one [`Link`]: it sends one node the pages of one log that it lacks.

use super::state::{Answer, Outgoing, Replication, SendPages, State, Transfer, name};
use crate::store::worker::Arrivals;
use peermon_api::Error;
use peermon_model::Backoff;
use peermon_page_log::Link;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The data of one request, and the pause before the next. They keep a backlog from competing with
/// jobs, and let new pages pass between its pieces.
const REQUEST_BYTES: u64 = 256 << 10;
const BACKLOG_PAUSE: Duration = Duration::from_millis(20);

/// The time between requests without news, which find out whether the receiver has lost pages.
const POLL_INTERVAL: Duration = Duration::from_secs(30);
const RETRY: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(15));

struct Sender {
    shared: Replication,
    transfer: Transfer,
    link: Link,
    status: Outgoing,

    /// What the log last said about the holder, so that each change appears once.
    logged: Option<Progress>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    Complete,
    Failing,
}

/// Sends until the future is dropped.
pub(super) async fn run(shared: Replication, transfer: Transfer, is_stand_in: bool) {
    let mut link = Link::new(transfer.0 == shared.cx.host.id(), REQUEST_BYTES);
    if is_stand_in {
        link = link.for_stand_in(crate::seconds(peermon_runtime::now()));
    }
    let mut sender = Sender {
        shared,
        transfer,
        link,
        status: Outgoing::default(),

        logged: None,
    };
    let mut backoff = RETRY;
    loop {
        let generation = sender.receiver_generation(&sender.shared.state.borrow());
        let was_caught_up = sender.link.is_caught_up();
        match sender.send().await {
            Ok(answer) => {
                backoff = RETRY;
                sender.handle_success(&answer);
                // One more request tells the receiver that it has everything.
                if was_caught_up || !sender.link.is_caught_up() {
                    sender.wait_for_work(generation).await;
                }
            }
            Err(error) => {
                sender.handle_failure(&error);
                sleep(backoff.next_delay()).await;
            }
        }
    }
}

impl Sender {
    /// Makes one request.
    async fn send(&mut self) -> Result<Answer, Error> {
        let (author, receiver) = self.transfer;
        let link = self.link.clone();
        let next = self
            .shared
            .worker
            .run(move |store| store.ship(author, &link));
        let deleted = || Error::NotFound("the log has been deleted".into());
        let (plan, shipment) = next.await?.ok_or_else(deleted)?;

        let bytes: usize = shipment.pieces.iter().map(|(_, _, data)| data.len()).sum();
        let answer = self
            .shared
            .cx
            .peer_call(receiver, &SendPages(shipment))
            .await?;
        self.shared
            .cx
            .count("history.replica.sent_bytes", bytes as u64);
        self.link.handle_receipt(&plan, &answer.receipt);
        Ok(answer)
    }

    fn handle_success(&mut self, answer: &Answer) {
        let is_caught_up = self.link.is_caught_up();
        if is_caught_up && self.is_news(Progress::Complete) {
            let (author, holder) = self.names();
            tracing::info!(author, holder, "a holder has a complete copy of history");
        }
        self.publish(Outgoing {
            is_caught_up,
            is_behind: !is_caught_up && self.link.has_wanted(),
            keeps: answer.keeps,
            whole_since: answer.whole_since,
            failure: None,
            is_reported_by_receiver: false,
            delivered: match self.link.has_wanted() {
                true => self.status.delivered,
                false => self.link.offered(),
            },
        });
    }

    fn handle_failure(&mut self, error: &Error) {
        let (author, receiver) = self.names();
        if self.is_news(Progress::Failing) {
            tracing::warn!(author, holder = receiver, %error, "cannot copy history to a holder; retrying");
        } else {
            tracing::debug!(author, receiver, %error, "cannot send pages");
        }
        self.shared.cx.count("history.replica.interruptions", 1);
        self.link.handle_failure();
        let since = self
            .status
            .failure
            .as_ref()
            .map_or_else(Instant::now, |(since, _)| *since);
        self.publish(Outgoing {
            failure: Some((since, error.to_string())),
            is_reported_by_receiver: matches!(error, Error::Conflict(_)),
            ..Outgoing::default()
        });
    }

    /// Records the progress, and returns whether it is a change in the state of a holder. Returning
    /// pages to their author is routine, and fails whenever the author restarts.
    fn is_news(&mut self, progress: Progress) -> bool {
        let (author, receiver) = self.transfer;
        author != receiver && self.logged.replace(progress) != Some(progress)
    }

    /// Returns the names of the author and the receiver.
    fn names(&self) -> (String, String) {
        let table = self.shared.cx.host.table();
        (name(&table, self.transfer.0), name(&table, self.transfer.1))
    }

    fn publish(&mut self, status: Outgoing) {
        self.status.delivered = status.delivered;
        let has_changed = self.status != status;
        self.status = status;
        self.shared.state.send_if_modified(|state| {
            let old = state.outgoing.insert(self.transfer, self.status.clone());
            has_changed || old.is_none()
        });
    }

    /// Waits for something to send, or for the receiver's `generation` to change.
    async fn wait_for_work(&self, generation: Option<u64>) {
        if self.link.has_work() {
            return sleep(BACKLOG_PAUSE).await;
        }
        // What a holder gets while the author runs comes from the author.
        let (author, receiver) = self.transfer;
        let follows = author != receiver || !self.link.is_caught_up();
        let has_new_page = |arrivals: &Arrivals| {
            follows
                && arrivals
                    .get(&author)
                    .is_some_and(|id| *id > self.link.offered())
        };
        let mut arrivals = self.shared.worker.arrivals();
        let mut state = self.shared.state.subscribe();
        tokio::select! {
            _ = arrivals.wait_for(has_new_page) => {}
            _ = state.wait_for(|state| self.receiver_generation(state) != generation) => {}
            () = self.shared.worker.pause(POLL_INTERVAL) => {}
        }
    }

    /// Returns the generation in the receiver's own requests about this log.
    fn receiver_generation(&self, state: &State) -> Option<u64> {
        Some(state.incoming.get(&self.transfer)?.generation)
    }
}
