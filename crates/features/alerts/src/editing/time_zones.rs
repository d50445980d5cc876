//! Reads time zones into a form that every node evaluates alike.

use jiff::tz::TimeZone;
use peermon_alert::ZoneOffset;
use peermon_alert::routing::{RoutingConfig, Zone};
use peermon_model::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;

const ZONE_DIRECTORY: &str = "/usr/share/zoneinfo";
/// The years from 2025 to 2075, for which routes and templates have the offsets of a zone. They do not
/// depend on the present, so that the same files give the same settings.
const ROUTING_PERIOD: Range<Timestamp> =
    Timestamp(1_735_689_600_000_000)..Timestamp(3_313_526_400_000_000);

/// The name of a time zone that this node cannot read.
#[derive(Debug, thiserror::Error)]
#[error(
    "this node does not know the time zone {0:?}; use a name such as Europe/Berlin or UTC, or \
     install tzdata"
)]
pub(crate) struct UnknownZone(String);

/// Returns the time zones that the intervals, the template files and the receivers' `fields` name.
pub(crate) async fn zones(
    config: &RoutingConfig,
    fields: &[&str],
) -> Result<BTreeMap<String, Zone>, UnknownZone> {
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
pub(crate) async fn zone(name: String) -> Result<Zone, UnknownZone> {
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
    zone.ok_or(UnknownZone(name))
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
    use std::time::Duration;

    /// The start of 2027.
    const NOW: Timestamp = Timestamp(1_798_761_600_000_000);

    #[test]
    fn changes_of_the_offset_are_found_to_the_second() {
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3");
        let five_years = Duration::from_hours(5 * 365 * 24);
        let found = offsets(&zone.expect("a zone"), NOW..NOW + five_years).expect("offsets");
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
    async fn unknown_zones_are_refused() {
        for name in ["Mars/Olympus", "../zoneinfo/UTC", "/etc/localtime", ""] {
            assert!(zone(name.into()).await.is_err(), "{name}");
        }
    }
}
