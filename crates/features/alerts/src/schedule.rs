//! Converts the requested times of a silence to the form that every node evaluates alike.

use crate::api::{CreateSilence, SilenceRepeat};
use jiff::tz::TimeZone;
use peermon_alert::routing::{RoutingConfig, Zone};
use peermon_alert::{Recurrence, Silence, ZoneOffset};
use peermon_model::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

const ZONE_DIRECTORY: &str = "/usr/share/zoneinfo";
/// The lifetime of a recurring silence. It bounds the offsets that the silence stores.
const LIFETIME_MAX: Duration = Duration::from_hours(5 * 365 * 24);
/// The longest window of a recurring silence.
const WINDOW_MAX: Duration = Duration::from_hours(7 * 24);
/// Far more than any zone has in [`LIFETIME_MAX`].
const OFFSETS_MAX: usize = 32;
/// The years from 2025 to 2075, for which routes and templates have the offsets of a zone. They do not
/// depend on the present, so that the same files give the same settings.
const ROUTING_PERIOD: Range<Timestamp> =
    Timestamp(1_735_689_600_000_000)..Timestamp(3_313_526_400_000_000);

/// The reason why the times of a silence are refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(
        "this node does not know the time zone {0:?}; use a name such as Europe/Berlin or UTC, or \
         install tzdata"
    )]
    UnknownZone(String),
    #[error(
        "the windows leave no time between them, so the silence would never pause; shorten them, \
         or create one long silence"
    )]
    NoPause,
    #[error("a recurring silence must end within five years; choose an earlier end")]
    TooLong,
}

/// Returns the offsets of the time zone of a recurring silence, which only a node can look up.
pub(crate) async fn zone_offsets(
    request: &CreateSilence,
    now: Timestamp,
) -> Result<Vec<ZoneOffset>, Error> {
    let Some(repeat) = &request.repeat else {
        return Ok(Vec::new());
    };
    let until = repeat
        .until
        .unwrap_or(now + LIFETIME_MAX)
        .min(now + LIFETIME_MAX);
    let zone = read_zone(&repeat.time_zone).await;
    let offsets = zone.and_then(|zone| offsets(&zone, now - WINDOW_MAX..until));
    offsets.ok_or_else(|| Error::UnknownZone(repeat.time_zone.clone()))
}

/// Returns the time zones that the intervals, the template files and the receivers' `fields` name.
pub(crate) async fn zones(
    config: &RoutingConfig,
    fields: &[&str],
) -> Result<BTreeMap<String, Zone>, Error> {
    let intervals = config.time_intervals.values().flatten();
    let mut names = BTreeSet::from_iter(intervals.filter_map(|interval| interval.location.clone()));
    let mut templates = config.compile_templates();
    if let Ok(templates) = &mut templates {
        // Mistakes in them are reported with their receivers.
        fields
            .iter()
            .for_each(|text| drop(templates.add_file(text)));
    }
    names.extend(
        templates
            .iter()
            .flat_map(|templates| templates.used_zones().clone()),
    );

    let mut zones = BTreeMap::new();
    for name in names {
        zones.insert(name.clone(), zone(name).await?);
    }
    Ok(zones)
}

/// Returns the rules of a time zone, for time intervals and templates.
pub(crate) async fn zone(name: String) -> Result<Zone, Error> {
    let rules = read_zone(&name).await;
    let zone = rules.and_then(|rules| {
        let offsets = offsets(&rules, ROUTING_PERIOD)?;
        let mut abbreviations = BTreeMap::new();
        for &ZoneOffset(since, offset) in &offsets {
            let info = rules.to_offset_info(jiff::Timestamp::from_second(since).ok()?);
            if !info.abbreviation().is_empty() {
                abbreviations.insert(offset, info.abbreviation().to_string());
            }
        }
        Some(Zone {
            offsets,
            abbreviations: abbreviations.into_iter().collect(),
        })
    });
    zone.ok_or(Error::UnknownZone(name))
}

/// Returns a silence in which only the times are set.
pub(crate) fn plan(
    request: &CreateSilence,
    offsets: &[ZoneOffset],
    now: Timestamp,
) -> Result<Silence, Error> {
    let start = request.start.unwrap_or(now);
    let mut silence = Silence {
        created: now,
        start: request.start,
        until: start + request.duration.get(),
        ..Silence::default()
    };
    let Some(repeat) = &request.repeat else {
        return Ok(silence);
    };

    if !repeat.days.is_empty() && request.duration.get() >= longest_interval(repeat) {
        return Err(Error::NoPause);
    }
    silence.until = repeat.until.unwrap_or(now + LIFETIME_MAX);
    if silence.until > now + LIFETIME_MAX {
        return Err(Error::TooLong);
    }
    silence.recurrence = Some(Recurrence {
        days: repeat.days.clone(),
        at: repeat.at,
        duration: request.duration,
        time_zone: repeat.time_zone.clone(),
        offsets: offsets.iter().take(OFFSETS_MAX).copied().collect(),
    });
    Ok(silence)
}

/// Returns the longest time between the starts of two consecutive windows.
fn longest_interval(repeat: &SilenceRepeat) -> Duration {
    let days = Vec::from_iter(repeat.days.iter().map(|day| *day as u64));
    let next = days.iter().cycle().skip(1);
    let intervals = days
        .iter()
        .zip(next)
        .map(|(day, next)| (next + 6 - day) % 7 + 1);
    Duration::from_hours(24 * intervals.max().unwrap_or_default())
}

/// Reads one file. jiff's database would keep the names of all zones in the daemon's memory.
async fn read_zone(name: &str) -> Option<TimeZone> {
    if name == "UTC" {
        return Some(TimeZone::UTC);
    } else if name == "Local" {
        let data = read_file("/etc/localtime".into()).await;
        return data.map_or(Some(TimeZone::UTC), |data| TimeZone::tzif(name, &data).ok());
    }
    // The name comes from a client, so it must not lead out of the directory.
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "/_+-".contains(c);
    if name.starts_with('/') || !name.chars().all(is_allowed) {
        return None;
    }
    let data = read_file(Path::new(ZONE_DIRECTORY).join(name)).await;
    TimeZone::tzif(name, &data.ok()?).ok()
}

async fn read_file(path: std::path::PathBuf) -> std::io::Result<Vec<u8>> {
    peermon_platform::spawn_blocking(|| std::fs::read(path)).await?
}

/// Lists the offsets of a zone during `period`.
fn offsets(zone: &TimeZone, period: Range<Timestamp>) -> Option<Vec<ZoneOffset>> {
    let start = jiff::Timestamp::from_microsecond(period.start.0).ok()?;
    let changes = zone
        .following(start)
        .take_while(|change| change.timestamp().as_microsecond() <= period.end.0)
        .map(|change| ZoneOffset(change.timestamp().as_second(), change.offset().seconds()));

    let first = ZoneOffset(start.as_second(), zone.to_offset(start).seconds());
    let mut offsets = Vec::from_iter(std::iter::once(first).chain(changes));
    // A transition may change only the abbreviation.
    offsets.dedup_by_key(|offset| offset.1);
    Some(offsets)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// The start of 2027.
    const NOW: Timestamp = Timestamp(1_798_761_600_000_000);

    fn request(days: &[&str], duration: &str, zone: &str) -> CreateSilence {
        let repeat = json!({"days": days, "at": "02:30", "time_zone": zone});
        serde_json::from_value(json!({"for": duration, "repeat": repeat})).expect("a request")
    }

    #[test]
    fn changes_of_the_offset_are_found_to_the_second() {
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3");
        let found = offsets(&zone.expect("a zone"), NOW..NOW + LIFETIME_MAX).expect("offsets");
        assert_eq!(found.len(), 11);
        assert_eq!(
            found[1..3],
            [
                ZoneOffset(1_806_195_600, 7200),
                ZoneOffset(1_824_944_400, 3600)
            ]
        );
    }

    #[tokio::test]
    async fn unknown_zones_and_windows_without_a_pause_are_refused() {
        for zone in ["Mars/Olympus", "../zoneinfo/UTC", "/etc/localtime", ""] {
            let result = zone_offsets(&request(&["sat"], "1h", zone), NOW).await;
            assert!(matches!(result, Err(Error::UnknownZone(_))), "{zone}");
        }
        for (days, duration, has_pause) in [
            (&["sat"][..], "6d", true),
            (&["sat"], "7d", false),
            (&["mon", "thu"], "3d", true),
            (&["mon", "thu"], "4d", false),
        ] {
            let result = plan(&request(days, duration, "UTC"), &[], NOW);
            assert_eq!(result.is_ok(), has_pause, "{days:?} {duration}");
        }
    }
}
