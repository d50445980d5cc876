//! Times on the command line, which are in the local time zone.

use Direction::{Future, Past};
use jiff::SignedDuration;
use jiff::civil::{Date, Time, Weekday};
use jiff::tz::TimeZone;
use peermon_model::Timestamp;
use peermon_model::units::parse_duration;
use std::sync::LazyLock;

/// A smaller number is more likely a mistake than a Unix time before 1973.
const UNIX_SECONDS_MIN: f64 = 1e8;

/// The zone from `TZ` or `/etc/localtime`. One that cannot be read behaves like UTC.
pub static LOCAL_ZONE: LazyLock<TimeZone> = LazyLock::new(TimeZone::system);

/// Formats a time as `2026-01-31 03:00:00`.
pub fn format_time(time: Timestamp) -> String {
    time.format_in(&LOCAL_ZONE)
}

/// Parses a time of day (the most recent one), a day with an optional time, an RFC 3339 time,
/// Unix seconds, `now`, or a duration before now.
///
/// A day is a date, `today`, `yesterday`, `tomorrow`, or a day of the week (the most recent one).
pub fn parse_time(text: &str) -> Result<Timestamp, String> {
    let time = parse(text.trim(), Past, jiff::Timestamp::now(), &LOCAL_ZONE).ok_or(
        "expected a time such as 03:00, 'yesterday 22:00', 'fri 09:00', '2026-01-31 03:00', \
         2h (ago), now, or Unix seconds",
    )?;
    Ok(Timestamp(time.as_microsecond()))
}

/// The end of a past period, whose meaning can depend on the start.
#[derive(Clone, Copy, Debug)]
pub struct End {
    time: Timestamp,
    recurring: Option<Recurring>,
}

/// Like [`parse_time`], for the end of a period.
pub fn parse_end(text: &str) -> Result<End, String> {
    Ok(End {
        time: parse_time(text)?,
        recurring: Recurring::parse(text.trim()),
    })
}

impl End {
    /// Returns the end of a period that begins at `start`.
    ///
    /// A time of day or day of the week is the first one after `start`, so that 22:00 to 06:00 is
    /// one night. If that is still to come, the result is `None`, because the period lasts until now.
    pub fn resolve(self, start: Option<Timestamp>) -> Option<Timestamp> {
        let start = start.and_then(|start| jiff::Timestamp::from_microsecond(start.0).ok());
        let Some((recurring, start)) = self.recurring.zip(start) else {
            return Some(self.time);
        };
        let end = recurring.nearest(Future, start, &LOCAL_ZONE)?;
        (end <= jiff::Timestamp::now()).then(|| Timestamp(end.as_microsecond()))
    }
}

/// Like [`parse_time`], but rejects the future. A minute is allowed for clocks that differ.
pub fn parse_past_time(text: &str) -> Result<Timestamp, String> {
    let time = parse_time(text)?;
    if time.since(peermon_runtime::now()).as_secs() > 60 {
        return Err("that time is in the future; check the date and the time zone".into());
    }
    Ok(time)
}

/// Like [`parse_time`], but a time of day or day of the week is the next one, and a duration
/// counts forwards.
pub fn parse_future_time(text: &str) -> Result<Timestamp, String> {
    let time = parse(text.trim(), Future, jiff::Timestamp::now(), &LOCAL_ZONE).ok_or(
        "expected a time such as 22:00, 'tomorrow 02:00', 'sat 06:00', '2027-01-31 22:00', \
         2h (from now), or Unix seconds",
    )?;
    Ok(Timestamp(time.as_microsecond()))
}

/// Where a time lies that does not say so itself, such as `03:00` or `2h`.
#[derive(Clone, Copy, Debug)]
enum Direction {
    Past,
    Future,
}

/// A time that comes every day or every week, such as `03:00` or `fri 09:00`.
#[derive(Clone, Copy, Debug)]
struct Recurring {
    time: Time,
    weekday: Option<Weekday>,
}

impl Recurring {
    fn parse(text: &str) -> Option<Recurring> {
        if let Some(time) = time_of_day(text) {
            let weekday = None;
            return Some(Recurring { time, weekday });
        }
        let (day, time) = split_day(text)?;
        let weekday = Some(weekday(&day.to_lowercase())?);
        Some(Recurring { time, weekday })
    }

    /// Returns the last occurrence up to `from`, or the first one after it.
    fn nearest(
        self,
        direction: Direction,
        from: jiff::Timestamp,
        zone: &TimeZone,
    ) -> Option<jiff::Timestamp> {
        let first = zone.to_datetime(from).date();
        let dates = std::iter::successors(Some(first), |date| match direction {
            Past => date.yesterday().ok(),
            Future => date.tomorrow().ok(),
        });
        dates
            .filter(|date| self.weekday.is_none_or(|weekday| date.weekday() == weekday))
            .map_while(|date| zone.to_timestamp(date.to_datetime(self.time)).ok())
            .find(|time| match direction {
                Past => *time <= from,
                Future => *time > from,
            })
    }
}

fn parse(
    text: &str,
    direction: Direction,
    now: jiff::Timestamp,
    zone: &TimeZone,
) -> Option<jiff::Timestamp> {
    if text.eq_ignore_ascii_case("now") {
        return Some(now);
    }
    if let Ok(seconds) = text.parse::<f64>() {
        let time = jiff::Timestamp::from_microsecond(Timestamp::from_seconds(seconds).0);
        return time.ok().filter(|_| seconds >= UNIX_SECONDS_MIN);
    }
    if let Some(offset) = offset_from_now(text, direction) {
        return now.checked_add(offset).ok();
    }
    if let Ok(time) = text.parse() {
        return Some(time);
    }
    if let Some(recurring) = Recurring::parse(text) {
        return recurring.nearest(direction, now, zone);
    }

    let today = zone.to_datetime(now).date();
    let (day, time) = split_day(text)?;
    let date = match day.to_lowercase().as_str() {
        "today" => today,
        "yesterday" => today.yesterday().ok()?,
        "tomorrow" => today.tomorrow().ok()?,
        day => day
            .parse::<Date>()
            .ok()
            .filter(|date| date.to_string() == day)?,
    };
    zone.to_timestamp(date.to_datetime(time)).ok()
}

/// Parses `2h`, which counts in `direction`, or `-2h`, `2h ago` or `+2h`.
fn offset_from_now(text: &str, direction: Direction) -> Option<SignedDuration> {
    let ago = text.strip_prefix('-').or(text.strip_suffix(" ago"));
    let (length, direction) = match (ago, text.strip_prefix('+')) {
        (Some(length), _) => (length, Past),
        (None, Some(length)) => (length, Future),
        (None, None) => (text, direction),
    };
    let length = SignedDuration::try_from(parse_duration(length).ok()?).ok()?;
    Some(match direction {
        Past => -length,
        Future => length,
    })
}

/// Splits a day and a time of day, which can come in either order. The default is midnight.
fn split_day(text: &str) -> Option<(&str, Time)> {
    if !text.contains(':') {
        return Some((text, Time::midnight()));
    }
    let (first, second) = text.split_once([' ', '_']).or(text.rsplit_once('T'))?;
    let second = second.trim_start();
    match time_of_day(first) {
        Some(time) => Some((second, time)),
        None => Some((first, time_of_day(second)?)),
    }
}

/// Parses the name of a day of the week, or its first three letters.
fn weekday(text: &str) -> Option<Weekday> {
    ["%A", "%a"]
        .into_iter()
        .find_map(|format| jiff::fmt::strtime::parse(format, text).ok()?.weekday())
}

fn time_of_day(text: &str) -> Option<Time> {
    let (hour, rest) = text.split_once(':')?;
    let (minute, second) = rest.split_once(':').unwrap_or((rest, "0"));
    Time::new(
        hour.parse().ok()?,
        minute.parse().ok()?,
        second.parse().ok()?,
        0,
    )
    .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    static EAST: TimeZone = TimeZone::fixed(jiff::tz::offset(2));

    fn at(text: &str) -> jiff::Timestamp {
        text.parse().expect("a time")
    }

    #[test]
    fn future_times_count_forwards() {
        let now = at("2026-01-31T09:00:00+02:00");
        for (text, expected) in [
            ("3:00", at("2026-02-01T03:00:00+02:00")),
            ("22:00", at("2026-01-31T22:00:00+02:00")),
            ("2h", at("2026-01-31T11:00:00+02:00")),
            ("tomorrow 22:00", at("2026-02-01T22:00:00+02:00")),
            ("sat 08:00", at("2026-02-07T08:00:00+02:00")),
            ("sat 10:00", at("2026-01-31T10:00:00+02:00")),
            ("2026-03-02 04:00", at("2026-03-02T04:00:00+02:00")),
        ] {
            assert_eq!(parse(text, Future, now, &EAST), Some(expected));
        }
    }

    #[test]
    fn times_are_local_and_in_the_past() {
        let now = at("2026-01-31T09:00:00+02:00");
        for (text, expected) in [
            ("3:00", Some(at("2026-01-31T03:00:00+02:00"))),
            ("23:00:05", Some(at("2026-01-30T23:00:05+02:00"))),
            ("2d", Some(at("2026-01-29T09:00:00+02:00"))),
            ("2026-01-02", Some(at("2026-01-02T00:00:00+02:00"))),
            (
                "2026-01-02T03:00:00Z",
                Some(at("2026-01-02T05:00:00+02:00")),
            ),
            ("2026-01-02_03:00", Some(at("2026-01-02T03:00:00+02:00"))),
            ("1700000000", Some(at("2023-11-14T22:13:20Z"))),
            ("2026-01-02T03:00", Some(at("2026-01-02T03:00:00+02:00"))),
            ("2h ago", Some(at("2026-01-31T07:00:00+02:00"))),
            ("yesterday 22:00", Some(at("2026-01-30T22:00:00+02:00"))),
            ("03:00 Yesterday", Some(at("2026-01-30T03:00:00+02:00"))),
            ("Today", Some(at("2026-01-31T00:00:00+02:00"))),
            ("Thursday 10:00", Some(at("2026-01-29T10:00:00+02:00"))),
            ("sat 10:00", Some(at("2026-01-24T10:00:00+02:00"))),
            ("yesterday 25:00", None),
            ("someday 10:00", None),
            ("99999999d", None),
            ("", None),
            ("300", None),
            ("25:00", None),
        ] {
            assert_eq!(parse(text, Past, now, &EAST), expected, "{text}");
        }
        assert!(parse_past_time("now").is_ok());
        assert!(parse_past_time("9000-01-01").is_err());
    }

    #[test]
    fn end_of_a_period_follows_its_start() -> Result<(), String> {
        for (start, end, expected) in [
            ("2024-01-10 22:00", "06:00", Some("2024-01-11 06:00")),
            ("2024-01-10 02:00", "04:00", Some("2024-01-10 04:00")),
            ("2024-01-10 22:00", "fri 09:00", Some("2024-01-12 09:00")),
            ("2024-01-10 22:00", "2024-02-01", Some("2024-02-01")),
            ("tomorrow 01:00", "06:00", None),
        ] {
            let resolved = parse_end(end)?.resolve(Some(parse_time(start)?));
            let expected = expected.map(parse_time).transpose()?;
            assert_eq!(resolved, expected, "{start} to {end}");
        }
        Ok(())
    }

    #[test]
    fn yesterday_has_its_own_utc_offset() {
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").expect("a zone");
        let time = parse(
            "yesterday 22:00",
            Past,
            at("2026-03-29T09:00:00+02:00"),
            &zone,
        );
        assert_eq!(time, Some(at("2026-03-28T22:00:00+01:00")));
    }
}
