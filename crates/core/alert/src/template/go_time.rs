//! Go's times, and their layouts, which spell out 2006-01-02 15:04:05 in the zone -0700.

use crate::zone::Zone;
use peermon_model::Timestamp;
use std::sync::Arc;
use time::parsing::Parsed;
use time::{Date, Month, OffsetDateTime, UtcOffset};

/// How Go prints a time.
pub(super) const DEFAULT_LAYOUT: &str = "2006-01-02 15:04:05.999999999 -0700 MST";
pub(super) const JSON_LAYOUT: &str = "2006-01-02T15:04:05.999999999Z07:00";
/// The name of the zone of the node that received the configuration.
pub(super) const LOCAL: &str = "Local";
/// The fields of a layout. One that starts with another comes before it.
const FIELDS: &[&str] = &[
    "January", "Jan", "Monday", "Mon", "MST", "2006", "002", "01", "02", "03", "04", "05", "06",
    "15", "_2", "1", "2", "3", "4", "5", "PM", "pm", "-07:00", "-0700", "-07", "Z07:00", "Z0700",
    "Z07",
];

/// A time zone with its name.
#[derive(Debug)]
pub(crate) struct Location {
    pub(super) name: String,
    pub(super) zone: Zone,
}

impl Location {
    pub(super) fn utc() -> Arc<Location> {
        Arc::new(Location {
            name: "UTC".into(),
            zone: Zone::default(),
        })
    }
}

#[derive(Clone, Debug)]
pub(super) struct Time {
    pub(super) local: OffsetDateTime,
    pub(super) location: Arc<Location>,
}

impl Time {
    /// Go's zero time in Unix nanoseconds, which is the end of an alert that fires.
    pub(super) const ZERO: i128 = -62_135_596_800_000_000_000;

    /// Converts Unix nanoseconds, unless the year has more than four digits.
    pub(super) fn new(nanoseconds: i128, location: Arc<Location>) -> Option<Time> {
        let second = i64::try_from(nanoseconds / 1_000_000_000).ok()?;
        let offset = UtcOffset::from_whole_seconds(location.zone.offset(second)).ok()?;
        let local = OffsetDateTime::from_unix_timestamp_nanos(nanoseconds)
            .ok()?
            .checked_to_offset(offset)?;
        Some(Time { local, location })
    }

    /// Returns a time in UTC, or else the zero time.
    pub(super) fn of(time: Option<Timestamp>) -> Time {
        time.and_then(|time| Time::new(i128::from(time.0) * 1_000, Location::utc()))
            .or_else(|| Time::new(Time::ZERO, Location::utc()))
            .expect("the year 1 is in range")
    }

    pub(super) fn nanoseconds(&self) -> i128 {
        self.local.unix_timestamp_nanos()
    }

    /// Keeps the time of day. Days beyond the end of a month count towards the next.
    pub(super) fn add_date(&self, years: i64, months: i64, days: i64) -> Option<Time> {
        let months = months.checked_add(self.local.month() as i64 - 1)?;
        let year = years.checked_add(i64::from(self.local.year()) + months.div_euclid(12))?;
        let month = Month::January.nth_next(months.rem_euclid(12) as u8);
        let first = Date::from_calendar_date(year.try_into().ok()?, month, 1).ok()?;
        let day =
            days.checked_add(i64::from(first.to_julian_day()) + i64::from(self.local.day()) - 1)?;
        let moved = self
            .local
            .replace_date(Date::from_julian_day(day.try_into().ok()?).ok()?);

        let offset =
            UtcOffset::from_whole_seconds(self.location.zone.offset(moved.unix_timestamp()))
                .ok()?;
        Time::new(
            moved.replace_offset(offset).unix_timestamp_nanos(),
            Arc::clone(&self.location),
        )
    }

    pub(super) fn format(&self, layout: &str) -> String {
        let mut text = String::new();
        for part in parts(layout) {
            match part {
                Part::Literal(literal) => text += literal,
                Part::Field(name) => text += &field(name, self.local, &self.location.zone),
                Part::Fraction(pattern) => {
                    let all = format!("{}{:09}", &pattern[..1], self.local.nanosecond());
                    let digits = &all[..pattern.len().min(all.len())];
                    text += match pattern.ends_with('9') {
                        true => digits.trim_end_matches('0').trim_end_matches(['.', ',']),
                        false => digits,
                    };
                }
            }
        }
        text
    }

    /// Parses a time, which is in UTC unless it has an offset.
    pub(super) fn parse(layout: &str, text: &str) -> Option<Time> {
        let mut parsed = Parsed::new()
            .with_year(0)?
            .with_month(Month::January)?
            .with_day(1.try_into().ok()?)?
            .with_minute(0)?
            .with_second(0)?
            .with_offset_hour(0)?;
        let mut rest = text.as_bytes();
        for part in parts(layout) {
            rest = match part {
                Part::Literal(literal) => rest.strip_prefix(literal.as_bytes())?,
                Part::Fraction(_) => rest,
                Part::Field("MST") => {
                    &rest[rest
                        .iter()
                        .take_while(|byte| byte.is_ascii_uppercase())
                        .count()..]
                }
                Part::Field(name) if name.starts_with('Z') && rest.starts_with(b"Z") => &rest[1..],
                Part::Field(name) => {
                    let description =
                        time::format_description::parse_owned::<2>(component(name)).ok()?;
                    parsed.parse_item(rest, &description).ok()?
                }
            };
        }
        if let Some(year) = parsed.year_last_two() {
            parsed.set_year(i32::from(year) + if year < 69 { 2000 } else { 1900 })?;
        }
        if parsed.hour_24().is_none() && parsed.hour_12_is_pm().is_none() {
            parsed.set_hour_24(parsed.hour_12().map_or(0, u8::from))?;
        }

        let local = OffsetDateTime::try_from(parsed)
            .ok()
            .filter(|_| rest.is_empty())?;
        let zone = Zone {
            offsets: vec![crate::ZoneOffset(0, local.offset().whole_seconds())],
            ..Zone::default()
        };
        Some(Time {
            local,
            location: Arc::new(Location {
                name: String::new(),
                zone,
            }),
        })
    }
}

enum Part<'a> {
    Literal(&'a str),
    Field(&'a str),
    /// Such as `.000`, or `.999` which omits trailing zeros.
    Fraction(&'a str),
}

fn parts(mut layout: &str) -> impl Iterator<Item = Part<'_>> {
    std::iter::from_fn(move || {
        // "Monitor" has no weekday in it.
        let is_next = |name: &&&str| {
            layout
                .strip_prefix(**name)
                .is_some_and(|rest| match **name {
                    "Jan" | "Mon" => !rest.starts_with(|c: char| c.is_ascii_lowercase()),
                    "_2" => !rest.starts_with("006"),
                    _ => true,
                })
        };
        let part = match (fraction(layout), FIELDS.iter().find(is_next)) {
            (Some(pattern), _) => Part::Fraction(pattern),
            (_, Some(name)) => Part::Field(name),
            _ => Part::Literal(&layout[..layout.chars().next()?.len_utf8()]),
        };
        let (Part::Literal(used) | Part::Field(used) | Part::Fraction(used)) = part;
        layout = &layout[used.len()..];
        Some(part)
    })
}

fn fraction(layout: &str) -> Option<&str> {
    let digits = layout.strip_prefix(['.', ','])?;
    let digit = digits.chars().next().filter(|c| matches!(c, '0' | '9'))?;
    let after = digits.trim_start_matches(digit);
    layout
        .strip_suffix(after)
        .filter(|_| !after.starts_with(|c: char| c.is_ascii_digit()))
}

/// Translates a field into the notation of the `time` crate.
fn component(name: &str) -> &'static str {
    match name {
        "January" => "[month repr:long]",
        "Jan" => "[month repr:short]",
        "Monday" => "[weekday]",
        "Mon" => "[weekday repr:short]",
        "2006" => "[year]",
        "06" => "[year repr:last_two]",
        "002" => "[ordinal]",
        "01" | "1" => "[month padding:none]",
        "02" | "2" | "_2" => "[optional [ ]][day padding:none]",
        "15" => "[hour padding:none]",
        "03" | "3" => "[hour repr:12 padding:none]",
        "04" | "4" => "[minute padding:none]",
        "05" | "5" => "[second padding:none][optional [[first [.] [,]][subsecond]]]",
        "PM" | "pm" => "[period case_sensitive:false]",
        _ => "[offset_hour sign:mandatory][optional [[optional [:]][offset_minute]]]",
    }
}

fn field(name: &str, time: OffsetDateTime, zone: &Zone) -> String {
    let padded = |number: u8| format!("{number:0width$}", width = name.len());
    let offset = time.offset().whole_seconds();
    match name {
        "January" => time.month().to_string(),
        "Jan" => time.month().to_string()[..3].into(),
        "Monday" => time.weekday().to_string(),
        "Mon" => time.weekday().to_string()[..3].into(),
        "2006" => format!("{:04}", time.year()),
        "06" => format!("{:02}", time.year() % 100),
        "002" => format!("{:03}", time.ordinal()),
        "01" | "1" => padded(time.month().into()),
        "02" | "2" => padded(time.day()),
        "_2" => format!("{:2}", time.day()),
        "15" => padded(time.hour()),
        "03" | "3" => padded((time.hour() + 11) % 12 + 1),
        "04" | "4" => padded(time.minute()),
        "05" | "5" => padded(time.second()),
        "PM" => if time.hour() < 12 { "AM" } else { "PM" }.into(),
        "pm" => if time.hour() < 12 { "am" } else { "pm" }.into(),
        "MST" => {
            let known = zone
                .abbreviations
                .iter()
                .find(|(known, _)| *known == offset);
            match known {
                Some((_, name)) => name.clone(),
                None if offset == 0 => "UTC".into(),
                None => field("-0700", time, zone),
            }
        }
        _ if name.starts_with('Z') && offset == 0 => "Z".into(),
        _ => {
            let sign = if offset < 0 { '-' } else { '+' };
            let (hours, minutes) = (offset.abs() / 3_600, offset.abs() / 60 % 60);
            match &name[3..] {
                "" => format!("{sign}{hours:02}"),
                "00" => format!("{sign}{hours:02}{minutes:02}"),
                _ => format!("{sign}{hours:02}:{minutes:02}"),
            }
        }
    }
}
