//! Times on the command line, which are in the local time zone.

pub(crate) use peermon_tui::plot::format_time;

use Direction::{Future, Past};
use peermon_model::Timestamp;
use peermon_model::units::parse_duration;
use std::path::Path;
use time::format_description::well_known::Rfc3339;
use time::macros::format_description;
use time::{Date, OffsetDateTime, Time, UtcOffset, Weekday};

/// A smaller number is more likely a mistake than a Unix time before 1973.
const UNIX_SECONDS_MIN: f64 = 1e8;

/// Parses a time of day (the most recent one), a day with an optional time, an RFC 3339 time,
/// Unix seconds, `now`, or a duration before now.
///
/// A day is a date, `today`, `yesterday`, `tomorrow`, or a day of the week (the most recent one).
pub(crate) fn parse_time(text: &str) -> Result<Timestamp, String> {
    let time = parse(text.trim(), Past, OffsetDateTime::now_utc(), local_offset).ok_or(
        "expected a time such as 03:00, 'yesterday 22:00', 'fri 09:00', '2026-01-31 03:00', \
         2h (ago), now, or Unix seconds",
    )?;
    Ok(Timestamp((time.unix_timestamp_nanos() / 1000) as i64))
}

/// Like [`parse_time`], but rejects the future. A minute is allowed for clocks that differ.
pub(crate) fn parse_past_time(text: &str) -> Result<Timestamp, String> {
    let time = parse_time(text)?;
    if time.since(peermon_runtime::now()).as_secs() > 60 {
        return Err("that time is in the future; check the date and the time zone".into());
    }
    Ok(time)
}

/// Like [`parse_time`], but a time of day or day of the week is the next one, and a duration
/// counts forwards.
pub(crate) fn parse_future_time(text: &str) -> Result<Timestamp, String> {
    let time = parse(text.trim(), Future, OffsetDateTime::now_utc(), local_offset).ok_or(
        "expected a time such as 22:00, 'tomorrow 02:00', 'sat 06:00', '2027-01-31 22:00', \
         2h (from now), or Unix seconds",
    )?;
    Ok(Timestamp((time.unix_timestamp_nanos() / 1000) as i64))
}

/// Returns the name of the local time zone, such as `Europe/Berlin`, if it has one.
pub(crate) fn local_zone_name() -> Option<String> {
    const FILE: &str = "/etc/localtime";
    let path = match std::env::var("TZ") {
        Ok(zone) => zone.trim_start_matches(':').to_string(),
        Err(_) => FILE.into(),
    };
    if path.is_empty() || (path == FILE && !Path::new(FILE).exists()) {
        return Some("UTC".into());
    }
    if !path.starts_with('/') {
        return Some(path);
    }

    let target = std::fs::read_link(&path).unwrap_or_else(|_| path.into());
    let (_, name) = target.to_str()?.split_once("zoneinfo/")?;
    Some(name.trim_start_matches("posix/").into())
}

fn local_offset(time: OffsetDateTime) -> UtcOffset {
    UtcOffset::local_offset_at(time).unwrap_or(UtcOffset::UTC)
}

/// Where a time lies that does not say so itself, such as `03:00` or `2h`.
#[derive(Clone, Copy, Debug)]
enum Direction {
    Past,
    Future,
}

fn parse(
    text: &str,
    direction: Direction,
    now: OffsetDateTime,
    zone: fn(OffsetDateTime) -> UtcOffset,
) -> Option<OffsetDateTime> {
    if text.eq_ignore_ascii_case("now") {
        return Some(now);
    }
    if let Ok(seconds) = text.parse::<f64>() {
        let time = OffsetDateTime::from_unix_timestamp_nanos(
            (seconds * 1e6).round() as i64 as i128 * 1000,
        );
        return time.ok().filter(|_| seconds >= UNIX_SECONDS_MIN);
    }
    if let Some(offset) = offset_from_now(text, direction) {
        return now.checked_add(offset);
    }
    if let Ok(time) = OffsetDateTime::parse(text, &Rfc3339) {
        return Some(time);
    }

    // The offset depends on the result, because of daylight saving time.
    let local = |date: Date, time| {
        let time = date.with_time(time);
        time.assume_offset(zone(time.assume_offset(zone(time.assume_utc()))))
    };
    let today = now.to_offset(zone(now)).date();
    let nearest = |time: Time, weekday: Option<Weekday>| {
        let dates = std::iter::successors(Some(today), |date| match direction {
            Past => date.previous_day(),
            Future => date.next_day(),
        });
        dates
            .filter(|date| weekday.is_none_or(|weekday| date.weekday() == weekday))
            .map(|date| local(date, time))
            .find(|time| match direction {
                Past => *time <= now,
                Future => *time > now,
            })
    };
    if let Some(time) = time_of_day(text) {
        return nearest(time, None);
    }

    let (day, time) = split_day(text)?;
    let date = match day.to_lowercase().as_str() {
        "today" => today,
        "yesterday" => today.previous_day()?,
        "tomorrow" => today.next_day()?,
        day => match weekday(day) {
            Some(weekday) => return nearest(time, Some(weekday)),
            None => Date::parse(day, format_description!("[year]-[month]-[day]")).ok()?,
        },
    };
    Some(local(date, time))
}

/// Parses `2h`, which counts in `direction`, or `-2h`, `2h ago` or `+2h`.
fn offset_from_now(text: &str, direction: Direction) -> Option<time::Duration> {
    let ago = text.strip_prefix('-').or(text.strip_suffix(" ago"));
    let (length, direction) = match (ago, text.strip_prefix('+')) {
        (Some(length), _) => (length, Past),
        (None, Some(length)) => (length, Future),
        (None, None) => (text, direction),
    };
    let length = time::Duration::try_from(parse_duration(length).ok()?).ok()?;
    Some(match direction {
        Past => -length,
        Future => length,
    })
}

/// Splits a day and a time of day, which can come in either order. The default is midnight.
fn split_day(text: &str) -> Option<(&str, Time)> {
    if !text.contains(':') {
        return Some((text, Time::MIDNIGHT));
    }
    let (first, second) = text.split_once([' ', '_']).or(text.rsplit_once('T'))?;
    let second = second.trim_start();
    match time_of_day(first) {
        Some(time) => Some((second, time)),
        None => Some((first, time_of_day(second)?)),
    }
}

/// Parses the lower-case name of a day of the week, or its first three letters.
fn weekday(text: &str) -> Option<Weekday> {
    let mut days = (0..7).map(|days| Weekday::Monday.nth_next(days));
    days.find(|day| {
        let name = day.to_string().to_lowercase();
        text == name || text == &name[..3]
    })
}

fn time_of_day(text: &str) -> Option<Time> {
    let (hour, rest) = text.split_once(':')?;
    let (minute, second) = rest.split_once(':').unwrap_or((rest, "0"));
    Time::from_hms(
        hour.parse().ok()?,
        minute.parse().ok()?,
        second.parse().ok()?,
    )
    .ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use time::macros::{datetime, offset};

    #[test]
    fn future_times_count_forwards() {
        let now = datetime!(2026-01-31 09:00 +2);
        for (text, expected) in [
            ("3:00", datetime!(2026-02-01 03:00 +2)),
            ("22:00", datetime!(2026-01-31 22:00 +2)),
            ("2h", datetime!(2026-01-31 11:00 +2)),
            ("tomorrow 22:00", datetime!(2026-02-01 22:00 +2)),
            ("sat 08:00", datetime!(2026-02-07 08:00 +2)),
            ("sat 10:00", datetime!(2026-01-31 10:00 +2)),
            ("2026-03-02 04:00", datetime!(2026-03-02 04:00 +2)),
        ] {
            assert_eq!(parse(text, Future, now, |_| offset!(+2)), Some(expected));
        }
    }

    #[test]
    fn times_are_local_and_in_the_past() {
        let now = datetime!(2026-01-31 09:00 +2);
        for (text, expected) in [
            ("3:00", Some(datetime!(2026-01-31 03:00 +2))),
            ("23:00:05", Some(datetime!(2026-01-30 23:00:05 +2))),
            ("2d", Some(datetime!(2026-01-29 09:00 +2))),
            ("2026-01-02", Some(datetime!(2026-01-02 00:00 +2))),
            ("2026-01-02T03:00:00Z", Some(datetime!(2026-01-02 05:00 +2))),
            ("2026-01-02_03:00", Some(datetime!(2026-01-02 03:00 +2))),
            ("1700000000", Some(datetime!(2023-11-14 22:13:20 UTC))),
            ("2026-01-02T03:00", Some(datetime!(2026-01-02 03:00 +2))),
            ("2h ago", Some(datetime!(2026-01-31 07:00 +2))),
            ("yesterday 22:00", Some(datetime!(2026-01-30 22:00 +2))),
            ("03:00 Yesterday", Some(datetime!(2026-01-30 03:00 +2))),
            ("Today", Some(datetime!(2026-01-31 00:00 +2))),
            ("Thursday 10:00", Some(datetime!(2026-01-29 10:00 +2))),
            ("sat 10:00", Some(datetime!(2026-01-24 10:00 +2))),
            ("yesterday 25:00", None),
            ("someday 10:00", None),
            ("99999999d", None),
            ("", None),
            ("300", None),
            ("25:00", None),
        ] {
            assert_eq!(parse(text, Past, now, |_| offset!(+2)), expected, "{text}");
        }
        assert!(parse_past_time("now").is_ok());
        assert!(parse_past_time("9000-01-01").is_err());
    }

    #[test]
    fn yesterday_has_its_own_utc_offset() {
        let zone = |time| match time < datetime!(2026-03-29 01:00 UTC) {
            true => offset!(+1),
            false => offset!(+2),
        };
        let time = parse(
            "yesterday 22:00",
            Past,
            datetime!(2026-03-29 09:00 +2),
            zone,
        );
        assert_eq!(time, Some(datetime!(2026-03-28 22:00 +1)));
    }
}
