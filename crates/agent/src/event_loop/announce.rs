//! Temporary notices published through the API.

use super::EventLoop;
use peermon_api::{Error, NoticeView};
use peermon_model::{Instant, Notice, limits};
use std::time::Duration;

impl EventLoop {
    /// Publishes or renews a notice, or withdraws it if `lease` is zero. Returns all current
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
            if self.config.record.notice.len() + self.announced.len() >= limits::NOTICES_MAX {
                self.publish_notices(now);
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

        self.publish_notices(now);
        Ok(self.notices().iter().map(NoticeView::from).collect())
    }

    /// Removes notices whose lease has expired.
    pub(super) fn expire_announcements(&mut self, now: Instant) {
        if self.announced.iter().any(|(_, expiry)| *expiry <= now) {
            self.announced.retain(|(_, expiry)| *expiry > now);
            self.publish_notices(now);
        }
    }

    /// Passes all notices to the node, which republishes its record if they changed.
    pub(super) fn publish_notices(&mut self, now: Instant) {
        let notices = self.notices();
        self.node.handle_notices(now, notices);
        self.schedule_snapshot(now);
    }

    fn notices(&self) -> Vec<Notice> {
        self.config
            .record
            .notice
            .iter()
            .chain(self.announced.iter().map(|(n, _)| n))
            .cloned()
            .collect()
    }
}
