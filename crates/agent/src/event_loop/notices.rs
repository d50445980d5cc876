//! The notices from the configuration, and temporary ones published through the API.

use peermon_api::{Error, NoticeView};
use peermon_model::{Instant, Notice, limits};
use std::time::Duration;

pub(super) struct Notices {
    configured: Vec<Notice>,
    /// Temporary notices and their expiry times.
    announced: Vec<(Notice, Instant)>,
}

impl Notices {
    pub(super) fn new(configured: Vec<Notice>) -> Self {
        Notices {
            configured,
            announced: Vec::new(),
        }
    }

    /// Replaces the configured notices. Returns whether they have changed.
    pub(super) fn configure(&mut self, configured: Vec<Notice>) -> bool {
        std::mem::replace(&mut self.configured, configured) != self.configured
    }

    /// Adds or renews a notice, or withdraws it if `lease` is zero. Returns all current
    /// notices.
    pub(super) fn announce(
        &mut self,
        now: Instant,
        notice: Notice,
        lease: Duration,
    ) -> Result<Vec<NoticeView>, Error> {
        self.announced.retain(|(n, expiry)| {
            !(n.topic == notice.topic && n.text == notice.text) && *expiry > now
        });
        if !lease.is_zero() {
            if self.configured.len() + self.announced.len() >= limits::NOTICES_MAX {
                return Err(Error::TooMany(format!(
                    "a node can publish at most {} notices, including configured ones; withdraw \
                     one first",
                    limits::NOTICES_MAX
                )));
            }
            // Keep the list sorted so that a renewal does not change the record.
            self.announced.push((notice, now + lease));
            self.announced
                .sort_by(|(a, _), (b, _)| (&a.topic, &a.text).cmp(&(&b.topic, &b.text)));
        }

        Ok(self.all().iter().map(NoticeView::from).collect())
    }

    /// Removes the notices whose lease has expired. Returns whether there were any.
    pub(super) fn expire(&mut self, now: Instant) -> bool {
        let before = self.announced.len();
        self.announced.retain(|(_, expiry)| *expiry > now);
        self.announced.len() < before
    }

    pub(super) fn all(&self) -> Vec<Notice> {
        let announced = self.announced.iter().map(|(notice, _)| notice);
        self.configured.iter().chain(announced).cloned().collect()
    }
}
