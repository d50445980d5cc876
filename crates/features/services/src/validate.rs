//! The limits on what a user may register and on what a peer may publish.

use crate::api::ServiceRecord;
use crate::ownership::Published;
use peermon_api::Error;
use peermon_model::input::LabelNames;
use std::time::Duration;

/// Instances per node, which bounds a peer's response to about 1 MB.
pub(crate) const INSTANCES_MAX: usize = 256;
/// Instances per node for one user who is not an administrator.
pub(crate) const USER_INSTANCES_MAX: usize = 32;
/// Reserved names per node, which leaves as many for ended instances as for running ones.
pub(crate) const RESERVATIONS_MAX: usize = 2 * INSTANCES_MAX;
/// With the underscore of an SRV name, this fills a DNS label.
const NAME_BYTES_MAX: usize = 62;
const LABELS_MAX: usize = 16;
/// The limit for each of a label's key and value.
const LABEL_BYTES_MAX: usize = 63;
/// The limit for URLs, paths, owners and messages.
pub(crate) const TEXT_BYTES_MAX: usize = 512;
const SECONDS_MAX: f64 = 86_400.0;

/// Checks what a peer publishes.
pub(crate) fn published(published: &Published) -> Result<(), Error> {
    let Published {
        instances,
        reservations,
    } = published;
    if instances.len() > INSTANCES_MAX || reservations.len() > RESERVATIONS_MAX {
        return Err(Error::TooMany("the node has too many services".into()));
    }
    instances.iter().try_for_each(record)?;
    let mut reservations = reservations.iter();
    require(
        reservations
            .all(|one| one.name.len() <= NAME_BYTES_MAX && one.owner.len() <= TEXT_BYTES_MAX),
        "a reserved name or its owner is too long",
    )
}

/// Checks that a record is within the limits and safe to show or serve over DNS.
pub(crate) fn record(record: &ServiceRecord) -> Result<(), Error> {
    let ServiceRecord { name, labels, .. } = record;
    let is_name_byte = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
    require(
        (1..=NAME_BYTES_MAX).contains(&name.len())
            && name.bytes().all(is_name_byte)
            && name.trim_matches('-') == name,
        "invalid service name; use up to 62 lowercase letters, digits and inner dashes",
    )?;
    require(
        name != "peermon",
        "the name peermon is reserved for the gossip port; choose another",
    )?;
    require(record.port != 0, "the port must be from 1 to 65535")?;

    require(labels.len() <= LABELS_MAX, "use at most 16 labels")?;
    for (key, value) in labels {
        let names = LabelNames {
            bytes_max: LABEL_BYTES_MAX,
            ..LabelNames::ANY
        };
        names
            .check(key)
            .map_err(|error| Error::BadRequest(error.to_string()))?;
        require(
            value.len() <= LABEL_BYTES_MAX && !value.contains(char::is_control),
            "invalid label value; use up to 63 bytes without control characters",
        )?;
    }

    require(
        record.api_url.as_deref().is_none_or(|url| {
            (url.starts_with("http://") || url.starts_with("https://")) && is_url_text(url)
        }),
        "invalid API URL; use an http:// or https:// URL of up to 512 ASCII characters",
    )?;
    let mut texts = record.problem.iter().chain([&record.owner]);
    require(
        texts.all(|text| text.len() <= TEXT_BYTES_MAX),
        "the problem is too long; use up to 512 bytes",
    )
}

/// Checks the description of a check that the daemon runs.
pub(crate) fn check(check: &str) -> Result<(), Error> {
    require(
        check == "tcp" || check.starts_with('/') && is_url_text(check),
        "invalid check; use tcp, or an HTTP path such as /healthz",
    )
}

/// Converts a TTL or an interval.
pub(crate) fn duration(what: &str, seconds: f64) -> Result<Duration, Error> {
    let message = format!("the {what} must be from 1s to 24h");
    require((1.0..=SECONDS_MAX).contains(&seconds), &message)?;
    Ok(Duration::from_secs_f64(seconds))
}

fn is_url_text(text: &str) -> bool {
    text.len() <= TEXT_BYTES_MAX && text.bytes().all(|b| b.is_ascii_graphic())
}

fn require(condition: bool, message: &str) -> Result<(), Error> {
    if condition {
        Ok(())
    } else {
        Err(Error::BadRequest(message.into()))
    }
}
