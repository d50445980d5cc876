//! Validates and publishes temporary notices.

use super::LocalService;
use crate::config::TOPIC_BYTES_MAX;
use crate::threads::message::Message;
use peermon_api::{Announcement, Caller, Error, NoticeView};
use peermon_model::{Notice, limits};
use std::time::Duration;

pub(super) async fn serve(
    service: LocalService,
    _: Caller,
    request: Announcement,
) -> Result<Vec<NoticeView>, Error> {
    service
        .on_worker(move |service| announce(service, &request))
        .await
}

fn announce(service: &LocalService, announcement: &Announcement) -> Result<Vec<NoticeView>, Error> {
    let validate = |field: &str, text: &str, max_bytes: usize| match text.trim() {
        t if t.is_empty() || t.len() > max_bytes || t.chars().any(char::is_control) => {
            Err(Error::BadRequest(format!(
                "announcement {field} must be 1 to {max_bytes} bytes without control \
                     characters"
            )))
        }
        t => Ok(t.into()),
    };

    let topic: Box<str> = validate("topic", &announcement.topic, TOPIC_BYTES_MAX)?;
    if topic.starts_with(Notice::HEALTH) {
        return Err(Error::BadRequest(format!(
            "topics starting with {:?} are reserved for self-probes; choose another topic",
            Notice::HEALTH
        )));
    }

    let text = validate("text", &announcement.text, limits::NOTICE_TEXT_BYTES_MAX)?;
    if !(0.0..=Announcement::SECONDS_MAX).contains(&announcement.seconds) {
        return Err(Error::BadRequest(format!(
            "announcement duration must be 0 to {} seconds, not {}",
            Announcement::SECONDS_MAX,
            announcement.seconds
        )));
    }

    let lease = Duration::from_secs_f64(announcement.seconds);
    service.call(|reply| Message::Announce {
        notice: Notice {
            topic,
            text,
            since: 0,
        },
        lease,
        reply,
    })
}
